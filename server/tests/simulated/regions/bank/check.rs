//! Waits until the regions agree, and compares their state with what the clients saw.

use super::{
    Bank, FIGURES, PARTITIONS,
    clients::{ACCOUNTS, LEDGER, SPENT, distinct, events, id_of_event},
};
use crate::{
    history::TOPIC,
    kafka_transactions::{self, IDS, Ledger},
    regions::{
        documents::{find, ids_in},
        records::id_in,
        workload::{SimCore, Verdict},
    },
    wait::Wait,
};
use millpond_bson::{Document, DocumentRef, doc};
use millpond_metadata::catalog::{CONFLICTS, regions::Mode};
use millpond_runtime::Nanos;
use millpond_wire::messages::FetchOffsets;
use std::collections::BTreeSet;

/// A home that is cut off acknowledges nothing after this time.
const LEASE_NS: Nanos = 2_300_000_000;

/// What the clients of one region can read.
#[derive(Debug, PartialEq)]
struct State {
    accounts: Vec<Document>,
    rows: Vec<Document>,
    conflicts: Vec<Document>,
    events: Vec<u64>,
}

impl State {
    async fn read(core: SimCore) -> Result<Self, &'static str> {
        let all = async |name| find(core.clone(), name, doc! {}).await.ok_or(name);
        let (accounts, rows, conflicts) =
            (all(ACCOUNTS).await?, all(SPENT).await?, all(CONFLICTS).await?);
        Ok(Self { accounts, rows, conflicts, events: events(&core).await.ok_or(LEDGER)? })
    }

    /// Returns the conflicts that name a topic.
    fn conflicts_in<'a>(&'a self, topic: &'a str) -> impl Iterator<Item = &'a Document> {
        self.conflicts.iter().filter(move |it| {
            it.get("topics")
                .unwrap()
                .as_array()
                .unwrap()
                .into_iter()
                .any(|it| it.as_str() == Some(topic))
        })
    }
}

fn items<'a>(conflict: &'a Document, name: &str) -> Vec<DocumentRef<'a>> {
    let all = conflict.get(name).unwrap().as_array().unwrap();
    all.into_iter().map(|it| it.as_document().unwrap()).collect()
}

/// Checks that a conflict has both changes and the event of one transfer, and returns its id.
fn transfer_in(conflict: &Document) -> u64 {
    let (changes, records) = (items(conflict, "changes"), items(conflict, "records"));
    assert_eq!((changes.len(), records.len()), (2, 1), "{conflict:?}");
    let id = id_of_event(records[0].get("value").unwrap().as_binary().unwrap());
    for change in changes {
        let ids = |side| ids_in(change.get(side).unwrap().as_document().unwrap());
        assert_eq!([ids("before"), vec![id]].concat(), ids("after"), "{conflict:?}");
    }
    id
}

impl Bank {
    fn converge(&self) -> State {
        let world = &self.world;
        world.until("the regions are equal", || {
            world.check_idle()?;
            let [first, others @ ..] =
                [0, 1, 2].map(|it| world.in_region(it, "it is read", State::read));
            let books = self.books.borrow();
            let (kept, projected) =
                (books.check_accounts(&first.accounts), books.check_projection(&first.rows));
            let events = distinct(first.events.clone(), LEDGER);
            match others.iter().find(|other| **other != first) {
                Some(other) => Err(format!("{first:?} or {other:?}")),
                None if kept != events || kept != projected => {
                    Err(format!("accounts {kept:?}, events {events:?}, projection {projected:?}"))
                }
                None => Ok(first),
            }
        })
    }

    pub(super) fn check(&self) {
        let (state, books) = (self.converge(), self.books.borrow());
        let kept = books.check_accounts(&state.accounts);
        let lost = distinct(state.conflicts_in(ACCOUNTS).map(transfer_in).collect(), CONFLICTS);
        assert_eq!(
            lost.len() + state.conflicts_in(TOPIC).count(),
            state.conflicts.len(),
            "{state:?}"
        );
        for (id, transfer) in &books.transfers {
            let (is_kept, is_lost) = (kept.contains(id), lost.contains(id));
            let holds = match transfer.verdict {
                _ if is_kept && is_lost || books.shown.contains(id) && !is_kept => false,
                Verdict::Refused => !is_kept && !is_lost,
                Verdict::Unknown => true,
                Verdict::Acknowledged(_) => is_kept || is_lost && self.mode == Mode::Home,
            };
            assert!(
                holds,
                "transfer {id} is kept: {is_kept}, in a conflict: {is_lost}; {transfer:?}"
            );
        }
        lost.iter().for_each(|_| self.world.nodes.history.mark("transfers in conflicts"));
        self.producers.iter().for_each(|it| self.check_producers(&it.borrow(), &state));
        self.note_figures(&lost);
    }

