//! What a core does for the continuous backup, which is a crate above this one.

use millpond_runtime::{GroupId, Offset, Runtime, rt::timeout};
use std::{
    cell::{Cell, RefCell},
    collections::BTreeMap,
    time::Duration,
};
use tokio::sync::{Notify, watch};

/// How long a deletion waits for the backup to save what it deletes.
pub(crate) const DELETION_WAIT: Duration = Duration::from_secs(10);
/// The arrivals that a core remembers. At that number, it thins them out.
const ARRIVALS_MAX: usize = 128 << 10;

/// The time at which a leader appended a client's batch.
#[derive(Clone, Copy, Debug)]
pub struct Arrival {
    /// The log.
    pub group: GroupId,
    /// The offset of the batch.
    pub offset: Offset,
    /// The leader's epoch in it. Another leader may replace the batch.
    pub epoch: i32,
    /// The cluster time, in milliseconds since 1970.
    pub ms: i64,
}

/// The arrivals that are not backed up yet, and the requests for a cut.
#[derive(Default)]
pub struct BackupLink {
    is_on: Cell<bool>,
    arrivals: RefCell<Vec<Arrival>>,
    /// By log: the last start offset that a client has set, and when.
    pub trims: RefCell<BTreeMap<GroupId, (Offset, i64)>>,
    /// The number of cuts that were requested.
    requested: Cell<u64>,
    request: Notify,
    /// The requests that are served; `None` while the backup is off, or makes no progress.
    served: watch::Sender<Option<u64>>,
}

impl BackupLink {
    /// Whether the cluster has a continuous backup.
    pub fn is_on(&self) -> bool {
        self.is_on.get()
    }

    pub(crate) fn set_on(&self, is_on: bool) {
        self.is_on.set(is_on);
        if !is_on {
            self.arrivals.take();
            self.trims.take();
        }
    }

    pub(crate) fn note_arrival(&self, arrival: Arrival) {
        let mut all = self.arrivals.borrow_mut();
        if all.len() >= ARRIVALS_MAX && all.len().is_power_of_two() {
            thin_out(&mut all);
        }
        all.push(arrival);
    }

    /// Passes each arrival to `keep`, the oldest first, and forgets those that it refuses.
    pub fn retain_arrivals(&self, keep: impl FnMut(&Arrival) -> bool) {
        self.arrivals.borrow_mut().retain(keep);
    }

    /// Waits for a cut that begins after this call, for a bounded time. Only the leader of the
    /// catalog makes cuts.
    pub async fn await_cut(&self, rt: &Runtime) {
        self.requested.update(|count| count + 1);
        let (own, mut served) = (self.requested.get(), self.served.subscribe());
        self.request.notify_one();
        let is_served = |served: &Option<u64>| served.is_none_or(|served| served >= own);
        // A repository that is slow must not keep an operator from freeing space.
        let _ = timeout(rt, DELETION_WAIT, served.wait_for(is_served)).await;
    }

    /// Returns the number of requests so far.
    pub fn requests(&self) -> u64 {
        self.requested.get()
    }

    /// Waits until there are more requests than `seen`.
    pub async fn next_request(&self, seen: u64) {
        while self.requests() <= seen {
            self.request.notified().await;
        }
    }

    /// Sets how many requests are served. With `None`, no request waits.
    pub fn set_served(&self, requests: Option<u64>) {
        self.served.send_replace(requests);
    }
}

/// Keeps of each log one arrival per period, and doubles the period until half of all are gone. A
/// restore can then have records that are one period too late.
fn thin_out(all: &mut Vec<Arrival>) {
    let wanted = all.len() / 2;
    for shift in 1..32 {
        let mut periods = BTreeMap::new();
        all.retain(|it| periods.insert(it.group, it.ms >> shift) != Some(it.ms >> shift));
        if all.len() <= wanted {
            return;
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn thinning_keeps_the_only_arrival_of_a_quiet_log() {
        let arrival =
            |ms| Arrival { group: GroupId((ms == 3).into()), offset: Offset(0), epoch: 0, ms };
        let mut all = Vec::from_iter((0..8).map(arrival));
        thin_out(&mut all);
        assert!(all.iter().map(|it| it.ms).eq([0, 3, 4]));
    }
}
