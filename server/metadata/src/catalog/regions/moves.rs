//! Moves of homes, planned or not. Each has two steps: one names the new home, and one opens it.
//!
//! ```text
//!   switchover   Move ------------------------> Open
//!   failover     SetLost, Remove or Resign ---> Close ---> Reverted
//! ```
//!
//! A failover takes all groups of a region that one heir has whole, and opens them in one version.
//! Until then it can be cancelled without a loss.

use super::map::{
    GAP_OFFSETS_MIN, Lack, Opening, Refusal, RegionId, RegionMap, Stream, journal_name,
    journal_owner,
};
use std::{cmp::Reverse, collections::BTreeMap, ops::Range};

/// What a new home has of the writes of a former one.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Takeover {
    /// The former home.
    pub former: RegionId,
    /// The offset up to which the new home has applied its journal.
    pub applied: u64,
    /// The id of each stream, with its epoch and the ends of the new home's partitions.
    pub streams: Vec<(u64, Opening)>,
}

impl RegionMap {
    pub(super) fn move_group(&mut self, key: &str, to: RegionId) -> Result<(), Refusal> {
        let is_failing_over = |it: &Stream| it.author().is_some_and(|id| self.is_voided(id, it));
        let why = if !self.is_live(to) {
            "is lost"
        } else if self.must_revert(to) {
            "has not caught up since a failover"
        } else if self.group(key).any(|(_, it)| it.lacking.contains_key(&to)) {
            "is still copying the history"
        } else if self.group(key).any(|(_, it)| is_failing_over(it) && it.home != to) {
            "must wait for the end of a failover"
        } else {
            let members = self.streams.iter_mut().filter(|(name, it)| it.group(name) == key);
            members
                .filter(|(name, _)| journal_owner(name).is_none())
                .for_each(|it| it.1.move_to(to));
            self.rules.entry(key.to_owned()).and_modify(|rule| rule.home = to);
            return Ok(());
        };
        Err(Refusal(format!("the region {} {why}", self.name_of(to))))
    }

    pub(super) fn open(&mut self, takeover: &Takeover) {
        for (id, opening) in &takeover.streams {
            if let Some(stream) = self.stream_mut(*id).filter(|it| it.awaits(opening)) {
                stream.open(takeover, opening);
            }
        }
    }

    /// Cuts a journal off, and opens the streams that its region loses.
    pub(super) fn close(&mut self, epoch: u32, takeover: &Takeover) {
        let (former, name) = (takeover.former, journal_name(takeover.former));
        let is_current = |it: &&mut Stream| it.epoch == epoch && it.moving_from.is_some();
        let Some(journal) = self.streams.get_mut(&name).filter(is_current) else { return };
        add_gap(journal.gaps.entry(0).or_default(), takeover.applied);
        (journal.home, journal.moving_from) = (former, None);
        self.journals.entry(former).or_default().tenure += 1;
        for (id, opening) in &takeover.streams {
            let Some(stream) = self.stream_mut(*id).filter(|it| it.awaits(opening)) else {
                continue;
            };
            if stream.definition.collection.is_none() {
                for (partition, end) in (0..).zip(&opening.starts) {
                    add_gap(stream.gaps.entry(partition).or_default(), *end);
                }
            }
            stream.open(takeover, opening);
        }
    }

    /// Names an heir for the groups of a region, unless its last failover has not ended.
    pub(super) fn begin_failover(&mut self, region: RegionId) {
        let is_idle = self.journals.get(&region).is_some_and(|it| it.voided.is_empty());
        let most = |heir: &RegionId| (self.inheritance(region, *heir).len(), Reverse(*heir));
        let Some(heir) = self.heirs_of(region).max_by_key(most).filter(|_| is_idle) else { return };
        let voided = self.inheritance(region, heir);
        if !voided.is_empty() {
            self.journals.entry(region).or_default().voided = voided;
            self.send_voided(region, heir);
        }
    }

    /// Gives a region its groups back, unless the heir has opened them.
    pub(super) fn cancel_failover(&mut self, region: RegionId) {
        if self.is_failing_over(region) {
            self.send_voided(region, region);
            self.journals.entry(region).or_default().voided.clear();
        }
    }

    /// Moves what lost and removed regions have, or were about to get.
    pub(super) fn replace_lost_homes(&mut self) {
        for region in Vec::from_iter(self.journals.keys().copied()) {
            self.replace_lost_heir(region);
            if !self.is_live(region) {
                self.begin_failover(region);
            }
        }
        let before = self.clone();
        for (_, stream) in self.homed_mut() {
            let Some(author) = stream.author() else { continue };
            if !before.is_live(stream.home) && !before.is_voided(author, stream) {
                stream.cancel_move();
            }
            if !before.is_live(author) {
                // The journals of the other streams must not wait for a history that is out of
                // reach.
                stream.lacking.values_mut().for_each(|stage| *stage = Lack::Copying);
            }
        }
        // No region has the whole history of these, so each keeps what it has.
        let is_orphan = |it: &Stream| {
            let is_gone = |id| !before.regions.contains_key(&id) && !before.is_voided(id, it);
            it.author().is_some_and(is_gone)
                && before.regions.keys().all(|id| it.lacking.contains_key(id))
        };
        self.streams.retain(|name, it| journal_owner(name).is_some() || !is_orphan(it));
        self.replace_lost_owners();
    }

