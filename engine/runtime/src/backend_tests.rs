//! Conformance tests for the production backends, instantiated for each by [`tests_of`].
#![expect(
    clippy::disallowed_methods,
    clippy::disallowed_types,
    reason = "real threads and sockets, in real time"
)]

use crate::{
    Backend, Conn, ConnRead, ConnWrite, Cores, CoresConfig, File, IoBuf, IoError, Listener, Open,
    SchedulingClass, mailbox::mailbox,
};
use bytes::{Bytes, BytesMut};
use std::{
    future::Future,
    path::PathBuf,
    sync::{
        Arc,
        atomic::{AtomicBool, Ordering},
    },
    thread,
    time::Duration,
};

/// Runs `main` on `cores` unpinned cores over a scratch directory.
pub(crate) fn run<B, T, F, Fut>(cores: usize, main: F) -> Vec<T>
where
    B: Backend,
    T: Send + 'static,
    F: Fn(B, PathBuf) -> Fut + Clone + Send + 'static,
    Fut: Future<Output = T> + 'static,
{
    let dir =
        tempfile::Builder::new().prefix("millpond-cores-").tempdir().expect("a scratch directory");
    let path = dir.path().to_path_buf();
    let config = CoresConfig {
        cpus: vec![None; cores],
        pool_threads: 2,
        idle_poll: Duration::from_micros(20),
        seed: 1,
        data_dirs: vec![path.clone()],
    };
    let running = Cores::start(&config, move |rt: B| main(rt, path.clone())).expect("cores start");
    running.join().into_iter().map(|outcome| outcome.expect("a core ended well")).collect()
}

pub(crate) fn file_round_trips_and_rejects_unaligned_io<B: Backend>() {
    run(1, |rt: B, dir| async move {
        let path = dir.join("file");
        let file = rt.open(&path, Open::Create).await.expect("create");
        let mut buf = file.buf(5000);
        buf.put(b"hello");
        buf.pad_to_block();
        assert_eq!(buf.len(), 4096);
        file.write_at(4096, buf).await.expect("write");
        file.sync().await.expect("sync");
        assert_eq!(file.len().await.expect("len"), 8192);
        let read = file.read_at(0, 16384).await.expect("read");
        assert_eq!(read.len(), 8192, "a read ends with the file");
        assert!(read[..4096].iter().all(|b| *b == 0) && read[4096..].starts_with(b"hello\0"));
        let mut synced = file.buf(4096);
        synced.put(&[7; 4096]);
        file.write_synced_at(8192, synced).await.expect("write and sync");
        assert!(file.read_at(8192, 4096).await.expect("read").iter().all(|b| *b == 7));
        let mut odd = file.buf(100);
        odd.put(&[1; 100]);
        assert!(matches!(file.write_at(0, odd).await, Err(IoError::Unaligned { .. })));
        assert!(matches!(
            file.read_at(100, 4096).await.map(|_| ()),
            Err(IoError::Unaligned { .. })
        ));
        file.close().await.expect("close");
        rt.rename(&path, &dir.join("renamed")).await.expect("rename");
        rt.sync_dir(&dir).await.expect("sync the directory");
        assert_eq!(rt.links(&dir.join("renamed")).await.expect("links"), 1);
        assert!(rt.links(&path).await.expect_err("it was renamed").is_not_found());
        assert_eq!(rt.list(&dir).await.expect("list"), [".probe", "renamed"]);
        let missing = rt.open(&path, Open::Read).await.map(|_| ()).expect_err("it was renamed");
        assert!(missing.is_not_found(), "{missing}");
        assert!(rt.space(&dir).await.expect("space").free > 0);
    });
}

pub(crate) fn large_write_is_written_completely<B: Backend>() {
    run(1, |rt: B, dir| async move {
        let file = rt.open(&dir.join("large"), Open::Create).await.expect("create");
        let bytes: Vec<u8> =
            (0..(5_u32 << 17)).flat_map(|n| n.wrapping_mul(2_654_435_761).to_le_bytes()).collect();
        let mut buf = file.buf(bytes.len() + 4096);
        buf.put(&bytes);
        buf.put_zeros(4096);
        buf.truncate(bytes.len());
        file.write_synced_at(4096, buf).await.expect("write");
        assert_eq!(
            file.len().await.expect("len"),
            4096 + bytes.len() as u64,
            "truncated bytes are not written"
        );
        assert!(file.read_at(4096, bytes.len()).await.expect("read")[..] == bytes[..]);
    });
}

