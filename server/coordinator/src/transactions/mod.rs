//! The transaction coordinator. Like a group, a transactional id hashes to a partition of
//! `__consumer_offsets`.
//!
//! State is persisted before it is reported: each method queues its changes for
//! [`Coordinator::write_changed`]. A commit or abort is decided once it is persisted. The current
//! coordinator then writes markers to all participants ([`Coordinator::ending`]), retrying until
//! that succeeds.
//!
//! Transactional offset commits are persisted as pending offsets with their group until the
//! transaction ends there.
//!
//! - `transaction`: the state machine of one transactional id
//! - `stored`: its record format

mod stored;
#[cfg(test)]
mod tests;
mod transaction;

pub use transaction::{ProducerIdAndEpoch, State};

pub(crate) use transaction::Transaction;

use crate::{
    Coordinator, NAME_BYTES_MAX, Part, offset_bytes,
    records::{self, Pending, PendingKey, transaction::StoredTransaction},
    to_wire,
};
use millpond_metadata::keyed::{BadRecord, Record};
use millpond_wire::messages::{TopicPartitions, TransactionRefusal as Refusal};
use std::collections::{BTreeMap, BTreeSet};

/// Maximum transaction timeout in ms, as Kafka's `transaction.max.timeout.ms`.
pub const TIMEOUT_MS_MAX: u32 = 900_000;
/// Maximum size of one transaction's partitions and groups in its record, in bytes. The record must
/// fit into a batch.
const RECORD_BYTES_MAX: usize = 256 * 1024;

/// Outcome of initializing a producer or ending a transaction.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Step {
    /// The request is complete. Holds the producer id and epoch to use from now on.
    Done(ProducerIdAndEpoch),
    /// The caller must retry with an unused producer id.
    NeedsId,
    /// A transaction is being completed. The caller must retry afterwards.
    Wait,
}

/// A decided transaction whose markers must be written to all participants.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Ending {
    /// Producer id and epoch for the markers.
    pub producer: ProducerIdAndEpoch,
    /// The transaction number.
    pub number: u32,
    /// `true` to commit, `false` to abort.
    pub commit: bool,
    /// The commit time, in milliseconds since 1970; 0 for an abort, or if it is not known.
    pub commit_ms: i64,
    /// Partitions, with the ids of their topics.
    pub partitions: BTreeMap<Part, u64>,
    /// Groups that take part in the transaction.
    pub groups: BTreeSet<String>,
}

/// Description of a transactional id.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct DescribedTransaction {
    /// The producer.
    pub producer: ProducerIdAndEpoch,
    /// The transaction state.
    pub state: State,
    /// Time after which an open transaction is aborted, in ms.
    pub timeout_ms: u32,
    /// Start time in milliseconds since 1970; -1 if no transaction is open.
    pub began_ms: i64,
    /// The partitions in the transaction.
    pub partitions: Vec<TopicPartitions>,
}

/// The current monotonic and wall-clock time, in milliseconds.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Times {
    /// Monotonic.
    pub mono_ms: u64,
    /// Since 1970.
    pub wall_ms: i64,
    /// Whether the nodes agree on `wall_ms`. If not, nothing expires by wall-clock time.
    pub is_wall_trusted: bool,
}

impl Times {
    /// Returns the timestamp from which retention counts. It is 0 while the wall clock is not
    /// trusted; retention then starts once it is.
    #[must_use]
    pub fn retention_start_ms(self) -> i64 {
        if self.is_wall_trusted { self.wall_ms } else { 0 }
    }
}

impl Coordinator {
    /// Handles InitProducerId for a transactional id.
    ///
    /// `known` is the producer id and epoch that the client sent, if any. `fresh` is an unused
    /// producer id, if the caller has one.
    pub fn init_transactions(
        &mut self,
        now: Times,
        id: &str,
        timeout_ms: u32,
        known: Option<ProducerIdAndEpoch>,
        fresh: Option<u64>,
    ) -> Result<Step, Refusal> {
        if id.is_empty() || id.len() > NAME_BYTES_MAX {
            return Err(Refusal::Invalid);
        }
        if !(1..=TIMEOUT_MS_MAX).contains(&timeout_ms) {
            return Err(Refusal::Timeout);
        }
        if let Some(txn) = self.transactions.get_mut(id) {
            let before = txn.clone();
            let done = txn.init(timeout_ms, known, fresh);
            let changed = *txn != before;
            self.note_transaction(id, now, changed);
            return done;
        }
        // An unknown transactional id gets a new producer id, even if the client sent an old one
        // (KIP-360).
        if self.bytes_left() == 0 {
            return Err(Refusal::Full);
        }
        let Some(fresh) = fresh else { return Ok(Step::NeedsId) };
        self.transactions.insert(id.to_owned(), Transaction::new((fresh, 0), timeout_ms));
        self.note_transaction(id, now, true);
        Ok(Step::Done((fresh, 0)))
    }

