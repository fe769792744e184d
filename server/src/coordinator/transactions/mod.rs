//! The transaction coordinator. Like a group, a transactional id hashes to a partition of `__consumer_offsets`.
//!
//! State is persisted before it is reported: each method queues its changes for [`Coordinator::write_changed`]. A commit or abort is decided once it is persisted. The current coordinator then writes markers to all participants ([`Coordinator::ending`]), retrying until that succeeds.
//!
//! Transactional offset commits are persisted as pending offsets with their group until the transaction ends there.
//!
//! - `transaction`: the state machine of one transactional id
//! - `stored`: its record format

mod stored;
#[cfg(test)]
mod tests;
mod transaction;

pub use transaction::{State, Who};

pub(super) use stored::StoredTransaction;
pub(super) use transaction::Transaction;

use super::{
    Coordinator, NAME_BYTES_MAX, Part, position_bytes,
    records::{self, Pending, PendingKey},
    to_wire,
};
use crate::keyed::{BadRecord, Record};
use millpond_wire::messages::{TopicPartitions, TransactionRefusal as Refusal};
use std::collections::{BTreeMap, BTreeSet};

/// Maximum transaction timeout in ms, as Kafka's `transaction.max.timeout.ms`.
pub const TIMEOUT_MS_MAX: u32 = 900_000;
/// Maximum size of one transaction's partitions and groups in its record, in bytes. The record must fit into a batch.
const RECORD_BYTES_MAX: usize = 256 * 1024;

/// Outcome of initializing a producer or ending a transaction.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Step {
    /// The request is complete. Holds the producer id and epoch to use from now on.
    Is(Who),
    /// The caller must retry with an unused producer id.
    NeedsId,
    /// A transaction is being completed. The caller must retry afterwards.
    Wait,
}

/// A decided transaction whose markers must be written to all participants.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Ending {
    /// Producer id and epoch for the markers.
    pub who: Who,
    /// The transaction number.
    pub number: u32,
    /// `true` to commit, `false` to abort.
    pub commit: bool,
    /// Partitions, with the ids of their topics.
    pub partitions: BTreeMap<Part, u64>,
    /// Groups that take part in the transaction.
    pub groups: BTreeSet<String>,
}

/// Description of a transactional id.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct DescribedTransaction {
    /// The producer.
    pub who: Who,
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
    pub is_certain: bool,
}

impl Times {
    /// Returns the timestamp from which retention counts. It is 0 while the wall clock is not trusted; retention then starts once it is.
    #[must_use]
    pub fn kept_since_ms(self) -> i64 {
        if self.is_certain { self.wall_ms } else { 0 }
    }
}

impl Coordinator {
    /// Handles InitProducerId for a transactional id.
    ///
    /// `known` is the producer id and epoch that the client sent, if any. `fresh` is an unused producer id, if the caller has one.
    pub fn init_transactions(
        &mut self,
        now: Times,
        id: &str,
        timeout_ms: u32,
        known: Option<Who>,
        fresh: Option<u64>,
    ) -> Result<Step, Refusal> {
        if id.is_empty() || id.len() > NAME_BYTES_MAX {
            return Err(Refusal::Invalid);
        }
        if !(1..=TIMEOUT_MS_MAX).contains(&timeout_ms) {
            return Err(Refusal::Timeout);
        }
        if let Some(is) = self.transactions.get_mut(id) {
            let before = is.clone();
            let done = is.init(timeout_ms, known, fresh);
            let changed = *is != before;
            self.note_transaction(id, now, changed);
            return done;
        }
        // An unknown transactional id gets a new producer id, even if the client sent an old one (KIP-360).
        if self.bytes_left() == 0 {
            return Err(Refusal::Full);
        }
        let Some(fresh) = fresh else { return Ok(Step::NeedsId) };
        self.transactions.insert(id.to_owned(), Transaction::new((fresh, 0), timeout_ms));
        self.note_transaction(id, now, true);
        Ok(Step::Is((fresh, 0)))
    }

