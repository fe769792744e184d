//! Replaces a replica's state with a received snapshot.

use super::{Manifest, Received};
use crate::{
    deadlines::IMMEDIATELY,
    error::{LogError, Result},
    group::Group,
    journal::{batch::AfterSync, checkpoint::encode_group, format::FrameKind, layout::Class},
    log::Log,
    lsn::Lsn,
    replica::{HardState, MEMBERS_BYTES_MAX, Members, Replica},
    store::Claim,
};
use bytes::Bytes;

/// A received snapshot with the claim needed to install it.
pub struct Ready {
    received: Received,
    _claim: Claim,
}

impl Received {
    /// Waits for the claim on the replica's segments. Install promptly: the replica cannot flush
    /// while it is held.
    pub async fn ready(self) -> Ready {
        let claim = self.log_dir.store.wait_for_claim(self.group).await;
        Ready { received: self, _claim: claim }
    }
}

impl Ready {
    /// Returns the manifest.
    #[must_use]
    pub fn manifest(&self) -> &Manifest {
        &self.received.manifest
    }

    /// Postpones the install and releases the claim, so that flushing can resume.
    #[must_use]
    pub fn postpone(self) -> Received {
        self.received
    }
}

impl Log {
    /// Replaces a replica's entries, segments, producers and members with a snapshot.
    ///
    /// `members` is the snapshot's membership as this replica stores it. The replica keeps its
    /// settings, its vote in the current term and any higher log start offset. The snapshot becomes
    /// readable atomically when the returned LSN is synced.
    ///
    /// # Errors
    /// [`LogError::Replica`] if the replica has already committed the snapshot's index.
    /// [`LogError::Full`] if the journal is full; retry with the returned snapshot.
    pub fn install(&self, ready: Ready, members: Bytes) -> Result<Lsn, Box<(LogError, Received)>> {
        let next = match self.after_install(&ready, members) {
            Ok(next) => next,
            Err(error) => return Err(Box::new((error, ready.received))),
        };
        let Received { group, ref segments, ref manifest, .. } = ready.received;
        let mut payload = Vec::with_capacity(256);
        encode_group(&next, &mut payload);
        let file = self.log_dir.groups.borrow().get(group).and_then(|g| g.tail.needed_file());
        let lsn = match self.log_dir.put_control(
            Class::Reclaim,
            FrameKind::Install,
            group,
            &payload,
            Some(AfterSync::Installed(group, file)),
        ) {
            Ok(lsn) => lsn,
            Err(error) => return Err(Box::new((error, ready.received))),
        };
        let start = next.start_offset;
        self.log_dir.groups.borrow_mut().install(group, next, file);
        self.log_dir.groups.borrow_mut().retain_by(group, IMMEDIATELY);
        self.log_dir.groups.borrow_mut().compact_by(group, IMMEDIATELY);
        self.log_dir.store.replaced(group, segments.clone(), lsn);
        if start > manifest.start_offset {
            self.log_dir.store.trimmed(group, start, lsn);
        }
        self.log_dir.journal.state.borrow_mut().stats.installs += 1;
        self.log_dir.capacity_changed();
        Ok(lsn)
    }

    /// Computes the group's state after the install.
    fn after_install(&self, ready: &Ready, members: Bytes) -> Result<Group> {
        let Received { group, manifest: m, installs, .. } = &ready.received;
        let group = *group;
        let groups = self.log_dir.groups.borrow();
        let g = groups.get(group).ok_or(LogError::UnknownGroup { group })?;
        let refuse = |what: String| LogError::Replica {
            group,
            what: format!("a snapshot of entry {}: {what}", m.index),
        };
        let before =
            g.replica.as_ref().ok_or_else(|| refuse("the group is unreplicated".into()))?;
        if m.index <= before.committed
            || *installs != before.installs + 1
            || members.len() > MEMBERS_BYTES_MAX
        {
            return Err(refuse(format!(
                "cannot install with commit index {}, {} earlier installs and {} bytes of \
                 membership",
                before.committed,
                before.installs,
                members.len()
            )));
        }
        let start_offset = m.start_offset.max(g.start_offset);
        let mut flushed = m.flushed();
        if start_offset > m.start_offset && start_offset >= m.next_offset {
            flushed.segment = None;
        }
        let (term, vote) = if before.hard.term < m.term {
            (m.term, 0)
        } else {
            (before.hard.term, before.hard.vote)
        };
        let hard = HardState { term, vote, commit: m.index };
        let mut producers = m.producers.clone();
        producers.trim(start_offset);
        let replica = Replica::from_snapshot(
            hard,
            Members { index: m.members.index, bytes: members },
            m.terms.clone(),
            *installs,
        );
        Ok(Group {
            start_offset,
            last_index: m.index,
            end_offset: m.next_offset,
            max_timestamp: m.max_timestamp,
            flushed,
            producers,
            replica: Some(Box::new(replica)),
            ..Group::new(group, g.config.clone())
        })
    }
}
