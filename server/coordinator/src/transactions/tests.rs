use super::*;
use crate::{
    TopicView,
    classic::MemberRef,
    tests::{TestRng, persist, put, replay},
};
use millpond_wire::messages::Position;
use std::sync::Arc;

/// A coordinator, and the log that it is written to.
struct Harness {
    coordinator: Coordinator,
    log: Vec<Record>,
    now: Times,
    /// The most recently allocated producer id.
    fresh: u64,
}

const SECOND: u64 = 1_000;

impl Harness {
    fn new() -> Self {
        let mut harness = Self {
            coordinator: Coordinator::new(),
            log: Vec::new(),
            now: Times { mono_ms: 0, wall_ms: 1_700_000_000_000, is_wall_trusted: true },
            fresh: 40,
        };
        harness.set_topics();
        harness
    }

    fn set_topics(&mut self) {
        let topics = [("t", 7, 4), ("u", 8, 2)];
        let topics = topics.iter().map(|(name, topic_id, n)| {
            (Arc::from(*name), TopicView { topic_id: *topic_id, partitions: *n })
        });
        self.coordinator.set_topics(topics.collect());
    }

    /// Simulates a coordinator failover by replaying the log.
    fn fail_over(&mut self) {
        self.coordinator = replay(&self.log);
        self.set_topics();
    }

    fn persist(&mut self) {
        persist(&mut self.coordinator, &mut self.log);
    }

    fn put(&mut self, records: Vec<Record>) {
        put(&mut self.coordinator, &records);
        self.log.extend(records);
    }

    fn wait(&mut self, ms: u64) -> Vec<String> {
        self.now.mono_ms += ms;
        self.now.wall_ms += ms as i64;
        let ending = self.coordinator.expire_transactions(self.now);
        self.persist();
        ending
    }

    fn init(&mut self, id: &str, known: Option<ProducerIdAndEpoch>) -> Result<Step, Refusal> {
        let begun = self.coordinator.init_transactions(self.now, id, 60_000, known, None);
        let begun = if begun == Ok(Step::NeedsId) {
            self.fresh += 1;
            self.coordinator.init_transactions(self.now, id, 60_000, known, Some(self.fresh))
        } else {
            begun
        };
        self.persist();
        begun
    }

    fn join(
        &mut self,
        id: &str,
        producer: ProducerIdAndEpoch,
        partitions: &[u32],
        groups: &[&str],
        add: bool,
    ) -> Result<u32, Refusal> {
        let parts = [TopicPartitions { topic: "t".into(), partitions: partitions.to_vec() }];
        let groups: Vec<String> = groups.iter().map(ToString::to_string).collect();
        let joined =
            self.coordinator.join_transaction(self.now, id, producer, (&parts, &groups), add);
        self.persist();
        joined
    }

    fn end(
        &mut self,
        id: &str,
        producer: ProducerIdAndEpoch,
        commit: bool,
        bumps_epoch: bool,
    ) -> Result<Step, Refusal> {
        let ended =
            self.coordinator.end_transaction(self.now, id, producer, commit, bumps_epoch, None);
        self.persist();
        ended
    }

    /// Completes the transaction as if all markers were written.
    fn finish(&mut self, id: &str) -> Ending {
        let ending = self.coordinator.ending(id).expect("it is being ended");
        self.coordinator.complete_transaction(self.now, id, &ending);
        self.persist();
        ending
    }

    fn reserve_abort_marker(
        &mut self,
        producer_id: u64,
        partition: u32,
        ended: u32,
    ) -> Result<Option<u32>, Refusal> {
        let number =
            self.coordinator.reserve_abort_marker(self.now, producer_id, ("t", partition), ended);
        self.persist();
        number
    }

    fn state(&self, id: &str) -> State {
        self.coordinator.described_transaction(id).expect("it is known").state
    }
}

