//! Backs up the bank, Kafka's transactions and a plain topic while nodes are killed and requests to
//! the repository fail. Then restores a random time into another cluster, under the same faults.
//!
//! - The restore has exactly the transfers up to its time, each with its event.
//! - It has each of Kafka's transactions in all partitions and in its group, or in none.
//! - The plain topic is a prefix, and no group is ahead of it.
//! - Totals and indexes fit the documents, and the projection continues without a gap or a repetition.
//! - `verify` and a drill find nothing wrong.

use super::{
    clients::{LEDGER, Workload},
    cluster::Cluster,
};
use crate::{
    Outcome,
    bucket::Bucket,
    history::TOPIC,
    kafka_transactions::{self, Ledger},
    nodes::CLIENTS,
    rpc::call,
    run_seeds,
    schedule::Fault,
    wait::Wait,
};
use futures_lite::future::block_on;
use millpond_backup::Backups;
use millpond_batch::Record;
use millpond_log::LogConfig;
use millpond_metadata::catalog::{Location, META_GROUP, RestoreRequest};
use millpond_node::{NodeConfig, meta::Change};
use millpond_repository::{
    Repository,
    status::{BackupStatus, Status},
    verify,
};
use millpond_runtime::{CoreId, GroupId, Index, NodeId, Rt, Runtime, sim::ScheduleRng};
use millpond_wire::messages::{
    CommitOffsets, CommitOffsetsReply, CreateTopic, DeleteTopic, FetchOffsets, Kind, Position,
};
use std::{
    cell::RefCell,
    collections::{BTreeMap, BTreeSet},
    rc::Rc,
    time::Duration,
};

const DEFAULT_SEEDS: u64 = 8;
const REQUIRED_MARKS: &[&str] = &[
    "Kafka transactions left out",
    "Kafka transactions restored",
    "kills during restores",
    "lost replies of the repository",
    "plain records left out",
    "transfers left out",
    "transfers restored",
];
const PLAIN: &str = "plain";
const READERS: &str = "readers";
const PARTITIONS: u32 = 2;
/// By how much the clocks of the nodes can differ in these runs, with the lead of a hybrid clock.
const SKEW_MS: i64 = 2_000;
const SECOND: Duration = Duration::from_secs(1);

fn location() -> Location {
    Location { url: "bucket".into(), key: [1; 32] }
}

/// By offset: the value of each acknowledged record of [`PLAIN`], and when it was sent and acknowledged.
type Appends = Rc<RefCell<BTreeMap<u64, (u64, [i64; 2])>>>;

/// Appends to [`PLAIN`], and has a group commit each offset at once.
async fn append_and_consume(rt: Runtime, workload: Rc<Workload>, appends: Appends) {
    let (marks, now_ms) = (&workload.marks, || workload.cores.now_ms());
    while !marks.stopping.get() {
        rt.sleep(Duration::from_millis(rt.rand() % 100)).await;
        let (value, sent_ms) = (marks.value(), now_ms());
        let at = marks.servers[rt.rand() as usize % marks.servers.len()];
        let Some(offset) = crate::clients::append_once(&rt, at, PLAIN, value).await else {
            continue;
        };
        // The time is 0 if the last node has just stopped.
        if now_ms() > 0 {
            appends.borrow_mut().insert(offset, (value, [sent_ms, now_ms()]));
        }
        let position = Position { topic: PLAIN.into(), offset: offset + 1, ..Position::default() };
        let commit =
            CommitOffsets { group: READERS.into(), offsets: vec![position], ..<_>::default() };
        // The group may lag.
        let _ = call::<CommitOffsetsReply>(&rt, at, Kind::CommitOffsets, &commit, &[]).await;
    }
}

impl Cluster {
    fn create_topic(&self, name: &'static str, partitions: u32) {
        self.on_any_core("a topic is created", |core| async move {
            let topic = CreateTopic {
                name: name.into(),
                partitions,
                if_not_exists: true,
                ..<_>::default()
            };
            core.change(Change::Create(topic)).await.ok()
        });
    }