pub(crate) fn a_panic_in_a_job_is_an_error_and_the_pool_goes_on<B: Backend>() {
    run(1, |rt: B, _| async move {
        let panicked =
            rt.offload("panics", || panic!("on purpose")).await.expect_err("it panicked");
        assert!(
            matches!(&panicked, IoError::JobPanicked { message, .. } if message == "on purpose"),
            "{panicked}"
        );
        for n in 0..500 {
            assert_eq!(rt.offload("adds", move || n + 1).await.expect("a job"), n + 1);
        }
    });
}

pub(crate) fn both_directions_of_a_connection_carry_megabytes_at_once<B: Backend>() {
    const BYTES: usize = 32 * 1024 * 1024;
    run(1, |rt: B, _| async move {
        let listener = rt.listen("127.0.0.1:0".parse().expect("an address")).await.expect("listen");
        let at = listener.local();
        let (done, mut finished) = tokio::sync::mpsc::unbounded_channel();
        for side in 0..2 {
            let conn = if side == 0 {
                rt.dial(at).await.expect("dial")
            } else {
                listener.accept().await.expect("accept")
            };
            let (mut reader, mut writer) = conn.split();
            let done = done.clone();
            rt.spawn("writer", SchedulingClass::Serve, async move {
                let piece = Bytes::from((0..1_000_003_u32).map(|n| n as u8).collect::<Vec<_>>());
                let mut left = BYTES;
                while left > 0 {
                    let n = left.min(piece.len());
                    writer
                        .send(&[piece.slice(..n / 3), Bytes::new(), piece.slice(n / 3..n)])
                        .await
                        .expect("send");
                    left -= n;
                }
            });
            rt.spawn("reader", SchedulingClass::Serve, async move {
                let (mut got, mut buf) = (0_usize, BytesMut::with_capacity(65536));
                while got < BYTES {
                    assert!(
                        reader.recv(&mut buf).await.expect("receive") > 0,
                        "the stream ended after {got} bytes"
                    );
                    for b in &buf {
                        assert_eq!(*b, (got % 1_000_003) as u8, "byte {got}");
                        got += 1;
                    }
                    buf.clear();
                }
                done.send(()).expect("the test waits");
            });
        }
        finished.recv().await;
        finished.recv().await;
    });
}

/// Threads that keep all CPUs busy until dropped.
struct Spinners(Arc<AtomicBool>, Vec<thread::JoinHandle<()>>);

impl Spinners {
    fn start() -> Self {
        let stop = Arc::new(AtomicBool::new(false));
        let spin = || {
            let stop = Arc::clone(&stop);
            thread::spawn(move || {
                while !stop.load(Ordering::Relaxed) {
                    std::hint::spin_loop();
                }
            })
        };
        let count = 1 + 2 * thread::available_parallelism().map_or(1, std::num::NonZero::get);
        let all = (0..count).map(|_| spin()).collect();
        Self(stop, all)
    }
}

impl Drop for Spinners {
    fn drop(&mut self) {
        self.0.store(true, Ordering::Relaxed);
        self.1.drain(..).for_each(|s| s.join().expect("a spinner ended well"));
    }
}

/// An executor that is preempted at the wrong moment parks with runnable tasks and must recover.
/// The test hangs on failure.
pub(crate) fn a_core_with_nothing_but_timers_goes_on_under_contention<B: Backend>() {
    let _spinners = Spinners::start();
    run(1, |rt: B, _| async move {
        // Spin for up to more than a preemption interval so that the thread is often preempted, and
        // sleep so that it often parks.
        for n in 0..2_000_u64 {
            let began = std::time::Instant::now();
            while began.elapsed() < std::time::Duration::from_micros(n * 7919 % 1_500) {
                std::hint::spin_loop();
            }
            rt.yield_now().await;
            if n % 5 == 0 {
                rt.sleep(std::time::Duration::from_micros(50)).await;
            }
        }
    });
}

