//! Finds the time at which an undo reads the documents that were written, and then deleted, within
//! its period. The state before the period lacks their last versions.

use crate::{changes::read_changes, fail::Result, remote::Remote};
use millpond_client::Position;
use std::{
    collections::HashMap,
    hash::{BuildHasher, RandomState},
    ops::Range,
};

/// The time at which most of these documents had their last versions.
#[derive(Debug, Default, PartialEq)]
pub(super) struct Interim {
    /// `None` if there is no such document.
    pub(super) time_ms: Option<i64>,
    /// The documents that did not have it then.
    pub(super) missed: usize,
}

impl Interim {
    /// Reads the changes after the first time, up to the second.
    pub(super) async fn find(
        remote: &Remote,
        collection: &str,
        [after_ms, to_ms]: [i64; 2],
    ) -> Result<Self> {
        let mut source =
            read_changes(remote, collection, after_ms + 1, Position::Time(to_ms + 1)).await?;
        let (hasher, mut written, mut lives) = (RandomState::new(), HashMap::new(), HashMap::new());
        while let Some(records) = source.next(u64::MAX).await? {
            for record in records.iter() {
                let (key, time_ms) = (hasher.hash_one(record.key()), record.timestamp_ms());
                if record.value().is_some() {
                    written.insert(key, time_ms);
                    lives.remove(&key);
                } else if let Some(written_ms) = written.remove(&key) {
                    lives.insert(key, written_ms..time_ms);
                }
            }
        }
        Ok(Self::of(&Vec::from_iter(lives.into_values())))
    }

    /// Chooses a time that is in the most of these periods.
    fn of(lives: &[Range<i64>]) -> Self {
        let mut steps = Vec::from_iter(lives.iter().flat_map(|it| [(it.start, 1), (it.end, -1)]));
        steps.sort_unstable();
        let counts = steps.into_iter().scan(0_isize, |alive, (time_ms, step)| {
            *alive += step;
            Some((*alive, time_ms))
        });
        let best = counts.max().filter(|(alive, _)| *alive > 0);
        let missed = lives.len() - best.map_or(0, |(alive, _)| alive.unsigned_abs());
        Self { time_ms: best.map(|(_, time_ms)| time_ms), missed }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn time_covers_the_most_documents_and_the_others_are_counted() {
        assert_eq!(Interim::of(&[]), Interim::default());
        let lives = [1..2, 2..9, 5..9, 7..7];
        assert_eq!(Interim::of(&lives), Interim { time_ms: Some(7), missed: 2 });
    }
}