    fn check_producers(&self, Ledger { commits, .. }: &Ledger, state: &State) {
        let world = &self.world;
        let value_in = |conflict: &Document| {
            let records = items(conflict, "records");
            let keys = Vec::from_iter(
                records.iter().map(|it| id_in(it.get("key").unwrap().as_binary().unwrap())),
            );
            assert_eq!(keys, [keys[0]; PARTITIONS as usize], "{conflict:?}");
            world.nodes.history.mark("producers' transactions in conflicts");
            keys[0]
        };
        let lost = distinct(state.conflicts_in(TOPIC).map(value_in).collect(), CONFLICTS);
        let all = [0, 1, 2].map(|it| {
            kafka_transactions::read_all(&world.nodes, PARTITIONS, &world.addresses_of(it))
        });
        let (values, kept) = (&all[0][0], distinct(all[0][0].clone(), TOPIC));
        assert!(all.iter().all(|it| *it == all[0]), "the regions differ: {all:?}");
        assert!(
            all[0].iter().all(|it| distinct(it.clone(), TOPIC) == kept),
            "the partitions differ: {all:?}"
        );
        assert!(
            kept.is_disjoint(&lost) && kept.union(&lost).all(|it| commits.contains_key(it)),
            "{kept:?}, {lost:?}"
        );
        for (value, _) in commits.iter().filter(|(_, it)| it.acknowledged_ms.is_some()) {
            assert!(
                kept.contains(value) || lost.contains(value) && self.mode == Mode::Home,
                "{value} is lost"
            );
        }
        for (group, region) in IDS.into_iter().flat_map(|id| [0, 1, 2].map(|region| (id, region))) {
            let last = values.iter().rfind(|value| commits[value].id == group).copied();
            world.in_region(
                region,
                "the offset is that of the last transaction",
                |core| async move {
                    let request = FetchOffsets { group: group.into(), partitions: Vec::new() };
                    let offsets =
                        core.fetch_offsets(request).await.map_err(|it| it.message)?.offsets;
                    let found = offsets.first().map(|it| it.offset);
                    (found == last)
                        .then_some(())
                        .ok_or(format!("{group} in {region}: {found:?}, not {last:?}"))
                },
            );
        }
    }

    /// Notes the time without writes and the span of the conflicts, for each outage that has moved
    /// the home.
    fn note_figures(&self, lost: &BTreeSet<u64>) {
        let (books, mut figures) = (self.books.borrow(), FIGURES.lock().unwrap());
        for (number, &(began, region, is_running)) in self.outages.iter().enumerate() {
            let later = books.acknowledged().filter(|(at, it)| {
                it.sent > began && (it.region != region || *at > began + LEASE_NS)
            });
            let next = self.outages.get(number + 1).map_or(Nanos::MAX, |it| it.0);
            let first = later
                .min_by_key(|(at, _)| *at)
                .filter(|(at, it)| it.region != region && (began + LEASE_NS..next).contains(at));
            let Some((resumed, _)) = first else { continue };
            self.world.nodes.history.mark("failovers");
            let name = ["until writes work", "until writes work, second failover"][number.min(1)];
            figures.push((name, (resumed - began) / 1_000_000));
            let conflicts = lost.iter().map(|id| books.transfers[id]);
            let times =
                conflicts.filter(|it| it.region == region && it.sent < resumed).map(|it| it.sent);
            let span = times.clone().max().map_or(0, |last| last.max(began) - times.min().unwrap());
            let name =
                if is_running { "span of conflicts, home cut off" } else { "span of conflicts" };
            figures.extend((self.mode == Mode::Home).then_some((name, span / 1_000_000)));
        }
    }
}