    /// Adds partitions and groups to a transaction, or only verifies that it contains them if `add` is false. Returns the transaction number.
    pub fn join_transaction(
        &mut self,
        now: Times,
        id: &str,
        who: Who,
        (partitions, groups): (&[TopicPartitions], &[String]),
        add: bool,
    ) -> Result<u32, Refusal> {
        let mut parts = BTreeMap::new();
        for TopicPartitions { topic, partitions } in partitions {
            let (name, view) = self.topics.get_key_value(&**topic).ok_or(Refusal::Unknown)?;
            if partitions.iter().any(|partition| *partition >= view.partitions) {
                return Err(Refusal::Unknown);
            }
            parts.extend(partitions.iter().map(|partition| (Part { topic: name.clone(), partition: *partition }, view.topic_id)));
        }
        if groups.iter().any(|group| group.is_empty() || group.len() > NAME_BYTES_MAX) {
            return Err(Refusal::Invalid);
        }
        let room = self.bytes_left();
        let is = self.transactions.get_mut(id).ok_or(Refusal::Producer)?;
        if !add {
            return is.verify(who, &parts, groups).map(|()| is.number);
        }
        if room == 0 {
            return Err(Refusal::Full);
        }
        if is.record_bytes() + transaction::record_bytes(parts.keys(), groups) > RECORD_BYTES_MAX {
            return Err(Refusal::Invalid);
        }
        let changed = is.add(who, &parts, groups, now.wall_ms)?;
        let number = is.number;
        self.note_transaction(id, now, changed);
        Ok(number)
    }

    /// Handles EndTxn. `bumps_epoch` is set for version 2 of the transaction protocol (KIP-890).
    pub fn end_transaction(
        &mut self,
        now: Times,
        id: &str,
        who: Who,
        commit: bool,
        begins_epoch: bool,
        fresh: Option<u64>,
    ) -> Result<Step, Refusal> {
        let is = self.transactions.get_mut(id).ok_or(Refusal::Producer)?;
        let before = is.clone();
        let done = is.ask_end(who, commit, begins_epoch, fresh);
        let changed = *is != before;
        self.note_transaction(id, now, changed);
        done
    }

    /// Returns the markers to write if the transaction is decided but not yet complete.
    #[must_use]
    pub fn ending(&self, id: &str) -> Option<Ending> {
        let is = self.transactions.get(id).filter(|is| is.state.is_ending())?;
        Some(Ending {
            who: is.ends_as,
            number: is.number,
            commit: is.state == State::PrepareCommit,
            partitions: is.partitions.clone(),
            groups: is.groups.clone(),
        })
    }

    /// Completes a transaction after all its markers have been written.
    pub fn complete_transaction(&mut self, now: Times, id: &str, ended: &Ending) {
        let is = self.transactions.get_mut(id).filter(|is| is.state.is_ending() && is.number == ended.number && is.ends_as == ended.who);
        if let Some(is) = is {
            is.complete();
            self.note_transaction(id, now, true);
        }
    }

    /// Reserves a unique marker number for aborting a hanging transaction in a partition.
    ///
    /// `ended` is the number of the producer's last completed transaction in that partition. Returns `None` if this coordinator does not know the producer.
    ///
    /// # Errors
    /// [`Refusal::State`] if the partition is in the producer's ongoing transaction; [`Refusal::Concurrent`] while a transaction of the producer is being completed.
    pub fn disown_transaction(
        &mut self,
        now: Times,
        producer_id: u64,
        (topic, partition): (&str, u32),
        ended: u32,
    ) -> Result<Option<u32>, Refusal> {
        let is_of = |is: &Transaction| is.who.0 == producer_id || (is.state.is_ending() && is.ends_as.0 == producer_id);
        let Some((id, is)) = self.transactions.iter_mut().find(|(_, is)| is_of(is)) else { return Ok(None) };
        let (id, number) = (id.clone(), is.disown(topic, partition, ended)?);
        self.note_transaction(&id, now, true);
        Ok(Some(number))
    }

    /// Aborts timed-out transactions and expires idle transactional ids. Returns all ids whose transactions await completion.
    pub fn expire_transactions(&mut self, now: Times) -> Vec<String> {
        let mut changed = Vec::new();
        for (id, is) in &mut self.transactions {
            if is.state == State::Ongoing {
                let deadline_ms = *is.deadline_ms.get_or_insert(now.mono_ms.saturating_add(is.timeout_ms.into()));
                if deadline_ms <= now.mono_ms {
                    is.give_up();
                    changed.push(id.clone());
                }
            }
        }
        for id in &changed {
            tracing::info!(transactional_id = id, "transaction timed out, aborting");
            self.note_transaction(id, now, true);
        }
        if now.is_certain {
            self.expire_ids(now);
        }
        self.transactions.iter().filter(|(_, is)| is.state.is_ending()).map(|(id, _)| id.clone()).collect()
    }

