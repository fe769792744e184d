//! What the store remembers of retryable writes: the statements that changed a document.
//!
//! ```text
//!   | session 24 |                               the first run of the session's newest write
//!   | session 24 | statement u32, big-endian |   a later run, of that write or of an older one
//!   | session 24 | ff ff ff ff ff |              a copy of the last of the later runs
//!   | session 24 | ff ff ff ff ff ff |           the session's newest committed transaction
//! ```
//!
//! A run has consecutive ids. So an `insertMany` costs one entry for each batch, but nearly one for
//! each document if it is ordered and spread over several shards. A run points into the log, where
//! a retry finds the `_id` of an upsert and the document of a findAndModify.

use crate::{
    codec::{Wire, wire_struct},
    record::{Change, ChangeKind},
    transaction::{SessionId, TransactionId},
};
use millpond_query::{Code, Error, KeyRange};
use millpond_runtime::Offset;
use std::{collections::BTreeMap, ops::Range};

/// Maximum length of a run.
const RUN_STATEMENTS_MAX: u32 = 1024;

/// Consecutive statements of one write with consecutive records. Only inserts form longer runs.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Run {
    number: u64,
    first_statement: u32,
    statements: u32,
    first: Executed,
}

/// The change that a statement made.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Executed {
    /// What it did.
    pub kind: ChangeKind,
    /// Its record.
    pub offset: Offset,
    /// The record of the version that it replaced.
    pub previous: Option<Offset>,
}

wire_struct!(Run { number, first_statement, statements, first });
wire_struct!(Executed { kind, offset, previous });

impl Run {
    /// The offset of the run's first record.
    #[must_use]
    pub fn offset(&self) -> Offset {
        self.first.offset
    }

    /// Returns whether `transaction` is a retry of the write that this run is the first of.
    ///
    /// # Errors
    /// `TransactionTooOld` if the transaction is older than that write.
    pub fn is_retried_by(&self, transaction: &TransactionId) -> Result<bool, Error> {
        let (requested, newest) = (transaction.number, self.number);
        if requested < newest {
            let message = format!("txnNumber {requested} is older than the session's {newest}");
            return Err(Error::new(Code::TRANSACTION_TOO_OLD, message));
        }
        Ok(requested == newest)
    }

    fn is_continued_by(&self, next: &Self) -> bool {
        [self.first.kind, next.first.kind] == [ChangeKind::Insert; 2]
            && self.statements < RUN_STATEMENTS_MAX
            && self.first_statement.checked_add(self.statements) == Some(next.first_statement)
            && self.first.offset.plus(self.statements.into()) == next.first.offset
    }
}

/// Returns the key of the first run of a session's newest write.
#[must_use]
pub fn first_key(session: &SessionId) -> Vec<u8> {
    let mut key = Vec::with_capacity(32);
    session.put(&mut key);
    key
}

/// Returns the key of the last run of a write with several runs.
#[must_use]
pub fn last_key(session: &SessionId) -> Vec<u8> {
    [&first_key(session)[..], &[0xff; 5]].concat()
}

/// Returns the key of the [commit](crate::record::Committed) of a session's newest transaction.
#[must_use]
pub fn commit_key(session: &SessionId) -> Vec<u8> {
    [&first_key(session)[..], &[0xff; 6]].concat()
}

/// Returns the keys of the later runs of a session that may include any of `statements`.
#[must_use]
pub fn later_keys(session: &SessionId, statements: Range<u32>) -> KeyRange {
    let key = |statement: u32| [&first_key(session)[..], &statement.to_be_bytes()].concat();
    let earliest = statements.start.saturating_sub(RUN_STATEMENTS_MAX);
    KeyRange { start: key(earliest), end: key(statements.end) }
}

