use super::*;
use crate::entry::EntryKind;
use bytes::Bytes;
use millpond_runtime::Term;
use proptest::prelude::*;

const PAYLOAD: usize = 50;

fn location(file_seq: u64) -> Location {
    Location { file_seq, len: PAYLOAD as u32, ..Location::default() }
}

fn start_of(file_seq: u64) -> JournalPosition {
    JournalPosition { file_seq, position: 0 }
}

fn push(groups: &mut Groups, id: u64, file: u64) {
    let _ = groups.push(GroupId(id), |g| {
        let (index, base_offset) = (g.last_index.next(), g.end_offset);
        (g.last_index, g.end_offset) = (index, base_offset.plus(1));
        g.tail.push(TailEntry {
            index,
            term: Term(1),
            kind: EntryKind::Batch,
            base_offset,
            next_offset: g.end_offset,
            max_timestamp: 0,
            arrived_ms: 0,
            location: location(file),
            payload: Some(Bytes::from(vec![0; PAYLOAD])),
        });
    });
}

/// Returns groups that defer the flush of the entries of `push`.
fn deferring() -> Groups {
    let config = LogConfig { deferred_entry_bytes_min: PAYLOAD, ..LogConfig::default() };
    Groups::new(BTreeMap::new(), &config, 0)
}

#[test]
fn deferred_groups_spill_in_turns_what_is_durable_and_written() {
    let mut groups = deferring();
    let compacted = GroupConfig { compact: true, ..GroupConfig::default() };
    for (id, config) in [(1, GroupConfig::default()), (2, GroupConfig::default()), (3, compacted)] {
        groups.insert(Group::new(GroupId(id), config));
        [1, 1, 2].into_iter().for_each(|file| push(&mut groups, id, file));
        sync(&mut groups, id, 1);
        push(&mut groups, id, 2);
    }
    assert_eq!((groups.next_ready(), groups.next_ready()), (Some(GroupId(3)), None));
    let mut spill = |file_seq| -> Vec<_> {
        std::iter::from_fn(|| groups.spill_next(start_of(file_seq)))
            .map(|(id, to)| (id.0, to.0))
            .collect()
    };
    assert_eq!(spill(2), [(1, 1), (2, 1), (1, 2), (2, 2)]);
    assert_eq!(spill(3), [(1, 3), (2, 3)], "the last entries are not synced");
    assert_eq!(groups.usage().spilled, 6 * PAYLOAD);
    groups.check();
}

fn sync(groups: &mut Groups, id: u64, threshold_bytes: usize) {
    if let Some((index, end)) = groups.get(GroupId(id)).map(|g| (g.last_index, g.end_offset)) {
        groups.synced(&Touched { group: GroupId(id), index, end, incarnation: 0 }, threshold_bytes);
    }
}

#[test]
fn unflushed_entries_pin_their_journal_file() {
    let mut groups = Groups::default();
    groups.insert(Group::new(GroupId(1), GroupConfig::default()));
    groups.insert(Group::new(GroupId(2), GroupConfig::default()));
    push(&mut groups, 1, 1);
    push(&mut groups, 2, 1);
    push(&mut groups, 1, 2);
    assert_eq!(groups.needed_file(), Some(1));
    groups.release(GroupId(1), Index(1), Offset(0));
    assert_eq!(groups.by_oldest_file().collect::<Vec<_>>(), [(1, GroupId(2)), (2, GroupId(1))]);
    groups.remove(GroupId(2));
    assert_eq!(
        groups.needed_file(),
        Some(1),
        "until the drop is synced, a crash would bring the group back"
    );
    groups.forget(GroupId(2));
    assert_eq!(groups.needed_file(), Some(2));
}

#[test]
fn a_group_is_ready_once_and_again_when_it_has_more() {
    let mut groups = Groups::default();
    groups.insert(Group::new(GroupId(1), GroupConfig::default()));
    push(&mut groups, 1, 1);
    sync(&mut groups, 1, 300);
    assert!(!groups.has_ready(), "too little");
    push(&mut groups, 1, 1);
    sync(&mut groups, 1, 300);
    sync(&mut groups, 1, 300);
    assert_eq!((groups.next_ready(), groups.next_ready()), (Some(GroupId(1)), None));
    sync(&mut groups, 1, 300);
    assert_eq!(groups.next_ready(), Some(GroupId(1)));
}

