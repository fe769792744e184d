//! Raft state of a replica: hard state, membership and commit index. Its entries go through
//! [`crate::append`] and [`crate::read`].
//!
//! Writes become durable in order, so a hard state never survives a crash without the entries
//! before it. Callers must not acknowledge a write before [`Log::synced`] returns for its LSN.

use crate::{
    config::GroupConfig,
    error::{LogError, Result},
    group::Group,
    journal::{
        checkpoint::config_bytes,
        format::{FrameHead, FrameKind},
        layout::Class,
    },
    log::Log,
    lsn::Lsn,
    replica::{HardState, MEMBERS_BYTES_MAX, Members, Replica},
    spill::spill,
    types::Advance,
};
use bytes::Bytes;
use millpond_runtime::{GroupId, Index, Offset, Term};

/// State of a replica as needed by Raft.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct ReplicaState {
    /// Hard state recorded in the journal, possibly not yet synced.
    pub hard: HardState,
    /// Group membership.
    pub members: Members,
    /// The last entry known to be committed.
    pub committed: Index,
    /// The last entry.
    pub last_index: Index,
    /// Its term; 0 without entries.
    pub last_term: Term,
}

impl Log {
    /// Creates a replica, like [`Log::create_group`]. `members` is the initial membership, at most
    /// [`MEMBERS_BYTES_MAX`] bytes.
    pub fn create_replica(
        &self,
        group: GroupId,
        config: GroupConfig,
        members: Bytes,
    ) -> Result<Lsn> {
        config.check()?;
        self.ensure_id_free(group)?;
        let replica = Replica::new(check_members(group, members)?);
        let mut payload = config_bytes(&config);
        replica.members.encode(&mut payload);
        let head = FrameHead { variant: 1, ..FrameHead::control(FrameKind::GroupCreate, group) };
        let lsn = self.log_dir.put_control_with(Class::Control, head, &payload, None)?;
        let group = Group { replica: Some(Box::new(replica)), ..Group::new(group, config) };
        self.log_dir.groups.borrow_mut().insert(group);
        Ok(lsn)
    }

    /// Converts an unreplicated group to a replica with `members` (at most [`MEMBERS_BYTES_MAX`]
    /// bytes).
    ///
    /// Existing entries are committed once synced. Afterwards only Raft may append.
    pub fn replicate(&self, group: GroupId, members: Bytes) -> Result<Lsn> {
        let members = check_members(group, members)?;
        {
            let groups = self.log_dir.groups.borrow();
            let g = groups.get(group).ok_or(LogError::UnknownGroup { group })?;
            if g.replica.is_some() {
                return Err(LogError::Replica { group, what: "already a replica".into() });
            }
        }
        let mut payload = Vec::with_capacity(64);
        Members { index: Index(0), bytes: members.clone() }.encode(&mut payload);
        let lsn = self.log_dir.put_control(
            Class::Control,
            FrameKind::Replicate,
            group,
            &payload,
            None,
        )?;
        if let Some(g) = self.log_dir.groups.borrow_mut().get_mut(group) {
            g.replicate(members).expect("checked above, with no await in between");
            // A replica cannot refuse Raft's entries, which would never be flushed.
            if let Some(corrupt) = g.flush_blocker() {
                self.log_dir.store.damage.mark_damaged(group, &corrupt.error());
            }
        }
        Ok(lsn)
    }

    /// Whether the group is a replica. False if it is unreplicated or unknown.
    #[must_use]
    pub fn is_replica(&self, group: GroupId) -> bool {
        self.log_dir.is_replica(group)
    }

    /// Returns a replica's Raft state; `None` if the group is unknown or unreplicated.
    #[must_use]
    pub fn replica(&self, group: GroupId) -> Option<ReplicaState> {
        let groups = self.log_dir.groups.borrow();
        let g = groups.get(group)?;
        let replica = g.replica.as_ref()?;
        Some(ReplicaState {
            hard: replica.hard,
            members: replica.members.clone(),
            committed: replica.committed,
            last_index: g.last_index,
            last_term: replica.terms.last().unwrap_or_default(),
        })
    }