    /// Adds partitions and groups to a transaction, or only verifies that it contains them if `add`
    /// is false. Returns the transaction number.
    pub fn join_transaction(
        &mut self,
        now: Times,
        id: &str,
        producer: ProducerIdAndEpoch,
        (partitions, groups): (&[TopicPartitions], &[String]),
        add: bool,
    ) -> Result<u32, Refusal> {
        let mut parts = BTreeMap::new();
        for TopicPartitions { topic, partitions } in partitions {
            let (name, view) = self.topics.get_key_value(&**topic).ok_or(Refusal::Unknown)?;
            if partitions.iter().any(|partition| *partition >= view.partitions) {
                return Err(Refusal::Unknown);
            }
            parts.extend(partitions.iter().map(|partition| {
                (Part { topic: name.clone(), partition: *partition }, view.topic_id)
            }));
        }
        if groups.iter().any(|group| group.is_empty() || group.len() > NAME_BYTES_MAX) {
            return Err(Refusal::Invalid);
        }
        let bytes_left = self.bytes_left();
        let txn = self.transactions.get_mut(id).ok_or(Refusal::Producer)?;
        if !add {
            return txn.verify(producer, &parts, groups).map(|()| txn.number);
        }
        if bytes_left == 0 {
            return Err(Refusal::Full);
        }
        if txn.record_bytes() + transaction::record_bytes(parts.keys(), groups) > RECORD_BYTES_MAX {
            return Err(Refusal::Invalid);
        }
        let changed = txn.add(producer, &parts, groups, now.wall_ms)?;
        let number = txn.number;
        self.note_transaction(id, now, changed);
        Ok(number)
    }

    /// Handles EndTxn. `bumps_epoch` is set for version 2 of the transaction protocol (KIP-890).
    pub fn end_transaction(
        &mut self,
        now: Times,
        id: &str,
        producer: ProducerIdAndEpoch,
        commit: bool,
        bumps_epoch: bool,
        fresh: Option<u64>,
    ) -> Result<Step, Refusal> {
        let txn = self.transactions.get_mut(id).ok_or(Refusal::Producer)?;
        let before = txn.clone();
        let done = txn.request_end(producer, commit, bumps_epoch, fresh);
        let changed = *txn != before;
        self.note_transaction(id, now, changed);
        done
    }

    /// Gives a commit its time, unless it has one. Call it before the decision is written.
    pub fn date_commit(&mut self, id: &str, commit_ms: i64) {
        let is_new =
            |txn: &&mut Transaction| txn.state == State::PrepareCommit && txn.commit_ms == 0;
        if let Some(txn) = self.transactions.get_mut(id).filter(is_new) {
            txn.commit_ms = commit_ms;
            self.transactions_changed.insert(id.to_owned());
        }
    }

    /// Whether a transaction that committed up to a time still lacks markers.
    #[must_use]
    pub fn is_committing(&self, until_ms: i64) -> bool {
        let is_early =
            |txn: &Transaction| txn.state == State::PrepareCommit && txn.commit_ms <= until_ms;
        self.transactions.values().any(is_early)
    }

    /// Returns the ids of the topics of the transactions whose commits still lack markers.
    pub fn committing_topics(&self) -> impl Iterator<Item = u64> {
        let committing = self.transactions.values().filter(|txn| txn.state == State::PrepareCommit);
        committing.flat_map(|txn| txn.partitions.values().copied())
    }

    /// Fences these producers, and aborts their open transactions. Returns the ids of those that
    /// await completion. A commit that is under way is left alone.
    pub fn fence_producers(&mut self, now: Times, producer_ids: &[u64]) -> Vec<String> {
        let is_named = |it: &Transaction| {
            [it.producer.0, it.marker_producer.0].iter().any(|id| producer_ids.contains(id))
        };
        let named = self.transactions.iter_mut().filter(|(_, txn)| is_named(txn));
        let mut ids = Vec::from_iter(named.map(|(id, txn)| {
            txn.fence();
            id.clone()
        }));
        ids.iter().for_each(|id| self.note_transaction(id, now, true));
        ids.retain(|id| self.ending(id).is_some());
        ids
    }

    /// Returns the markers to write if the transaction is decided but not yet complete.
    #[must_use]
    pub fn ending(&self, id: &str) -> Option<Ending> {
        let txn = self.transactions.get(id).filter(|txn| txn.state.is_ending())?;
        Some(Ending {
            producer: txn.marker_producer,
            number: txn.number,
            commit: txn.state == State::PrepareCommit,
            commit_ms: txn.commit_ms,
            partitions: txn.partitions.clone(),
            groups: txn.groups.clone(),
        })
    }

