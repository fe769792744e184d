//! The parsed stages of a core's recent scans, so that a scan of many pages parses them once.
//!
//! The key is the text of the stages, which comes with each request. So a request never depends on
//! the cache, and any replica can serve the next page.

use millpond_query::pipeline::{ShardPipeline, ShardStages};
use std::collections::VecDeque;

/// Bounds of the cache. Beyond either, the entry that was used longest ago is dropped.
const ENTRIES_MAX: usize = 32;
const BYTES_MAX: usize = 1 << 20;

/// Parsed stages that no request is using.
#[derive(Debug, Default)]
pub struct StageCache {
    /// The most recent is the last.
    entries: VecDeque<(ShardStages, ShardPipeline)>,
    bytes: usize,
}

impl StageCache {
    /// Removes the parsed form of `stages`, and returns it with its key.
    pub fn take(&mut self, stages: &ShardStages) -> Option<(ShardStages, ShardPipeline)> {
        self.remove(self.entries.iter().rposition(|(key, _)| key == stages)?)
    }

    /// Keeps stages that have completed a page. The key must not share the buffer of a request.
    pub fn put(&mut self, key: ShardStages, parsed: ShardPipeline) {
        let bytes = bytes_of(&key, &parsed);
        let Some(parsed) = parsed.restart().filter(|_| bytes <= BYTES_MAX) else { return };
        self.entries.push_back((key, parsed));
        self.bytes += bytes;
        while self.entries.len() > ENTRIES_MAX || self.bytes > BYTES_MAX {
            self.remove(0);
        }
    }

    fn remove(&mut self, index: usize) -> Option<(ShardStages, ShardPipeline)> {
        let (key, parsed) = self.entries.remove(index)?;
        self.bytes -= bytes_of(&key, &parsed);
        Some((key, parsed))
    }
}

/// The parsed form has a copy of the text.
fn bytes_of(key: &ShardStages, parsed: &ShardPipeline) -> usize {
    2 * key.byte_len() + parsed.context().reserved_bytes()
}

#[cfg(test)]
mod tests {
    use super::*;
    use millpond_bson::{Document, doc};
    use millpond_query::Effort;

    fn put(cache: &mut StageCache, stage: Document) -> ShardStages {
        let key = ShardStages { stages: vec![stage], ..ShardStages::default() };
        cache.put(key.clone(), ShardPipeline::parse(&key, Effort::Full).expect("it is valid"));
        key
    }

    #[test]
    fn oldest_entries_leave_at_either_bound() {
        for (text_bytes, kept) in [(1, ENTRIES_MAX), (BYTES_MAX / 5, 2)] {
            let (mut cache, text) = (StageCache::default(), "x".repeat(text_bytes));
            let filter = |n: i32| doc! { "$match": { "n": n, "$comment": &text } };
            let keys = Vec::from_iter((0..40).map(|n| put(&mut cache, filter(n))));
            let found = Vec::from_iter(keys.iter().map(|key| cache.take(key).is_some()));
            assert_eq!(found, [vec![false; 40 - kept], vec![true; kept]].concat());
            assert_eq!(cache.bytes, 0);
        }
    }

    #[test]
    fn entry_serves_only_equal_stages_that_can_run_again() {
        let mut cache = StageCache::default();
        let key = put(&mut cache, doc! { "$match": { "n": 1 } });
        let as_double = vec![doc! { "$match": { "n": 1.0 } }];
        assert!(cache.take(&ShardStages { stages: as_double, ..key.clone() }).is_none());
        assert!(cache.take(&ShardStages { now_ms: 1, ..key.clone() }).is_none());
        assert!(cache.take(&key).is_some());
        let skip = put(&mut cache, doc! { "$skip": 1 });
        assert!(cache.take(&skip).is_none());
    }
}
