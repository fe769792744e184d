//! Learner promotion: decides when a new replica has caught up enough to vote.
//!
//! The learner must lag by few entries and must have every entry that was applied two rounds ago.
//! An entry count alone is not enough, because entries may be large and a short log has few. A
//! lagging voter blocks every commit that needs its vote until it catches up (Ongaro's thesis,
//! 4.2.1, counts catch-up rounds for the same reason).

use millpond_runtime::{GroupId, Index};
use std::collections::{BTreeMap, VecDeque};

/// Maximum lag of a learner at promotion, in entries.
const LAG_ENTRIES_MAX: u64 = 1_000;
/// Rounds remembered, including the current one. The window allows for a round trip between
/// regions.
const ROUNDS: usize = 3;

/// Applied indexes in recent rounds, for each group that is being reconfigured.
#[derive(Default)]
pub(crate) struct PromotionTracker(BTreeMap<GroupId, VecDeque<Index>>);

impl PromotionTracker {
    /// Records a group's applied index for this round and returns the index that a learner must
    /// reach to vote.
    pub(crate) fn next_target(&mut self, group: GroupId, applied: Index) -> Index {
        let rounds = self.0.entry(group).or_default();
        rounds.push_back(applied);
        if rounds.len() > ROUNDS {
            rounds.pop_front();
        }
        let oldest = rounds.front().copied().unwrap_or(applied);
        oldest.max(Index((applied.0 + 1).saturating_sub(LAG_ENTRIES_MAX))).max(Index(1))
    }

    /// Drops the groups for which `kept` returns false.
    pub(crate) fn retain(&mut self, kept: impl Fn(GroupId) -> bool) {
        self.0.retain(|group, _| kept(*group));
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const GROUP: GroupId = GroupId(7);

    #[test]
    fn learner_needs_all_of_a_short_idle_log() {
        let mut tracker = PromotionTracker::default();
        for _ in 0..100 {
            assert_eq!(
                tracker.next_target(GROUP, Index(400)),
                Index(400),
                "an idle log must be fully replicated"
            );
        }
        assert_eq!(
            PromotionTracker::default().next_target(GROUP, Index(0)),
            Index(1),
            "an empty log has a leader's entry first"
        );
    }

    #[test]
    fn target_trails_by_two_rounds_within_the_lag_limit() {
        let mut tracker = PromotionTracker::default();
        let rounds: Vec<u64> =
            (0..30).map(|round| tracker.next_target(GROUP, Index(100 + 50 * round)).0).collect();
        assert_eq!(rounds[..3], [100; 3]);
        assert_eq!((rounds[3], rounds[29]), (150, 100 + 50 * 27));
        let fast: Vec<u64> =
            (0..3).map(|round| tracker.next_target(GROUP, Index(10_000 * (round + 1))).0).collect();
        assert_eq!(fast, [9_001, 19_001, 29_001]);
        tracker.retain(|group| group != GROUP);
        assert_eq!(tracker.next_target(GROUP, Index(60_000)), Index(60_000));
    }
}
