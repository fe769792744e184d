//! Client workloads (admin, produce, group rebalances, transactions, replays) while three nodes are
//! killed in turn.

use crate::{
    kafka::{
        java,
        kcat::{self, Kcat},
        python::{self, Running},
        wait_fully_replicated,
    },
    node::Node,
};
use millpond_client::{Client, NewTopic};
use std::{
    collections::BTreeSet,
    fs::{self, File},
    io::Write,
    process::{Child, Command, Stdio},
    sync::{
        Arc,
        atomic::{AtomicBool, Ordering},
    },
    thread::{self, JoinHandle},
    time::{Duration, Instant},
};

/// Downtime of each node, and the pause before the next kill.
const DOWNTIME: Duration = Duration::from_secs(2);
/// Interval between lines produced by kcat.
const LINE_INTERVAL: Duration = Duration::from_millis(10);
/// Timeout for consuming all produced records.
const TIMEOUT: Duration = Duration::from_secs(60);
const TOPIC: &str = "outlive-kcat";
const PARTITIONS: u32 = 6;
/// Number of lines that Kafka Connect copies, one every `PAUSE_MS`.
const LINES: &str = "5000";
const PAUSE_MS: &str = "10";

/// A child process that is terminated on drop.
struct ChildGuard(Child);

impl Drop for ChildGuard {
    fn drop(&mut self) {
        // Use SIGTERM, which `timeout` forwards to its child. The process may already have exited.
        let _ = Command::new("kill").arg(self.0.id().to_string()).status();
        let _ = self.0.wait();
    }
}

/// A kcat producer and a group of two kcat consumers.
struct KcatWorkload {
    kcat: Kcat,
    stop: Arc<AtomicBool>,
    writing: Option<JoinHandle<usize>>,
    dir: tempfile::TempDir,
    readers: Vec<ChildGuard>,
}

impl KcatWorkload {
    fn begin(servers: &str) -> Self {
        let (kcat, stop) = (Kcat::new(servers), Arc::new(AtomicBool::new(false)));
        // Without `-E`, kcat exits when librdkafka reports that all brokers are down. It does so
        // once it has lost each node and not needed it again (librdkafka issue 3090).
        let mut writer = kcat
            .command("-P", &["-E", "-t", TOPIC, "-X", "enable.idempotence=true"])
            .spawn()
            .expect("it is installed");
        let until = Arc::clone(&stop);
        let writing = thread::spawn(move || {
            let mut lines = writer.stdin.take().expect("piped");
            let mut count = 0;
            // A write fails if kcat has exited. Its output then has the reason.
            while !until.load(Ordering::Relaxed) && writeln!(lines, "{count}").is_ok() {
                count += 1;
                thread::sleep(LINE_INTERVAL);
            }
            drop(lines);
            kcat::succeeded(writer.wait_with_output().expect("it ends"));
            assert!(until.load(Ordering::Relaxed), "kcat has exited before the end of its input");
            count
        });
        let dir = tempfile::tempdir().expect("a directory");
        let reader = |n: usize| {
            let file = |what: &str| {
                Stdio::from(File::create(dir.path().join(format!("{n}.{what}"))).expect("a file"))
            };
            let args = [
                TOPIC,
                TOPIC,
                "-E",
                "-q",
                "-u",
                "-X",
                "auto.offset.reset=earliest",
                "-X",
                "session.timeout.ms=10000",
            ];
            let mut command = kcat.command("-G", &args);
            ChildGuard(
                command.stdout(file("out")).stderr(file("err")).spawn().expect("it is installed"),
            )
        };
        let readers = (0..2).map(reader).collect();
        Self { kcat, stop, writing: Some(writing), dir, readers }
    }

    fn read(&self) -> BTreeSet<usize> {
        let of_one = |n: usize| {
            fs::read_to_string(self.dir.path().join(format!("{n}.out"))).expect("it is there")
        };
        // The last line may not be whole yet.
        let whole = |text: String| {
            text.rsplit_once('\n').map(|(lines, _)| lines.to_owned()).unwrap_or_default()
        };
        (0..self.readers.len())
            .flat_map(|n| {
                whole(of_one(n)).lines().map(|l| l.parse().expect("a number")).collect::<Vec<_>>()
            })
            .collect()
    }