    /// Completes a transaction after all its markers have been written.
    pub fn complete_transaction(&mut self, now: Times, id: &str, ended: &Ending) {
        let txn = self.transactions.get_mut(id).filter(|txn| {
            txn.state.is_ending()
                && txn.number == ended.number
                && txn.marker_producer == ended.producer
        });
        if let Some(txn) = txn {
            txn.complete();
            self.note_transaction(id, now, true);
        }
    }

    /// Reserves a unique marker number for aborting a hanging transaction in a partition.
    ///
    /// `ended` is the number of the producer's last completed transaction in that partition.
    /// Returns `None` if this coordinator does not know the producer.
    ///
    /// # Errors
    /// [`Refusal::State`] if the partition is in the producer's ongoing transaction;
    /// [`Refusal::Concurrent`] while a transaction of the producer is being completed.
    pub fn reserve_abort_marker(
        &mut self,
        now: Times,
        producer_id: u64,
        (topic, partition): (&str, u32),
        ended: u32,
    ) -> Result<Option<u32>, Refusal> {
        let is_of = |txn: &Transaction| {
            txn.producer.0 == producer_id
                || (txn.state.is_ending() && txn.marker_producer.0 == producer_id)
        };
        let Some((id, txn)) = self.transactions.iter_mut().find(|(_, txn)| is_of(txn)) else {
            return Ok(None);
        };
        let (id, number) = (id.clone(), txn.reserve_abort_marker(topic, partition, ended)?);
        self.note_transaction(&id, now, true);
        Ok(Some(number))
    }

    /// Aborts timed-out transactions and expires idle transactional ids. Returns all ids whose
    /// transactions await completion.
    pub fn expire_transactions(&mut self, now: Times) -> Vec<String> {
        let mut changed = Vec::new();
        for (id, txn) in &mut self.transactions {
            if txn.state == State::Ongoing {
                let deadline_ms = *txn
                    .deadline_ms
                    .get_or_insert(now.mono_ms.saturating_add(txn.timeout_ms.into()));
                if deadline_ms <= now.mono_ms {
                    txn.abort();
                    changed.push(id.clone());
                }
            }
        }
        for id in &changed {
            tracing::info!(transactional_id = id, "transaction timed out, aborting");
            self.note_transaction(id, now, true);
        }
        if now.is_wall_trusted {
            self.expire_ids(now);
        }
        self.transactions
            .iter()
            .filter(|(_, txn)| txn.state.is_ending())
            .map(|(id, _)| id.clone())
            .collect()
    }

    fn expire_ids(&mut self, now: Times) {
        for txn in self.transactions.values_mut().filter(|txn| txn.changed_ms == 0) {
            txn.changed_ms = now.wall_ms;
        }
        let oldest_ms = now.wall_ms.saturating_sub(self.retention.transactional_ids_ms);
        let over = |txn: &Transaction| {
            !txn.state.is_ending() && txn.state != State::Ongoing && txn.changed_ms <= oldest_ms
        };
        let over: Vec<String> = self
            .transactions
            .iter()
            .filter(|(_, txn)| over(txn))
            .map(|(id, _)| id.clone())
            .collect();
        for id in over {
            self.forget_transaction(&id);
            self.transactions_changed.insert(id);
        }
    }

    /// Describes a transactional id.
    #[must_use]
    pub fn described_transaction(&self, id: &str) -> Option<DescribedTransaction> {
        self.transactions.get(id).map(described)
    }

    /// Describes all transactional ids.
    #[must_use]
    pub fn all_transactions(&self) -> Vec<(String, DescribedTransaction)> {
        self.transactions.iter().map(|(id, txn)| (id.clone(), described(txn))).collect()
    }

    /// Returns a counter of the transaction markers applied to groups, so that a caller can detect
    /// one that arrived since an earlier check.
    #[must_use]
    pub fn ends(&self) -> u64 {
        self.ends
    }