/// Cross-thread wake-ups must not be lost under CPU contention, as they are in glommio's latency
/// queues. The test hangs on failure.
pub(crate) fn foreign_wake_ups_arrive_under_contention<B: Backend>() {
    let rounds: u64 =
        std::env::var("SOAK_ROUNDS").ok().and_then(|n| n.parse().ok()).unwrap_or(20_000);
    let _spinners = Spinners::start();
    let (request_tx, requests) = mailbox::<(u64, tokio::sync::oneshot::Sender<u64>)>(4);
    let requests = Arc::new(std::sync::Mutex::new(Some(requests)));
    let foreign = thread::spawn(move || {
        let runtime =
            tokio::runtime::Builder::new_current_thread().build().expect("a tokio runtime");
        runtime.block_on(async move {
            for n in 0..rounds {
                let (answer, answered) = tokio::sync::oneshot::channel();
                assert!(request_tx.send((n, answer)).await.is_ok(), "the core lives");
                assert_eq!(answered.await.expect("an answer"), n * 2);
            }
        });
    });
    run(1, move |_: B, _| {
        let requests = Arc::clone(&requests);
        async move {
            let mut requests = requests.lock().expect("not poisoned").take().expect("one core");
            while let Some((n, answer)) = requests.recv().await {
                answer.send(n * 2).expect("the requester is waiting");
            }
        }
    });
    foreign.join().expect("the foreign thread ended well");
}

pub(crate) fn busy_time_is_cumulative<B: Backend>() {
    run(1, |rt: B, _| async move {
        let (mut spun, mut last) = (0, 0);
        for _ in 0..50 {
            let round = rt.mono();
            while rt.mono() - round < 2_000_000 {
                std::hint::spin_loop();
            }
            spun += rt.mono() - round;
            rt.yield_now().await;
            // Busy time is updated once per event loop iteration; sleeping forces one.
            rt.sleep(Duration::from_micros(100)).await;
            assert!(rt.busy() >= last, "{} after {last}", rt.busy());
            last = rt.busy();
        }
        assert!(last > spun / 2, "{last} ns of {spun} ns spent computing");
    });
}

/// Submits more operations than any ring can hold.
pub(crate) fn thousands_of_reads_at_once_all_come_back<B: Backend>() {
    const BLOCKS: u64 = 64;
    run(1, |rt: B, dir| async move {
        let path = dir.join("file");
        let file = rt.open(&path, Open::Create).await.expect("create");
        for n in 0..BLOCKS {
            let mut buf = file.buf(4096);
            buf.put(&[n as u8; 4096]);
            file.write_at(n * 4096, buf).await.expect("write");
        }
        let file = std::rc::Rc::new(file);
        let (done, mut finished) = tokio::sync::mpsc::unbounded_channel();
        for n in 0..6_000_u64 {
            let (file, done) = (std::rc::Rc::clone(&file), done.clone());
            rt.spawn(
                "read",
                if n % 2 == 0 { SchedulingClass::Serve } else { SchedulingClass::Background },
                async move {
                    let read = file.read_at(n % BLOCKS * 4096, 4096).await.expect("read");
                    assert!(
                        read.len() == 4096 && read.iter().all(|b| u64::from(*b) == n % BLOCKS),
                        "block {}",
                        n % BLOCKS
                    );
                    done.send(()).expect("the test waits");
                },
            );
        }
        drop(done);
        let mut count = 0;
        while finished.recv().await.is_some() {
            count += 1;
        }
        assert_eq!(count, 6_000);
    });
}

/// The buffer of a dropped future must stay allocated until the kernel completes the operation.
pub(crate) fn cancelled_writes_do_not_corrupt_data<B: Backend>() {
    run(1, |rt: B, dir| async move {
        let file = rt.open(&dir.join("file"), Open::Create).await.expect("create");
        for round in 0..500_u64 {
            let mut cancelled = file.buf(65536);
            cancelled.put(&[0xAA; 65536]);
            {
                let mut write = std::pin::pin!(file.write_at(round % 8 * 65536, cancelled));
                let _ = futures_lite::future::poll_once(&mut write).await;
            }
            // Memory of the same size, which must not be what the kernel still reads from.
            let mut buf = file.buf(65536);
            buf.put(&[round as u8; 65536]);
            file.write_at(1 << 20, buf).await.expect("write");
            let read = file.read_at(1 << 20, 65536).await.expect("read");
            assert!(read.iter().all(|b| *b == round as u8), "round {round}");
        }
        file.sync().await.expect("sync");
        let old = file.read_at(0, 8 * 65536).await.expect("read");
        assert!(
            old.iter().all(|b| *b == 0xAA || *b == 0),
            "the range holds only data of the cancelled writes"
        );
        file.close().await.expect("close");
    });
}