    /// Replaces a lost heir. Without another, a region that is running keeps its groups.
    fn replace_lost_heir(&mut self, region: RegionId) {
        let heir = self.streams.get(&journal_name(region)).map(|journal| journal.home);
        if !self.is_failing_over(region) || heir.is_some_and(|heir| self.is_live(heir)) {
            return;
        }
        let has_all = |heir: &RegionId| {
            let mut voided = self.topics().filter(|(_, it)| self.is_voided(region, it));
            voided.all(|(_, it)| !it.lacking.contains_key(heir))
        };
        let next = self.heirs_of(region).find(has_all);
        match next {
            Some(next) => self.send_voided(region, next),
            None if self.is_live(region) => self.cancel_failover(region),
            None => {}
        }
    }

    /// Gives the definitions of active streams, and the patterns, a home that is live.
    fn replace_lost_owners(&mut self) {
        let before = self.clone();
        let first = before.regions.keys().copied().find(|id| before.is_live(*id));
        let live = |home| if before.is_live(home) { home } else { first.unwrap_or(home) };
        for stream in self.streams.values_mut().filter(|it| it.author().is_none()) {
            stream.home = live(stream.home);
        }
        for (pattern, rule) in &mut self.rules {
            let member = self.streams.values().find(|it| it.follows.as_ref() == Some(pattern));
            rule.home = member.map_or(live(rule.home), |it| it.home);
        }
    }

    fn heirs_of(&self, region: RegionId) -> impl Iterator<Item = RegionId> {
        let may_inherit = move |id: &RegionId| {
            let has_reverted = self.journals.get(id).is_some_and(|it| it.voided.is_empty());
            *id != region && self.is_live(*id) && has_reverted
        };
        self.regions.keys().copied().filter(may_inherit)
    }

    /// Returns the streams of those groups of a region that `heir` has whole. Of a region that is
    /// gone for good, it takes any stream that it has.
    fn inheritance(&self, region: RegionId, heir: RegionId) -> BTreeMap<u64, Opening> {
        let has = |stream: &Stream| !stream.lacking.contains_key(&heir);
        let lacking =
            self.topics().filter(|(_, it)| !has(it) && self.regions.contains_key(&region));
        let incomplete = Vec::from_iter(lacking.map(|(name, it)| it.group(name)));
        let taken = self.topics().filter(|(name, it)| {
            it.author() == Some(region) && has(it) && !incomplete.contains(&it.group(name))
        });
        taken.map(|(_, it)| (it.id, it.opening.clone())).collect()
    }

    /// Moves a region's journal and its voided streams. Any other move of them ends.
    fn send_voided(&mut self, region: RegionId, to: RegionId) {
        let (journal, name) = (&self.journals[&region], journal_name(region));
        let is_sent =
            |it: &(&String, &mut Stream)| *it.0 == name || journal.voided.contains_key(&it.1.id);
        for (_, stream) in self.streams.iter_mut().filter(is_sent) {
            stream.cancel_move();
            stream.move_to(to);
        }
    }
}

impl Stream {
    fn move_to(&mut self, to: RegionId) {
        if let Some(author) = self.author().filter(|_| self.home != to) {
            self.epoch = self.epoch.saturating_add(1);
            self.moving_from = (author != to).then_some(author);
        }
        self.home = to;
    }

    pub(super) fn cancel_move(&mut self) {
        self.move_to(self.moving_from.unwrap_or(self.home));
    }

    /// Whether an opening ends the current move.
    fn awaits(&self, opening: &Opening) -> bool {
        self.epoch == opening.epoch && self.moving_from.is_some()
    }

    fn open(&mut self, takeover: &Takeover, opening: &Opening) {
        (self.moving_from, self.opening) = (None, opening.clone());
        self.after.insert(takeover.former, takeover.applied);
        for (partition, start) in (0..).zip(&mut self.opening.starts) {
            let gap = self.gaps.get(&partition).and_then(|gaps| gaps.last());
            *start = gap.map_or(0, |gap| gap.end).max(*start);
        }
    }
}

/// Skips the offsets from `end` on, up to one that no earlier home has reached.
///
/// An offset that is skipped stays so: a region that has passed it could not insert a record there.
fn add_gap(gaps: &mut Vec<Range<u64>>, end: u64) {
    let used = gaps.last().map_or(end, |last| last.end.max(end));
    let next = used.div_ceil(GAP_OFFSETS_MIN).saturating_add(1).saturating_mul(GAP_OFFSETS_MIN);
    let mut start = end;
    while let Some(joined) = gaps.pop_if(|last| last.end >= end) {
        start = start.min(joined.start);
    }
    gaps.push(start..next);
}