    /// Commits or aborts a transaction's pending offsets in a group. Returns up to `max` records to
    /// write, and none once finished. The offsets count as committed at `commit_ms`, unless that is 0.
    pub fn end_in_group(
        &mut self,
        group: &str,
        producer_id: u64,
        number: u32,
        (commit, commit_ms): (bool, i64),
        max: usize,
    ) -> Vec<Record> {
        self.ends += 1;
        let mut out = Vec::new();
        for ((part, id), pending) in self.pending.get(group).into_iter().flatten() {
            if *id != producer_id || pending.number > number || out.len() + 2 > max {
                continue;
            }
            if commit {
                let mut value =
                    records::Value { producer_id: Some(producer_id), ..pending.value.clone() };
                if commit_ms > 0 && value.committed_ms > 0 {
                    value.committed_ms = commit_ms;
                }
                out.push(records::write(&super::key(group, part), Some(&value)));
            }
            let key = PendingKey {
                group: group.to_owned(),
                topic: part.topic.to_string(),
                partition: part.partition,
                producer_id,
            };
            out.push(records::write_pending(&key, None));
        }
        out
    }

    /// Returns the partitions for which the group has pending transactional offsets.
    #[must_use]
    pub fn unstable(&self, group: &str) -> BTreeSet<(String, u32)> {
        let pending = self.pending.get(group).into_iter().flatten();
        pending.map(|((part, _), _)| (part.topic.to_string(), part.partition)).collect()
    }

    /// Returns whether the group has a pending transactional offset for the partition.
    pub(crate) fn is_pending(&self, group: &str, part: &Part) -> bool {
        self.pending.get(group).is_some_and(|pending| {
            pending.range((part.clone(), 0)..=(part.clone(), u64::MAX)).next().is_some()
        })
    }

    pub(crate) fn apply_pending(&mut self, key: PendingKey, value: Option<Pending>) {
        let part = Part { topic: self.interned(&key.topic), partition: key.partition };
        let pending = self.pending.entry(key.group.clone()).or_default();
        let added = value.as_ref().map_or(0, |pending| offset_bytes(&pending.value));
        let replaced = match value {
            Some(value) => pending.insert((part, key.producer_id), value),
            None => pending.remove(&(part, key.producer_id)),
        };
        self.offsets_bytes = self.offsets_bytes + added
            - replaced.as_ref().map_or(0, |pending| offset_bytes(&pending.value));
        if pending.is_empty() {
            self.pending.remove(&key.group);
        }
    }

    /// Applies a transaction record during replay. Later records were written here and are already
    /// in memory.
    pub(crate) fn apply_transaction(
        &mut self,
        key: &[u8],
        id: &str,
        stored: Option<StoredTransaction>,
    ) -> Result<(), BadRecord> {
        if self.is_loaded {
            return Ok(());
        }
        self.forget_transaction(id);
        if let Some(stored) = stored {
            let corrupt = || {
                BadRecord::new(
                    millpond_metadata::catalog::OFFSETS,
                    key,
                    "invalid transaction record",
                )
            };
            let txn = stored.restore().ok_or_else(corrupt)?;
            self.transactions.insert(id.to_owned(), txn);
            self.update_transaction_bytes(id);
        }
        Ok(())
    }

    /// Returns one batch of records for the changed transactional ids.
    pub(crate) fn transactions_to_write(&self) -> Vec<Record> {
        let to_record = |id: &String| {
            records::write_transaction(
                id,
                self.transactions.get(id).map(StoredTransaction::new).as_ref(),
            )
        };
        let mut bytes = 0;
        let fits = |record: &Record| {
            let fits = bytes < RECORD_BYTES_MAX;
            bytes += record.key.len() + record.value.as_ref().map_or(0, bytes::Bytes::len);
            fits
        };
        self.transactions_changed.iter().map(to_record).take_while(fits).collect()
    }

    fn note_transaction(&mut self, id: &str, now: Times, changed: bool) {
        if !changed {
            return;
        }
        if let Some(txn) = self.transactions.get_mut(id) {
            txn.changed_ms = now.retention_start_ms();
            if txn.state == State::Ongoing {
                txn.deadline_ms.get_or_insert(now.mono_ms.saturating_add(txn.timeout_ms.into()));
            }
        }
        self.transactions_changed.insert(id.to_owned());
        self.update_transaction_bytes(id);
    }

    fn update_transaction_bytes(&mut self, id: &str) {
        if let Some(txn) = self.transactions.get_mut(id) {
            let before = txn.bytes;
            txn.bytes = id.len() + txn.estimate_memory();
            self.transactions_bytes = self.transactions_bytes + txn.bytes - before;
        }
    }

    fn forget_transaction(&mut self, id: &str) {
        self.transactions_bytes -= self.transactions.remove(id).map_or(0, |txn| txn.bytes);
    }
}

fn described(txn: &Transaction) -> DescribedTransaction {
    DescribedTransaction {
        producer: txn.producer,
        state: txn.state,
        timeout_ms: txn.timeout_ms,
        began_ms: if txn.state == State::Ongoing || txn.state.is_ending() {
            txn.began_ms
        } else {
            -1
        },
        partitions: to_wire(txn.partitions.keys()),
    }
}
