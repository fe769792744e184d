use super::{
    consume::Consume,
    produce::{LoopMode, Produce},
    schedule::{DueQueue, Gaps, dispatch},
    *,
};
use crate::{
    args::Arrivals,
    batches::Shape,
    measure::Latency,
    mock::Mock,
    system::{Acks, ReadMode, System, Topic, native::Native},
};

const MS: Duration = Duration::from_millis(1);

fn plan(duration: Duration) -> Plan {
    Plan { warm_up: 20 * MS, duration, cpus: vec![], low_priority: false }
}

fn produce(mock: &Mock, connections: usize, mode: LoopMode) -> Produce<Native> {
    let system = Native::new(std::slice::from_ref(&mock.address));
    let topic = Topic { name: "t".into(), partitions: 3 };
    let runtime =
        tokio::runtime::Builder::new_current_thread().enable_all().build().expect("a runtime");
    runtime.block_on(system.create(&topic)).expect("the mock creates the topic");
    Produce {
        system,
        topics: vec![topic],
        shape: Shape { records: 4, ..Shape::single(1000) },
        connections,
        mode,
        acks: Acks::Synced,
        idempotent: true,
        correct_omission: None,
        stamp_since: None,
        bytes_total: None,
    }
}

fn stored(mock: &Mock) -> u64 {
    mock.state().topics["t"].iter().map(|p| p.end()).sum()
}

#[test]
fn a_closed_loop_counts_what_it_sent() {
    let mock = Mock::start();
    let work = produce(&mock, 5, LoopMode::Closed { in_flight: 3 });
    let measured = run(&work, &Plan { cpus: vec![], ..plan(200 * MS) }, |_| ()).expect("it runs");
    let totals = measured.requests.totals();
    assert!(totals.requests > 50, "{totals:?}");
    assert_eq!(totals.records, 4 * totals.requests);
    assert!(totals.bytes > 4000 * totals.requests);
    // Records sent during the warm-up are stored but not counted.
    assert!(stored(&mock) >= totals.records);
    assert_eq!(measured.refused, 0);
    assert!(
        mock.state().topics["t"].iter().all(|p| !p.batches.is_empty()),
        "every partition got some"
    );
}

#[test]
fn byte_limited_run_is_read_back_completely() {
    let mock = Mock::start();
    let mut work = produce(&mock, 4, LoopMode::Closed { in_flight: 8 });
    work.bytes_total = Some(2_000_000);
    let sent = run(&work, &Plan { warm_up: Duration::ZERO, ..plan(MS) }, |_| ())
        .expect("it runs")
        .requests
        .totals();
    assert_eq!(sent.records, stored(&mock));
    assert!((2_000_000..2_000_000 + 4 * 8 * 5_000).contains(&sent.bytes), "{sent:?}");
    let read = Consume {
        system: work.system,
        topics: work.topics,
        connections: 2,
        reading: ReadMode::Once { background: true },
        fetch_bytes: 100_000,
        verify: true,
        stamps: None,
    };
    let read = run(&read, &Plan { warm_up: Duration::ZERO, ..plan(MS) }, |_| ())
        .expect("it runs")
        .requests
        .totals();
    assert_eq!((read.records, read.bytes), (sent.records, sent.bytes));
}

#[test]
fn repeated_reads_fill_the_window() {
    let mock = Mock::start();
    let mut work = produce(&mock, 1, LoopMode::Closed { in_flight: 8 });
    work.bytes_total = Some(100_000);
    run(&work, &plan(MS), |_| ()).expect("it runs");
    let read = Consume {
        system: work.system,
        topics: work.topics,
        connections: 1,
        reading: ReadMode::Repeat { background: false },
        fetch_bytes: 50_000,
        verify: false,
        stamps: None,
    };
    let read = run(&read, &plan(200 * MS), |_| ()).expect("it runs").requests.totals();
    assert!(read.bytes > 300_000, "expected to read the log several times: {read:?}");
}

#[test]
fn open_loop_keeps_its_rate_and_avoids_coordinated_omission() {
    let mock = Mock::start();
    let work = produce(&mock, 1, LoopMode::Open { per_s: 1000.0, arrivals: Arrivals::Even });
    // One response takes 200 ms. A closed loop with one request in flight would record one slow
    // request; here every request due during the stall is late.
    mock.state().stalls = vec![200 * MS];
    let measured =
        run(&work, &Plan { warm_up: Duration::ZERO, ..plan(600 * MS) }, |_| ()).expect("it runs");
    let sent = measured.requests.latency().len();
    assert!((590..=600).contains(&sent), "{sent} were to be sent in the window");
    let late = measured.requests.latency().count_between(50_000_000, u64::MAX);
    assert!(late >= 140, "{late} of about 150 took more than 50 ms");
    assert!(Latency::of(measured.requests.latency()).max_ns >= 190_000_000);
    assert_eq!(stored(&mock), 4 * 599, "all that was due was sent");
}

#[test]
fn tailing_consumer_sees_every_batch_scheduled_in_the_window() {
    let mock = Mock::start();
    let mut work = produce(&mock, 2, LoopMode::Open { per_s: 500.0, arrivals: Arrivals::Poisson });
    let since = Instant::now();
    work.stamp_since = Some(since);
    let follow = Consume {
        system: work.system.clone(),
        topics: work.topics.clone(),
        connections: 2,
        reading: ReadMode::Tail,
        fetch_bytes: 1 << 20,
        verify: true,
        stamps: Some((work.shape.clone(), since)),
    };
    let both = run(&EndToEnd { producers: work, consumers: follow }, &plan(300 * MS), |_| ())
        .expect("both run");
    assert!(both.requests.latency().len() > 50);
    assert_eq!(both.end_to_end.len(), both.requests.latency().len());
    assert!(both.end_to_end.max() < 1_000_000_000);
}

#[test]
fn overload_rejections_are_counted_separately() {
    let mock = Mock::start();
    let mut work = produce(&mock, 1, LoopMode::Closed { in_flight: 1 });
    work.idempotent = false;
    mock.state().overloaded = 7;
    let measured =
        run(&work, &Plan { warm_up: Duration::ZERO, ..plan(100 * MS) }, |_| ()).expect("it runs");
    assert_eq!(measured.refused, 7);
    // The last response may have arrived after the window.
    assert!((0..=4).contains(&(stored(&mock) - measured.requests.totals().records)));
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
    let runtime =
        tokio::runtime::Builder::new_current_thread().enable_all().build().expect("a runtime");
    runtime.block_on(async {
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
    let error = result.recv_timeout(20_000 * MS).expect("no deadlock").expect_err("no such CPU");
    assert!(error.to_string().contains("CPU 100000"), "{error}");
}