#[test]
fn protocol_v1_commits_and_aborts() {
    let mut harness = Harness::new();
    assert_eq!(harness.init("a", None), Ok(Step::Done((41, 0))));
    let producer = (41, 0);
    assert_eq!(harness.end("a", producer, true, false), Err(Refusal::State), "nothing has begun");
    assert_eq!(harness.join("a", producer, &[0], &[], false), Err(Refusal::State));
    assert_eq!(harness.join("a", producer, &[0, 1], &["g"], true), Ok(1));
    assert_eq!(harness.join("a", producer, &[1], &[], false), Ok(1));
    assert_eq!(
        harness.join("a", producer, &[2], &[], false),
        Err(Refusal::State),
        "the partition was not added"
    );
    assert_eq!(harness.join("a", producer, &[9], &[], true), Err(Refusal::Unknown));
    assert_eq!(harness.end("a", producer, true, false), Ok(Step::Wait));
    assert_eq!(harness.end("a", producer, true, false), Ok(Step::Wait));
    assert_eq!(harness.end("a", producer, false, false), Err(Refusal::State), "it is decided");
    assert_eq!(harness.join("a", producer, &[0], &[], true), Err(Refusal::Concurrent));
    harness.fail_over();
    let ending = harness.finish("a");
    assert_eq!(
        (
            ending.producer,
            ending.number,
            ending.commit,
            ending.partitions.len(),
            ending.groups.len()
        ),
        (producer, 1, true, 2, 1)
    );
    assert_eq!(
        harness.end("a", producer, true, false),
        Ok(Step::Done(producer)),
        "a retry succeeds"
    );
    assert_eq!(harness.join("a", producer, &[3], &[], true), Ok(2), "the next one");
    assert_eq!(harness.end("a", producer, false, false), Ok(Step::Wait));
    let ending = harness.finish("a");
    assert_eq!((ending.number, ending.commit, ending.partitions.len()), (2, false, 1));
    assert_eq!(harness.state("a"), State::CompleteAbort);
}

#[test]
fn protocol_v2_bumps_epoch_on_every_end() {
    let mut harness = Harness::new();
    assert_eq!(harness.init("a", None), Ok(Step::Done((41, 0))));
    assert_eq!(harness.join("a", (41, 0), &[0], &[], true), Ok(1));
    assert_eq!(harness.end("a", (41, 0), true, true), Ok(Step::Wait));
    assert_eq!(
        harness.join("a", (41, 0), &[0], &[], true),
        Err(Refusal::Fenced),
        "requests in flight are fenced"
    );
    assert_eq!(harness.finish("a").producer, (41, 1));
    assert_eq!(harness.end("a", (41, 0), true, true), Ok(Step::Done((41, 1))), "a retry succeeds");
    assert_eq!(
        harness.end("a", (41, 0), false, true),
        Err(Refusal::State),
        "a retry cannot change the outcome"
    );
    assert_eq!(
        harness.end("a", (41, 1), false, true),
        Ok(Step::Done((41, 2))),
        "nothing was written"
    );
    assert_eq!(harness.end("a", (41, 2), true, true), Err(Refusal::State));
    assert_eq!(harness.join("a", (41, 2), &[0], &[], true), Ok(2));
    assert_eq!(
        harness.end("a", (41, 1), false, true),
        Err(Refusal::Fenced),
        "the previous epoch is fenced"
    );
}

#[test]
fn new_producer_fences_old_one_and_aborts_its_transaction() {
    let mut harness = Harness::new();
    assert_eq!(harness.init("a", None), Ok(Step::Done((41, 0))));
    assert_eq!(harness.join("a", (41, 0), &[0], &[], true), Ok(1));
    assert_eq!(harness.init("a", None), Ok(Step::Wait));
    assert_eq!(harness.end("a", (41, 0), true, false), Err(Refusal::Fenced));
    let ending = harness.finish("a");
    assert_eq!((ending.producer, ending.commit), ((41, 1), false));
    assert_eq!(harness.init("a", None), Ok(Step::Done((41, 2))));
    assert_eq!(harness.init("a", Some((41, 0))), Err(Refusal::Fenced));
    // A producer that sends its current epoch gets the next one, and a retry gets the same
    // response.
    assert_eq!(harness.init("a", Some((41, 2))), Ok(Step::Done((41, 3))));
    assert_eq!(harness.init("a", Some((41, 2))), Ok(Step::Done((41, 3))));
    assert_eq!(harness.join("b", (41, 3), &[0], &[], true), Err(Refusal::Producer));
}

/// Clients send their old producer id when recovering from an error; kafka-go sends producer id 0
/// at startup.
#[test]
fn unknown_transactional_id_gets_new_producer_id() {
    let mut harness = Harness::new();
    assert_eq!(harness.init("a", Some((0, 0))), Ok(Step::Done((41, 0))));
    assert_eq!(harness.init("a", Some((0, 0))), Err(Refusal::Fenced), "the id is known by now");
    assert_eq!(harness.init("a", Some((41, 0))), Ok(Step::Done((41, 1))));
}

