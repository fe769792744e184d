use super::{position::PAGE_RANGES_MAX, *};
use bytes::Bytes;
use millpond_bson::key::{self, Direction};
use millpond_metadata::catalog::{Collection, Namespace};
use millpond_query::KeyRange;
use millpond_resources::{Activity, Budget, Charge};
use millpond_runtime::{CoreId, NodeId};
use millpond_shard::{CommitTime, ReadConcern, Scanned};
use std::{rc::Rc, sync::Arc};

const ID: CursorId = CursorId(7);

/// Takes charges of `bytes` each until the budget refuses one.
fn exhaust(budget: &Rc<Budget>, user: &str, bytes: usize, last: Activity) -> Vec<Charge> {
    let next = || {
        let mut charge = budget.charge(&user.into());
        charge.resize(bytes, Activity::Running).and(charge.resize(bytes, last)).ok()?;
        Some(charge)
    };
    std::iter::from_fn(next).collect()
}

fn ann() -> Owner {
    Owner { user: "ann".into(), session: Some([1; 16]), namespace: "a.b".into() }
}

fn table_with_cursor() -> CursorTable {
    let cursor = Cursor::new(Input::Nothing, Budget::new(0).charge(&"ann".into()));
    let table = CursorTable::default();
    table.insert(ID, ann(), Box::new(cursor), 0, 100);
    table
}

#[test]
fn greedy_user_leaves_memory_for_small_queries_and_other_users() {
    let budget = Budget::new(64 << 20);
    let held = [
        exhaust(&budget, "ann", 2 << 20, Activity::Idle),
        exhaust(&budget, "ann", 64 << 10, Activity::Idle),
        exhaust(&budget, "ann", 64 << 10, Activity::Running),
        exhaust(&budget, "bob", 2 << 20, Activity::Idle),
    ];
    assert_eq!(held.each_ref().map(Vec::len), [24, 64, 64, 3]);
    drop(held);
    assert_eq!(budget.used(), 0);
}

#[test]
fn cursor_id_is_positive_and_names_its_core() {
    for (node, core, random) in [(4096, 0, 0), (4095, 1023, u64::MAX), (3, 2, 99)] {
        let id = CursorId::new(NodeId(node), CoreId(core), random);
        assert!(id.0 > 0 && id.is_of(NodeId(node)) && !id.is_of(NodeId(node + 1)));
        assert_eq!(id.core(), CoreId(core));
    }
}

#[test]
fn only_the_owner_continues_or_kills_a_cursor() {
    let table = table_with_cursor();
    let refusal = |owner| table.check_out(ID, &owner).err().map(|error| error.code.0);
    assert_eq!(refusal(Owner { user: "bob".into(), ..ann() }), Some(13));
    assert_eq!(refusal(Owner { namespace: "a.c".into(), ..ann() }), Some(13));
    assert_eq!(refusal(Owner { session: Some([2; 16]), ..ann() }), Some(50738));
    assert!(table.kill(ID, "bob").is_err());
    let running = table.check_out(ID, &ann()).expect("the refusals had no effect");
    assert_eq!(refusal(ann()), Some(143));
    drop(running);
    assert_eq!(refusal(ann()), Some(43), "a cancelled batch would leave a gap");
}

#[test]
fn cursor_expires_only_while_idle() {
    let table = table_with_cursor();
    let (cursor, in_use) = table.check_out(ID, &ann()).expect("it is open");
    table.expire(500);
    in_use.check_in(cursor, 500);
    table.expire(599);
    assert!(table.contains(ID));
    table.expire(600);
    assert!(!table.contains(ID));
}

#[test]
fn many_ranges_are_requested_once_each_at_the_time_of_the_first_page() {
    let namespace = Namespace::parse("a.b").expect("valid");
    let collection = Arc::new(Collection::new(namespace, [0; 16], Bytes::new(), None));
    let all: Vec<_> = (0..600).map(|n| KeyRange::point(key::encode(n))).collect();
    for direction in [Direction::Ascending, Direction::Descending] {
        let (shard, concern) =
            (millpond_shard::ShardId { topic_id: 1, number: 0 }, ReadConcern::Snapshot);
        let mut position =
            Position::new(Arc::clone(&collection), shard.into(), all.clone(), direction, concern);
        let mut pages = Vec::new();
        while !position.is_finished() {
            pages.push(position.next_page(1000).ranges);
            position
                .advance(&Scanned { time: CommitTime(pages.len() as u64), ..Scanned::default() });
            assert_eq!(position.next_page(1).concern, ReadConcern::At(CommitTime(1)));
        }
        if direction == Direction::Descending {
            pages.reverse();
        }
        assert_eq!(pages.len(), all.len().div_ceil(PAGE_RANGES_MAX));
        assert_eq!(pages.concat(), all);
    }
}

#[test]
fn admitted_queries_leave_the_reserve_and_wait_only_for_each_other() {
    let budget = Budget::new(16 << 20);
    let admit = || {
        let mut charge = budget.charge(&"ann".into());
        charge.try_admit(512 << 10).then_some(charge)
    };
    let mut admitted = Vec::from_iter(std::iter::from_fn(admit));
    assert_eq!(admitted.len(), 24);
    assert!(admitted[0].resize(600 << 10, Activity::Running).is_err());
    let allowance = admitted[0].allowance();
    admitted[0].overdraw(600 << 10).expect("a spill needs buffers");
    assert_eq!(admitted[0].allowance(), allowance);
    assert!(admitted[0].overdraw(1 << 30).is_err());
    admitted.iter_mut().for_each(|it| it.resize(512 << 10, Activity::Idle).expect("it fits"));
    assert!(admit().is_some(), "idle cursors may stay for minutes");
}
