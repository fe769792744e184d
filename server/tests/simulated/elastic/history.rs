//! What the clients saw, and its check.

use millpond_bson::Document;
use millpond_shard::CommitTime;
use std::collections::{BTreeMap, BTreeSet};

/// The documents that always exist.
pub(super) const ACCOUNTS: usize = 16;

/// The documents by their `_id`.
pub(super) type State = BTreeMap<i64, Document>;
/// An `_id`, and unless it is deleted, the number of its version and the operation that wrote that.
pub(super) type Record = (i64, Option<(i64, u64)>);

/// Returns the `_id` of an account. Those of other documents lie in between.
pub(super) fn account(number: usize) -> i64 {
    (number as i64) << 32
}

pub(super) fn field(document: &Document, name: &str) -> i64 {
    document
        .get(name)
        .and_then(|it| it.as_i64())
        .unwrap_or_else(|| panic!("{document} lacks {name}"))
}

/// How many versions an operation has written.
#[derive(Clone, Copy, Debug)]
pub(super) enum Verdict {
    Changed(usize),
    AllOrNone(usize),
}

/// An event of the change stream.
#[derive(Debug)]
pub(super) struct Event {
    pub(super) time: CommitTime,
    pub(super) id: i64,
    /// `None` for a delete.
    pub(super) version: Option<i64>,
    /// Whether it inserts the key of the unique index.
    pub(super) takes_seat: bool,
}

#[derive(Default)]
pub(super) struct History {
    pub(super) verdicts: BTreeMap<u64, Verdict>,
    /// The highest version of each account that a write has returned.
    pub(super) acknowledged: [i64; ACCOUNTS],
    /// Each with the number of handovers before it.
    pub(super) snapshots: Vec<(CommitTime, State, u64)>,
    pub(super) stream_began: Option<CommitTime>,
    pub(super) events: Vec<Event>,
    /// What the running consumer has received.
    pub(super) records: Vec<Record>,
    /// What any consumer has received, by partition and offset.
    pub(super) offsets: BTreeMap<(u32, u64), Record>,
    /// The collection after the last write.
    pub(super) last: Option<(CommitTime, State)>,
}

impl History {
    /// Notes an operation that has written so many versions, and has returned some.
    pub(super) fn acknowledge<'a>(
        &mut self,
        id: u64,
        changes: usize,
        returned: impl Iterator<Item = &'a Document>,
    ) {
        self.verdicts.insert(id, Verdict::Changed(changes));
        for document in returned {
            assert_eq!(field(document, "by"), id as i64);
            let known = &mut self.acknowledged[field(document, "k") as usize];
            *known = field(document, "n").max(*known);
        }
    }

    pub(super) fn check(&self) {
        let consumed = by_document(self.records.iter().map(|(id, it)| (*id, it.map(|it| it.0))));
        for (id, versions) in &consumed {
            let existing = versions.strip_suffix(&[None]).unwrap_or(versions);
            let first = i64::from(id & 0xffff_ffff != 0);
            assert!(
                existing.iter().copied().eq((first..).map(Some).take(existing.len())),
                "{id} had {versions:?}"
            );
        }
        let opening = (0..ACCOUNTS).map(|number| (account(number), Some(0)));
        let streamed = opening.clone().chain(self.events.iter().map(|it| (it.id, it.version)));
        assert_eq!(by_document(streamed), consumed, "the stream and the consumer differ");
        assert!(self.events.is_sorted_by_key(|event| event.time));
        if self.offsets.keys().all(|(partition, _)| *partition == 0) {
            let ids = self.records[ACCOUNTS..].iter().map(|(id, _)| *id);
            assert!(ids.eq(self.events.iter().map(|it| it.id)), "the topic is not in commit order");
        }
        let mut seated = None;
        for Event { id, version, takes_seat, .. } in &self.events {
            seated = seated.filter(|it| *it != id || version.is_some());
            assert!(
                !takes_seat || seated.replace(id).is_none(),
                "{id} has taken a key that was in use"
            );
        }
        self.check_verdicts();
        let states = self
            .snapshots
            .iter()
            .map(|it| (it.0, &it.1))
            .chain(self.last.iter().map(|it| (it.0, &it.1)));
        for (time, state) in states {
            let earlier = self.events.iter().take_while(|event| event.time <= time);
            let mut expected = BTreeMap::from_iter(opening.clone());
            expected.extend(earlier.map(|event| (event.id, event.version)));
            expected.retain(|_, version| version.is_some());
            let found =
                BTreeMap::from_iter(state.iter().map(|(id, it)| (*id, Some(field(it, "n")))));
            assert_eq!(found, expected, "the snapshot at {time} is wrong");
        }
    }

    fn check_verdicts(&self) {
        let mut written = BTreeMap::<u64, BTreeSet<i64>>::new();
        for (id, (_, by)) in self.records.iter().filter_map(|(id, it)| Some((id, (*it)?))) {
            assert!(
                written.entry(by).or_default().insert(*id) || by == 0,
                "{by} has changed {id} twice"
            );
        }
        for (id, verdict) in &self.verdicts {
            let count = written.get(id).map_or(0, BTreeSet::len);
            let is_right = match *verdict {
                Verdict::Changed(all) => count == all,
                Verdict::AllOrNone(all) => count == all || count == 0,
            };
            assert!(is_right, "operation {id} has written {count} versions, and is {verdict:?}");
        }
    }
}

fn by_document(
    changes: impl Iterator<Item = (i64, Option<i64>)>,
) -> BTreeMap<i64, Vec<Option<i64>>> {
    let mut all = BTreeMap::<_, Vec<_>>::new();
    changes.for_each(|(id, version)| all.entry(id).or_default().push(version));
    all
}
