//! The pure model of the crash test: tracks what was sent, acknowledged and read, and checks logs
//! against it.
//!
//! A record's value starts with its identity, from which all its other bytes are derived. A reader
//! can therefore verify that the record was sent, by which producer, to which partition, and that
//! every byte is correct. The format is
//!
//! ```text
//! topic#incarnation/partition producer number|filler ...
//! ```
//!
//! where `incarnation` increases when a topic is recreated, and `number` counts a producer's
//! records in a partition from 0. A record is entered before it is passed to the client, and its
//! ack after the client has received it. The ledger therefore knows every record the server can
//! hold, whenever a crash happens.

use std::{collections::BTreeMap, fmt::Write, time::Duration};

/// Maximum number of violations listed; the rest are only counted.
const LISTED_MAX: usize = 12;
/// The time of record 0, in milliseconds since 1970; each one is a millisecond later than the one
/// before.
const TIME_MS: i64 = 1_700_000_000_000;

/// Identifies a record within a partition by its producer and sequence number.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) struct Id {
    pub(crate) producer: u32,
    pub(crate) number: u32,
}

impl std::fmt::Display for Id {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        write!(f, "record {} of producer {}", self.number, self.producer)
    }
}

/// The delivery guarantees of a producer.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct Guarantee {
    /// Acknowledged records survive a crash, because the ack follows the sync.
    pub(crate) durable: bool,
    /// Records are in order and never duplicated.
    pub(crate) idempotent: bool,
}

/// Outcome of a send, as known to the producer.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum SendOutcome {
    /// The record may or may not be in the log.
    Unknown,
    /// The record was acknowledged, with its offset if the server returned one.
    Acked(Option<u64>),
    /// The record was rejected and must never appear in the log.
    Refused,
}

/// The records of one producer in one partition.
#[derive(Debug)]
struct Sender {
    guarantee: Guarantee,
    outcomes: Vec<SendOutcome>,
}

/// Model of one partition of one topic incarnation.
#[derive(Debug, Default)]
pub(crate) struct PartitionModel {
    senders: BTreeMap<u32, Sender>,
    /// Records observed by readers, by offset.
    seen: BTreeMap<u64, Id>,
    /// Lower bound of the end offset, from reads and audits.
    end: u64,
    /// Bounds of the log start offset: the highest acknowledged trim and the highest requested one.
    trimmed: (u64, u64),
}

/// Duration from which an offset commit was probably retried.
const SLOW_COMMIT: Duration = Duration::from_millis(500);

/// Bounds on a group's committed offset for one partition.
#[derive(Clone, Debug, Default)]
struct OffsetModel {
    acked: Option<u64>,
    attempted: u64,
    /// Latency of slow commits by offset, which helps diagnose a committed offset that regressed.
    slow: BTreeMap<u64, Duration>,
}

impl OffsetModel {
    /// Returns a note for error messages if the commit of `offset` was slow.
    fn history(&self, offset: Option<u64>) -> String {
        let slow = offset.and_then(|offset| self.slow.get(&offset));
        slow.map_or_else(String::new, |took| {
            format!(" (the commit of {} took {took:.1?})", offset.unwrap_or_default())
        })
    }
}

/// Whether a topic exists.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Presence {
    Present,
    Absent,
    /// A create or delete request has no response yet.
    Unknown,
}

/// A record as it was read.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Read<'a> {
    pub(crate) offset: u64,
    pub(crate) time_ms: i64,
    pub(crate) key: Option<&'a [u8]>,
    pub(crate) value: Option<&'a [u8]>,
}

/// Counters for the summary.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, serde::Serialize)]
pub(crate) struct Totals {
    pub(crate) sent: u64,
    pub(crate) acked: u64,
    /// Records whose delivery failed from the producer's view; in a passing run, only tolerated
    /// failures.
    pub(crate) undelivered: u64,
    /// Records read by consumers and audits, including repeated reads.
    pub(crate) read: u64,
    pub(crate) commits: u64,
    pub(crate) trims: u64,
    pub(crate) topics_created: u64,
    pub(crate) topics_deleted: u64,
}

