//! Finds offsets in a partition by timestamp and by leader epoch.

use super::end_for;
use crate::{error::NodeError, partition::Partition};
use millpond_log::{LogError, epoch_of};
use millpond_runtime::{Offset, Rt, Term};

/// The position that an offset lookup searches for.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum OffsetTarget {
    /// The log start offset.
    Earliest,
    /// The offset after the last visible record.
    Latest,
    /// The record with the largest timestamp.
    MaxTimestamp,
    /// The first record at or after this time, in milliseconds since 1970. Must not be negative.
    Time(i64),
}

impl OffsetTarget {
    /// Decodes a time whose negative values are special, as in Kafka and the native protocol.
    #[must_use]
    pub fn from_time_ms(time_ms: i64) -> Self {
        match time_ms {
            -1 => Self::Latest,
            -2 => Self::Earliest,
            -3 => Self::MaxTimestamp,
            _ => Self::Time(time_ms),
        }
    }

    /// The inverse of [`Self::from_time_ms`].
    pub fn to_time_ms(self) -> i64 {
        match self {
            Self::Latest => -1,
            Self::Earliest => -2,
            Self::MaxTimestamp => -3,
            Self::Time(time_ms) => time_ms,
        }
    }
}

/// Result of an offset lookup.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct FoundOffset {
    /// The offset; the end of the log if no record matches.
    pub offset: Offset,
    /// The timestamp of the record, if one was found by its timestamp.
    pub time_ms: Option<i64>,
    /// The leader epoch of the record, or the current epoch at the end of the log.
    pub leader_epoch: Option<i32>,
}

/// Where the records of a leader epoch end.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct EpochEnd {
    /// The epoch.
    pub epoch: i32,
    /// The offset after its last record.
    pub end_offset: Offset,
}

impl Partition {
    /// Looks up an offset. With `committed`, the log ends at the last stable offset.
    pub async fn offset_for(
        &self,
        target: OffsetTarget,
        committed: bool,
        leader_epoch: Option<i32>,
    ) -> Result<FoundOffset, NodeError> {
        self.confirm().await?;
        self.check_epoch(leader_epoch)?;
        self.await_order().await?;
        let state = self.state()?;
        let current_epoch = self.term().map(epoch_of);
        let end = FoundOffset {
            offset: end_for(&state, committed),
            time_ms: None,
            leader_epoch: current_epoch,
        };
        let wanted = match target {
            OffsetTarget::Latest => return Ok(end),
            OffsetTarget::Earliest => {
                let leader_epoch = self.epoch_at(state.start_offset).await?.or(current_epoch);
                return Ok(FoundOffset { offset: state.start_offset, time_ms: None, leader_epoch });
            }
            OffsetTarget::MaxTimestamp => match state.max_timestamp {
                Some(time_ms) => time_ms,
                None => return Ok(end),
            },
            OffsetTarget::Time(time_ms) if time_ms >= 0 => time_ms,
            OffsetTarget::Time(time_ms) => return Err(NodeError::InvalidLookupTime { time_ms }),
        };
        let mut found = self.first_at(wanted).await?;
        if found.is_none() && target == OffsetTarget::MaxTimestamp {
            // The record with the largest timestamp was deleted, or is not committed yet.
            found = self.latest_before(wanted).await?;
        }
        let Some((offset, time_ms)) = found.filter(|(offset, _)| *offset < end.offset) else {
            return Ok(end);
        };
        Ok(FoundOffset {
            offset,
            time_ms: Some(time_ms),
            leader_epoch: self.epoch_at(offset).await?,
        })
    }

    async fn first_at(&self, time_ms: i64) -> Result<Option<(Offset, i64)>, NodeError> {
        let (gaps, mut from) = (self.regional.gaps(), Offset(0));
        loop {
            let found = self
                .log
                .offset_for_time_from(self.group, time_ms, from)
                .await
                .map_err(|e| self.failed(e))?;
            match found.and_then(|(offset, _)| gaps.iter().find(|gap| gap.contains(&offset.0))) {
                Some(gap) => from = Offset(gap.end),
                None => return Ok(found),
            }
        }
    }

    /// Finds the first record with the largest timestamp by bisection. All are below `end_ms`.
    async fn latest_before(&self, mut end_ms: i64) -> Result<Option<(Offset, i64)>, NodeError> {
        let (mut latest, mut from_ms) = (None, 0);
        while from_ms < end_ms {
            let middle_ms = from_ms + (end_ms - from_ms) / 2;
            match self.first_at(middle_ms).await? {
                Some(found) => (latest, from_ms) = (Some(found), found.1.saturating_add(1)),
                None => end_ms = middle_ms,
            }
            self.rt().yield_if_needed().await;
        }
        Ok(latest)
    }

    async fn epoch_at(&self, offset: Offset) -> Result<Option<i32>, NodeError> {
        let term = self.log.term_at(self.group, offset).await.map_err(|e| self.failed(e))?;
        Ok(term.map(epoch_of))
    }

    /// Returns the end offset of the largest epoch in the log that is at most `epoch`. See
    /// `Log::term_end`.
    pub async fn epoch_end(
        &self,
        epoch: i32,
        leader_epoch: Option<i32>,
    ) -> Result<Option<EpochEnd>, NodeError> {
        self.confirm().await?;
        self.check_epoch(leader_epoch)?;
        self.known_end(epoch).await
    }

    async fn known_end(&self, epoch: i32) -> Result<Option<EpochEnd>, NodeError> {
        let Ok(requested) = u64::try_from(epoch) else { return Ok(None) };
        // Terms beyond the largest epoch all map to that epoch.
        let term = self.term().filter(|term| epoch_of(*term) == epoch).unwrap_or(Term(requested));
        let found = self.log.term_end(self.group, term).await.map_err(|e| self.failed(e))?;
        Ok(found.map(|(term, end_offset)| EpochEnd { epoch: epoch_of(term), end_offset }))
    }

    /// Returns where a reader at `from` with `last_epoch` has diverged from this log; `None` if it
    /// has not or sent no epoch.
    ///
    /// If the reader is ahead of this replica, a follower reports nothing and a leader first
    /// confirms leadership.
    pub async fn diverging(
        &self,
        from: Offset,
        last_epoch: Option<i32>,
    ) -> Result<Option<EpochEnd>, NodeError> {
        let Some(last) = last_epoch else { return Ok(None) };
        let mut state = self.state()?;
        if from > state.high_watermark {
            if self.serves().is_err() {
                return Ok(None);
            }
            self.confirm().await?;
            state = self.state()?;
            if from > state.high_watermark && from <= state.end_offset {
                // The records up to `from` exist but are not committed yet.
                return Ok(None);
            }
        }
        let unknown = LogError::OffsetOutOfRange {
            group: self.group,
            start: state.start_offset,
            end: state.high_watermark,
            asked: from,
        };
        let end = self.known_end(last).await?.ok_or(unknown)?;
        Ok(Some(end).filter(|end| end.epoch < last || end.end_offset < from))
    }
}
