//! What was committed, what the clients saw, and the check that the two agree.
//!
//! The committed records propose an order of the writes. The check verifies that this order is a
//! legal sequential history, and finds a place in it for each operation that respects real time.
//! That proves linearizability without a search.

use millpond_bson::Document;
use millpond_query::{ResumeToken, TokenKind};
use millpond_runtime::Offset;
use millpond_shard::{
    CommitTime, Totals,
    record::{Change, ChangeKind},
};
use std::collections::BTreeMap;

/// The documents have the `_id`s below this.
pub(super) const KEYS: usize = 6;

/// What an operation showed about one document.
#[derive(Clone, Debug, PartialEq)]
pub(super) enum Seen {
    /// The write changed it.
    Changed,
    /// The write changed it from this version.
    ChangedFrom(Option<Document>),
    /// The write changed it to this version.
    ChangedTo(Option<Document>),
    /// The write changed nothing, because the document did or did not exist.
    Existed(bool),
    /// The write may have changed it, or still may.
    Unknown,
    /// A linearizable read returned this.
    Read(Option<Document>),
}

/// An operation on one document. A write that was refused has none.
#[derive(Debug)]
pub(super) struct Operation {
    /// The field `by` and the `txnNumber` of a write, and the tick at which the operation began.
    pub(super) id: u64,
    pub(super) ended: u64,
    pub(super) key: usize,
    pub(super) seen: Seen,
}

/// A batch of a change stream, with the tokens before and after it.
pub(super) struct Watch {
    pub(super) from: Document,
    pub(super) events: Vec<Document>,
    pub(super) to: Document,
}

/// A version of a document.
#[derive(Clone, Debug, Default)]
struct Version {
    by: u64,
    offset: Offset,
    time: CommitTime,
    document: Option<Document>,
}

#[derive(Default)]
pub(super) struct History {
    /// All committed changes, by offset, collected before compaction removes them.
    pub(super) log: Vec<Change>,
    pub(super) operations: Vec<Operation>,
    /// What reads returned for a key, and the time that they reported.
    pub(super) reads: Vec<(usize, CommitTime, Option<Document>)>,
    pub(super) watches: Vec<Watch>,
}

pub(super) fn field(document: &Document, name: &str) -> u64 {
    document.get(name).and_then(|value| value.as_i64()).unwrap() as u64
}

impl History {
    /// Checks the history, and returns the documents at its end.
    pub(super) fn check(&self) -> Vec<(Offset, Document)> {
        let versions = self.versions();
        for (key, versions) in versions.iter().enumerate() {
            let mut operations: Vec<_> = self.operations.iter().filter(|o| o.key == key).collect();
            operations.sort_by_key(|operation| operation.ended);
            check_linearizable(versions, &operations);
        }
        for (key, time, read) in &self.reads {
            let version = versions[*key].iter().rfind(|version| version.time <= *time).unwrap();
            assert!(*read == version.document, "wrong read of document {key} at {time}");
        }
        self.watches.iter().for_each(|watch| self.check_watch(watch));
        let last = versions.iter().filter_map(|versions| versions.last());
        last.filter_map(|last| Some((last.offset, last.document.clone()?))).collect()
    }

    /// Checks that a batch has exactly the changes between its tokens.
    fn check_watch(&self, Watch { from, events, to }: &Watch) {
        let time_of = |token: &Document| {
            let token = ResumeToken::parse(token.view()).unwrap();
            assert!(matches!(token.kind, TokenKind::Record | TokenKind::Mark));
            CommitTime(token.time)
        };
        let (from, to) = (time_of(from), time_of(to));
        assert!(from <= to, "a change stream went back from {from} to {to}");
        let between = self.log.iter().filter(|it| from < it.time && it.time <= to);
        let changes = between.filter(|change| change.kind.changes_document());
        let expected = Vec::from_iter(changes.map(|change| (change.time, change.document.clone())));
        let reported = Vec::from_iter(events.iter().map(|event| {
            let document = |name| Some(event.get(name)?.as_document()?.to_document());
            (time_of(&document("_id").unwrap()), document("fullDocument"))
        }));
        let times = |all: &[(CommitTime, _)]| Vec::from_iter(all.iter().map(|it| it.0.to_string()));
        assert_eq!(times(&reported), times(&expected), "wrong events from {from} to {to}");
        assert!(reported == expected, "wrong documents in the events from {from} to {to}");
    }

    /// Replays the log. The first version of each key is its absence.
    fn versions(&self) -> Vec<Vec<Version>> {
        assert!(self.log.is_sorted_by(|a, b| a.time < b.time), "commit times must increase");
        let mut all = vec![vec![Version::default()]; KEYS];
        for (offset, change) in (0..).map(Offset).zip(&self.log) {
            let id = change.document.as_ref().or(change.deleted_id.as_ref());
            if let Some(id) = id.filter(|_| change.kind.changes_document()) {
                let versions = &mut all[field(id, "_id") as usize];
                versions.push(next_version(versions.last().unwrap(), offset, change));
            }
            let live = all.iter().filter_map(|versions| versions.last()?.document.as_ref());
            let bytes = live.clone().map(|document| document.byte_len() as u64).sum();
            assert_eq!(change.totals, Totals { documents: live.count() as u64, bytes });
        }
        all
    }
}

/// Checks that a change follows from the version before it. Every write adds 1 to the field `n`.
fn next_version(last: &Version, offset: Offset, change: &Change) -> Version {
    let replaced = last.document.as_ref();
    assert_eq!(change.previous, replaced.map(|_| last.offset), "lost update at offset {offset}");
    assert_eq!(change.kind == ChangeKind::Insert, replaced.is_none(), "offset {offset}");
    let by = match &change.document {
        Some(document) => {
            assert_eq!(field(document, "n"), replaced.map_or(0, |old| field(old, "n")) + 1);
            field(document, "by")
        }
        None => change.origin.expect("all deletes are retryable").transaction.number,
    };
    Version { by, offset, time: change.time, document: change.document.clone() }
}

/// Places each operation, in the order of their ends, at the earliest version that explains it.
fn check_linearizable(versions: &[Version], operations: &[&Operation]) {
    let mut written = BTreeMap::new();
    for (place, version) in versions.iter().enumerate().skip(1) {
        assert!(written.insert(version.by, place).is_none(), "write {} ran twice", version.by);
    }
    // For each tick, the latest version that an operation had reached by then.
    let mut reached = BTreeMap::from([(0, 0)]);
    for operation in operations {
        let earliest = *reached.range(..operation.id).next_back().unwrap().1;
        let own = written.remove(&operation.id);
        let document = |place: usize| &versions[place].document;
        // As in MongoDB, a statement without a change is not remembered. A delayed attempt of it
        // may still make one afterwards.
        let mut places = earliest..own.unwrap_or(versions.len());
        let place = match &operation.seen {
            Seen::Changed => own,
            Seen::ChangedFrom(before) => own.filter(|own| document(own - 1) == before),
            Seen::ChangedTo(after) => own.filter(|own| document(*own) == after),
            Seen::Existed(existed) => places.find(|place| document(*place).is_some() == *existed),
            Seen::Read(read) => places.find(|place| document(*place) == read),
            Seen::Unknown => Some(earliest),
        };
        let Some(place) = place.filter(|_| own.is_none_or(|own| own > earliest)) else {
            panic!("not linearizable after version {earliest}, written {own:?}: {operation:?}");
        };
        reached.insert(operation.ended, place.max(*reached.last_key_value().unwrap().1));
    }
    assert!(written.is_empty(), "refused writes took effect: {written:?}");
}