impl Totals {
    /// Adds `more` to these counters.
    pub(crate) fn add(&mut self, more: Self) {
        self.sent += more.sent;
        self.acked += more.acked;
        self.undelivered += more.undelivered;
        self.read += more.read;
        self.commits += more.commits;
        self.trims += more.trims;
        self.topics_created += more.topics_created;
        self.topics_deleted += more.topics_deleted;
    }
}

/// The number of violations found and descriptions of the first few.
#[derive(Debug, Default)]
pub(crate) struct Violations {
    pub(crate) listed: Vec<String>,
    pub(crate) count: u64,
}

impl Violations {
    pub(crate) fn add(&mut self, what: String) {
        self.count += 1;
        if self.listed.len() < LISTED_MAX {
            self.listed.push(what);
        }
    }

    fn unless(&mut self, right: bool, what: impl FnOnce() -> String) {
        if !right {
            self.add(what());
        }
    }
}

/// The history of all operations, against which the server's state is checked.
#[derive(Debug, Default)]
pub(crate) struct Ledger {
    /// Keyed by label: `topic#incarnation/partition`.
    partitions: BTreeMap<String, PartitionModel>,
    /// Incarnation and presence of each topic, by name.
    topics: BTreeMap<String, (u32, Presence)>,
    /// Committed offsets, keyed by group and label.
    offsets: BTreeMap<(String, String), OffsetModel>,
    pub(crate) violations: Violations,
    /// Counts of tolerated delivery failures, by reason.
    pub(crate) tolerated_failures: BTreeMap<String, u64>,
    pub(crate) sums: Totals,
}

/// The key of a record.
pub(crate) fn key(id: Id) -> Option<String> {
    (!id.number.is_multiple_of(3)).then(|| format!("key-{}", id.number % 17))
}

/// The time of a record.
pub(crate) fn time_ms(id: Id) -> i64 {
    TIME_MS + i64::from(id.number)
}

/// The value of a record.
pub(crate) fn value(label: &str, id: Id) -> String {
    let mut value = format!("{label} {} {}|", id.producer, id.number);
    let mut state = (u64::from(id.producer) << 32 | u64::from(id.number))
        .wrapping_mul(0x9e37_79b9_7f4a_7c15)
        | 1;
    let mut next = || {
        state ^= state << 13;
        state ^= state >> 7;
        state ^= state << 17;
        state
    };
    // Most are small, some are a page, a few are larger than a block.
    let most = [100, 100, 100, 300, 300, 300, 1500, 1500, 4000, 12_000][(next() % 10) as usize];
    let len = next() % most;
    while (value.len() as u64) < len {
        // Half of it repeats itself, so that compression has something to do.
        let word = next();
        let _ = if word & 1 == 0 {
            write!(value, "{word:016x}")
        } else {
            write!(value, "millpond keeps it ")
        };
    }
    value
}

/// Parses the partition label and record id at the start of a value.
fn parse_identity(value: &[u8]) -> Option<(&str, Id)> {
    let end = value.iter().position(|byte| *byte == b'|')?;
    let mut words = std::str::from_utf8(&value[..end]).ok()?.split(' ');
    let (label, producer, number) =
        (words.next()?, words.next()?.parse().ok()?, words.next()?.parse().ok()?);
    Some((label, Id { producer, number }))
}

impl Ledger {
    /// Returns the label of a partition in the topic's current incarnation.
    pub(crate) fn label(&self, topic: &str, partition: u32) -> String {
        format!("{topic}#{}/{partition}", self.topics.get(topic).map_or(0, |(life, _)| *life))
    }

    fn partition_mut(&mut self, label: &str) -> &mut PartitionModel {
        if !self.partitions.contains_key(label) {
            self.partitions.insert(label.to_owned(), PartitionModel::default());
        }
        self.partitions.get_mut(label).expect("inserted if it was missing")
    }

    /// Registers a record before it is passed to the client.
    pub(crate) fn sending(&mut self, label: &str, producer: u32, guarantee: Guarantee) -> Id {
        self.sums.sent += 1;
        let sender = self
            .partition_mut(label)
            .senders
            .entry(producer)
            .or_insert(Sender { guarantee, outcomes: Vec::new() });
        sender.outcomes.push(SendOutcome::Unknown);
        Id { producer, number: sender.outcomes.len() as u32 - 1 }
    }