/// The peer sees the close, even while the read half has a pending receive.
pub(crate) fn dropped_connections_end_at_their_peers<B: Backend>() {
    run(1, |rt: B, _| async move {
        let listener = rt.listen("127.0.0.1:0".parse().expect("an address")).await.expect("listen");
        for round in 0..500 {
            let (mut ours, writer) = rt.dial(listener.local()).await.expect("dial").split();
            let theirs = listener.accept().await.expect("accept");
            let mut buf = BytesMut::with_capacity(64);
            if round % 2 == 0 {
                drop(theirs);
            } else {
                let (mut reader, mut other) = theirs.split();
                let (ended, has_ended) = tokio::sync::oneshot::channel();
                rt.spawn("waits", SchedulingClass::Serve, async move {
                    let mut buf = BytesMut::with_capacity(64);
                    let _ = ended.send(reader.recv(&mut buf).await.is_ok_and(|n| n == 0));
                });
                rt.yield_now().await;
                other.shutdown();
                assert!(has_ended.await.expect("it ends"), "the pending receive sees the shutdown");
            }
            assert_eq!(ours.recv(&mut buf).await.expect("receive"), 0, "round {round}");
            drop(writer);
        }
    });
}

/// Background tasks get a nonzero but minor share of a saturated core. Not run on glommio, whose
/// shares also count time during which the thread was preempted.
pub(crate) fn background_gets_its_part_of_a_busy_core<B: Backend>() {
    run(1, |rt: B, _| async move {
        let rounds = std::rc::Rc::new([std::cell::Cell::new(0), std::cell::Cell::new(0)]);
        let (done, mut finished) = tokio::sync::mpsc::channel::<()>(1);
        for class in [SchedulingClass::Serve, SchedulingClass::Serve, SchedulingClass::Background] {
            let (task, done, rounds) = (rt.clone(), done.clone(), std::rc::Rc::clone(&rounds));
            rt.spawn("busy", class, async move {
                let [serve, background] = &*rounds;
                let own = if class == SchedulingClass::Serve { serve } else { background };
                // Count rounds, because their duration depends on CPU contention.
                while serve.get() < 4_000 {
                    let round = task.mono();
                    while task.mono() - round < 50_000 {
                        std::hint::spin_loop();
                    }
                    own.set(own.get() + 1);
                    task.yield_now().await;
                }
                drop(done);
            });
        }
        drop(done);
        finished.recv().await;
        let (serve, background) = (rounds[0].get(), rounds[1].get());
        assert!(
            background > 0 && background < serve / 2,
            "{background} rounds in the background, {serve} serving"
        );
    });
}

/// Checks the scheduling order of runnable tasks. Not run on glommio, which has no such order.
pub(crate) fn priority_task_runs_first_and_yields_to_others<B: Backend>() {
    run(1, |rt: B, _| async move {
        let (done, mut ran) = tokio::sync::mpsc::unbounded_channel();
        for (name, class) in [
            ("one", SchedulingClass::Serve),
            ("two", SchedulingClass::Serve),
            ("first", SchedulingClass::First),
        ] {
            let (task, done) = (rt.clone(), done.clone());
            rt.spawn(name, class, async move {
                done.send(name).expect("the test waits");
                if class == SchedulingClass::First {
                    task.yield_now().await;
                    done.send("first again").expect("the test waits");
                }
            });
        }
        drop(done);
        let mut order = Vec::new();
        while let Some(name) = ran.recv().await {
            order.push(name);
        }
        assert_eq!(order, ["first", "one", "two", "first again"]);
    });
}

/// A due timer waits for one further turn of a task whose turns are longer than a slice.
pub(crate) fn long_turns_do_not_delay_timers<B: Backend>() {
    run(1, |rt: B, _| async move {
        let turns = std::rc::Rc::new(std::cell::Cell::new(0));
        let (task, counter) = (rt.clone(), std::rc::Rc::clone(&turns));
        rt.spawn("busy", SchedulingClass::Serve, async move {
            for turn in 1..=20 {
                std::thread::sleep(Duration::from_millis(2));
                counter.set(turn);
                task.yield_if_needed().await;
            }
        });
        rt.sleep(Duration::from_millis(1)).await;
        assert!(turns.get() <= 2, "the timer waited for {} turns", turns.get());
    });
}

