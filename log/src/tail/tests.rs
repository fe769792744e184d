use super::*;

fn entry(index: u64, base: u64, count: u64, file_seq: u64) -> TailEntry {
    TailEntry {
        index: Index(index),
        term: Term(1),
        kind: EntryKind::Batch,
        base_offset: Offset(base),
        next_offset: Offset(base + count),
        max_timestamp: index as i64 * 10,
        arrived_ms: 0,
        location: Location { file_seq, len: 100, ..Location::default() },
        payload: Some(Bytes::from(vec![index as u8; 100])),
    }
}

/// Entries 1 to 6, two records each, two to a journal file.
fn six() -> Tail {
    let mut tail = Tail::default();
    for i in 1..=6 {
        tail.push(entry(i, (i - 1) * 2, 2, i.div_ceil(2)));
    }
    tail
}

const COST: usize = 100 + ENTRY_OVERHEAD_BYTES;

/// Returns the bytes of cached and of unflushed entries, in entries.
fn sizes(tail: &Tail) -> (usize, usize) {
    tail.check();
    (tail.cached_bytes() / COST, tail.unflushed_bytes() / COST)
}

#[test]
fn released_entries_stay_readable_until_they_are_evicted() {
    let mut tail = six();
    assert_eq!(tail.needed_file(), Some(1));
    tail.release(Index(3));
    assert_eq!((sizes(&tail), tail.needed_file()), ((3, 3), Some(2)));
    assert_eq!(tail.first_offset(), Some(Offset(0)));
    tail.evict(Index(2));
    assert_eq!((sizes(&tail), tail.first_offset()), ((1, 3), Some(Offset(4))));
    tail.evict(Index(6));
    assert_eq!(sizes(&tail), (0, 3), "only flushed entries are evicted");
}

#[test]
fn trim_removes_whole_entries_flushed_or_not() {
    let mut tail = six();
    tail.release(Index(1));
    tail.trim(Offset(5), Index(6));
    assert_eq!((sizes(&tail), tail.first_offset()), ((0, 4), Some(Offset(4))));
}

#[test]
fn spilled_entries_keep_their_index_until_they_are_flushed() {
    let mut tail = six();
    tail.release(Index(1));
    assert_eq!(tail.spill(150, |_| false), None);
    assert_eq!(sizes(&tail), (1, 5), "the cache stays if nothing is spilled");
    assert_eq!(tail.spill(150, |_| true), Some(Index(3)));
    assert_eq!(tail.spill(usize::MAX, |e| e.index <= Index(4)), Some(Index(4)));
    assert_eq!((sizes(&tail), tail.spilled_bytes()), ((0, 5), 300));
    assert_eq!((tail.needed_file(), tail.first_in_memory()), (Some(1), Some(Index(5))));
    assert_eq!(tail.read(Offset(7), Offset(12), 1000), None);
    let spilled =
        |from| -> Vec<u64> { tail.spilled_from(Index(from), 1000).map(|e| e.index.0).collect() };
    assert_eq!([1, 3, 5].map(spilled), [vec![], vec![3, 4], vec![]]);
    tail.release(Index(5));
    assert_eq!((sizes(&tail), tail.spilled()), ((1, 1), 0));
}

#[test]
fn a_read_gives_whole_batches_within_limits_and_one_at_least() {
    let tail = six();
    let next = |from, end, bytes| {
        tail.read(Offset(from), Offset(end), bytes).map(|out| (out.batches.len(), out.next.0))
    };
    assert_eq!(next(0, 12, 1), Some((1, 2)));
    assert_eq!(next(1, 12, 250), Some((2, 4)), "the first batch begins before the offset");
    assert_eq!(next(3, 4, 10_000), Some((1, 4)), "the end is not passed");
    let mut tail = tail;
    tail.release(Index(6));
    tail.evict(Index(2));
    assert_eq!(tail.read(Offset(3), Offset(12), 10_000), None, "memory begins later");
}

#[test]
fn find_time_returns_the_first_candidate_batch() {
    let tail = six();
    let at = |from, end, ms| tail.find_time(Offset(from), Offset(end), ms).map(|e| e.next_offset.0);
    assert_eq!(at(0, 12, 25), Some(6));
    assert_eq!(at(8, 12, 25), Some(10));
    assert_eq!(at(0, 4, 25), None);
}

#[test]
fn range_is_bounded_and_returns_at_least_one_entry() {
    let tail = six();
    let indexes = |after, upto, bytes| {
        tail.range(Index(after), Index(upto), bytes).map(|e| e.index.0).collect::<Vec<_>>()
    };
    assert_eq!(indexes(0, 6, 1), [1]);
    assert_eq!(indexes(2, 4, 10_000), [3, 4]);
    assert_eq!(indexes(1, 6, 300), [2, 3, 4]);
}