    /// Returns a group's last index and end offset; `None` if the group is unknown.
    #[must_use]
    pub fn end_of(&self, group: GroupId) -> Option<(Index, Offset)> {
        self.log_dir.groups.borrow().get(group).map(|g| (g.last_index, g.end_offset))
    }

    /// Returns the commit index; `None` if the group has no local replica.
    #[must_use]
    pub fn committed_of(&self, group: GroupId) -> Option<Index> {
        self.log_dir
            .groups
            .borrow()
            .get(group)
            .and_then(|g| g.replica.as_ref())
            .map(|replica| replica.committed)
    }

    /// Returns the term of an entry: 0 for index 0, `None` past the end or if no longer known.
    #[must_use]
    pub fn term_of(&self, group: GroupId, index: Index) -> Option<Term> {
        let groups = self.log_dir.groups.borrow();
        let g = groups.get(group)?;
        match index {
            Index(0) => Some(Term(0)),
            index if index > g.last_index => None,
            index => g.replica.as_ref()?.terms.of(index),
        }
    }

    /// Records the hard state. Entries up to its commit index must already be appended.
    ///
    /// # Errors
    /// [`LogError::Replica`] if it changes a vote, lowers the term or commit index, or commits past
    /// the log end.
    pub fn set_hard_state(&self, group: GroupId, hard: HardState) -> Result<Lsn> {
        {
            let groups = self.log_dir.groups.borrow();
            let g = groups.get(group).ok_or(LogError::UnknownGroup { group })?;
            g.check_hard(&hard).map_err(|what| LogError::Replica { group, what })?;
        }
        let mut payload = Vec::with_capacity(24);
        hard.encode(&mut payload);
        let lsn =
            self.log_dir.put_control(Class::Control, FrameKind::Hard, group, &payload, None)?;
        if let Some(g) = self.log_dir.groups.borrow_mut().get_mut(group) {
            g.apply_hard(hard);
        }
        Ok(lsn)
    }

    /// Records the group membership.
    pub fn set_members(&self, group: GroupId, members: Members) -> Result<Lsn> {
        if !self.is_replica(group) {
            return Err(LogError::Replica {
                group,
                what: "cannot set the members of an unreplicated or unknown group".into(),
            });
        }
        let members = Members { bytes: check_members(group, members.bytes)?, ..members };
        let mut payload = Vec::with_capacity(64);
        members.encode(&mut payload);
        let lsn =
            self.log_dir.put_control(Class::Control, FrameKind::Members, group, &payload, None)?;
        if let Some(replica) =
            self.log_dir.groups.borrow_mut().get_mut(group).and_then(|g| g.replica.as_mut())
        {
            replica.members = members;
        }
        Ok(lsn)
    }

    /// Commits entries up to `index`, making the synced ones readable. A flush or a spill may
    /// persist the commit index, but never without the frames that precede this call.
    pub fn commit(&self, group: GroupId, index: Index) {
        let moved = self.log_dir.groups.borrow_mut().commit(
            group,
            index,
            self.log_dir.config().flush_threshold_bytes,
        );
        if let Some(high_watermark) = moved {
            self.log_dir.advanced(&[Advance { group, high_watermark }]);
            spill(&self.log_dir);
            self.log_dir.after_commit(false);
        }
    }
}

fn check_members(group: GroupId, members: Bytes) -> Result<Bytes> {
    if members.len() > MEMBERS_BYTES_MAX {
        return Err(LogError::Replica {
            group,
            what: format!(
                "membership of {} bytes exceeds the limit of {MEMBERS_BYTES_MAX}",
                members.len()
            ),
        });
    }
    Ok(members)
}
