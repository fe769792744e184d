//! The clients of the bank. Each transfer adds its id to both accounts, so its fate can be traced.

use crate::regions::{
    documents::{caller_at, ids_in, namespace, read, update},
    workload::{Client, SimCore, Verdict},
};
use millpond_batch::{DecompressLimits, records};
use millpond_bson::{Document, doc};
use millpond_query::Code;
use millpond_router::DocumentError;
use millpond_runtime::{Nanos, Offset, Rt};
use millpond_shard::{ReadConcern, Write, transaction::Event};
use std::{
    cell::RefCell,
    collections::{BTreeMap, BTreeSet},
    rc::Rc,
};

pub(super) const ACCOUNTS: &str = "bank.accounts";
pub(super) const LEDGER: &str = "bank.ledger";
/// The projection: what each account has spent, and in which transfers.
pub(super) const SPENT: &str = "bank.spent";
pub(super) const ACCOUNT_COUNT: i32 = 6;
pub(super) const BALANCE: i64 = 100;

#[derive(Clone, Copy, Debug)]
pub(super) struct Transfer {
    pub(super) from: i32,
    pub(super) to: i32,
    pub(super) amount: i64,
    pub(super) region: u8,
    pub(super) sent: Nanos,
    pub(super) verdict: Verdict,
}

/// What the clients of all regions have observed.
#[derive(Default)]
pub(super) struct Books {
    pub(super) transfers: BTreeMap<u64, Transfer>,
    /// The transfers that a region has shown while it was a follower.
    pub(super) shown: BTreeSet<u64>,
}

impl Books {
    /// Returns the acknowledged transfers, each after the time of its acknowledgement.
    pub(super) fn acknowledged(&self) -> impl Iterator<Item = (Nanos, &Transfer)> {
        self.transfers.values().filter_map(|it| match it.verdict {
            Verdict::Acknowledged(at) => Some((at, it)),
            _ => None,
        })
    }

    /// Checks that accounts are the result of whole transfers, and returns the ids of those.
    pub(super) fn check_accounts(&self, accounts: &[Document]) -> BTreeSet<u64> {
        let ids = BTreeSet::from_iter(accounts.iter().flat_map(|it| ids_in(it.view())));
        assert_eq!(accounts.len(), ACCOUNT_COUNT as usize);
        for (number, account) in (0..).zip(accounts) {
            let change = |id: &u64| match self.transfers[id] {
                Transfer { from, amount, .. } if from == number => Some((*id, -amount)),
                Transfer { to, amount, .. } => (to == number).then_some((*id, amount)),
            };
            let (expected, changes): (Vec<_>, Vec<_>) = ids.iter().filter_map(change).unzip();
            assert_eq!(
                sorted(ids_in(account.view())),
                expected,
                "account {number} of {accounts:?}"
            );
            let balance = account.get("balance").unwrap().as_i64().unwrap();
            assert_eq!(balance, BALANCE + changes.iter().sum::<i64>(), "account {number}");
        }
        ids
    }

    /// Checks that the projection is the result of some events, and returns their ids.
    pub(super) fn check_projection(&self, rows: &[Document]) -> BTreeSet<u64> {
        for row in rows {
            let (ids, from) = (ids_in(row.view()), row.get("_id").unwrap().as_i32().unwrap());
            assert!(ids.iter().all(|id| self.transfers[id].from == from), "{row:?}");
            let sum = ids.iter().map(|id| self.transfers[id].amount).sum();
            assert_eq!(row.get("sum").unwrap().as_i64(), Some(sum), "{row:?}");
        }
        distinct(rows.iter().flat_map(|it| ids_in(it.view())).collect(), SPENT)
    }
}

fn sorted(mut ids: Vec<u64>) -> Vec<u64> {
    ids.sort_unstable();
    ids
}

pub(super) fn distinct(ids: Vec<u64>, place: &str) -> BTreeSet<u64> {
    let set = BTreeSet::from_iter(ids.iter().copied());
    assert_eq!(set.len(), ids.len(), "{place} has a transfer twice: {ids:?}");
    set
}

pub(super) fn id_of_event(value: &[u8]) -> u64 {
    serde_json::from_slice::<serde_json::Value>(value).unwrap()["id"].as_u64().unwrap()
}

/// Returns the ids of the events that a core's replicas show.
pub(super) async fn events(core: &SimCore) -> Option<Vec<u64>> {
    let mut all = Vec::new();
    for place in &core.route(LEDGER)?.partitions {
        let partition = place.here.clone()?;
        let mut left = Offset(0)..partition.state().ok()?.high_watermark;
        while !left.is_empty() {
            let read = partition.read_until(left.clone(), 1 << 20).await.ok()?;
            let found = read
                .batches
                .iter()
                .flat_map(|it| records(it, DecompressLimits::default()).unwrap());
            all.extend(found.map(|it| id_of_event(&it.unwrap().value.unwrap())));
            left.start = Some(read.next).filter(|next| *next > left.start)?;
        }
    }
    Some(all)
}