    fn enable_backup(&self, keep: Duration) {
        let keep_ms = Some(keep.as_millis() as i64);
        self.on_any_core("the backup is on", |core| async move {
            let enabled = Backups(&core).enable(location(), keep_ms, Some(0)).await;
            enabled.ok()
        });
    }

    fn status(&self) -> Status {
        self.on_any_core("the status is known", async |core| Backups(&core).status().await.ok())
    }

    /// Waits until the present is restorable.
    fn flush(&self) -> BackupStatus {
        let now_ms = self.status().now_ms;
        self.until("the backup is complete", || {
            let backup = self.status().backup.unwrap();
            if backup.last_ms >= Some(now_ms) { Ok(backup) } else { Err(Box::new(backup)) }
        })
    }

    /// Returns the number of records that a drill has compared, or why it has failed.
    fn drill(&self) -> Result<u64, String> {
        let began_ms = self
            .on_any_core("a drill begins", async |core| Backups(&core).drill().await.ok())
            .now_ms;
        let drill = self.until("the drill ends", || {
            self.status().backup?.drill.filter(|it| it.time_ms >= began_ms)
        });
        drill.error.map_or(Ok(drill.records), Err)
    }

    /// Restores, and calls `meanwhile` until that has ended. Returns the time, or why it has failed.
    fn restore(&self, request: RestoreRequest, mut meanwhile: impl FnMut()) -> Result<i64, String> {
        self.on_any_core("the restore begins", |core| {
            let request = RestoreRequest { location: location(), ..request.clone() };
            async move {
                match Backups(&core).restore(request).await {
                    Err(it) if it.message.contains("connection was reset") || !it.is_final() => {
                        None
                    }
                    result => Some(result.map_err(|it| it.message)),
                }
            }
        })?;
        let ended = self.until("the restore has ended", || {
            let restore = self.status().restore.unwrap();
            if ["done", "failed"].contains(&&*restore.state) {
                return Ok(restore);
            }
            meanwhile();
            Err(Box::new(restore))
        });
        ended.problem.map_or(Ok(ended.time_ms), Err)
    }

    fn offset_of(&self, group: &'static str) -> Option<u64> {
        self.on_any_core("an offset is read", |core| async move {
            let request = FetchOffsets { group: group.into(), partitions: Vec::new() };
            Some(core.fetch_offsets(request).await.ok()?.offsets.pop().map(|it| it.offset))
        })
    }

    fn check_bank(&self, source: &Cluster, time_ms: i64) {
        self.until("the stores have their logs", || self.are_stores_equal());
        let (accounts, mut ledger) = (self.accounts(), self.ledger());
        let history = source.workload.history.borrow();
        let (kept, all) = history.check_restored(&accounts, &ledger, &source.accounts(), time_ms);
        source.mark_counts(["transfers restored", "transfers left out"], kept, all);
        self.check_offsets();
        self.on_any_core("the restore is finished", async |core| {
            Backups(&core).finish_restore().await.ok()
        });
        ledger.sort_unstable();
        assert_eq!(self.projected_ids(), ledger, "the restored projection differs from {LEDGER}");
    }

    fn check_kafka(&self, source: &Cluster, ledger: &Ledger, time_ms: i64) {
        let mut partitions = BTreeMap::<u64, u32>::new();
        self.records(TOPIC)
            .iter()
            .for_each(|record| *partitions.entry(value_of(record)).or_default() += 1);
        let committed = BTreeSet::from_iter(ledger.consumed.get(&0).into_iter().flatten());
        for (value, count) in &partitions {
            assert!(
                *count == PARTITIONS && committed.contains(value),
                "{value} is in {count} partitions"
            );
        }
        for (value, commit) in &ledger.commits {
            let is_there = partitions.contains_key(value);
            assert!(
                is_there
                    || commit.acknowledged_ms.is_none_or(|ms| ms == 0 || ms + SKEW_MS > time_ms),
                "{value} is lost"
            );
            assert!(!is_there || commit.requested_ms - SKEW_MS <= time_ms, "{value} is too late");
        }
        for id in kafka_transactions::IDS {
            let last = partitions.keys().rfind(|value| ledger.commits[value].id == id);
            assert_eq!(self.offset_of(id), last.copied(), "the offset of {id}");
        }
        source.mark_counts(
            ["Kafka transactions restored", "Kafka transactions left out"],
            partitions.len(),
            committed.len(),
        );
    }