/// Returns the runs of a batch, each with its key and its first change.
#[must_use]
pub fn runs(batch: &[(Offset, Change)]) -> Vec<(Vec<u8>, Run, &Change)> {
    let mut runs: Vec<(Vec<u8>, Run, &Change)> = Vec::new();
    for (offset, change) in batch {
        let Some(origin) = change.origin else { continue };
        let run = Run {
            number: origin.transaction.number,
            first_statement: origin.statement,
            statements: 1,
            first: Executed { kind: change.kind, offset: *offset, previous: change.previous },
        };
        if let Some((_, last, first)) = runs.last_mut()
            && first.origin.is_some_and(|first| first.transaction == origin.transaction)
            && last.is_continued_by(&run)
        {
            last.statements += 1;
            continue;
        }
        let mut key = first_key(&origin.transaction.session);
        if !origin.is_first {
            key.extend(origin.statement.to_be_bytes());
        }
        runs.push((key, run, change));
    }
    let last_of_sessions: BTreeMap<_, _> = runs
        .iter()
        .filter_map(|(_, run, first)| {
            let origin = first.origin.filter(|origin| !origin.is_first)?;
            Some((origin.transaction.session, (*run, *first)))
        })
        .collect();
    runs.extend(last_of_sessions.into_iter().map(|(id, (run, first))| (last_key(&id), run, first)));
    runs
}

/// The statements that earlier attempts of a write have executed.
#[derive(Debug, Default)]
pub struct History {
    runs: BTreeMap<u32, Run>,
}

impl History {
    /// Adds a run of the session, unless it belongs to another write than `transaction`.
    pub fn add(&mut self, transaction: &TransactionId, run: Run) {
        if run.number == transaction.number {
            self.runs.insert(run.first_statement, run);
        }
    }

    /// Whether the write has changed nothing yet.
    #[must_use]
    pub fn is_empty(&self) -> bool {
        self.runs.is_empty()
    }

    /// Returns the earliest of the records.
    #[must_use]
    pub fn first_offset(&self) -> Option<Offset> {
        self.runs.values().map(Run::offset).min()
    }

    /// Whether an attempt has changed a document after it executed `statement`.
    #[must_use]
    pub fn has_passed(&self, statement: u32) -> bool {
        self.runs.last_key_value().is_some_and(|(last, _)| statement < *last)
    }

    /// Returns the id of the last statement that has changed a document.
    #[must_use]
    pub fn last_statement(&self) -> Option<u32> {
        let (first, run) = self.runs.last_key_value()?;
        Some(first.saturating_add(run.statements.saturating_sub(1)))
    }

    /// Returns the change that a statement has made, if any.
    #[must_use]
    pub fn find(&self, statement: u32) -> Option<Executed> {
        let (first, run) = self.runs.range(..=statement).next_back()?;
        let offset = run.first.offset.plus(u64::from(statement - first));
        (statement - first < run.statements).then_some(Executed { offset, ..run.first })
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::record::Origin;

    #[test]
    fn history_has_exactly_the_statements_that_wrote() {
        let transaction = TransactionId { session: SessionId::default(), number: 5 };
        let insert = |(offset, statement)| {
            let origin = Some(Origin { transaction, statement, is_first: statement == 1 });
            (Offset(offset), Change { origin, ..Change::new(ChangeKind::Insert, "key".into()) })
        };
        let batch = [(10, 1), (11, 2), (12, 4), (14, 5)].map(insert);
        let runs = runs(&batch);
        assert_eq!(runs.iter().map(|(key, ..)| key.len()).collect::<Vec<_>>(), [24, 28, 28, 29]);
        let mut history = History::default();
        for (key, run, _) in runs {
            assert_eq!(later_keys(&transaction.session, 5..6).contains(&key), key.len() == 28);
            history.add(&transaction, run);
            history.add(&transaction, Run { number: 4, first_statement: 3, ..run });
        }
        let offsets = [0, 1, 2, 3, 4, 5, 6].map(|id| history.find(id).map(|found| found.offset.0));
        assert_eq!(offsets, [None, Some(10), Some(11), None, Some(12), Some(14), None]);
    }
}
