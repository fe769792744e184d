//! What the clients saw, and its check against the final accounts and the ledger.

use millpond_bson::Document;
use millpond_shard::CommitTime;
use std::collections::{BTreeMap, BTreeSet};

pub(super) const ACCOUNTS: usize = 6;
pub(super) const BALANCE: i64 = 100;

/// A version of an account.
#[derive(Clone, Debug, PartialEq)]
pub(super) struct Account {
    pub(super) number: usize,
    pub(super) balance: i64,
    /// The ids of its transfers, in order.
    pub(super) list: Vec<u64>,
}

impl Account {
    pub(super) fn of(document: &Document) -> Self {
        let field = |name| document.get(name).unwrap();
        let list = field("list").as_array().unwrap().iter().map(|id| id.as_i64().unwrap() as u64);
        let (number, balance) =
            (field("_id").as_i64().unwrap(), field("balance").as_i64().unwrap());
        Self { number: number as usize, balance, list: list.collect() }
    }
}

/// What a client was told of a commit.
#[derive(Clone, Copy, Debug, PartialEq)]
pub(super) enum Verdict {
    Committed(CommitTime),
    Aborted,
    Unknown,
}

#[derive(Clone, Copy, Debug)]
pub(super) struct Transfer {
    pub(super) from: usize,
    pub(super) to: usize,
    pub(super) amount: i64,
    pub(super) has_event: bool,
    pub(super) verdict: Verdict,
}

/// The accounts that one transaction or one snapshot has read, before any write of its own.
#[derive(Clone, Debug)]
pub(super) struct Read {
    pub(super) id: u64,
    pub(super) time: CommitTime,
    pub(super) accounts: Vec<Account>,
}

#[derive(Default)]
pub(super) struct History {
    pub(super) transfers: BTreeMap<u64, Transfer>,
    pub(super) reads: Vec<Read>,
    /// The events of the change stream, each with its time.
    pub(super) watched: Vec<(CommitTime, Account)>,
}

type Edges = BTreeSet<(u64, u64)>;

impl History {
    /// Checks all observations. `ledger` has the ids of the events, in order within each partition.
    pub(super) fn check(&self, accounts: &[Account], ledger: &[u64]) {
        let committed: BTreeSet<u64> = accounts.iter().flat_map(|it| it.list.clone()).collect();
        for (id, transfer) in &self.transfers {
            let has_committed = committed.contains(id);
            let count = |list: &[u64]| list.iter().filter(|other| *other == id).count();
            let counts = [transfer.from, transfer.to].map(|it| count(&accounts[it].list));
            assert_eq!(counts, [usize::from(has_committed); 2], "transfer {id} in its accounts");
            let events = usize::from(has_committed && transfer.has_event);
            assert_eq!(count(ledger), events, "events of transfer {id}: {transfer:?}");
            let expected = matches!(transfer.verdict, Verdict::Committed(_));
            let is_unknown = transfer.verdict == Verdict::Unknown;
            assert!(is_unknown || has_committed == expected, "transfer {id}: {transfer:?}");
        }
        for account in accounts {
            self.check_version(account, accounts);
            // The key of an event is the account that pays.
            let is_paid = |id: &&u64| {
                self.transfers[id].from == account.number && self.transfers[id].has_event
            };
            let in_order = ledger.iter().filter(is_paid).eq(account.list.iter().filter(is_paid));
            assert!(in_order, "the events of account {} are out of order", account.number);
        }
        self.reads.iter().for_each(|read| self.check_read(read, accounts));
        self.check_stream(accounts);
        self.check_cycles(accounts, &committed);
    }

    /// Checks a restore to a time against the final accounts. Returns the number of its transfers,
    /// and of all.
    pub(super) fn check_restored(
        &self,
        restored: &[Account],
        ledger: &[u64],
        accounts: &[Account],
        time_ms: i64,
    ) -> (usize, usize) {
        let time = CommitTime::from_ms(time_ms + 1).previous();
        assert_eq!(restored.len(), ACCOUNTS);
        self.check_read(&Read { id: 0, time, accounts: restored.into() }, accounts);
        let ids = |all: &[Account]| BTreeSet::from_iter(all.iter().flat_map(|it| it.list.clone()));
        let (kept, mut events) = (ids(restored), ledger.to_vec());
        assert_eq!(restored.iter().map(|it| it.list.len()).sum::<usize>(), 2 * kept.len());
        events.sort_unstable();
        assert_eq!(
            events,
            Vec::from_iter(kept.iter().copied().filter(|id| self.transfers[id].has_event))
        );
        (kept.len(), ids(accounts).len())
    }