/// A socket that always has bytes to receive must not keep other tasks of the core from running.
pub(crate) fn fast_sender_lets_other_tasks_run<B: Backend>() {
    const BYTES: usize = 4 << 20;
    /// Bytes per receive; small, so that the sender is always ahead.
    const PIECE_BYTES: usize = 64;
    /// Far more receives than fit into one time slice.
    const RECEIVES_BETWEEN_TURNS_MAX: usize = 10_000;
    run(1, |rt: B, _| async move {
        let listener = rt.listen("127.0.0.1:0".parse().expect("an address")).await.expect("listen");
        let at = listener.local();
        let sender = thread::spawn(move || {
            let mut socket = std::net::TcpStream::connect(at).expect("connect");
            std::io::Write::write_all(&mut socket, &vec![7; BYTES]).expect("send");
        });
        let (mut reader, _writer) = listener.accept().await.expect("accept").split();
        let progress = std::rc::Rc::new(std::cell::Cell::new((0, 0)));
        let shared = std::rc::Rc::clone(&progress);
        rt.spawn("reader", SchedulingClass::Serve, async move {
            while shared.get().0 < BYTES {
                let received =
                    reader.recv(&mut BytesMut::with_capacity(PIECE_BYTES)).await.expect("receive");
                let (bytes, receives) = shared.get();
                shared.set((bytes + received, receives + 1));
            }
        });
        let (mut before, mut most) = (0, 0);
        while progress.get().0 < BYTES {
            rt.yield_now().await;
            let (_, receives) = progress.get();
            most = most.max(receives - before);
            before = receives;
        }
        sender.join().expect("the sender ended well");
        assert!(
            most < RECEIVES_BETWEEN_TURNS_MAX,
            "the task received {most} times between two turns of another one"
        );
    });
}

/// A read stops at TCP urgent data, and no new readiness event announces the bytes after it.
pub(crate) fn an_urgent_byte_holds_nothing_back<B: Backend>() {
    run(1, |rt: B, _| async move {
        let listener = rt.listen(([127, 0, 0, 1], 0).into()).await.expect("listen");
        let peer = std::net::TcpStream::connect(listener.local()).expect("connect");
        let peer = socket2::Socket::from(peer);
        peer.set_tcp_nodelay(true).expect("TCP_NODELAY");
        peer.send(b"AAAA").expect("send");
        peer.send_out_of_band(b"U").expect("send");
        peer.send(b"BBBB").expect("send");
        let (mut read, _write) = listener.accept().await.expect("accept").split();
        // Lets all readiness events arrive before the first read.
        rt.sleep(Duration::from_millis(100)).await;
        let mut into = BytesMut::with_capacity(4096);
        while into.len() < 8 {
            let received =
                crate::rt::timeout(&rt, Duration::from_secs(60), read.recv(&mut into)).await;
            assert!(matches!(received, Ok(Ok(1..))), "{received:?} after {into:?}");
        }
        assert_eq!(into, "AAAABBBB");
    });
}

pub(crate) fn exclusive_port_rejects_a_second_listener<B: Backend>() {
    run(1, |rt: B, _| async move {
        let first = rt.listen_exclusive(([127, 0, 0, 1], 0).into()).await.expect("listen");
        assert!(rt.listen_exclusive(first.local()).await.is_err());
        assert!(rt.listen(first.local()).await.is_err());
    });
}

pub(crate) fn longest_sleep_does_not_overflow<B: Backend>() {
    run(1, |rt: B, _| async move {
        let forever = rt.sleep(Duration::MAX);
        assert!(crate::rt::timeout(&rt, Duration::from_millis(5), forever).await.is_err());
    });
}

/// Instantiates the tests above for `$backend`.
macro_rules! tests_of {
    ($backend:ty) => {
        crate::backend_tests::tests_of! { $backend:
            file_round_trips_and_rejects_unaligned_io
            a_panic_in_a_job_is_an_error_and_the_pool_goes_on
            both_directions_of_a_connection_carry_megabytes_at_once
            a_core_with_nothing_but_timers_goes_on_under_contention
            foreign_wake_ups_arrive_under_contention
            busy_time_is_cumulative
            thousands_of_reads_at_once_all_come_back
            large_write_is_written_completely
            cancelled_writes_do_not_corrupt_data
            dropped_connections_end_at_their_peers
            fast_sender_lets_other_tasks_run
            longest_sleep_does_not_overflow
            exclusive_port_rejects_a_second_listener
            an_urgent_byte_holds_nothing_back
        }
    };
    ($backend:ty: $($name:ident)*) => {
        $(#[test]
        fn $name() {
            crate::backend_tests::$name::<$backend>();
        })*
    };
}
pub(crate) use tests_of;