    fn expire_ids(&mut self, now: Times) {
        for is in self.transactions.values_mut().filter(|is| is.changed_ms == 0) {
            is.changed_ms = now.wall_ms;
        }
        let oldest_ms = now.wall_ms.saturating_sub(self.retention.transactional_ids_ms);
        let over = |is: &Transaction| !is.state.is_ending() && is.state != State::Ongoing && is.changed_ms <= oldest_ms;
        let over: Vec<String> = self.transactions.iter().filter(|(_, is)| over(is)).map(|(id, _)| id.clone()).collect();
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
        self.transactions.iter().map(|(id, is)| (id.clone(), described(is))).collect()
    }

    /// Returns a counter of the transaction markers applied to groups, so that a caller can detect one that arrived since an earlier check.
    #[must_use]
    pub fn ends(&self) -> u64 {
        self.ends
    }

    /// Commits or aborts a transaction's pending offsets in a group. Returns up to `max` records to write, and none once finished.
    pub fn end_in_group(&mut self, group: &str, producer_id: u64, number: u32, commit: bool, max: usize) -> Vec<Record> {
        self.ends += 1;
        let mut out = Vec::new();
        for ((part, id), pending) in self.pending.get(group).into_iter().flatten() {
            if *id != producer_id || pending.number > number || out.len() + 2 > max {
                continue;
            }
            if commit {
                out.push(records::write(&super::key(group, part), Some(&pending.value)));
            }
            let key = PendingKey { group: group.to_owned(), topic: part.topic.to_string(), partition: part.partition, producer_id };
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
    pub(super) fn is_pending(&self, group: &str, part: &Part) -> bool {
        self.pending.get(group).is_some_and(|pending| pending.range((part.clone(), 0)..=(part.clone(), u64::MAX)).next().is_some())
    }

    pub(super) fn apply_pending(&mut self, key: PendingKey, value: Option<Pending>) {
        let part = Part { topic: self.interned(&key.topic), partition: key.partition };
        let pending = self.pending.entry(key.group.clone()).or_default();
        let added = value.as_ref().map_or(0, |pending| position_bytes(&pending.value));
        let replaced = match value {
            Some(value) => pending.insert((part, key.producer_id), value),
            None => pending.remove(&(part, key.producer_id)),
        };
        self.positions_bytes = self.positions_bytes + added - replaced.as_ref().map_or(0, |pending| position_bytes(&pending.value));
        if pending.is_empty() {
            self.pending.remove(&key.group);
        }
    }

    /// Applies a transaction record during replay. Later records were written here and are already in memory.
    pub(super) fn apply_transaction(&mut self, key: &[u8], id: &str, stored: Option<StoredTransaction>) -> Result<(), BadRecord> {
        if self.was_told_topics {
            return Ok(());
        }
        self.forget_transaction(id);
        if let Some(stored) = stored {
            let unclear = || BadRecord::new(crate::catalog::OFFSETS, key, "invalid transaction record");
            let is = stored.read_back().ok_or_else(unclear)?;
            self.transactions.insert(id.to_owned(), is);
            self.weigh_transaction(id);
        }
        Ok(())
    }

    /// Returns one batch of records for the changed transactional ids.
    pub(super) fn transactions_to_write(&self) -> Vec<Record> {
        let to_record = |id: &String| records::write_transaction(id, self.transactions.get(id).map(StoredTransaction::new).as_ref());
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
        if let Some(is) = self.transactions.get_mut(id) {
            is.changed_ms = now.kept_since_ms();
            if is.state == State::Ongoing {
                is.deadline_ms.get_or_insert(now.mono_ms.saturating_add(is.timeout_ms.into()));
            }
        }
        self.transactions_changed.insert(id.to_owned());
        self.weigh_transaction(id);
    }

    fn weigh_transaction(&mut self, id: &str) {
        if let Some(is) = self.transactions.get_mut(id) {
            let before = is.bytes;
            is.bytes = id.len() + is.weigh();
            self.transactions_bytes = self.transactions_bytes + is.bytes - before;
        }
    }

    fn forget_transaction(&mut self, id: &str) {
        self.transactions_bytes -= self.transactions.remove(id).map_or(0, |is| is.bytes);
    }
}

fn described(is: &Transaction) -> DescribedTransaction {
    DescribedTransaction {
        who: is.who,
        state: is.state,
        timeout_ms: is.timeout_ms,
        began_ms: if is.state == State::Ongoing || is.state.is_ending() { is.began_ms } else { -1 },
        partitions: to_wire(is.partitions.keys()),
    }
}