    fn check_plain(&self, source: &Cluster, appends: &Appends, time_ms: i64) {
        let contents = |of: &Cluster| {
            Vec::from_iter(of.records(PLAIN).iter().map(|it| (it.offset, value_of(it))))
        };
        let (kept, all) = (contents(self), contents(source));
        assert!(all.starts_with(&kept), "the plain topic is no prefix");
        let end = kept.len() as u64;
        assert!(self.offset_of(READERS) <= Some(end), "the group is ahead of {end}");
        let lost = appends.borrow().range(end..).map(|(_, (_, [_, acked_ms]))| *acked_ms).min();
        assert!(
            lost.is_none_or(|ms| ms + SKEW_MS > time_ms),
            "the plain topic ends early, at {end}"
        );
        source.mark_counts(
            ["plain records restored", "plain records left out"],
            kept.len(),
            all.len(),
        );
    }

    fn mark_counts(&self, [restored, left_out]: [&'static str; 2], kept: usize, all: usize) {
        (0..all)
            .for_each(|at| self.nodes.history.mark(if at < kept { restored } else { left_out }));
    }

    /// Starts a cluster without data, whose clocks are ahead of this one's.
    fn successor(&self, nodes: u64) -> Self {
        Self::empty(self.nodes.schedule.seed + 1, nodes, 1, self.status().now_ms + 60_000)
    }
}

fn value_of(record: &Record) -> u64 {
    u64::from_le_bytes(record.key.as_deref().unwrap().try_into().unwrap())
}

fn faults_of(bucket: &Bucket) -> Vec<millpond_repository::Error> {
    block_on(async {
        let repository = Repository::open(bucket.objects.clone(), &location().key).await?;
        verify(&repository, &mut |_| ()).await
    })
    .unwrap()
    .1
}

fn run(seed: u64) -> Outcome {
    let (bucket, source, mut rng) = (Bucket::fresh(), Cluster::open(seed), ScheduleRng::new(seed));
    source.create_topic(TOPIC, PARTITIONS);
    source.create_topic(PLAIN, 1);
    source.start_clients();
    let ledger = kafka_transactions::start_clients(&source.nodes, PARTITIONS as i32);
    let (appends, workload) = (Appends::default(), Rc::clone(&source.workload));
    let shared = Rc::clone(&appends);
    source.nodes.sim.node(CLIENTS).start(CoreId(0), |rt| append_and_consume(rt, workload, shared));
    // Later, the backup begins with compacted logs.
    source.nodes.run_for(SECOND * if rng.one_in(4) { 14 } else { 0 });
    source.enable_backup(SECOND * rng.any(&[12, 3600]));
    source.flush();
    bucket.failures.set(rng.any(&[0, 2, 10]));
    source.inject_faults();
    bucket.failures.set(0);
    source.heal();
    source
        .until("no transaction is open", || ledger.borrow().finished.len() == PARTITIONS as usize);
    let BackupStatus { first_ms, last_ms, gaps, .. } = source.flush();
    // A collection may be purged while no cut succeeds.
    assert!(
        gaps.iter().all(|it| it.partition == "a deleted partition") && source.drill().unwrap() > 0,
        "{gaps:?}"
    );
    assert_eq!(faults_of(&bucket), []);
    let first_ms = source.status().backup.unwrap().first_ms.max(first_ms).unwrap();
    source.on_any_core("the backup is off", async |core| Backups(&core).disable().await.ok());

    let target = source.successor(rng.any(&[1, 1, 3]));
    bucket.failures.set(rng.any(&[0, 2]));
    let (mut kills, mut attempts) = (rng.below(4), 0);
    let time_ms = loop {
        let time_ms =
            Some(first_ms + rng.below((last_ms.unwrap() - first_ms).max(0) as u64 + 1) as i64);
        let kill = || {
            if kills > 0 && rng.one_in(2) {
                kills -= 1;
                target.nodes.run_for(Duration::from_millis(rng.below(200)));
                target.nodes.perform(&Fault::Crash(rng.any(&target.nodes.schedule.nodes)));
                source.nodes.history.mark("kills during restores");
            }
        };
        attempts += 1;
        match target.restore(RestoreRequest { time_ms, ..<_>::default() }, kill) {
            // A collection was purged while no cut succeeded.
            Err(why) if why.contains("lacks records of bank.") && attempts < 20 => {
                source.nodes.history.mark("times that lack a purged collection");
            }
            restored => break restored.unwrap(),
        }
    };
    target.check_kafka(&source, &ledger.borrow(), time_ms);
    target.check_plain(&source, &appends, time_ms);
    target.check_bank(&source, time_ms);
    (0..bucket.lost_replies.get())
        .for_each(|_| source.nodes.history.mark("lost replies of the repository"));
    (source.nodes.history.marks.borrow().clone(), source.nodes.sim.trace_hash())
}

#[test]
fn restore_to_a_random_time_equals_the_model() {
    run_seeds(run, DEFAULT_SEEDS, REQUIRED_MARKS);
}

#[test]
fn latest_restorable_time_is_under_ten_seconds_old() {
    let (_bucket, cluster) = (Bucket::fresh(), Cluster::with(1, 3, 2));
    cluster.start_clients();
    cluster.nodes.stop_faults();
    cluster.enable_backup(3600 * SECOND);
    cluster.flush();
    for _ in 0..100 {
        cluster.nodes.run_for(SECOND / 3);
        let Status { now_ms, backup, .. } = cluster.status();
        assert!(
            backup.as_ref().unwrap().last_ms > Some(now_ms - 10_000),
            "at {now_ms}: {backup:?}"
        );
    }
}

#[test]
fn idle_partitions_cost_no_entry_and_one_put_for_each_cut() {
    let roomy = |config: &mut NodeConfig| {
        config.log = LogConfig {
            journal_file_bytes: 32 << 20,
            disk_reserve_bytes: config.log.disk_reserve_bytes,
            ..LogConfig::default()
        };
        (config.verify_every, config.memory_bytes) = (None, 1 << 30);
    };
    let (bucket, cluster) = (Bucket::fresh(), Cluster::adjusted(0, (3, 1), 0, roomy));
    let partitions = crate::env("PARTITIONS").unwrap_or(200) as usize;
    cluster.create_topic("idle", partitions as u32);
    let entries = || -> BTreeMap<(NodeId, GroupId), Index> {
        let cores = cluster.nodes.cores.all().into_iter();
        let all = cores
            .flat_map(|(node, core)| core.owned_partitions().into_iter().map(move |it| (node, it)));
        all.map(|(node, it)| ((node, it.group), it.state().unwrap().last_index)).collect()
    };
    // Returns the new entries of each replica that gets any in a minute.
    let growth = || {
        let before = entries();
        assert!(before.len() > 3 * partitions);
        cluster.nodes.run_for(60 * SECOND);
        let all = entries().into_iter().map(|(it, last)| (it, last.0 - before[&it].0));
        BTreeMap::from_iter(all.filter(|(_, count)| *count > 0))
    };
    cluster.nodes.run_for(30 * SECOND);
    // Leaders are balanced for some minutes. After that, only the catalog grows: the nodes record
    // their disk generations in it, with or without a backup.
    let without = (0..10).map(|_| growth()).find(|growth| growth.len() == 3).unwrap();
    cluster.enable_backup(3600 * SECOND);
    cluster.flush();
    cluster.nodes.run_for(30 * SECOND);
    let catalog = || entries()[&(NodeId(1), META_GROUP)].0;
    let (first_entry, first, puts) = (catalog(), cluster.flush().cut, bucket.puts.get());
    let with = growth();
    assert!(with.keys().eq(without.keys()), "{} replicas have grown", with.len());
    // A minute can include two rounds of those records.
    assert!(with.values().all(|entries| *entries <= 2 * 3), "{with:?}");
    let cuts = cluster.flush().cut - first;
    assert!(cuts >= 12);
    // Each cut is one object, and each entry of the catalog can add another.
    let extra = bucket.puts.get() - puts - cuts;
    assert!(extra <= (catalog() - first_entry).min(cuts), "{extra} for {cuts} cuts");
}

/// Appends a record to [`PLAIN`] on a single node, and returns the time after that.
fn append(cluster: &Cluster, value: u64) -> i64 {
    let at = cluster.nodes.address(NodeId(1));
    let append = move |rt| async move { crate::clients::append_once(&rt, at, PLAIN, value).await };
    cluster.nodes.sim.block_on(CLIENTS, append).unwrap().unwrap();
    cluster.status().now_ms
}

#[test]
fn repository_levels_off_and_still_restores_each_millisecond() {
    let (bucket, cluster) = (Bucket::fresh(), Cluster::empty(1, 1, 1, 0));
    cluster.create_topic(PLAIN, 1);
    cluster.enable_backup(3600 * SECOND);
    let times = Vec::from_iter((0..1500).map(|value| {
        cluster.nodes.run_for(2 * SECOND);
        append(&cluster, value)
    }));
    let (cuts, objects) = (cluster.flush().cut, bucket.objects.0.borrow().len() as u64);
    assert!(
        cuts >= 600 && objects < cuts,
        "{objects} objects after {cuts} cuts, of which each wrote two"
    );
    assert_eq!(faults_of(&bucket), []);
    for (count, name) in [(7, "early"), (1001, "late")] {
        let (time_ms, names) = (Some(times[count - 1]), (Some(PLAIN.into()), Some(name.into())));
        cluster
            .restore(
                RestoreRequest { time_ms, name: names.0, new_name: names.1, ..<_>::default() },
                || (),
            )
            .unwrap();
        assert!(cluster.records(name).iter().map(value_of).eq(0..count as u64));
    }
}

#[test]
fn outage_of_the_repository_stops_no_write_and_loses_no_record() {
    let (bucket, cluster) = (Bucket::fresh(), Cluster::empty(1, 1, 1, 0));
    cluster.create_topic(PLAIN, 1);
    cluster.enable_backup(3600 * SECOND);
    cluster.flush();
    bucket.failures.set(100);
    for value in 0..20 {
        append(&cluster, value);
        cluster.nodes.run_for(SECOND);
    }
    assert!(cluster.status().backup.unwrap().is_failing);
    bucket.failures.set(0);
    cluster.flush();
    append(&cluster, 20);
    cluster.on_any_core("the topic is deleted", async |core| {
        core.change(Change::Delete(DeleteTopic { name: PLAIN.into(), ..<_>::default() })).await.ok()
    });
    cluster.flush();
    cluster.restore(RestoreRequest { name: Some(PLAIN.into()), ..<_>::default() }, || ()).unwrap();
    assert!(cluster.records(PLAIN).iter().map(value_of).eq(0..=20));
}

#[test]
fn damage_fails_a_drill_and_a_restore_that_has_written_nothing() {
    let (bucket, cluster) = (Bucket::fresh(), Cluster::empty(1, 1, 1, 0));
    cluster.create_topic(PLAIN, 1);
    cluster.enable_backup(3600 * SECOND);
    cluster.flush();
    append(&cluster, 1);
    cluster.flush();
    assert_eq!(cluster.drill(), Ok(1));
    let last =
        bucket.objects.0.borrow().keys().rfind(|name| name.starts_with("data/")).cloned().unwrap();
    let zeros = |old: &bytes::Bytes| vec![0; old.len()].into();
    bucket.objects.0.borrow_mut().entry(last.clone()).and_modify(|old| *old = zeros(old));
    assert!(cluster.drill().unwrap_err().contains(&last));
    let target = cluster.successor(1);
    let topics = || target.nodes.cores.all()[0].1.catalog.borrow().topics().count();
    let before = topics();
    assert!(target.restore(RestoreRequest::default(), || ()).unwrap_err().contains(&last));
    assert_eq!(topics(), before);
}