/// The EndTxn response was lost, and the producer reinitializes with its old epoch.
#[test]
fn reinit_waits_for_own_transaction_to_complete() {
    let mut harness = Harness::new();
    assert_eq!(harness.init("a", None), Ok(Step::Done((41, 0))));
    assert_eq!(harness.join("a", (41, 0), &[0], &[], true), Ok(1));
    assert_eq!(harness.end("a", (41, 0), true, true), Ok(Step::Wait));
    assert_eq!(harness.init("a", Some((41, 0))), Ok(Step::Wait));
    assert_eq!(harness.init("a", Some((40, 0))), Err(Refusal::Fenced));
    harness.finish("a");
    assert_eq!(harness.init("a", Some((41, 0))), Ok(Step::Done((41, 1))));
}

#[test]
fn timed_out_transaction_is_aborted_after_failover() {
    let mut harness = Harness::new();
    assert_eq!(harness.init("a", None), Ok(Step::Done((41, 0))));
    assert_eq!(harness.join("a", (41, 0), &[0], &[], true), Ok(1));
    assert!(harness.wait(59 * SECOND).is_empty());
    harness.fail_over();
    assert!(harness.wait(SECOND).is_empty(), "the timeout restarts after a failover");
    assert!(harness.wait(59 * SECOND).is_empty());
    assert_eq!(harness.wait(SECOND), ["a"]);
    assert_eq!(harness.finish("a").producer, (41, 1));
    assert_eq!(harness.join("a", (41, 0), &[0], &[], true), Err(Refusal::Fenced));
    // Idle transactional ids expire.
    assert!(harness.wait(8 * 24 * 3_600 * SECOND).is_empty());
    assert_eq!(harness.coordinator.described_transaction("a"), None);
    assert_eq!(harness.coordinator.bytes(), 0);
    harness.fail_over();
    assert_eq!(harness.coordinator.described_transaction("a"), None);
}

#[test]
fn a_producer_whose_epochs_run_out_gets_another_id() {
    let mut harness = Harness::new();
    assert_eq!(harness.init("a", None), Ok(Step::Done((41, 0))));
    for epoch in 0..i16::MAX - 1 {
        assert_eq!(harness.join("a", (41, epoch), &[0], &[], true), Ok(epoch as u32 + 1));
        assert_eq!(harness.end("a", (41, epoch), true, true), Ok(Step::Wait));
        harness.finish("a");
        harness.log.clear();
    }
    let last = (41, i16::MAX - 1);
    assert_eq!(harness.join("a", last, &[0], &[], true), Ok(i16::MAX as u32));
    assert_eq!(harness.end("a", last, true, true), Ok(Step::NeedsId));
    assert_eq!(
        harness.coordinator.end_transaction(harness.now, "a", last, true, true, Some(99)),
        Ok(Step::Wait)
    );
    harness.persist();
    assert_eq!(
        harness.finish("a").producer,
        (41, i16::MAX),
        "the last epoch is used only for markers"
    );
    assert_eq!(harness.end("a", last, true, true), Ok(Step::Done((99, 0))), "a retry succeeds");
    assert_eq!(
        harness.join("a", (99, 0), &[0], &[], true),
        Ok(1),
        "transaction numbers restart with a new producer id"
    );
}

/// A transaction too large for one record is rejected, and many changes are split across batches.
#[test]
fn records_of_transactions_fit_into_batches() {
    let mut harness = Harness::new();
    assert_eq!(harness.init("a", None), Ok(Step::Done((41, 0))));
    let names: Vec<String> = (0..2_000).map(|n| format!("{n:0>200}")).collect();
    let all: Vec<&str> = names.iter().map(String::as_str).collect();
    assert_eq!(harness.join("a", (41, 0), &[], &all, true), Err(Refusal::Invalid));
    assert_eq!(harness.join("a", (41, 0), &[], &all[..1_000], true), Ok(1));
    assert_eq!(harness.join("a", (41, 0), &[], &all[1_000..], true), Err(Refusal::Invalid));
    assert_eq!(harness.join("a", (41, 0), &[0], &all[..10], true), Ok(1));
    for n in 0..100 {
        let (id, producer) = (format!("b{n}"), (41 + n, 0));
        let fresh =
            harness.coordinator.init_transactions(harness.now, &id, 60_000, None, Some(producer.0));
        assert_eq!(fresh, Ok(Step::Done(producer)));
        let joined = harness.coordinator.join_transaction(
            harness.now,
            &id,
            producer,
            (&[], &names[..500]),
            true,
        );
        assert_eq!(joined, Ok(1));
    }
    let mut batches = Vec::new();
    let kept = harness.coordinator.write_changed(|records| {
        batches.push(
            records
                .iter()
                .map(|record| record.value.as_ref().map_or(0, bytes::Bytes::len))
                .sum::<usize>(),
        );
        Ok::<(), ()>(())
    });
    kept.expect("the write cannot fail");
    assert!(
        batches.len() > 20 && batches.iter().all(|bytes| *bytes < 2 * RECORD_BYTES_MAX),
        "{batches:?}"
    );
}

