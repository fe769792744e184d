//! Waits until the regions agree, and compares their state with what the clients saw.

use super::{
    documents::{find, ids_in},
    plan::{Content, SUBJECTS},
    records::{COMMITTED, SHARED_GROUP, address_of, fetch, group_of, id_in, parts_at},
    workload::{Attempted, History, Part, SimCore, Verdict},
    world::World,
};
use crate::{Outcome, wait::Wait};
use millpond_bson::{Document, doc};
use millpond_metadata::catalog::{
    CONFLICTS,
    regions::{Mode, RegionMap},
};
use millpond_regions::Regions;
use millpond_wire::messages::FetchOffsets;
use std::{
    collections::{BTreeMap, BTreeSet},
    fmt::Debug,
    time::Duration,
};

/// What the clients of one region can read.
#[derive(Default, PartialEq)]
pub(super) struct State {
    /// The id at each offset.
    records: BTreeMap<(Part, u64), u64>,
    ends: BTreeMap<Part, u64>,
    documents: BTreeMap<(&'static str, String), Document>,
    committed: BTreeMap<String, u64>,
}

/// The ids of writes, each with the `_id` that it is in; 0 for a record.
type Places = BTreeMap<(u32, u64), usize>;

impl State {
    async fn read(core: SimCore, regions: u8) -> Result<Self, String> {
        let mut state = Self::default();
        for part in parts_at(&core) {
            let mut from = 0;
            while state.ends.get(&part).is_none_or(|end| from < *end) {
                let page = fetch(&core.rt, address_of(&core), &[(part, from)]).await.pop();
                let page = page.ok_or("no response")?.map_err(|failure| failure.message)?;
                state.records.extend(page.records.iter().map(|(at, id)| ((part, *at), *id)));
                state.ends.insert(part, page.end);
                if page.next <= from && from < page.end {
                    return Err(format!("a read of {part:?} does not get past {from}"));
                }
                from = page.next;
            }
        }
        let collections = SUBJECTS.iter().filter(|it| it.content != Content::Records);
        for name in collections.map(|it| it.name).chain([CONFLICTS]) {
            let all = find(core.clone(), name, doc! {}).await.ok_or(name)?;
            let keyed = |it: Document| ((name, format!("{:?}", it.get("_id"))), it);
            state.documents.extend(all.into_iter().map(keyed));
        }
        for group in (0..regions).map(group_of).chain([SHARED_GROUP.into()]) {
            let request = FetchOffsets { group: group.clone(), partitions: Vec::new() };
            let offsets = core.fetch_offsets(request).await.map_err(|it| it.message)?.offsets;
            let found = offsets.into_iter().find(|it| it.topic == COMMITTED);
            state.committed.extend(found.map(|it| (group, it.offset)));
        }
        Ok(state)
    }

    fn compare(&self, other: &Self) -> Result<(), String> {
        compare(&self.ends, &other.ends)?;
        compare(&self.records, &other.records)?;
        compare(&self.documents, &other.documents)?;
        compare(&self.committed, &other.committed)
    }

    pub(super) fn collection(&self, name: &str) -> impl Iterator<Item = &Document> {
        self.documents.iter().filter(move |((of, _), _)| *of == name).map(|(_, document)| document)
    }

    /// Counts how often each write is in the result.
    pub(super) fn kept(&self) -> Places {
        let documents = self.documents.iter().filter(|((name, _), _)| *name != CONFLICTS);
        let in_documents = documents.flat_map(|(_, it)| {
            let key = it.get("_id").and_then(|id| id.as_i32()).unwrap_or(0) as u32;
            ids_in(it.view()).into_iter().map(move |id| (key, id))
        });
        let mut counts = Places::new();
        for place in self.records.values().map(|id| (0, *id)).chain(in_documents) {
            *counts.entry(place).or_default() += 1;
        }
        counts
    }

