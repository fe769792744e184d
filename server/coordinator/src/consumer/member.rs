//! One member of a KIP-848 group, and the reconciliation of its assignment with its target.

use super::{
    native_epochs::NativeEpochs,
    requests::{Assignor, ConsumerHeartbeat, Slot},
};
use crate::SESSION_MS_MAX;
use std::{
    collections::{BTreeMap, BTreeSet},
    sync::Arc,
};

/// Epoch of a static member that has left temporarily.
pub(super) const STATIC_LEAVE: i32 = -2;
/// Fixed memory overhead of a member, in bytes.
const MEMBER_BYTES: usize = 1_024;
/// Memory per subscribed topic, excluding its name, in bytes.
const TOPIC_BYTES: usize = 64;
/// Memory per partition in the target, the assignment and the owner map, in bytes.
const SLOT_BYTES: usize = 192;

/// The owner of each partition that is assigned or still being revoked.
pub(super) type Owners = BTreeMap<Slot, Arc<str>>;

/// State of one member of a KIP-848 group.
#[derive(Clone, Debug, Default)]
pub(crate) struct Member {
    pub(super) instance: Option<String>,
    pub(super) rack: Option<String>,
    pub(super) client_id: String,
    pub(super) host: String,
    pub(super) rebalance_timeout_ms: u32,
    pub(super) names: BTreeSet<Arc<str>>,
    pub(super) regex: Option<String>,
    /// The resolved subscription: existing topics that are in `names` or match `regex`.
    pub(super) topics: BTreeSet<Arc<str>>,
    pub(super) assignor: Option<Assignor>,
    /// The group epoch that the member has reached; [`STATIC_LEAVE`] if it has left temporarily.
    pub(super) epoch: i32,
    /// The previous epoch, which the member sends if it missed the last response.
    pub(super) epoch_before: i32,
    /// The target assignment.
    pub(super) target: BTreeSet<Slot>,
    /// The assignment sent to the member: the part of the target that no other member owns.
    pub(super) assigned: BTreeSet<Slot>,
    /// Partitions whose revocation the member has not acknowledged yet.
    pub(super) revoking: BTreeSet<Slot>,
    /// Partitions in `assigned` that the member has not acknowledged yet.
    ///
    /// No further partitions are assigned until it has. Otherwise its report of an earlier
    /// assignment could be mistaken for the revocation of partitions that it is still about to
    /// acquire.
    pub(super) granted: BTreeSet<Slot>,
    /// Session deadline. `None` for a restored member until the next expiry check.
    pub(super) deadline_ms: Option<u64>,
    /// Revocation deadline. The member is removed if it misses it.
    pub(super) revoke_by_ms: Option<u64>,
    /// State of the native adapter; `None` for a Kafka client.
    pub(super) native: Option<Box<NativeEpochs>>,
}

impl Member {
    /// Updates the member from a heartbeat. Returns whether its subscription or assignor changed.
    pub(super) fn update(
        &mut self,
        request: &ConsumerHeartbeat,
        names: Option<BTreeSet<Arc<str>>>,
        assignor: Option<Assignor>,
    ) -> bool {
        self.client_id.clone_from(&request.client_id);
        self.host.clone_from(&request.host);
        if request.rack.is_some() {
            self.rack.clone_from(&request.rack);
        }
        if let Some(timeout_ms) = request.rebalance_timeout_ms {
            self.rebalance_timeout_ms = timeout_ms.clamp(1, SESSION_MS_MAX);
        }
        let before = (self.names.clone(), self.regex.clone(), self.assignor);
        if let Some(names) = names {
            self.names = names;
        }
        if let Some(regex) = &request.regex {
            self.regex = Some(regex.clone()).filter(|regex| !regex.is_empty());
        }
        if assignor.is_some() {
            self.assignor = assignor;
        }
        before != (self.names.clone(), self.regex.clone(), self.assignor)
    }

    /// Moves the member one step towards its target and returns whether anything changed.
    ///
    /// The member first revokes partitions outside the target, then advances to the group epoch and
    /// receives the unowned partitions. `owned` is the set that it reported, if any.
    pub(super) fn reconcile(
        &mut self,
        id: &Arc<str>,
        epoch: i32,
        owned: Option<&BTreeSet<Slot>>,
        owners: &mut Owners,
    ) -> bool {
        // Without a report, assume that the member still owns the partitions.
        let owns = |slots: &BTreeSet<Slot>| owned.is_none_or(|owned| !slots.is_disjoint(owned));
        self.granted.retain(|slot| owned.is_none_or(|owned| !owned.contains(slot)));
        let mut changed = false;
        if !self.revoking.is_empty() {
            if owns(&self.revoking) {
                return false;
            }
            for slot in std::mem::take(&mut self.revoking) {
                owners.remove(&slot);
            }
            // The next revocation gets a new deadline.
            self.revoke_by_ms = None;
            changed = true;
        }
        let to_revoke: BTreeSet<Slot> = self.assigned.difference(&self.target).copied().collect();
        if !to_revoke.is_empty() {
            self.assigned.retain(|slot| !to_revoke.contains(slot));
            self.granted.retain(|slot| !to_revoke.contains(slot));
            if owns(&to_revoke) {
                self.revoking = to_revoke;
                return true;
            }
            for slot in &to_revoke {
                owners.remove(slot);
            }
            changed = true;
        }
        let may_have_more = self.granted.is_empty();
        let free = self
            .target
            .difference(&self.assigned)
            .filter(|slot| may_have_more && !owners.contains_key(slot));
        let free: Vec<Slot> = free.copied().collect();
        changed |= !free.is_empty() || self.epoch != epoch;
        for slot in free {
            self.assigned.insert(slot);
            self.granted.insert(slot);
            owners.insert(slot, Arc::clone(id));
        }
        if self.epoch != epoch {
            self.epoch_before = self.epoch;
            self.epoch = epoch;
        }
        changed
    }

    /// Returns the partitions that the member may be consuming.
    pub(super) fn held(&self) -> impl Iterator<Item = &Slot> {
        self.assigned.iter().chain(&self.revoking)
    }

    /// Returns whether the member has reached its target.
    pub(super) fn is_reconciled(&self, epoch: i32) -> bool {
        (self.epoch == epoch || self.epoch == STATIC_LEAVE)
            && self.revoking.is_empty()
            && self.assigned == self.target
    }

    /// Returns the estimated memory use, in bytes.
    pub(super) fn bytes(&self) -> usize {
        let topics = self.names.iter().chain(&self.topics).map(|name| TOPIC_BYTES + name.len());
        let slots = self.target.len() + self.assigned.len() + self.revoking.len();
        MEMBER_BYTES
            + topics.sum::<usize>()
            + self.regex.as_ref().map_or(0, String::len)
            + slots * SLOT_BYTES
    }
}