    /// Checks that a version has existed: it has the first transfers of its account, and their sum.
    fn check_version(&self, version: &Account, accounts: &[Account]) {
        assert!(accounts[version.number].list.starts_with(&version.list), "read {version:?}");
        let change = |id: &u64| match &self.transfers[id] {
            transfer if transfer.from == version.number => -transfer.amount,
            transfer => transfer.amount,
        };
        assert_eq!(version.balance, BALANCE + version.list.iter().map(change).sum::<i64>());
    }

    fn check_read(&self, read: &Read, accounts: &[Account]) {
        for version in &read.accounts {
            self.check_version(version, accounts);
            for (place, id) in accounts[version.number].list.iter().enumerate() {
                if let Verdict::Committed(time) = self.transfers[id].verdict {
                    let is_seen = place < version.list.len();
                    assert_eq!(is_seen, time <= read.time, "transfer {id} at {time} in {read:?}");
                }
            }
        }
        if read.accounts.len() == ACCOUNTS {
            let sum: i64 = read.accounts.iter().map(|account| account.balance).sum();
            assert_eq!(sum, BALANCE * ACCOUNTS as i64, "half of a transfer in {read:?}");
        }
    }

    fn check_stream(&self, accounts: &[Account]) {
        assert!(self.watched.is_sorted_by_key(|(time, _)| *time), "the stream went back");
        let (mut lengths, mut times) = (BTreeMap::new(), BTreeMap::new());
        for (time, version) in &self.watched {
            self.check_version(version, accounts);
            let (id, length) = (version.list.last().unwrap(), version.list.len());
            let before = lengths.insert(version.number, length);
            assert!(before.is_none_or(|it| it + 1 == length), "the stream skipped to {version:?}");
            assert_eq!(times.entry(id).or_insert(time), &time, "transfer {id} has two times");
            if let Verdict::Committed(committed) = self.transfers[id].verdict {
                assert_eq!(*time, committed, "the time of transfer {id} in the stream");
            }
        }
    }

    /// Snapshot isolation allows only cycles with two adjacent read-write dependencies (Cerone and
    /// Gotsman, "Analysing Snapshot Isolation", 2016).
    fn check_cycles(&self, accounts: &[Account], committed: &BTreeSet<u64>) {
        let writes = accounts.iter().flat_map(|it| it.list.windows(2).map(|ids| (ids[0], ids[1])));
        let (mut follows, mut overwrites): (Edges, Edges) = (writes.collect(), Edges::new());
        let counts =
            |read: &&Read| !self.transfers.contains_key(&read.id) || committed.contains(&read.id);
        for Read { id, accounts: versions, .. } in self.reads.iter().filter(counts) {
            for version in versions {
                let next = accounts[version.number].list.get(version.list.len());
                follows.extend(version.list.last().map(|writer| (*writer, *id)));
                overwrites.extend(next.filter(|next| *next != id).map(|next| (*id, *next)));
            }
        }
        let then_overwritten = |&(first, second): &(u64, u64)| {
            overwrites.range((second, 0)..=(second, u64::MAX)).map(move |edge| (first, edge.1))
        };
        let mut edges: Edges = follows.iter().flat_map(then_overwritten).collect();
        edges.extend(&follows);
        assert_acyclic(&edges);
    }
}

/// Removes the transactions without a predecessor until none is left (Kahn's algorithm).
fn assert_acyclic(edges: &Edges) {
    let mut predecessors: BTreeMap<u64, usize> = edges.iter().map(|edge| (edge.0, 0)).collect();
    edges.iter().for_each(|edge| *predecessors.entry(edge.1).or_default() += 1);
    let mut ready = Vec::from_iter(predecessors.extract_if(.., |_, n| *n == 0).map(|it| it.0));
    while let Some(id) = ready.pop() {
        for (_, next) in edges.range((id, 0)..=(id, u64::MAX)) {
            *predecessors.get_mut(next).unwrap() -= 1;
            if predecessors[next] == 0 {
                ready.extend(predecessors.remove(next).map(|_| *next));
            }
        }
    }
    assert!(predecessors.is_empty(), "a cycle among {:?}", predecessors.keys());
}

#[test]
#[should_panic(expected = "a cycle")]
fn a_long_fork_is_a_forbidden_cycle() {
    let account = |number, list: &[u64]| Account { number, balance: 0, list: list.to_vec() };
    let read = |id, first, second| Read {
        id,
        time: CommitTime(0),
        accounts: vec![account(0, first), account(1, second)],
    };
    let reads = vec![read(3, &[1], &[]), read(4, &[], &[2])];
    let accounts = [account(0, &[1]), account(1, &[2])];
    History { reads, ..History::default() }.check_cycles(&accounts, &[1, 2].into());
}