    /// Returns the writes that have lost a conflict. A rule can also discard the winner.
    pub(super) fn lost(&self, has_rule: bool) -> BTreeSet<(u32, u64)> {
        let mut lost = BTreeSet::new();
        for conflict in self.collection(CONFLICTS) {
            let field = |outer, inner| conflict.get(outer)?.as_document()?.get(inner);
            lost.extend(field("record", "key").map(|key| (0, id_in(key.as_binary().unwrap()))));
            let items = |name| {
                let all = conflict.get(name).and_then(|it| it.as_array()).into_iter().flatten();
                all.map(|it| it.as_document().unwrap())
            };
            for record in items("records") {
                lost.insert((0, id_in(record.get("key").unwrap().as_binary().unwrap())));
            }
            for change in items("changes") {
                let key = change.get("key").unwrap().as_i32().unwrap() as u32;
                let after = change.get("after").and_then(|it| it.as_document());
                lost.extend(after.into_iter().flat_map(ids_in).map(|id| (key, id)));
            }
            let is_ruled = has_rule && text(conflict, "kind") == "concurrent";
            for side in ["loser"].into_iter().chain(is_ruled.then_some("winner")) {
                if let Some(document) = field(side, "document").and_then(|it| it.as_document()) {
                    let key = conflict.get("key").unwrap().as_i32().unwrap() as u32;
                    lost.extend(ids_in(document).into_iter().map(|id| (key, id)));
                }
            }
        }
        lost
    }
}

fn text(document: &Document, name: &str) -> String {
    document.get(name).unwrap().as_str().unwrap().to_owned()
}

fn compare<K: Ord + Debug, V: PartialEq + Debug>(
    one: &BTreeMap<K, V>,
    other: &BTreeMap<K, V>,
) -> Result<(), String> {
    let differs = one.keys().chain(other.keys()).find(|key| one.get(key) != other.get(key));
    differs
        .map_or(Ok(()), |key| Err(format!("{key:?}: {:?} or {:?}", one.get(key), other.get(key))))
}

/// Returns the places in which a write should be.
pub(super) fn places_of(id: u64, write: &Attempted) -> Vec<(u32, u64)> {
    let is_record = write.subject.content == Content::Records;
    write.keys.iter().map(|key| (if is_record { 0 } else { *key }, id)).collect()
}

impl World {
    pub(super) fn state_of(&self, region: u8) -> State {
        self.in_region(region, "the state is read", |core| State::read(core, self.plan().regions))
    }

    /// Fails if a home is moving, or a region lacks a change of another.
    pub(super) fn check_idle(&self) -> Result<(), String> {
        self.unsettled().pop().map_or(Ok(()), Err)?;
        for region in 0..self.plan().regions {
            let status = async |core: SimCore| Regions::of(&core).status().await;
            for (name, it) in self.in_region(region, "the status is read", status).streams {
                if it.problem.is_some() || it.lag.values().any(|lag| lag.records > 0) {
                    return Err(format!("{name} in {region}: {it:?}"));
                }
            }
        }
        Ok(())
    }

    /// Waits until no region lacks a change of another, and all have the same state.
    pub(super) fn converge(&self) -> State {
        let regions = 0..self.plan().regions;
        self.until("the regions are equal", || {
            self.check_idle()?;
            let first = self.state_of(0);
            for region in regions.clone().skip(1) {
                let compared = first.compare(&self.state_of(region));
                compared.map_err(|what| format!("regions 0 and {region} differ in {what}"))?;
            }
            let (kept, lost) = (first.kept(), first.lost(false));
            let is_record_in_both = |place: &&(u32, u64)| {
                kept.contains_key(place) && first.records.values().any(|id| *id == place.1)
            };
            match lost.iter().find(is_record_in_both) {
                Some((_, id)) => Err(format!("record {id} is in its topic, and in a conflict")),
                None => Ok(first),
            }
        })
    }

    pub(super) fn check(&self) -> Outcome {
        // A request that has timed out may still be on its way.
        self.nodes.run_for(Duration::from_millis(500));
        let (state, history) = (self.converge(), self.workload.history.borrow());
        let map = self.map_in(0);
        self.check_writes(&state, &history);
        check_offsets(&state, &history, &map);
        let offsets = BTreeMap::from_iter(state.records.iter().map(|((_, at), id)| (id, at)));
        for (producer, ids) in &history.ordered {
            let kept = Vec::from_iter(ids.iter().filter_map(|id| offsets.get(id)));
            assert!(kept.is_sorted(), "the records of {producer:?} are at {kept:?}");
        }
        for document in state.collection("app.fields") {
            let sum = ids_in(document.view()).iter().sum::<u64>() as i64;
            assert_eq!(document.get("sum").unwrap().as_i64(), Some(sum), "{document:?}");
        }
        for (region, offset) in &history.committed {
            let found = state.committed.get(&group_of(*region));
            assert!(found >= Some(offset), "group {region} has {found:?}, not {offset}");
        }
        self.mark_coverage(&state, &map);
        (self.nodes.history.marks.borrow().clone(), self.nodes.sim.trace_hash())
    }

