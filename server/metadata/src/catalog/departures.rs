//! The history of the names of collections: which collection has had a name, and until when.
//!
//! Change streams and snapshots of an earlier time find their collections here, and so does the
//! retry of a write. The catalog keeps the newest [`DEPARTURES_MAX`] entries.

use super::{Catalog, Namespace, Renamed, Topic};
use millpond_runtime::GroupId;
use std::{
    collections::{BTreeMap, BTreeSet},
    sync::Arc,
};

/// Maximum number of departures in the catalog. Every core holds them, at about 300 bytes each.
pub const DEPARTURES_MAX: usize = 8192;

/// The end of the period in which a collection had a name.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Departure {
    /// The name.
    pub namespace: Namespace,
    /// The collection.
    pub uuid: [u8; 16],
    /// The id of its topic during the period.
    pub topic_id: u64,
    /// The group of its first shard, which it keeps until it is purged.
    pub group: GroupId,
    /// The rename that began the period; `None` if the collection was created with the name.
    pub arrival: Option<Renamed>,
    /// The last commit time of the period.
    pub time: u64,
    /// Whether all shards were closed by that time. Otherwise changes may have followed it.
    pub is_exact: bool,
    /// What has become of the collection.
    pub fate: Fate,
}

/// Why a collection has lost its name.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Fate {
    /// It was dropped.
    Dropped,
    /// It was dropped as the last collection of its database.
    DroppedWithDatabase,
    /// It got this name.
    Renamed(Namespace),
    /// It was dropped, and another collection took the name in the same change.
    Replaced,
}

/// The departures by their ids, which increase with each change of the catalog.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(super) struct Departures {
    by_id: BTreeMap<u64, Arc<Departure>>,
    by_name: BTreeMap<Namespace, BTreeSet<u64>>,
}

impl Departures {
    /// Adds a departure or, with `None`, forgets one.
    pub(super) fn put(&mut self, id: u64, departure: Option<Departure>) {
        if let Some(old) = self.by_id.remove(&id)
            && self
                .by_name
                .get_mut(&old.namespace)
                .is_some_and(|ids| ids.remove(&id) && ids.is_empty())
        {
            self.by_name.remove(&old.namespace);
        }
        if let Some(new) = departure {
            self.by_name.entry(new.namespace.clone()).or_default().insert(id);
            self.by_id.insert(id, Arc::new(new));
        }
    }

    /// Returns the oldest departures, which must make room for `added` new ones.
    pub(super) fn displaced_by(&self, added: usize) -> impl Iterator<Item = (u64, &Departure)> {
        let count = (self.by_id.len() + added).saturating_sub(DEPARTURES_MAX);
        self.by_id.iter().take(count).map(|(id, departure)| (*id, &**departure))
    }
}

/// Which collection had a name at some time.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Holder<'a> {
    /// The one that has it now, if any. It may have been created later, and was then empty.
    Present,
    /// None, and the next holder got the name by a rename.
    Vacant,
    /// One that is now this topic.
    Former(&'a Topic),
    /// One that was purged, or the catalog no longer knows.
    Unknown,
}

impl Catalog {
    /// The departures whose ids are higher than `id`, with their ids, the oldest first.
    pub fn departures_after(&self, id: u64) -> impl Iterator<Item = (u64, &Departure)> {
        self.departures.by_id.range(id.saturating_add(1)..).map(|(id, it)| (*id, &**it))
    }

    /// The departures from a name, with their ids, the oldest first.
    pub fn departures_from(
        &self,
        name: &Namespace,
    ) -> impl DoubleEndedIterator<Item = (u64, &Departure)> + use<'_> {
        let ids = self.departures.by_name.get(name).into_iter().flatten();
        ids.filter_map(|id| Some((*id, &**self.departures.by_id.get(id)?)))
    }

    /// The latest time of a departure that the catalog has forgotten; 0 if there is none.
    #[must_use]
    pub fn forgotten_until(&self) -> u64 {
        self.ids.forgotten_until
    }

    /// Returns the collection that had a name at a commit time. Times after `latest` are those of a
    /// wrong clock, and count as past.
    #[must_use]
    pub fn holder_at(&self, name: &Namespace, time: u64, latest: u64) -> Holder<'_> {
        let is_later =
            |arrival: &Option<Renamed>| arrival.as_ref().is_some_and(|it| it.time >= time);
        let plausible = self.departures_from(name).rev().filter(|(_, it)| it.time <= latest);
        let later = plausible.take_while(|(_, it)| it.time >= time);
        match later.last() {
            _ if time > 0 && (time..=latest).contains(&self.forgotten_until()) => Holder::Unknown,
            Some((_, next)) if is_later(&next.arrival) => Holder::Vacant,
            Some((_, next)) => {
                self.partition_of(next.group).map_or(Holder::Unknown, |it| Holder::Former(it.0))
            }
            None if self.collection(name).is_some_and(|it| is_later(&it.renamed)) => Holder::Vacant,
            None => Holder::Present,
        }
    }
}
