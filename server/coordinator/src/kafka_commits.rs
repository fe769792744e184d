//! Validation of Kafka offset commits (OffsetCommit, TxnOffsetCommit), following the rules of
//! Kafka's group coordinator.
//!
//! | the group has   | generation or epoch below 0 | 0 or above                                  |
//! |-----------------|-----------------------------|---------------------------------------------|
//! | no members      | accepted with any member id | refused: unknown member, or unknown group   |
//! | classic members | refused: unknown member     | accepted from a member of this generation   |
//! | KIP-848 members | refused: unknown member     | accepted from a member by its current epoch |
//! | native members  | refused: unknown member     | refused: unknown member                     |
//!
//! The first column is how consumers that assign their own partitions, and administrators, commit;
//! a consumer of KIP-848 sends the member id that it chose even then. A commit in a transaction
//! that names no member is accepted, except in a group with native members: its transactional id
//! fences it.

use crate::{
    Commit, Coordinator,
    classic::{MemberRef, Refused, check_group, unknown},
    offsets::CommitTime,
    records::{self, Entry, Key, Pending, PendingKey},
    transactions::Times,
};
use millpond_wire::messages::{CommitOffsets, Position};

impl Coordinator {
    /// Validates an offset commit and returns the records to write.
    ///
    /// The offsets are retained for `retention_ms` if given, otherwise for the configured
    /// retention.
    pub fn commit_from_kafka(
        &mut self,
        now: Times,
        identity: &MemberRef,
        offsets: Vec<Position>,
        retention_ms: Option<i64>,
    ) -> Result<Commit, Refused> {
        self.check_committer(now, identity, false)?;
        let expires_ms = retention_ms
            .filter(|_| now.is_wall_trusted)
            .map(|retention_ms| now.wall_ms.saturating_add(retention_ms));
        Ok(self.commit_checked(
            CommitTime { at_ms: now.retention_start_ms(), expires_ms, producer_id: None },
            identity,
            offsets,
        ))
    }

    /// Validates an offset commit that is part of a producer's transaction `number`, and returns
    /// the pending records to write.
    pub fn commit_in_transaction(
        &mut self,
        now: Times,
        identity: &MemberRef,
        offsets: Vec<Position>,
        producer_id: u64,
        number: u32,
    ) -> Result<Commit, Refused> {
        self.check_committer(now, identity, true)?;
        // Pending offsets take memory in addition to the offsets that they will overwrite.
        self.check_memory(&identity.group)?;
        let mut commit = self.commit_checked(
            CommitTime { at_ms: now.retention_start_ms(), expires_ms: None, producer_id: None },
            identity,
            offsets,
        );
        for record in &mut commit.records {
            if let Ok(Entry::Offset(Key { group, topic, partition }, Some(value))) =
                records::read(&record.key, record.value.as_deref())
            {
                let key = PendingKey { group, topic, partition, producer_id };
                *record = records::write_pending(&key, Some(&Pending { value, number }));
            }
        }
        Ok(commit)
    }

    fn commit_checked(
        &self,
        time: CommitTime,
        identity: &MemberRef,
        offsets: Vec<Position>,
    ) -> Commit {
        let request =
            CommitOffsets { group: identity.group.clone(), offsets, ..CommitOffsets::default() };
        self.commit_by(time, &request, None)
    }

    fn check_committer(
        &mut self,
        now: Times,
        identity: &MemberRef,
        in_transaction: bool,
    ) -> Result<(), Refused> {
        check_group(&identity.group)?;
        let names_no_member =
            identity.generation < 0 && identity.member.is_empty() && identity.instance.is_none();
        if self.is_native(&identity.group) {
            return Err(unknown(&identity.member));
        }
        if in_transaction && names_no_member {
            return Ok(());
        }
        if let Some(group) = self.consumer.get(&identity.group) {
            return group.validate_member(&identity.member, identity.generation);
        }
        let is_known = self.knows_group(&identity.group);
        match self.classic.get_mut(&identity.group) {
            Some(group) => group.may_commit(now.mono_ms, identity, in_transaction),
            None if identity.generation < 0 => Ok(()),
            None if is_known => Err(unknown(&identity.member)),
            None => Err(Refused::UnknownGroup { group: identity.group.clone() }),
        }
    }
}
