use super::{
    produce::LoopMode,
    schedule::{DueQueue, Gaps, dispatch},
    *,
};
use crate::{
    args::Arrivals,
    batches::Shape,
    mock::Mock,
    system::{Acks, Chunk, ReadMode, Topic, native::Native},
};

const MS: Duration = Duration::from_millis(1);

fn runtime() -> tokio::runtime::Runtime {
    tokio::runtime::Builder::new_current_thread().enable_all().build().expect("a runtime")
}

fn plan(duration: Duration) -> Plan {
    Plan { warm_up: 20 * MS, duration, cpus: vec![], low_priority: false }
}

fn produce(mock: &Mock, connections: usize, mode: LoopMode) -> Produce {
    let system = Native::new(std::slice::from_ref(&mock.address));
    let topic = Topic { name: "t".into(), partitions: 3 };
    runtime().block_on(system.create(&topic)).expect("the mock creates the topic");
    Produce {
        system,
        topics: vec![topic],
        shape: Shape { records: 4, ..Shape::single(1000) },
        connections,
        mode,
        acks: Acks::Synced,
        idempotent: true,
        stamp_since: None,
        bytes_total: None,
    }
}

fn stored(mock: &Mock) -> u64 {
    mock.state().topics["t"].iter().map(|p| p.end()).sum()
}

fn consume(work: &Produce, connections: usize, reading: ReadMode) -> Consume {
    Consume {
        system: work.system.clone(),
        topics: work.topics.clone(),
        connections,
        reading,
        fetch_bytes: 50_000,
        verify: true,
        stamps: None,
        producing: Default::default(),
    }
}

/// Runs a workload that ends when its data does. All of it is measured, however long it takes.
fn run_finite(work: &impl Work) -> Measured {
    assert!(work.is_finite());
    run(work, &Plan { warm_up: Duration::ZERO, ..plan(MS) }, |_| ()).expect("it runs")
}

#[test]
fn closed_loop_ends_with_the_window_and_awaits_every_ack() {
    let mock = Mock::start();
    let work = produce(&mock, 5, LoopMode::Closed { in_flight: 3 });
    let measured = run(&work, &plan(50 * MS), |_| ()).expect("it runs");
    assert_eq!((measured.acknowledged.records, measured.refused), (stored(&mock), 0));
    // Records of the warm-up are stored but not measured.
    assert!(measured.requests.totals().records <= stored(&mock));
}

#[test]
fn byte_limited_run_is_read_back_completely() {
    let mock = Mock::start();
    let mut work = produce(&mock, 4, LoopMode::Closed { in_flight: 8 });
    work.bytes_total = Some(2_000_000);
    let sent = run_finite(&work).requests.totals();
    assert_eq!((sent.records, 4 * sent.requests), (stored(&mock), stored(&mock)));
    assert!((2_000_000..2_000_000 + 4 * 5_000).contains(&sent.bytes), "{sent:?}");
    assert!(mock.state().topics["t"].iter().all(|partition| partition.end() > 0));
    let read = run_finite(&consume(&work, 2, ReadMode::Once { background: true }));
    let read = read.requests.totals();
    assert_eq!((read.records, read.bytes), (sent.records, sent.bytes));
}

#[test]
fn repeated_read_starts_again_at_the_end() {
    let mock = Mock::start();
    let mut work = produce(&mock, 1, LoopMode::Closed { in_flight: 8 });
    work.bytes_total = Some(100_000);
    run_finite(&work);
    let read = consume(&work, 1, ReadMode::Repeat { background: false });
    let wanted = 3 * stored(&mock);
    runtime().block_on(async {
        let mut consumer = read.open(0).await.expect("it connects");
        let (mut chunk, mut records) = (Chunk::default(), 0);
        while records < wanted {
            consumer.fetch(&mut chunk).await.expect("a response");
            assert!(!chunk.finished && chunk.records > 0, "{chunk:?} after {records} records");
            records += chunk.records;
        }
    });
}