#[test]
fn largest_orders_groups_by_flushable_bytes() {
    let mut groups = Groups::default();
    let sizes = [(1, 1), (2, 4), (3, 2), (4, 6), (5, 9)];
    for (id, entries) in sizes {
        groups.insert(Group::new(GroupId(id), GroupConfig::default()));
        (0..entries).for_each(|_| push(&mut groups, id, 1));
        if id != 4 {
            sync(&mut groups, id, 1 << 30);
        }
    }
    groups.insert(Group::new(GroupId(6), GroupConfig::default()));
    let largest =
        |groups: &Groups, n| groups.largest(n).iter().map(|group| group.0).collect::<Vec<_>>();
    assert_eq!(largest(&groups, 3), [5, 2, 3], "unsynced entries cannot be flushed");
    assert_eq!(largest(&groups, 10), [5, 2, 3, 1]);
    assert_eq!(largest(&groups, 0), [0_u64; 0]);
    // Flushed, but the frame is not yet synced: the entries still use memory, and another flush
    // would free little.
    groups.get_mut(GroupId(5)).expect("it is there").flushed.index = Index(8);
    assert_eq!(largest(&groups, 10), [2, 3, 1]);
    groups.release(GroupId(5), Index(8), Offset(0));
    assert_eq!(largest(&groups, 10), [2, 3, 1, 5]);
}

#[test]
fn only_synced_entries_are_flushed() {
    let mut groups = Groups::default();
    groups.insert(Group::new(GroupId(1), GroupConfig::default()));
    push(&mut groups, 1, 1);
    sync(&mut groups, 1, 1);
    push(&mut groups, 1, 1);
    let indexes: Vec<u64> =
        groups.flushable(GroupId(1), Index(u64::MAX), 10_000).iter().map(|e| e.index.0).collect();
    assert_eq!(indexes, [1]);
}

#[derive(Clone, Debug)]
enum Op {
    Push(u64),
    Sync(u64),
    Release(u64, u64),
    Trim(u64, u64),
    Evict(usize),
    Spill,
    Compact(u64, bool),
    Remove(u64),
    Roll,
}

fn op() -> impl Strategy<Value = Op> {
    let id = 1u64..4;
    prop_oneof![
        4 => id.clone().prop_map(Op::Push),
        2 => id.clone().prop_map(Op::Sync),
        2 => (id.clone(), 0u64..20).prop_map(|(g, i)| Op::Release(g, i)),
        1 => (id.clone(), 0u64..20).prop_map(|(g, o)| Op::Trim(g, o)),
        1 => (0usize..2000).prop_map(Op::Evict),
        2 => Just(Op::Spill),
        1 => (id.clone(), any::<bool>()).prop_map(|(g, on)| Op::Compact(g, on)),
        1 => id.prop_map(Op::Remove),
        1 => Just(Op::Roll),
    ]
}

proptest! {
    #[test]
    fn accounting_stays_consistent(ops in proptest::collection::vec(op(), 0..80)) {
        let mut groups = deferring();
        let mut file = 1;
        for op in ops {
            match op {
                Op::Push(id) => {
                    if groups.get(GroupId(id)).is_none() {
                        groups.forget(GroupId(id));
                        groups.insert(Group::new(GroupId(id), GroupConfig::default()));
                    }
                    push(&mut groups, id, file);
                }
                Op::Sync(id) => sync(&mut groups, id, 500),
                Op::Release(id, index) => {
                    let last = groups.get(GroupId(id)).map_or(0, |g| g.last_index.0);
                    groups.release(GroupId(id), Index(index.min(last)), Offset(0));
                }
                Op::Trim(id, start) => groups.trim(GroupId(id), Offset(start)),
                Op::Evict(bytes) => {
                    groups.evict_to(bytes);
                    prop_assert!(groups.usage().cached <= bytes);
                }
                Op::Remove(id) => {
                    groups.remove(GroupId(id));
                    groups.forget(GroupId(id));
                }
                Op::Spill => _ = groups.spill_next(start_of(file + 1)),
                Op::Compact(id, compact) => {
                    groups.alter(GroupId(id), GroupConfig { compact, ..GroupConfig::default() });
                }
                Op::Roll => file += 1,
            }
            groups.check();
        }
    }
}