#[test]
fn offsets_stay_pending_until_transaction_ends() {
    let mut harness = Harness::new();
    let identity =
        MemberRef { group: "g".into(), member: String::new(), instance: None, generation: -1 };
    let position = |partition, offset| Position {
        topic: "t".into(),
        partition,
        offset,
        metadata: String::new(),
        leader_epoch: None,
    };
    let fetch = millpond_wire::messages::FetchOffsets { group: "g".into(), ..Default::default() };
    let offsets = |harness: &Harness| {
        harness
            .coordinator
            .fetch_offsets(&fetch)
            .offsets
            .iter()
            .map(|p| (p.partition, p.offset))
            .collect::<Vec<_>>()
    };
    let commit = harness
        .coordinator
        .commit_from_kafka(harness.now, &identity, vec![position(0, 5)], None)
        .expect("accepted");
    harness.put(commit.records);
    let commit = harness
        .coordinator
        .commit_in_transaction(harness.now, &identity, vec![position(0, 9), position(1, 3)], 41, 1)
        .expect("accepted");
    harness.put(commit.records);
    assert_eq!(offsets(&harness), [(0, 5)]);
    assert_eq!(harness.coordinator.unstable("g").len(), 2);
    harness.fail_over();
    assert_eq!(harness.coordinator.unstable("g").len(), 2);
    // Another producer's marker, or a late marker of an earlier transaction, changes nothing.
    assert!(harness.coordinator.end_in_group("g", 42, 1, (true, 0), 100).is_empty());
    assert!(harness.coordinator.end_in_group("g", 41, 0, (true, 0), 100).is_empty());
    // Each batch contains a committed offset together with the tombstone of its pending record.
    let some = harness.coordinator.end_in_group("g", 41, 1, (true, 0), 2);
    harness.put(some);
    assert_eq!((offsets(&harness), harness.coordinator.unstable("g").len()), (vec![(0, 9)], 1));
    let some = harness.coordinator.end_in_group("g", 41, 1, (true, 0), 2);
    harness.put(some);
    assert_eq!(
        (offsets(&harness), harness.coordinator.unstable("g").len()),
        (vec![(0, 9), (1, 3)], 0)
    );
    let commit = harness
        .coordinator
        .commit_in_transaction(harness.now, &identity, vec![position(0, 77)], 41, 2)
        .expect("accepted");
    harness.put(commit.records);
    let aborted = harness.coordinator.end_in_group("g", 41, 2, (false, 0), 100);
    harness.put(aborted);
    assert_eq!(
        (offsets(&harness), harness.coordinator.unstable("g").len()),
        (vec![(0, 9), (1, 3)], 0)
    );
}

/// A hanging transaction is aborted under a separate number. Only the coordinator may end one that
/// is ongoing or being completed.
#[test]
fn hanging_transaction_is_aborted_independently_of_ongoing_one() {
    let mut harness = Harness::new();
    assert_eq!(harness.init("a", None), Ok(Step::Done((41, 0))));
    let producer = (41, 0);
    assert_eq!(harness.reserve_abort_marker(99, 0, 5), Ok(None), "unknown producer");
    assert_eq!(harness.reserve_abort_marker(41, 0, 0), Ok(Some(1)));
    assert_eq!(harness.join("a", producer, &[0], &[], true), Ok(2));
    assert_eq!(
        harness.reserve_abort_marker(41, 0, 1),
        Err(Refusal::State),
        "the partition is in the ongoing transaction"
    );
    assert_eq!(harness.reserve_abort_marker(41, 1, 0), Ok(Some(3)));
    harness.fail_over();
    assert_eq!(
        harness.join("a", producer, &[1], &[], true),
        Ok(4),
        "its markers come after that one"
    );
    assert_eq!(harness.end("a", producer, true, false), Ok(Step::Wait));
    assert_eq!(harness.reserve_abort_marker(41, 2, 0), Err(Refusal::Concurrent));
    assert_eq!(harness.finish("a").number, 4);
    assert_eq!(
        harness.reserve_abort_marker(41, 0, 9),
        Ok(Some(10)),
        "the partition has seen higher numbers than the coordinator remembers"
    );
    assert_eq!(harness.join("a", producer, &[0], &[], true), Ok(11));
    assert_eq!(harness.reserve_abort_marker(41, 1, i32::MAX as u32), Err(Refusal::Full));
}

/// Picks an index below `n`, usually the last.
fn one_of(rng: &mut TestRng, n: usize) -> usize {
    if rng.one_in(4) { rng.roll(n as u64) as usize } else { n - 1 }
}

