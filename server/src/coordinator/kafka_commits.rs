//! Validation of Kafka offset commits (OffsetCommit, TxnOffsetCommit), following the rules of Kafka's group coordinator.
//!
//! | the group has       | generation or epoch below 0          | 0 or above                                   |
//! |---------------------|--------------------------------------|----------------------------------------------|
//! | no members          | accepted, whatever the member id is  | refused: unknown member, or unknown group    |
//! | classic members     | refused: unknown member              | accepted from a member of this generation    |
//! | KIP-848 members     | refused: unknown member              | accepted from a member by its current epoch  |
//! | native members      | refused: unknown member              | refused: unknown member                      |
//!
//! The first column is how consumers that assign their own partitions, and administrators, commit; a consumer of KIP-848 sends the member id that it chose even then.
//! A commit in a transaction that names no member is accepted, except in a group with native members: its transactional id fences it.

use super::{
    Commit, Coordinator,
    classic::{Refused, Speaker, check_group, unknown},
    positions::CommitTime,
    records::{self, Entry, Key, Pending, PendingKey},
    transactions::Times,
};
use millpond_wire::messages::{CommitOffsets, Position};

impl Coordinator {
    /// Validates an offset commit and returns the records to write.
    ///
    /// The offsets are retained for `retention_ms` if given, otherwise for the configured retention.
    pub fn commit_from_kafka(
        &mut self,
        now: Times,
        speaker: &Speaker,
        positions: Vec<Position>,
        retention_ms: Option<i64>,
    ) -> Result<Commit, Refused> {
        self.check_committer(now, speaker, false)?;
        let expires_ms = retention_ms.filter(|_| now.is_certain).map(|retention_ms| now.wall_ms.saturating_add(retention_ms));
        Ok(self.commit_checked(CommitTime { at_ms: now.kept_since_ms(), expires_ms }, speaker, positions))
    }

    /// Validates an offset commit that is part of a producer's transaction `number`, and returns the pending records to write.
    pub fn commit_in_transaction(
        &mut self,
        now: Times,
        speaker: &Speaker,
        positions: Vec<Position>,
        producer_id: u64,
        number: u32,
    ) -> Result<Commit, Refused> {
        self.check_committer(now, speaker, true)?;
        let mut commit = self.commit_checked(CommitTime { at_ms: now.kept_since_ms(), expires_ms: None }, speaker, positions);
        for record in &mut commit.records {
            if let Ok(Entry::Position(Key { group, topic, partition }, Some(value))) = records::read(&record.key, record.value.as_deref()) {
                let key = PendingKey { group, topic, partition, producer_id };
                *record = records::write_pending(&key, Some(&Pending { value, number }));
            }
        }
        Ok(commit)
    }

    fn commit_checked(&self, time: CommitTime, speaker: &Speaker, positions: Vec<Position>) -> Commit {
        let request = CommitOffsets { group: speaker.group.clone(), positions, ..CommitOffsets::default() };
        self.commit_by(time, &request, None)
    }

    fn check_committer(&mut self, now: Times, speaker: &Speaker, in_transaction: bool) -> Result<(), Refused> {
        check_group(&speaker.group)?;
        let names_no_member = speaker.generation < 0 && speaker.member.is_empty() && speaker.instance.is_none();
        if self.groups.contains_key(&speaker.group) {
            return Err(unknown(&speaker.member));
        }
        if in_transaction && names_no_member {
            return Ok(());
        }
        if let Some(group) = self.consumer.get(&speaker.group) {
            return group.knows(&speaker.member, speaker.generation);
        }
        let is_known = self.knows_group(&speaker.group);
        match self.classic.get_mut(&speaker.group) {
            Some(group) => group.may_commit(now.mono_ms, speaker, in_transaction),
            None if speaker.generation < 0 => Ok(()),
            None if is_known => Err(unknown(&speaker.member)),
            None => Err(Refused::UnknownGroup { group: speaker.group.clone() }),
        }
    }
}
