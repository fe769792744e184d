//! Producer state and transaction markers of a partition.

use crate::{error::NodeError, partition::Partition};
use millpond_batch::{Header, Marker};
use millpond_log::ProducerView;
use millpond_runtime::Rt;

impl Partition {
    /// Returns a producer's state. Fails unless this node is the leader.
    pub fn producer(&self, id: u64) -> Result<Option<ProducerView>, NodeError> {
        self.serves()?;
        Ok(i64::try_from(id).ok().and_then(|id| self.log.producer(self.group, id)))
    }

    /// Whether a marker is still to be appended. The last stable offset does not show that once
    /// the transaction's records are deleted.
    pub fn has_open_transaction(&self) -> bool {
        self.log.has_open_transaction(self.group)
    }

    /// Checks that a transactional batch may be appended: its transaction is open here, or none has
    /// ended since the coordinator verified it.
    ///
    /// `ended` is the producer's last ended transaction at the time of verification. Leadership is
    /// checked first, because a follower's stale state would make the client retry indefinitely.
    pub fn check_transaction(&self, header: &Header, ended: Option<i32>) -> Result<(), NodeError> {
        self.serves()?;
        let view = self.log.producer(self.group, header.producer_id);
        match (view, ended) {
            (Some(ProducerView { open: Some(_), epoch, .. }), _)
                if epoch == header.producer_epoch =>
            {
                Ok(())
            }
            (view, Some(ended)) if view.map_or(0, |view| view.ended) == ended => Ok(()),
            (_, Some(_)) => Err(NodeError::TransactionEnded),
            (_, None) => Err(NodeError::UnverifiedTransaction),
        }
    }

    /// Writes a transaction marker, unless the transaction has already ended, and waits until it is
    /// durable. Its timestamp is `commit_ms`, unless that is 0.
    pub async fn end_transaction(
        &self,
        producer_id: u64,
        epoch: i16,
        marker: Marker,
        commit_ms: i64,
    ) -> Result<(), NodeError> {
        let ended = |view: ProducerView| view.ended >= marker.number || view.epoch > epoch;
        // An imported topic has no transaction, and the marker would take an offset of its source.
        if self.producer(producer_id)?.is_some_and(ended) || self.is_import_only() {
            return self.wait_high_watermark(self.state()?.end_offset).await;
        }
        let is_open = self.producer(producer_id)?.is_some_and(|it| it.open.is_some());
        if let Some(role) = self.regional.role() {
            // In a copy, the marker would take an offset that belongs to another region.
            if !(role.takes_transactions() || is_open && role.ends_transactions()) {
                // A newer leader could have the transaction's records.
                self.confirm().await?;
                return self.wait_high_watermark(self.state()?.end_offset).await;
            } else if role.writes() && !self.regional.is_ready(self.serves()?) {
                return Err(NodeError::LeaderNotReady);
            }
        } else if self.regional.is_held() && !is_open {
            return self.confirm().await.map(drop);
        }
        let now_ms = self.driver.rt().wall_ms();
        let time_ms = if commit_ms > 0 { commit_ms } else { now_ms };
        self.marker_ms.update(|latest| latest.max(time_ms));
        let batch = marker.batch(producer_id as i64, epoch, time_ms).map_err(|e| {
            NodeError::BatchRejected {
                reason: e.to_string(),
                advice: "correct the producer: this batch will be refused again",
            }
        })?;
        let header = Header::parse(&batch).map_err(NodeError::InvalidBatch)?;
        self.append(batch, header, now_ms)?.wait_durable(&self.log).await
    }

    /// Aborts a hanging transaction with a marker numbered `number` and waits until it is durable.
    ///
    /// Returns false if the producer's state differs from `seen`: a different transaction may be
    /// open now.
    pub async fn abort_hanging(
        &self,
        producer_id: u64,
        seen: ProducerView,
        number: i32,
    ) -> Result<bool, NodeError> {
        if self.producer(producer_id)? != Some(seen) {
            return Ok(false);
        }
        // The marker is appended before the first await point.
        self.end_transaction(producer_id, seen.epoch, Marker { commit: false, number }, 0)
            .await
            .map(|()| true)
    }
}
