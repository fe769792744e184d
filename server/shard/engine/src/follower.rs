//! Reads at a follower.
//!
//! A follower knows no transactions, so it reads just before the oldest one that is not resolved. It
//! learns how far it is behind by a read index (Ongaro's thesis, 6.4). Whatever it cannot serve at
//! once goes to the leader.

use crate::{
    failure::{Result, of_partition},
    leader::Leader,
    replica::Replica,
};
use millpond_partition::Partition;
use millpond_runtime::{Nanos, Rt, Term, rt::timeout};
use millpond_shard::{CommitTime, ErrorKind, Operation, ReadConcern, Request};
use std::{rc::Rc, time::Duration};

/// How long a read waits for the follower to catch up, and how often it looks.
const CATCH_UP_WAIT: Duration = Duration::from_millis(200);
const CATCH_UP_POLL: Duration = Duration::from_micros(250);

/// What a read needs of a follower.
#[derive(Clone, Copy)]
pub(crate) struct Read {
    concern: ReadConcern,
    stale_ns_max: Nanos,
}

impl Read {
    /// Returns `None` unless a follower may serve the request.
    pub(crate) fn of(request: &Request) -> Option<Self> {
        let stale_ns_max = Nanos::from(request.stale_ms_max?) * 1_000_000;
        let concern = Operation::follower_concern(&request.operation)?;
        request.membership.is_none().then_some(Self { concern, stale_ns_max })
    }
}

/// Returns a leader's view of the applied records, which must not be used to write, and the latest
/// time whose state is final.
pub(crate) async fn begin(
    partition: &Partition,
    replica: &Replica,
    Read { concern, stale_ns_max }: Read,
) -> Result<(Rc<Leader>, CommitTime)> {
    let (rt, storage, declined) = (partition.rt(), replica.storage(), ErrorKind::NotLeader(None));
    let closed = || storage.backlog().closed(storage.state().time);
    let needed = match concern {
        ReadConcern::After(time) | ReadConcern::At(time) => time,
        _ => CommitTime::default(),
    };
    let began = rt.mono();
    if needed > closed() || replica.current_at.get().is_none_or(|it| began - it > stale_ns_max) {
        timeout(rt, CATCH_UP_WAIT, catch_up(partition, replica))
            .await
            .map_err(|_| declined.clone())??;
        replica.current_at.set(Some(began));
    }
    // A later time is that of another shard: the follower then has every acknowledged write.
    let has_all =
        matches!(concern, ReadConcern::After(_)) && storage.backlog().unresolved_since.is_none();
    if needed > closed() && !has_all || storage.has_gap() || replica.has_failed() {
        return Err(declined);
    }
    Ok((Rc::new(Leader::new(Term::default(), storage.state(), 0)), closed()))
}

/// Waits until the store has every record that was committed before the call.
async fn catch_up(partition: &Partition, replica: &Replica) -> Result<()> {
    partition.read_index().await.map_err(of_partition)?;
    let end = partition.state().map_err(of_partition)?.high_watermark;
    while replica.applied() < end {
        partition.rt().sleep(CATCH_UP_POLL).await;
    }
    if replica.applied() >= partition.state().map_err(of_partition)?.high_watermark {
        replica.storage().note_complete();
    }
    Ok(())
}