#[test]
fn truncated_entries_pin_their_file_until_synced() {
    let mut groups = Groups::default();
    let replica = Some(Box::new(crate::replica::Replica::new(Bytes::new())));
    groups.insert(Group { replica, ..Group::new(GroupId(1), GroupConfig::default()) });
    for file in [3, 4] {
        groups.push(GroupId(1), |g| {
            g.push(Term(1), Bytes::from(vec![0; PAYLOAD]), None, location(file), 0)
        });
    }
    let gone = groups
        .get(GroupId(1))
        .and_then(|g| g.replica.as_ref()?.truncation(Index(0)))
        .expect("nothing is committed");
    let file = groups.get(GroupId(1)).and_then(|g| g.tail.needed_file());
    groups.truncate(GroupId(1), &gone, file.expect("nothing is flushed"));
    groups.check();
    assert_eq!(
        (file, groups.needed_file(), groups.usage().unflushed_memory()),
        (Some(3), Some(3), 0),
        "a crash now would bring them back"
    );
    groups.unpin(3);
    assert_eq!(groups.needed_file(), None);
}

#[test]
fn flush_thresholds_are_staggered() {
    let bytes: usize = 4 << 20;
    let of = |node, id, flushed| flush_threshold(node, GroupId(id), Index(flushed), bytes);
    let all: Vec<usize> =
        (0..16).flat_map(|id| [0, 1000, 2000].map(|flushed| of(1, id, flushed))).collect();
    assert!(all.iter().all(|one| (bytes / 2..=bytes).contains(one)), "{all:?}");
    for eighth in 4..8 {
        let within = all
            .iter()
            .filter(|one| (bytes / 8 * eighth..bytes / 8 * (eighth + 1)).contains(*one))
            .count();
        assert!(
            within >= all.len() / 8,
            "{within} of {} lie in eighth {eighth}: {all:?}",
            all.len()
        );
    }
    let near = |id: u64, (a, b): (u64, u64)| of(a, id, 0).abs_diff(of(b, id, 0)) < bytes / 32;
    let together = (0..100)
        .flat_map(|id| [(1, 2), (2, 3), (1, 3)].map(|pair| near(id, pair)))
        .filter(|near| *near)
        .count();
    assert!(together < 60, "replicas of one group are flushed at once, {together} pairs of 300");
}

#[test]
fn producer_state_is_bounded_by_expiring_idle_producers() {
    use millpond_batch::{Builder, Compression, Producer};
    let mut groups = Groups::default();
    groups.insert(Group::new(GroupId(1), GroupConfig::default()));
    let group = groups.get_mut(GroupId(1)).expect("just inserted");
    for id in 0..100 {
        let mut builder = Builder::new(Compression::None, 128);
        let headers: [(&[u8], Option<&[u8]>); 0] = [];
        builder.append(0, None, Some(b"v"), &headers);
        let batch =
            builder.build(Some(Producer { id, epoch: 0, base_sequence: 0 })).expect("no codec");
        let header = millpond_batch::check(&batch).expect("just built");
        group.producers.record(&header, None, Offset(id as u64), id * 60_000);
    }
    let now_ms = 100 * 60_000;
    groups.bound_producers(now_ms, 100 * PRODUCER_BYTES);
    assert_eq!(groups.get(GroupId(1)).map(|g| g.producers.len()), Some(100));
    groups.bound_producers(now_ms, 50 * PRODUCER_BYTES);
    let group = groups.get(GroupId(1)).expect("inserted above");
    assert!((1..=50).contains(&group.producers.len()), "{} are left", group.producers.len());
}
