//! Stored form of a KIP-848 group in `__consumer_offsets`: its epoch, and each member with its
//! current and target assignment. Members thus keep their epochs across a coordinator failover.
//!
//! Partition sets are run-length encoded, with three small numbers per run:
//!
//! ```text
//!   | topic id delta | gap after the previous run in the same topic | partition count |
//! ```

use super::{
    member::Member,
    requests::{Assignor, Slot},
};
use crate::records::consumer::StoredMember;
use std::{collections::BTreeSet, sync::Arc};

/// Sanity limit on the partitions in a record, above the cluster's maximum.
const SLOTS_MAX: u64 = 4 * millpond_metadata::catalog::PARTITIONS_MAX as u64;

impl StoredMember {
    pub(super) fn new(member: &Member) -> Self {
        Self {
            instance: member.instance.clone(),
            rack: member.rack.clone(),
            client_id: member.client_id.clone(),
            host: member.host.clone(),
            rebalance_timeout_ms: member.rebalance_timeout_ms,
            names: member.names.iter().map(ToString::to_string).collect(),
            regex: member.regex.clone(),
            assignor: member.assignor.map(|assignor| assignor.name().to_owned()),
            epoch: member.epoch,
            epoch_before: member.epoch_before,
            assigned: runs(member.assigned.iter()),
            revoking: runs(member.revoking.iter()),
            to_come: runs(member.target.difference(&member.assigned)),
            to_go: runs(member.assigned.difference(&member.target)),
        }
    }

    /// Restores the member; `None` if a partition list is invalid.
    pub(super) fn restore(self) -> Option<Member> {
        let assigned = slots(&self.assigned)?;
        let to_go = slots(&self.to_go)?;
        let mut target = slots(&self.to_come)?;
        target.extend(assigned.difference(&to_go));
        Some(Member {
            instance: self.instance,
            rack: self.rack,
            client_id: self.client_id,
            host: self.host,
            rebalance_timeout_ms: self.rebalance_timeout_ms,
            names: self.names.into_iter().map(Arc::from).collect(),
            regex: self.regex,
            assignor: self.assignor.as_deref().and_then(Assignor::named),
            epoch: self.epoch,
            epoch_before: self.epoch_before,
            target,
            assigned,
            revoking: slots(&self.revoking)?,
            ..Member::default()
        })
    }
}

pub(super) fn runs<'a>(slots: impl Iterator<Item = &'a Slot>) -> Vec<u64> {
    let mut runs: Vec<u64> = Vec::new();
    let (mut topic_id, mut end) = (0, 0);
    for slot in slots {
        let partition = u64::from(slot.partition);
        if slot.topic_id == topic_id && partition == end && !runs.is_empty() {
            *runs.last_mut().expect("it is not empty") += 1;
        } else {
            let gap = if slot.topic_id == topic_id { partition - end } else { partition };
            runs.extend([slot.topic_id - topic_id, gap, 1]);
        }
        (topic_id, end) = (slot.topic_id, partition + 1);
    }
    runs
}

pub(super) fn slots(runs: &[u64]) -> Option<BTreeSet<Slot>> {
    let mut slots = BTreeSet::new();
    let (mut topic_id, mut end) = (0_u64, 0_u64);
    let (triples, []) = runs.as_chunks::<3>() else { return None };
    for [topic, gap, count] in triples {
        if *topic != 0 {
            end = 0;
        }
        topic_id = topic_id.checked_add(*topic)?;
        let first = end.checked_add(*gap)?;
        end = first.checked_add(*count)?;
        if *count > SLOTS_MAX - slots.len() as u64 || end > u64::from(u32::MAX) {
            return None;
        }
        slots.extend((first..end).map(|partition| Slot { topic_id, partition: partition as u32 }));
    }
    Some(slots)
}
