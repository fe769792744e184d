//! The changes that regions exchange, and what a region does with one that it receives.
//!
//! A change carries the whole state of its document, so receiving it twice, late or by a detour has
//! no further effect. A region also passes on what it has received, except to where that came from.

use crate::{
    provenance::Copied,
    record::{Change, ChangeKind, Origin},
    version::{Conflict, Merge, Policy, Stamp, Version, Versioned},
};
use millpond_bson::Document;

/// A change on its way to another region.
#[derive(Clone, Debug, PartialEq)]
pub struct Shipped {
    /// The document after the change, and its version.
    pub state: Versioned,
    /// For a delete: `{_id: ...}`.
    pub deleted_id: Option<Document>,
    /// For an update: its description, after the checksum of the document that it applies to.
    pub description: Option<(u32, Document)>,
    /// For a retryable write: the statement.
    pub origin: Option<Origin>,
    /// Its author, and the sender.
    pub source: Copied,
}

impl Shipped {
    /// Returns a record of the region `from` as it goes to `to`; `None` if that does not need it.
    #[must_use]
    pub fn of(change: Change, stream: u64, from: u8, to: u8) -> Option<Self> {
        let time = change.commit_time();
        let provenance = change.provenance.filter(|it| it.stream == stream);
        let copied = provenance.as_ref().and_then(|it| it.copied);
        if !change.kind.changes_document()
            || copied.is_some_and(|it| [it.author, it.via].contains(&to))
        {
            return None;
        }
        let description = provenance.as_ref().map(|it| it.base_checksum).zip(change.description);
        let version = provenance.map_or_else(|| Version::implicit(from, time), |it| it.version);
        let own = Copied { author: from, time: change.time, via: from };
        Some(Self {
            state: Versioned { version, document: change.document },
            deleted_id: change.deleted_id,
            description,
            origin: change.origin,
            source: Copied { via: from, ..copied.unwrap_or(own) },
        })
    }
}

/// How a region relates to the sender of a change.
#[derive(Clone, Copy, Debug)]
pub enum Standing<'a> {
    /// All regions write, and this policy merges their changes.
    Peer(&'a Policy),
    /// The sender is the home.
    Follower,
    /// This region is about to become the home. It has all valid writes from before this epoch.
    Heir(u32),
    /// Neither is the home, which has this epoch.
    Bystander(u32),
    /// This region is the home. Its next write would get this stamp.
    Home(Stamp),
}

/// What happens to the local document.
#[derive(Clone, Debug, PartialEq)]
pub enum Action {
    /// It stays.
    Keep,
    /// It stays, and the change is received again later: the home has yet to decide on it.
    Defer,
    /// It takes the received state.
    Adopt,
    /// It takes a new state, which the other regions then receive.
    Author(Versioned),
}

/// Decides on a received state. A conflict must be durable before the action takes effect.
#[must_use]
pub fn decide(
    standing: Standing<'_>,
    local: Option<&Versioned>,
    remote: &Versioned,
) -> (Action, Option<Conflict>) {
    let stamp = remote.version.stamp;
    let is_newer = local.is_none_or(|local| stamp > local.version.stamp);
    match standing {
        Standing::Peer(policy) => match policy.merge(local, remote) {
            Merge::Keep => (Action::Keep, None),
            Merge::Adopt => (Action::Adopt, None),
            Merge::Combine { result, conflict } => (Action::Author(result), conflict),
        },
        _ if local.is_some_and(|local| local.version.covers(&remote.version)) => {
            (Action::Keep, None)
        }
        // The home has served clients without this write, so the write must not appear now.
        Standing::Home(stamp) => {
            let version = Version::overriding(local.map(|it| &it.version), &remote.version, stamp);
            let kept = Versioned { version, document: local.and_then(|it| it.document.clone()) };
            let conflict = conflict(&kept, remote);
            (Action::Author(kept), conflict)
        }
        // An earlier failover has left the write behind. The heir rejects it once it is the home.
        Standing::Heir(epoch) if stamp.epoch < epoch => (Action::Keep, None),
        Standing::Bystander(epoch) if is_newer && stamp.epoch < epoch => (Action::Defer, None),
        _ if is_newer => {
            let unseen = local.filter(|local| !remote.version.covers(&local.version));
            (Action::Adopt, unseen.and_then(|local| conflict(remote, local)))
        }
        _ => (Action::Keep, local.and_then(|local| conflict(local, remote))),
    }
}

fn conflict(winner: &Versioned, loser: &Versioned) -> Option<Conflict> {
    let [won, lost] = [winner, loser].map(|it| it.document.as_ref().map(Document::as_bytes));
    (won != lost).then(|| Conflict {
        winner: winner.clone(),
        loser: loser.clone(),
        fields: Vec::new(),
    })
}

/// Returns the kind of record that replaces a document, or its absence, with `after`.
#[must_use]
pub fn kind_of(exists: bool, after: Option<&Document>, is_described: bool) -> ChangeKind {
    match (exists, after) {
        (_, None) => ChangeKind::Delete,
        (false, Some(_)) => ChangeKind::Insert,
        (true, Some(_)) if is_described => ChangeKind::Update,
        (true, Some(_)) => ChangeKind::Replace,
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::CommitTime;
    use millpond_bson::doc;

    fn stamp(epoch: u32, time: u64) -> Stamp {
        Stamp { epoch, time: CommitTime(time), region: epoch as u8 }
    }

    /// Returns a write of the home of `epoch`.
    fn write(before: Option<&Versioned>, epoch: u32, time: u64) -> Versioned {
        let document = Some(doc! {"_id": 1, "at": time as i64});
        let version = Policy::default().written(before, document.as_ref(), stamp(epoch, time));
        Versioned { version, document }
    }

    #[test]
    fn home_rejects_an_unreplicated_write_and_its_author_takes_that_over() {
        let shared = write(None, 1, 10);
        let unreplicated = write(Some(&shared), 1, 20);
        let home = Standing::Home(stamp(2, 15));
        let (Action::Author(kept), Some(conflict)) = decide(home, Some(&shared), &unreplicated)
        else {
            panic!("the home accepted the write");
        };
        assert_eq!((&kept.document, &conflict.loser), (&shared.document, &unreplicated));
        assert_eq!(decide(home, Some(&kept), &unreplicated).0, Action::Keep);
        assert_eq!(decide(Standing::Follower, Some(&unreplicated), &kept).0, Action::Adopt);
    }

    #[test]
    fn bystander_passes_on_only_the_writes_of_the_current_home() {
        let shared = write(None, 1, 10);
        let action = |remote| decide(Standing::Bystander(2), Some(&shared), &remote).0;
        assert_eq!(action(write(Some(&shared), 1, 20)), Action::Defer);
        assert_eq!(action(write(Some(&shared), 2, 20)), Action::Adopt);
    }

    #[test]
    fn later_epoch_wins_whatever_the_clocks_show() {
        let (old, new) = (write(None, 1, 99), write(None, 2, 5));
        for (local, remote, expected) in [(&old, &new, Action::Adopt), (&new, &old, Action::Keep)] {
            let (action, conflict) = decide(Standing::Follower, Some(local), remote);
            assert_eq!((action, conflict.map(|it| it.loser)), (expected, Some(old.clone())));
        }
    }
}
