//! Appends a batch to a partition and waits until it is durable.
//!
//! An unreplicated partition appends to the journal, and the batch is durable once that is synced.
//! A replica proposes the batch to its Raft group, and it is durable once a quorum has synced it.

use crate::{error::NodeError, partition::Partition};
use bytes::BytesMut;
use millpond_batch::{Builder, Compression, Header, stamp_append_time};
use millpond_log::{Appended, DiskUse, Log, LogError, Lsn};
use millpond_raft::{ProposeError, Proposed};
use millpond_runtime::{Offset, Term};

/// The condition that makes an append durable.
#[derive(Debug)]
enum Durability {
    /// Unreplicated: the journal is synced up to this position.
    Synced(Lsn),
    /// Replicated: a quorum has committed the proposal.
    Committed(Proposed),
    /// Appended on another node, which has confirmed it.
    Confirmed,
}

/// Result of a successful append.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Produced {
    /// Offset of the first record.
    pub base_offset: Offset,
    /// Whether the batch duplicates an earlier append.
    pub duplicate: bool,
    /// The server's time, if the topic stamps batches on append.
    pub append_time_ms: Option<i64>,
    /// The log start offset at the time of the append.
    pub start_offset: Offset,
}

/// An append that is not acknowledged yet.
#[derive(Debug)]
pub struct Pending {
    produced: Produced,
    durability: Durability,
}

impl Pending {
    /// Returns an append that another node has confirmed.
    pub fn confirmed(produced: Produced) -> Self {
        Self { produced, durability: Durability::Confirmed }
    }

    /// Whether [`Pending::wait_durable`] would return immediately.
    #[must_use]
    pub fn is_ready(&self, log: &Log) -> bool {
        match &self.durability {
            Durability::Synced(lsn) => log.synced_lsn() >= *lsn,
            Durability::Committed(proposed) => proposed.is_decided(),
            Durability::Confirmed => true,
        }
    }

    /// Waits until the append is synced or, if replicated, committed.
    pub async fn wait_durable(&mut self, log: &Log) -> Result<(), NodeError> {
        match &mut self.durability {
            Durability::Synced(lsn) => Ok(log.synced(*lsn).await?),
            Durability::Committed(proposed) => Ok(proposed.decided().await?),
            Durability::Confirmed => Ok(()),
        }
    }

    /// Returns the outcome of an append that is ready.
    pub fn outcome(mut self) -> Result<Produced, NodeError> {
        if let Durability::Committed(proposed) = &mut self.durability {
            proposed.outcome()?;
        }
        Ok(self.result())
    }

    /// Returns the result that applies once the append is durable.
    #[must_use]
    pub fn result(&self) -> Produced {
        self.produced
    }
}

impl Partition {
    /// Appends a validated batch. Fails without waiting if the log has no
    /// capacity.
    pub fn append(
        &self,
        batch: BytesMut,
        header: Header,
        now_ms: i64,
    ) -> Result<Pending, NodeError> {
        self.append_within(batch, header, now_ms, DiskUse::Normal)
    }

    /// Appends a batch of a size that the topic accepts, within the disk space of `disk`.
    pub fn append_within(
        &self,
        batch: BytesMut,
        header: Header,
        now_ms: i64,
        disk: DiskUse,
    ) -> Result<Pending, NodeError> {
        self.check_unlocked()?;
        if self.is_import_only() {
            return Err(NodeError::BatchRejected {
                reason: "the topic takes no producers until its migration has cut over".into(),
                advice: "see `millpond migrate status`",
            });
        }
        // Markers are exempt from the size limit; otherwise a transaction could stay open forever.
        if !header.is_control() {
            check_length(batch.len(), self.message_bytes_max.get())?;
        }
        self.append_with(batch, header, now_ms, disk)
    }

