//! Mesh round trips: a message through a mailbox to another core and back.

use criterion::{Criterion, Throughput};
use millpond_runtime::{
    Cores, CoresConfig, Rt,
    mailbox::{Receiver, Sender, mailbox},
    ring::RingRt,
};
use std::{
    sync::{Arc, Mutex},
    time::Duration,
};

/// Mailbox capacity in messages.
const CAPACITY: usize = 1024;

/// The sender and receiver of each core.
type Ends = Arc<Mutex<Vec<Option<(Sender<u64>, Receiver<u64>)>>>>;

/// Times `times` round trips: core 0 keeps `window` messages in flight and core 1 echoes them.
async fn run_core(rt: RingRt, ends: Ends, times: u64, window: u64) -> Duration {
    let (to, mut from) = ends.lock().unwrap()[usize::from(rt.core().0)].take().unwrap();
    if rt.core().0 == 1 {
        let mut all = Vec::new();
        while from.recv_many(&mut all, CAPACITY).await > 0 {
            for message in all.drain(..) {
                to.send(message).await.unwrap();
            }
        }
        return Duration::ZERO;
    }
    let began = rt.mono();
    let (mut sent, mut back, mut all) = (0, 0, Vec::new());
    while back < times {
        while sent < times && sent - back < window {
            to.send(sent).await.unwrap();
            sent += 1;
        }
        back += from.recv_many(&mut all, CAPACITY).await as u64;
        all.clear();
    }
    Duration::from_nanos(rt.mono() - began)
}

fn round_trips(times: u64, window: u64) -> Duration {
    let ((to_1, at_1), (to_0, at_0)) = (mailbox(CAPACITY), mailbox(CAPACITY));
    let ends: Ends = Arc::new(Mutex::new(vec![Some((to_1, at_0)), Some((to_0, at_1))]));
    let config = CoresConfig {
        cpus: vec![None, None],
        pool_threads: 1,
        idle_poll: Duration::ZERO,
        seed: 1,
        data_dirs: vec![],
    };
    let cores =
        Cores::start(&config, move |rt| run_core(rt, Arc::clone(&ends), times, window)).unwrap();
    cores.join().remove(0).unwrap()
}

pub(crate) fn benches(c: &mut Criterion) {
    let mut group = c.benchmark_group("mesh");
    group
        .sample_size(10)
        .measurement_time(Duration::from_secs(2))
        .throughput(Throughput::Elements(1));
    group.bench_function("round trip, parked", |b| b.iter_custom(|times| round_trips(times, 1)));
    group.bench_function("round trip, 64 in flight", |b| {
        b.iter_custom(|times| round_trips(times, 64))
    });
    let (to, mut from) = mailbox::<u64>(CAPACITY);
    group.bench_function("through a mailbox of the same core", |b| {
        b.iter(|| {
            to.try_send(7).unwrap();
            from.try_recv().unwrap()
        });
    });
    group.finish();
}