    /// Records the outcome of a send.
    pub(crate) fn record_outcome(&mut self, label: &str, id: Id, outcome: SendOutcome) {
        let acked = matches!(outcome, SendOutcome::Acked(_));
        self.sums.acked += u64::from(acked);
        self.sums.undelivered += u64::from(!acked);
        let partition = self.partition_mut(label);
        let known = partition
            .senders
            .get_mut(&id.producer)
            .and_then(|s| s.outcomes.get_mut(id.number as usize));
        *known.expect("a record is registered before its outcome is recorded") = outcome;
        if let SendOutcome::Refused = outcome
            && let Some(offset) =
                partition.seen.iter().find_map(|(offset, seen)| (*seen == id).then_some(*offset))
        {
            self.violations.add(format!(
                "{label}@{offset}: {id} was refused as having no effect, and a reader had seen it"
            ));
        }
    }

    /// Counts a tolerated delivery failure.
    pub(crate) fn tolerate_failure(&mut self, why: String) {
        let known = self.tolerated_failures.len() < LISTED_MAX
            || self.tolerated_failures.contains_key(&why);
        *self
            .tolerated_failures
            .entry(if known { why } else { "other reasons".into() })
            .or_default() += 1;
    }

    /// Records that a topic is about to be created, which starts a new incarnation.
    pub(crate) fn creating(&mut self, topic: &str) {
        let incarnation = self.topics.get(topic).map_or(0, |(incarnation, _)| incarnation + 1);
        self.topics.insert(topic.to_owned(), (incarnation, Presence::Unknown));
    }

    /// Records that a topic was created.
    pub(crate) fn created(&mut self, topic: &str) {
        self.sums.topics_created += 1;
        self.set(topic, Presence::Present);
    }

    /// Records that a topic is about to be deleted.
    pub(crate) fn deleting(&mut self, topic: &str) {
        self.set(topic, Presence::Unknown);
    }

    /// Records that a topic was deleted, and forgets its records.
    pub(crate) fn deleted(&mut self, topic: &str) {
        self.sums.topics_deleted += 1;
        self.set(topic, Presence::Absent);
        let prefix = format!("{topic}#");
        self.partitions.retain(|label, _| !label.starts_with(&prefix));
    }

    fn set(&mut self, topic: &str, presence: Presence) {
        if let Some((_, now)) = self.topics.get_mut(topic) {
            *now = presence;
        }
    }

    /// Returns whether a topic exists.
    pub(crate) fn presence(&self, topic: &str) -> Presence {
        self.topics.get(topic).map_or(Presence::Absent, |(_, presence)| *presence)
    }

    /// Records a request to delete the records below `before`.
    pub(crate) fn trimming(&mut self, label: &str, before: u64) {
        let trimmed = &mut self.partition_mut(label).trimmed;
        trimmed.1 = trimmed.1.max(before);
    }

    /// Records an acknowledged trim with the new log start offset.
    pub(crate) fn trimmed(&mut self, label: &str, start: u64) {
        self.sums.trims += 1;
        let trimmed = &mut self.partition_mut(label).trimmed;
        trimmed.0 = trimmed.0.max(start);
    }

    /// Records that an offset is about to be committed.
    pub(crate) fn committing(&mut self, group: &str, label: &str, offset: u64) {
        let commits = self.offsets.entry((group.to_owned(), label.to_owned())).or_default();
        commits.attempted = commits.attempted.max(offset);
    }

    /// Records an acknowledged offset commit.
    pub(crate) fn committed(&mut self, group: &str, label: &str, offset: u64, took: Duration) {
        self.sums.commits += 1;
        let commits = self.offsets.entry((group.to_owned(), label.to_owned())).or_default();
        if took >= SLOW_COMMIT {
            commits.slow.insert(offset, took);
        }
        commits.acked = Some(commits.acked.map_or(offset, |acked| acked.max(offset)));
    }

    /// Returns a group's acknowledged committed offsets, by label.
    pub(crate) fn acked(&self, group: &str) -> BTreeMap<String, u64> {
        let of_group = self.offsets.iter().filter(|((name, _), _)| name == group);
        of_group.filter_map(|((_, label), commits)| Some((label.clone(), commits.acked?))).collect()
    }