    /// Appends a batch of any size that the log accepts, within the disk space of `disk`.
    pub fn append_with(
        &self,
        mut batch: BytesMut,
        mut header: Header,
        now_ms: i64,
        disk: DiskUse,
    ) -> Result<Pending, NodeError> {
        self.usage.add(super::usage::REQUEST_NS);
        if self.stamp_append_time(&mut batch, now_ms) {
            header = Header::parse(&batch).map_err(NodeError::InvalidBatch)?;
        }
        self.append_unchanged(batch, header, now_ms, disk)
    }

    /// Appends a batch with the timestamps that it has.
    pub fn append_unchanged(
        &self,
        batch: BytesMut,
        header: Header,
        now_ms: i64,
        disk: DiskUse,
    ) -> Result<Pending, NodeError> {
        let append_time_ms = self.append_time.get().then_some(now_ms);
        if self.is_replica() {
            return self.propose(batch, &header, append_time_ms, disk);
        }
        let appended = self.log.append_with(self.group, batch, &header, now_ms, disk)?;
        let (base_offset, lsn, duplicate) = match appended {
            Appended::New { base_offset, lsn } => (base_offset, lsn, false),
            Appended::Duplicate { base_offset, lsn } => (base_offset, lsn, true),
        };
        let produced =
            Produced { base_offset, duplicate, append_time_ms, start_offset: self.start_offset() };
        Ok(Pending { produced, durability: Durability::Synced(lsn) })
    }

    /// Gives a batch the server's time if the topic asks for that. Returns whether it does.
    pub fn stamp_append_time(&self, batch: &mut BytesMut, now_ms: i64) -> bool {
        if self.append_time.get() {
            stamp_append_time(batch, now_ms);
        }
        self.append_time.get()
    }

    fn propose(
        &self,
        batch: BytesMut,
        header: &Header,
        append_time_ms: Option<i64>,
        disk: DiskUse,
    ) -> Result<Pending, NodeError> {
        let proposed = self.driver.propose_with(self.group, batch, header, disk).map_err(
            |error| match error {
                ProposeError::Log(error) => error.into(),
                ProposeError::NotLeader { leader } => NodeError::not_leader(leader),
                ProposeError::Unknown(_) => self.serves().err().unwrap_or(NodeError::NoLeader),
                ProposeError::Busy => NodeError::ReplicaBusy,
            },
        )?;
        let (base_offset, duplicate) = (proposed.offset, proposed.duplicate);
        let produced =
            Produced { base_offset, duplicate, append_time_ms, start_offset: self.start_offset() };
        Ok(Pending { produced, durability: Durability::Committed(proposed) })
    }

    fn start_offset(&self) -> Offset {
        self.log.start_offset(self.group).unwrap_or_default()
    }

    /// Returns the current term if an error from [`Partition::append`] depends on producer state
    /// that may be stale.
    ///
    /// Such an error is final for the producer, so leadership must be
    /// [confirmed](Partition::confirm_in) before it is returned.
    #[must_use]
    pub fn term_to_confirm(&self, refusal: &NodeError) -> Option<Term> {
        let of_producer = matches!(
            refusal,
            NodeError::InvalidBatch(_)
                | NodeError::UnverifiedTransaction
                | NodeError::Log(
                    LogError::OutOfOrderSequence { .. }
                        | LogError::ProducerFenced { .. }
                        | LogError::BadBatch { .. }
                        | LogError::DuplicateForgotten { .. }
                )
        );
        self.driver.status(self.group).filter(|_| of_producer).map(|status| status.term)
    }
}

/// Returns a batch without records that takes this many offsets, or as many as a batch can.
#[must_use]
pub fn empty_batch(offsets: u64) -> BytesMut {
    let mut batch = Builder::new(Compression::None, 0);
    batch.skip_offsets(offsets.min(i32::MAX as u64) as u32);
    batch.build(None).expect("the batch is not compressed")
}

/// Refuses a batch that is longer than its topic allows.
pub fn check_length(len: usize, max: usize) -> Result<(), NodeError> {
    if len <= max {
        return Ok(());
    }
    Err(NodeError::BatchTooLarge { bytes: len, bytes_max: max })
}
