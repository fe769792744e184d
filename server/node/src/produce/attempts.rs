//! Keeps a batch of an idempotent producer from overtaking one that was refused.
//!
//! The log accepts any first sequence of a producer id: the earlier batches may have expired, or a
//! failover between regions has lost them, and the producer never sends them again. But if they
//! were refused, the batch must fail too, because librdkafka takes its success for theirs.
//!
//! Only the connection sees all attempts. After an error, a producer starts over with its oldest
//! unacknowledged batch. So a batch is the *oldest* if its sequence is not above that of the batch
//! before it. Only the oldest batch may skip a sequence; any other gets an error that is retried.

use millpond_batch::Header;
use millpond_log::{LogError, producers::WINDOW};
use millpond_partition::{NodeError, Partition};
use millpond_runtime::GroupId;
use millpond_wire::messages::{Code, Failure};
use std::{cell::RefCell, collections::BTreeMap};

/// The pairs of a producer and a partition that one connection remembers. Beyond that it forgets
/// all.
const SEQUENCES_MAX: usize = 8_192;
/// Sequences wrap after `i32::MAX`. Of two that are further apart than this, the lower is later.
const DISTANCE_MAX: i32 = i32::MAX / 2;

/// The batch that each producer of one connection has last sent to each partition.
#[derive(Default)]
pub struct Attempts(RefCell<BTreeMap<(i64, GroupId), Attempt>>);

#[derive(Clone, Copy)]
struct Attempt {
    epoch: i16,
    sequence: i32,
    /// The batches that the producer has sent before it, since it last started over.
    predecessors: usize,
}

impl Attempts {
    /// Notes a batch, and returns whether it may skip a sequence.
    ///
    /// A local topic cannot lose a sequence. There a producer is followed only from its sequence 0
    /// until it must have had an acknowledgement.
    pub(super) fn note(&self, partition: GroupId, batch: &Header, is_replicated: bool) -> bool {
        let (mut all, key) = (self.0.borrow_mut(), (batch.producer_id, partition));
        let (epoch, sequence) = (batch.producer_epoch, batch.base_sequence);
        let last = all.remove(&key).filter(|last| last.epoch == epoch);
        let is_oldest = last
            .is_some_and(|last| last.sequence.wrapping_sub(sequence) & i32::MAX <= DISTANCE_MAX);
        let predecessors = last.filter(|_| !is_oldest).map_or(0, |last| last.predecessors + 1);
        if !is_replicated && (last.is_none() && sequence != 0 || predecessors >= WINDOW) {
            return true;
        }
        if all.len() >= SEQUENCES_MAX {
            all.clear();
        }
        all.insert(key, Attempt { epoch, sequence, predecessors });
        is_oldest
    }
}

/// Fails if a batch is new, and the log lacks the one before it but would accept it.
///
/// Between regions, this also replaces the log's own refusal. A forwarded batch often has an
/// unknown outcome, and after that `OUT_OF_ORDER_SEQUENCE_NUMBER` is fatal for librdkafka.
pub(super) fn refuse_skip(
    partition: &Partition,
    batch: &Header,
    now_ms: i64,
) -> Result<(), NodeError> {
    let (log, group) = (&partition.log, partition.group);
    let skips = match log.find_duplicate(group, batch, now_ms) {
        Ok(None) => {
            let last = log.producer(group, batch.producer_id).and_then(|it| it.last_sequence);
            batch.base_sequence > 0 && last != Some(batch.base_sequence - 1)
        }
        Err(LogError::OutOfOrderSequence { .. }) => partition.regional.role().is_some(),
        _ => false,
    };
    if !skips {
        return Ok(());
    }
    partition.serves()?;
    let message = "an earlier batch of the producer may be missing";
    let advice = "retry, beginning with the oldest batch that is not acknowledged";
    Err(NodeError::Forwarded(Box::new(
        Failure::new(Code::Unavailable, message, advice).retry_after(10),
    )))
}

#[cfg(test)]
mod tests {
    use super::*;
    use millpond_batch::{Builder, Compression, Producer};

    /// Returns the indexes of those of the epochs and sequences that may skip.
    fn may_skip(is_replicated: bool, sent: &[(i16, i32)]) -> Vec<usize> {
        let attempts = Attempts::default();
        let note = |index: &usize| {
            let ((epoch, base_sequence), mut batch) =
                (sent[*index], Builder::new(Compression::None, 0));
            batch.append(0, None, None, &[("", None::<&[u8]>); 0]);
            let batch = batch.build(Some(Producer { id: 7, epoch, base_sequence })).expect("valid");
            attempts.note(GroupId(1), &Header::parse(&batch).expect("valid"), is_replicated)
        };
        (0..sent.len()).filter(note).collect()
    }

    #[test]
    fn only_the_first_batch_of_a_retry_is_the_oldest() {
        assert_eq!(may_skip(true, &[(0, 5), (0, 6), (0, 7), (0, 5), (0, 6), (0, 6)]), [3, 5]);
        assert_eq!(may_skip(true, &[(0, 5), (1, 3)]), [0; 0], "a new epoch is no retry");
        assert_eq!(may_skip(true, &[(0, i32::MAX), (0, 0), (0, i32::MAX)]), [2]);
    }

    #[test]
    fn local_topic_follows_only_the_first_batches() {
        let sent = [9, 0, 1, 0, 1, 2, 3, 4, 5, 6].map(|sequence| (0, sequence));
        assert_eq!(may_skip(false, &sent), [0, 3, 8, 9]);
    }
}