    fn check_writes(&self, state: &State, history: &History) {
        let (kept, lost) = (state.kept(), state.lost(self.plan().has_rule));
        for (id, write) in &history.writes {
            let subject = write.subject;
            let may_lose = match subject.mode {
                Mode::Home => self.workload.was_lost.get(),
                Mode::Active => subject.content == Content::Lists,
                Mode::Quorum => false,
            };
            for place in places_of(*id, write) {
                let (count, is_lost) = (*kept.get(&place).unwrap_or(&0), lost.contains(&place));
                let removal = history.removed.get(&place).copied().unwrap_or(Verdict::Refused);
                let holds = match (write.verdict, removal) {
                    _ if count > 1 => false,
                    (Verdict::Refused, _) => count == 0 && !is_lost,
                    (_, Verdict::Acknowledged(_)) => count == 0,
                    (Verdict::Unknown, _) | (_, Verdict::Unknown) => true,
                    (Verdict::Acknowledged(_), _) => count > 0 || is_lost && may_lose,
                };
                assert!(
                    holds,
                    "{place:?} is kept {count} times, in a conflict: {is_lost}, removal: \
                     {removal:?}; {write:?}"
                );
            }
        }
    }

    fn mark_coverage(&self, state: &State, map: &RegionMap) {
        let mark = |mark| self.nodes.history.mark(mark);
        for conflict in state.collection(CONFLICTS) {
            let is_concurrent = text(conflict, "kind") == "concurrent";
            assert!(is_concurrent || self.workload.was_lost.get(), "without a loss: {conflict:?}");
            mark(match conflict.get("record") {
                _ if is_concurrent => "concurrent changes",
                _ if text(conflict, "kind") == "transaction" => "unreplicated transactions",
                Some(_) => "unreplicated records",
                None => "unreplicated changes",
            });
        }
        let gaps = map.streams.values().flat_map(|it| it.gaps.values().flatten());
        gaps.for_each(|_| mark("failovers that skipped offsets"));
        if !self.workload.was_lost.get() && map.streams.values().any(|it| it.epoch > 1) {
            mark("runs with moves and no lost region");
        }
    }
}

/// Checks that each offset has one record for producers and consumers, and that consumers have
/// skipped none.
fn check_offsets(state: &State, history: &History, map: &RegionMap) {
    let acknowledged = history.writes.iter().filter_map(|(id, it)| {
        let number = map.streams[it.subject.name].fold(it.keys[0], it.region);
        Some((((it.subject.name, number), it.offset?), *id))
    });
    let (mut all, mut lost) = (state.records.clone(), state.lost(false));
    lost.retain(|(_, id)| history.transactional.contains(id));
    for (at, id) in acknowledged.chain(history.seen.clone()) {
        assert_eq!(*all.entry(at).or_insert(id), id, "two records at {at:?}");
        let (((topic, number), offset), is_kept) = (at, state.records.contains_key(&at));
        let mut gaps = map.streams[topic].gaps.get(&number).into_iter().flatten();
        // A transaction that the failover has aborted may have begun before the gap.
        let is_skipped = gaps.any(|gap| gap.contains(&offset)) || lost.contains(&(0, id));
        assert!(is_kept != is_skipped, "{at:?} is kept: {is_kept}");
    }
    for (region, consumed) in &history.consumers {
        for ((part, offset), id) in &state.records {
            let has_passed = consumed.next.get(part).is_some_and(|next| offset < next);
            let has_read = consumed.ids.contains(&(*offset, *id));
            assert!(has_read || !has_passed, "consumer {region} has missed {offset} of {part:?}");
        }
    }
}