#[test]
fn open_loop_keeps_its_rate_and_avoids_coordinated_omission() {
    let mock = Mock::start();
    let work = produce(&mock, 1, LoopMode::Open { per_s: 1000.0, arrivals: Arrivals::Even });
    // The first response takes at least 200 ms. A closed loop would record one slow request; here
    // every request due during the stall is late. A slow machine only adds to these lower bounds.
    mock.state().stalls = vec![200 * MS];
    let measured =
        run(&work, &Plan { warm_up: Duration::ZERO, ..plan(300 * MS) }, |_| ()).expect("it runs");
    let latency = measured.requests.latency();
    assert_eq!((latency.len(), stored(&mock)), (299, 4 * 299), "all that was due was sent");
    let late = latency.count_between(50_000_000, u64::MAX);
    assert!(late >= 150, "only {late} took more than 50 ms");
    assert!(latency.max() >= 200_000_000);
}

#[test]
fn tailing_consumer_sees_every_batch_scheduled_in_the_window() {
    let mock = Mock::start();
    let mut work = produce(&mock, 2, LoopMode::Open { per_s: 500.0, arrivals: Arrivals::Even });
    let since = Instant::now();
    work.stamp_since = Some(since);
    let stamps = Some((work.shape.clone(), since));
    let follow = Consume { stamps, ..consume(&work, 2, ReadMode::Tail) };
    // One producer's batches arrive after the window, and after the consumers' long poll has ended.
    mock.state().stalls = vec![1_200 * MS];
    let both = run(&EndToEnd::new(work, follow), &plan(100 * MS), |_| ()).expect("both run");
    assert_eq!((both.requests.latency().len(), both.end_to_end.len()), (50, 50));
}

#[test]
fn overload_rejections_are_counted_separately() {
    let mock = Mock::start();
    let mut work = produce(&mock, 1, LoopMode::Closed { in_flight: 1 });
    (work.idempotent, work.bytes_total) = (false, Some(100_000));
    mock.state().overloaded = 7;
    let measured = run_finite(&work);
    assert_eq!((measured.refused, measured.requests.totals().records), (7, stored(&mock)));
}

#[test]
fn connection_setup_error_fails_the_run() {
    let mock = Mock::start();
    let mut work = produce(&mock, 3, LoopMode::Closed { in_flight: 1 });
    work.topics = vec![Topic { name: "missing".into(), partitions: 1 }];
    let error = run(&work, &plan(MS), |_| ()).err().expect("it has no topic");
    assert!(format!("{error:#}").contains("no such topic"), "{error:#}");
}

#[test]
fn poisson_and_even_arrivals_have_the_same_rate() {
    for arrivals in [Arrivals::Even, Arrivals::Poisson] {
        let mut gaps = Gaps::new(1000.0, arrivals, 7);
        let sum: f64 = (0..20_000).map(|_| gaps.next_ns()).sum();
        assert!((19.0e9..21.0e9).contains(&sum), "{arrivals:?}: {sum}");
    }
}

#[test]
fn send_times_are_dispatched_round_robin_and_never_early() {
    runtime().block_on(async {
        let begin = Instant::now();
        let window = Window { begin, from: begin, to: begin + 20 * MS };
        let due: Vec<Rc<DueQueue>> = (0..3).map(|_| Rc::default()).collect();
        let late = Rc::new(std::cell::RefCell::new(crate::measure::latencies()));
        dispatch(Gaps::new(1000.0, Arrivals::Even, 1), window, due.clone(), Rc::clone(&late))
            .await
            .expect("a timer");
        assert_eq!(late.borrow().len(), 19);
        let moments: Vec<Vec<Instant>> =
            due.iter().map(|due| std::iter::from_fn(|| due.pop()).collect()).collect();
        assert_eq!(moments.iter().map(Vec::len).collect::<Vec<_>>(), [7, 6, 6]);
        assert_eq!(moments[1][0], begin + 2 * MS);
        assert!(due.iter().all(|due| due.is_over()));
    });
}

#[test]
fn pinning_failure_of_one_thread_fails_the_run() {
    let mock = Mock::start();
    let work = produce(&mock, 2, LoopMode::Closed { in_flight: 1 });
    let cpus = vec![sys::cpus_allowed().expect("the affinity")[0], 100_000];
    let (done, result) = mpsc::channel();
    std::thread::spawn(move || done.send(run(&work, &Plan { cpus, ..plan(MS) }, |_| ()).map(drop)));
    let error = result.recv_timeout(120_000 * MS).expect("no deadlock").expect_err("no such CPU");
    assert!(error.to_string().contains("CPU 100000"), "{error}");
}