    /// Checks that a member's position is not below the offset committed before the partition was
    /// assigned to it.
    pub(crate) fn check_member_position(
        &mut self,
        group: &str,
        label: &str,
        offset: u64,
        committed: u64,
    ) {
        self.violations.unless(offset >= committed, || {
            format!(
                "group {group}, {label}: member is at offset {offset}, but {committed} was \
                 committed before"
            )
        });
    }

    /// Checks that a fetched offset is not below the offset committed before the fetch.
    pub(crate) fn check_fetched_offset(
        &mut self,
        group: &str,
        label: &str,
        fetched: Option<u64>,
        committed: u64,
    ) {
        if fetched.is_none_or(|fetched| fetched < committed) {
            let history = self
                .offsets
                .get(&(group.to_owned(), label.to_owned()))
                .map(|p| p.history(fetched))
                .unwrap_or_default();
            let detail = format!("but {committed} was committed before the request{history}");
            self.violations.add(format!(
                "group {group}, {label}: offset fetch returned {fetched:?}, {detail}"
            ));
        }
    }

    /// Checks that a reader received the expected next offset.
    pub(crate) fn check_next_offset(&mut self, label: &str, expected: u64, offset: u64) {
        self.violations.unless(offset == expected, || {
            format!("{label}: a reader got offset {offset}, expected {expected}")
        });
    }

    /// Returns the highest end offset of a partition that readers have observed.
    pub(crate) fn end(&self, label: &str) -> u64 {
        self.partitions.get(label).map_or(0, |partition| partition.end)
    }

    /// Records a read and checks it against what was sent and read before. Returns the record's id
    /// if it is valid.
    pub(crate) fn record_read(&mut self, label: &str, read: &Read<'_>) -> Option<Id> {
        self.sums.read += 1;
        match self.check(label, read) {
            Ok(id) => {
                let partition = self.partition_mut(label);
                partition.seen.insert(read.offset, id);
                partition.end = partition.end.max(read.offset + 1);
                Some(id)
            }
            Err(what) => {
                self.violations.add(format!("{label}@{}: {what}", read.offset));
                None
            }
        }
    }

    fn check(&self, label: &str, read: &Read<'_>) -> Result<Id, String> {
        let bytes = read.value.unwrap_or_default();
        let head = || String::from_utf8_lossy(&bytes[..bytes.len().min(60)]).into_owned();
        let (partition, id) = parse_identity(bytes)
            .ok_or_else(|| format!("a record that was never sent: {:?}", head()))?;
        if partition != label {
            return Err(format!("a record of {partition}: {:?}", head()));
        }
        let outcome = self.partitions.get(label).and_then(|partition| {
            partition.senders.get(&id.producer)?.outcomes.get(id.number as usize)
        });
        match outcome {
            None => return Err(format!("{id} was never sent")),
            Some(SendOutcome::Refused) => {
                return Err(format!("{id} was refused as having no effect, and is there"));
            }
            Some(SendOutcome::Unknown | SendOutcome::Acked(_)) => {}
        }
        if value(label, id).as_bytes() != bytes
            || key(id).as_deref().map(str::as_bytes) != read.key
            || time_ms(id) != read.time_ms
        {
            return Err(format!("{id} has other bytes than were sent"));
        }
        match self.partitions.get(label).and_then(|partition| partition.seen.get(&read.offset)) {
            Some(before) if *before != id => {
                Err(format!("{id}, where a reader saw {before} before"))
            }
            _ => Ok(id),
        }
    }

    /// Checks a complete read of a partition, in read order, given the start and end offsets that
    /// the server reported.
    pub(crate) fn check_partition(&mut self, label: &str, bounds: (u64, u64), reads: &[(u64, Id)]) {
        let (start, end) = bounds;
        let mut violations = std::mem::take(&mut self.violations);
        let partition = self.partition_mut(label);
        let (least, most) = partition.trimmed;
        violations.unless((least..=most).contains(&start), || {
            format!("{label} starts at {start}; it was trimmed to {least}, or up to {most}")
        });
        violations.unless(end >= partition.end, || {
            format!("{label} ends at {end}; a reader saw it end at {} or later", partition.end)
        });
        let mut expected = start;
        for (offset, id) in reads {
            violations.unless(*offset == expected, || {
                format!("{label}@{offset}: {id}, expected offset {expected}")
            });
            expected = offset + 1;
        }
        violations.unless(expected == end, || {
            format!("{label}: reading ended at {expected}, before the end at {end}")
        });
        let stored: BTreeMap<u64, Id> = reads.iter().copied().collect();
        for (producer, sender) in &partition.senders {
            sender.check(label, *producer, start, &stored, &mut violations);
        }
        partition.end = partition.end.max(end);
        self.violations = violations;
    }

