//! Keeps two attempts of a retryable write from changing a document on two different shards.
//!
//! A statement that changes one document and lacks the shard key first *probes* all shards, and
//! then executes at the one with the best match. Both steps carry a ballot, and a shard refuses
//! a ballot below the highest of the session. If two attempts run at once, the probe of the higher
//! ballot either finds the change of the lower one, or prevents it.
//!
//! Ballots are only in memory. A shard refuses those that are older than what it remembers.

use crate::{request::Ballot, time::CommitTime, transaction::SessionId};
use std::collections::{BTreeMap, BTreeSet};

/// Sessions that a core remembers.
const SESSIONS_MAX: usize = 4096;

/// The highest ballot of each session. When it is full, it forgets the lowest.
#[derive(Debug, Default)]
pub struct Ballots {
    highest: BTreeMap<SessionId, Ballot>,
    in_order: BTreeSet<(Ballot, SessionId)>,
    /// The highest ballot that was forgotten.
    forgotten: Ballot,
}

impl Ballots {
    /// Records a ballot at a leader that knows those after `since`.
    ///
    /// # Errors
    /// The ballot may have been outbid. The error is the time that the next one must exceed.
    pub fn admit(
        &mut self,
        session: SessionId,
        ballot: Ballot,
        since: CommitTime,
    ) -> Result<(), CommitTime> {
        let known = self.highest.get(&session).copied();
        let lowest = known.unwrap_or(self.forgotten).max(Ballot { time: since, random: u64::MAX });
        if ballot < lowest {
            return Err(lowest.time);
        }
        if let Some(known) = known {
            self.in_order.remove(&(known, session));
        }
        self.highest.insert(session, ballot);
        self.in_order.insert((ballot, session));
        if self.in_order.len() > SESSIONS_MAX
            && let Some((ballot, session)) = self.in_order.pop_first()
        {
            self.highest.remove(&session);
            self.forgotten = self.forgotten.max(ballot);
        }
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn outbid_ballot_stays_refused_after_its_session_is_forgotten() {
        let mut ballots = Ballots::default();
        let mut admit = |session: u128, time, since| {
            let session = SessionId { uuid: session.to_be_bytes(), ..SessionId::default() };
            ballots.admit(session, Ballot { time: CommitTime(time), random: 0 }, CommitTime(since))
        };
        assert_eq!([admit(0, 5, 0), admit(0, 6, 0), admit(0, 6, 0)], [Ok(()); 3]);
        assert_eq!(admit(0, 5, 0), Err(CommitTime(6)));
        (1..=SESSIONS_MAX as u128).for_each(|session| assert_eq!(admit(session, 10, 0), Ok(())));
        assert_eq!(admit(0, 5, 0), Err(CommitTime(6)));
        assert_eq!(admit(1, 10, 20), Err(CommitTime(20)));
    }
}