    fn await_first_record(&self) {
        let end = Instant::now() + TIMEOUT;
        while self.read().is_empty() {
            assert!(Instant::now() < end, "the group of kcat reads nothing");
            thread::sleep(LINE_INTERVAL * 10);
        }
    }

    /// Checks that every acknowledged record was consumed by the group and is stored once and in
    /// order, and that seeks by offset and time work.
    fn finish(mut self) {
        self.stop.store(true, Ordering::Relaxed);
        let count = self
            .writing
            .take()
            .expect("it is waited for once")
            .join()
            .expect("all was acknowledged");
        let end = Instant::now() + TIMEOUT;
        while self.read() != (0..count).collect() {
            assert!(
                Instant::now() < end,
                "{} of {count} are read by the group of kcat",
                self.read().len()
            );
            thread::sleep(LINE_INTERVAL * 10);
        }
        let mut found: Vec<usize> = Vec::new();
        for partition in 0..PARTITIONS {
            let part = ["-t", TOPIC, "-p", &partition.to_string()];
            let output = self.kcat.consume(&[&part[..], &["-f", "%o %T %s\n"]].concat());
            let lines: Vec<&str> = output.lines().collect();
            let value = |line: &str| {
                line.rsplit(' ').next().and_then(|value| value.parse().ok()).expect("a number")
            };
            let values: Vec<usize> = lines.iter().map(|line| value(line)).collect();
            assert!(
                values.is_sorted(),
                "partition {partition} is in another order than it was written in"
            );
            found.extend(values);
            let Some(middle) = lines.get(lines.len() / 2) else { continue };
            let (offset, rest) = middle.split_once(' ').expect("two parts");
            let time = rest.split(' ').next().expect("a time");
            let from = |point: &str| {
                let read = self
                    .kcat
                    .consume(&[&part[..], &["-o", point, "-c", "1", "-f", "%o %T %s\n"]].concat());
                read.trim().to_owned()
            };
            assert_eq!(&from(offset), middle);
            let first = lines
                .iter()
                .find(|line| line.split(' ').nth(1) >= Some(time))
                .expect("it is there");
            assert_eq!(&from(&format!("s@{time}")), first);
        }
        found.sort_unstable();
        assert_eq!(found, (0..count).collect::<Vec<_>>(), "each is there once");
    }
}

/// Runs all clients concurrently while the nodes are killed and restarted one at a time.
///
/// kafka-python and aiokafka are excluded (see `docs/known-issues.md`). `with_all` adds Kafka
/// Streams and Connect.
pub(crate) async fn all_clients(
    nodes: &mut [Node],
    servers: &str,
    client: &Client,
    with_all: bool,
) {
    client
        .admin()
        .create_topic(NewTopic::new(TOPIC).partitions(PARTITIONS).replication(3))
        .await
        .expect("created");
    let mut others: Vec<Running> = vec![
        java::CLIENT.spawn("Outlive", &[servers, "classic"]),
        java::CLIENT.spawn("Outlive", &[servers, "consumer"]),
    ];
    others.push(python::spawn("outlive.py", &["confluent", servers]));
    let dirs = [(); 2].map(|()| tempfile::tempdir().expect("a directory"));
    if with_all {
        let [counts, copies] = dirs.each_ref().map(|dir| dir.path().display().to_string());
        others.push(java::STREAMS.spawn("WordCount", &[servers, "outlive", &counts, "3"]));
        others.push(java::TOOLS.spawn("Connect", &[servers, &copies, "0", LINES, PAUSE_MS]));
    }
    for other in &mut others {
        other.expect_line("go");
    }
    // Last, because kcat has a time limit, and the other clients may first have to be installed.
    let kcat = KcatWorkload::begin(servers);
    kcat.await_first_record();
    for node in nodes {
        node.kill();
        tokio::time::sleep(DOWNTIME).await;
        node.serve();
        wait_fully_replicated(client).await;
        tokio::time::sleep(DOWNTIME).await;
    }
    others.iter_mut().for_each(Running::resume);
    others.into_iter().for_each(Running::finish);
    kcat.finish();
}