    /// Checks which topics the server has.
    pub(crate) fn check_topics(&mut self, names: &[String]) {
        for (topic, (_, presence)) in &self.topics {
            let is_there = names.contains(topic);
            match presence {
                Presence::Present if !is_there => {
                    self.violations.add(format!("topic {topic} was created but does not exist"))
                }
                Presence::Absent if is_there => {
                    self.violations.add(format!("topic {topic} was deleted but still exists"))
                }
                _ => {}
            }
        }
        for name in names.iter().filter(|name| !self.topics.contains_key(*name)) {
            self.violations.add(format!("topic {name} was never created"));
        }
    }

    /// Checks the committed offsets of a group, keyed by label.
    pub(crate) fn check_committed_offsets(&mut self, group: &str, found: &BTreeMap<String, u64>) {
        for ((_, label), commits) in self.offsets.iter().filter(|((name, _), _)| name == group) {
            let what = match (commits.acked, found.get(label)) {
                (Some(acked), None) => format!("committed offset {acked} was lost"),
                (Some(acked), Some(now)) if *now < acked => {
                    format!(
                        "committed offset regressed from {acked} to {now}{}",
                        commits.history(Some(*now))
                    )
                }
                (_, Some(now)) if *now > commits.attempted => format!(
                    "committed offset is {now}, but at most {} was committed",
                    commits.attempted
                ),
                _ => continue,
            };
            self.violations.add(format!("group {group}, {label}: {what}"));
        }
    }

    /// Returns the groups that attempted an offset commit.
    pub(crate) fn groups(&self) -> Vec<String> {
        let mut groups: Vec<String> = self.offsets.keys().map(|(group, _)| group.clone()).collect();
        groups.dedup();
        groups
    }

    /// Returns the topics that are known to exist.
    pub(crate) fn topics(&self) -> Vec<String> {
        self.topics
            .iter()
            .filter(|(_, (_, presence))| *presence == Presence::Present)
            .map(|(name, _)| name.clone())
            .collect()
    }
}

impl Sender {
    fn check(
        &self,
        label: &str,
        producer: u32,
        start: u64,
        stored: &BTreeMap<u64, Id>,
        violations: &mut Violations,
    ) {
        let mine = stored
            .iter()
            .filter(|(_, id)| id.producer == producer)
            .map(|(offset, id)| (*offset, id.number));
        if self.guarantee.idempotent {
            let mut last: Option<u32> = None;
            for (offset, number) in mine {
                let id = Id { producer, number };
                violations.unless(last != Some(number), || {
                    format!("{label}@{offset}: {id} for the second time in a row")
                });
                violations.unless(last.is_none_or(|last| last <= number), || {
                    format!(
                        "{label}@{offset}: {id} after record {}, which was sent later",
                        last.unwrap_or_default()
                    )
                });
                last = last.max(Some(number));
            }
        }
        if !self.guarantee.durable {
            return;
        }
        for (number, outcome) in self.outcomes.iter().enumerate() {
            let SendOutcome::Acked(Some(offset)) = outcome else { continue };
            let id = Id { producer, number: number as u32 };
            let elsewhere = || match stored.iter().find(|(_, stored)| **stored == id) {
                Some((offset, _)) => format!("is at {offset}"),
                None => "is lost".to_owned(),
            };
            match stored.get(offset) {
                Some(there) => violations.unless(*there == id, || {
                    format!(
                        "{label}@{offset}: {there}, where {id} was acknowledged, which {}",
                        elsewhere()
                    )
                }),
                None => violations.unless(*offset < start, || {
                    format!("{label}@{offset}: {id} was acknowledged there and {}", elsewhere())
                }),
            }
        }
    }
}

#[cfg(test)]
mod tests;