/// Random producer restarts, EndTxn retries and failovers for one transactional id. Each
/// transaction has one outcome and a unique number, and a fenced epoch ends nothing.
#[test]
fn each_transaction_has_exactly_one_outcome() {
    let mut all = 0;
    for seed in 0..400 {
        let (mut harness, mut rng) =
            (Harness::new(), TestRng((seed + 1_u64).wrapping_mul(0x9e37_79b9_7f4a_7c15) | 1));
        let mut ends: BTreeMap<(u64, u32), bool> = BTreeMap::new();
        let mut reserved: BTreeSet<(u64, u32)> = BTreeSet::new();
        let mut newest = (0, -1);
        let mut producers: Vec<(ProducerIdAndEpoch, bool)> = Vec::new();
        for _ in 0..300 {
            match rng.roll(9) {
                0 if producers.is_empty() || rng.one_in(3) => {
                    let known =
                        producers.last().map(|(producer, _)| *producer).filter(|_| rng.one_in(3));
                    if let Ok(Step::Done(producer)) = harness.init("a", known) {
                        assert!(
                            known.is_some() || producer > newest,
                            "seed {seed}: {producer:?} follows {newest:?}"
                        );
                        newest = newest.max(producer);
                        producers.push((producer, rng.one_in(2)));
                    }
                }
                1..=3 if !producers.is_empty() => {
                    let (producer, _) = producers[one_of(&mut rng, producers.len())];
                    let joined =
                        harness.join("a", producer, &[rng.roll(4) as u32], &[], !rng.one_in(4));
                    assert!(
                        joined.is_err() || producer == newest,
                        "seed {seed}: {producer:?} is fenced by {newest:?}"
                    );
                }
                4 | 5 if !producers.is_empty() => {
                    let n = one_of(&mut rng, producers.len());
                    let (producer, second) = producers[n];
                    if let Ok(Step::Done(next)) = harness.end("a", producer, rng.one_in(2), second)
                    {
                        producers[n].0 = next;
                        newest = newest.max(next);
                    }
                }
                6 if rng.one_in(4) => harness.fail_over(),
                7 if rng.one_in(2) => {
                    let (id, part) = (newest.0, rng.roll(4) as u32);
                    let is_open = |harness: &Harness| {
                        let described = harness.coordinator.described_transaction("a");
                        described.is_some_and(|txn| {
                            txn.producer.0 == id
                                && txn.partitions.iter().any(|of| of.partitions.contains(&part))
                        })
                    };
                    let was_open = is_open(&harness);
                    if let Ok(Some(number)) =
                        harness.reserve_abort_marker(id, part, rng.roll(3) as u32)
                    {
                        assert!(!was_open, "seed {seed}: {part} is in the ongoing transaction");
                        assert!(reserved.insert((id, number)), "seed {seed}: {number} twice");
                        assert!(
                            !ends.contains_key(&(id, number)),
                            "seed {seed}: {number} is the coordinator's"
                        );
                    }
                }
                _ => {
                    if rng.one_in(6) {
                        harness.wait(61 * SECOND);
                    }
                    if let Some(ending) = harness.coordinator.ending("a") {
                        let previous =
                            ends.insert((ending.producer.0, ending.number), ending.commit);
                        assert!(
                            !reserved.contains(&(ending.producer.0, ending.number)),
                            "seed {seed}: {ending:?} has the number of another"
                        );
                        assert!(
                            previous.is_none_or(|previous| previous == ending.commit),
                            "seed {seed}: {ending:?} had a different outcome before"
                        );
                        newest = newest.max(ending.producer);
                        if rng.one_in(2) {
                            harness.finish("a");
                        }
                    }
                }
            }
        }
        all += ends.len();
    }
    assert!(all > 4_000, "{all} transactions have ended");
}

#[test]
fn init_during_open_transaction_applies_timeout_and_returns_usable_epoch() {
    for (old, new) in [((7, 3), (7, 4)), ((7, i16::MAX - 1), (41, 0))] {
        let mut harness = Harness::new();
        harness.coordinator.transactions.insert("a".into(), Transaction::new(old, 5_000));
        assert_eq!(harness.join("a", old, &[0], &[], true), Ok(1));
        assert_eq!(harness.init("a", Some(old)), Ok(Step::Wait));
        assert_eq!(harness.finish("a").producer, (old.0, old.1 + 1));
        assert_eq!(harness.init("a", Some(old)), Ok(Step::Done(new)));
        harness.fail_over();
        let described = harness.coordinator.described_transaction("a").expect("a known id");
        assert_eq!((described.producer, described.timeout_ms), (new, 60_000));
    }
}