/// Returns the epoch of the accounts, if a core knows its region to be a follower.
fn following(core: &SimCore) -> Option<u32> {
    let (catalog, me) = (core.catalog.borrow(), core.this_region()?);
    let (map, stream) = (&catalog.regions().map, catalog.regions().map.streams.get(ACCOUNTS)?);
    (stream.author() != Some(me) && !map.is_voided(me, stream)).then_some(stream.epoch)
}

pub(super) struct Teller {
    pub(super) client: Client,
    pub(super) books: Rc<RefCell<Books>>,
}

impl Teller {
    pub(super) async fn transfer_often(self, session: u8) {
        self.client.repeat(None, async || self.transfer(session).await).await;
    }

    /// Transfers at a core that takes its region for the home, and sometimes at another.
    pub(super) async fn transfer(&self, session: u8) {
        let client = &self.client;
        let Some(core) = client.core_with(ACCOUNTS) else { return };
        if following(&core).is_some() && client.below(16) > 0 {
            return;
        }
        let [from, step, amount] =
            [ACCOUNT_COUNT, ACCOUNT_COUNT - 1, 9].map(|n| client.below(n as u64) as i32);
        let (to, amount) = ((from + 1 + step) % ACCOUNT_COUNT, i64::from(amount));
        let (id, region, sent) = (client.workload.marks.value(), client.region, client.rt.mono());
        let transfer = Transfer { from, to, amount, region, sent, verdict: Verdict::Unknown };
        self.books.borrow_mut().transfers.insert(id, transfer);
        let response = client.call(core, async move |core| {
            let caller = caller_at(&core, Some([2 * region + session; 16]));
            let (outside, number) =
                (core.documents(&caller).transactions(), caller.transaction_id(id)?);
            let step = outside.start_transaction(number, ReadConcern::Committed).ok()?;
            let (within, push) = (step.caller(&caller), doc! {"list": id as i64});
            let change = |(account, by): (i32, i64)| {
                update(doc! {"_id": account}, doc! {"$inc": {"balance": by}, "$push": &push}, false)
            };
            let statements = [(from, -amount), (to, amount)].map(change).into();
            let (documents, write) =
                (core.documents(&within), Write { statements, ..Write::default() });
            let written = documents.writes().write(&namespace(ACCOUNTS), write, false).await;
            written.ok().filter(|it| it.outcomes.iter().all(|it| it.error.is_none()))?;
            let value = format!(r#"{{"id":{id},"from":{from},"amount":{amount}}}"#);
            let event = Event {
                key: Some(from.to_string().into()),
                value: Some(value.into()),
                headers: Vec::new(),
            };
            let ledger = documents.transactions().destination(LEDGER).await.ok()?;
            documents.transactions().add_event(ledger, None, event).ok()?;
            Some(outside.commit_transaction(number, step.succeed()).await)
        });
        let verdict = match response.await {
            Some(Some(Ok(_))) => {
                client.mark("transfers");
                client.acknowledged()
            }
            Some(None) => Verdict::Refused,
            Some(Some(Err(DocumentError::Failed(it)))) if it.code == Code::NO_SUCH_TRANSACTION => {
                Verdict::Refused
            }
            _ => Verdict::Unknown,
        };
        self.books.borrow_mut().transfers.insert(id, Transfer { verdict, ..transfer });
    }

    pub(super) async fn audit_often(self) {
        self.client.repeat(None, async || _ = self.audit().await).await;
    }

    /// Reads the ledger, the projection and the accounts, in this order.
    async fn audit(&self) -> Option<()> {
        let response = self.client.call(self.client.core_with(ACCOUNTS)?, async |core| {
            let (before, events) = (following(&core), events(&core).await?);
            let rows = read(core.clone(), SPENT, doc! {}, ReadConcern::Snapshot).await?;
            let accounts = read(core.clone(), ACCOUNTS, doc! {}, ReadConcern::Snapshot).await?;
            core.documents(&caller_at(&core, None)).metadata().catch_up().await.ok()?;
            Some((events, rows, accounts, before.is_some() && before == following(&core)))
        });
        let (events, rows, accounts, is_follower) = response.await??;
        let books = &mut *self.books.borrow_mut();
        let (events, projected) = (distinct(events, LEDGER), books.check_projection(&rows));
        let kept = books.check_accounts(&accounts);
        if is_follower {
            self.client.mark("audits of followers");
            assert!(events.is_subset(&kept), "the events {events:?} are ahead of {kept:?}");
            assert!(
                projected.is_subset(&kept),
                "the projection {projected:?} is ahead of {kept:?}"
            );
            books.shown.extend(kept);
        }
        Some(())
    }
}
