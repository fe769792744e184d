//! Client workloads (admin, produce, group rebalances, transactions, replays) while three nodes are
//! killed in turn.

use super::{is_full_suite, java, python};
use crate::harness::{
    Cluster,
    command::CommandOutput,
    kcat::Kcat,
    program::{Running, Terminated},
    wait::{holds, until},
};
use millpond_client::NewTopic;
use std::{
    collections::BTreeSet,
    fs::{self, File},
    io::Write,
    process::Stdio,
    sync::{
        Arc,
        atomic::{AtomicBool, Ordering},
    },
    thread::{self, JoinHandle},
    time::Duration,
};

/// Downtime of each node, and the pause before the next kill.
const DOWNTIME: Duration = Duration::from_secs(2);
/// Interval between lines produced by kcat.
const LINE_INTERVAL: Duration = Duration::from_millis(10);
const TOPIC: &str = "outlive-kcat";
const PARTITIONS: u32 = 6;
/// Number of lines that Kafka Connect copies, one every `PAUSE_MS`.
const LINES: &str = "5000";
const PAUSE_MS: &str = "10";

/// A kcat producer and a group of two kcat consumers.
struct KcatWorkload {
    kcat: Kcat,
    stop: Arc<AtomicBool>,
    writing: Option<JoinHandle<usize>>,
    dir: tempfile::TempDir,
    readers: Vec<Terminated>,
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
        let stopped = Arc::clone(&stop);
        let writing = thread::spawn(move || {
            let mut lines = writer.stdin.take().expect("piped");
            let mut count = 0;
            // A write fails if kcat has exited. Its output then has the reason.
            while !stopped.load(Ordering::Relaxed) && writeln!(lines, "{count}").is_ok() {
                count += 1;
                thread::sleep(LINE_INTERVAL);
            }
            drop(lines);
            CommandOutput::from(writer.wait_with_output().expect("it ends")).ok();
            assert!(stopped.load(Ordering::Relaxed), "kcat has exited before the end of its input");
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
            Terminated(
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
        until("the group has read all", || {
            let read = self.read();
            holds(read == (0..count).collect(), (read.len(), count))
        });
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
/// kafka-python and aiokafka are excluded (see `docs/known-issues.md`). The full suite adds
/// Kafka Streams and Connect.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn clients_outlive_nodes() {
    let mut nodes = Cluster::start(3);
    let (servers, client) = (&nodes.bootstrap(), nodes.client().await);
    client
        .admin()
        .create_topic(NewTopic::new(TOPIC).partitions(PARTITIONS).replication(3))
        .await
        .expect("created");
    let mut others: Vec<Running> = vec![
        java::CLIENT.program("Outlive", &[servers, "classic"]).spawn(),
        java::CLIENT.program("Outlive", &[servers, "consumer"]).spawn(),
    ];
    others.push(python("outlive.py", &["confluent", servers]).spawn());
    let dirs = [(); 2].map(|()| tempfile::tempdir().expect("a directory"));
    if is_full_suite() {
        let [counts, copies] = dirs.each_ref().map(|dir| dir.path().display().to_string());
        others
            .push(java::STREAMS.program("WordCount", &[servers, "outlive", &counts, "3"]).spawn());
        others.push(
            java::TOOLS.program("Connect", &[servers, &copies, "0", LINES, PAUSE_MS]).spawn(),
        );
    }
    for other in &mut others {
        other.expect_line("go");
    }
    // Last, because kcat has a time limit.
    let kcat = KcatWorkload::begin(servers);
    until("the group of kcat reads", || holds(!kcat.read().is_empty(), "no record"));
    for index in 0..nodes.len() {
        nodes[index].kill();
        tokio::time::sleep(DOWNTIME).await;
        nodes.serve();
        nodes.settle();
        tokio::time::sleep(DOWNTIME).await;
    }
    others.iter_mut().for_each(Running::resume);
    others.into_iter().for_each(Running::finish);
    kcat.finish();
}
