//! The writers, the reader and the operator. Each request runs on a random core of any node.

use super::{
    Layout,
    history::{ACCOUNTS, History, State, Verdict, account, field},
};
use crate::{
    history::History as Marks,
    nodes::{Nodes, RunningCores},
};
use millpond_bson::{Document, array, doc};
use millpond_elastic::{Elastic, Selector};
use millpond_metadata::catalog::Namespace;
use millpond_node::Core;
use millpond_query::{Code, pipeline::Find};
use millpond_router::{
    Batch, Caller, CursorOptions, DocumentError, Documents, ReadOptions, ReadPreference, Result,
};
use millpond_runtime::{Rt, Runtime, SchedulingClass, rt::timeout};
use millpond_shard::{Action, CommitTime, Image, Modify, Outcome, ReadConcern, Statement, Write};
use std::{
    cell::{Cell, RefCell},
    rc::Rc,
    time::Duration,
};

pub(super) const COLLECTION: &str = "shop.orders";
const ATTEMPT_NS: u64 = 2_000_000_000;

pub(super) fn namespace() -> Namespace {
    Namespace::parse(COLLECTION).unwrap()
}

/// What the clients share.
pub(super) struct Workload {
    cores: Rc<RunningCores>,
    pub(super) marks: Rc<Marks>,
    pub(super) history: RefCell<History>,
    /// The handovers that were reported as complete.
    pub(super) handovers: Cell<u64>,
    pub(super) layout: Layout,
    /// Each running request has a reference, also after its client has given up.
    requests: Rc<()>,
}

impl Workload {
    pub(super) fn new(nodes: &Nodes, layout: Layout) -> Self {
        let (cores, marks) = (Rc::clone(&nodes.cores), Rc::clone(&nodes.history));
        let (history, handovers, requests) = Default::default();
        Self { cores, marks, history, handovers, layout, requests }
    }

    pub(super) fn running_requests(&self) -> usize {
        Rc::strong_count(&self.requests) - 1
    }
}

/// Returns the write that creates the accounts. `n` counts the changes of each, and `k` is its number.
pub(super) fn opening() -> Write {
    let open = |k| Statement::Insert(doc! {"_id": account(k), "k": k as i64, "n": 0, "by": 0});
    Write { statements: (0..ACCOUNTS).map(open).collect(), ..Write::default() }
}

/// Returns an update that notes the operation `by` in its match.
pub(super) fn touch(filter: Document, by: u64, upsert: bool) -> Modify {
    let update = doc! {"$inc": {"n": 1}, "$set": {"by": by as i64}}.into();
    Modify::new(
        filter,
        Action::Update { update, array_filters: Vec::new(), constants: None, upsert },
    )
}

async fn open(
    documents: Documents<'_>,
    find: &Find,
    concern: ReadConcern,
    size: u64,
) -> Result<Batch> {
    let options = ReadOptions { concern, ..ReadOptions::default() };
    let query = documents.queries().find(&namespace(), find, &options).await?;
    documents
        .queries()
        .open(query, CursorOptions { batch_size: Some(size), ..<_>::default() })
        .await
}

/// Returns all documents, and the time at which they were read.
pub(super) async fn read_all(
    documents: Documents<'_>,
    concern: ReadConcern,
) -> Result<(CommitTime, State)> {
    let mut batch = open(documents, &Find::default(), concern, 1 << 20).await?;
    let (time, mut all) = (batch.snapshot.unwrap_or(batch.time), State::new());
    loop {
        for document in batch.documents {
            assert!(
                all.insert(field(&document, "_id"), document).is_none(),
                "a document is read twice"
            );
        }
        if batch.cursor == 0 {
            return Ok((time, all));
        }
        batch = documents.queries().get_more(batch.cursor, COLLECTION, None).await?;
    }
}

/// Shows that no shard is frozen, and returns the last state.
pub(super) async fn write_and_read_all(
    core: &Rc<Core>,
    caller: &Caller,
) -> Result<(CommitTime, State)> {
    let statements =
        vec![Modify { multi: true, ..touch(doc! {"k": {"$gte": 0}}, 0, false) }.into()];
    let documents = core.documents(caller);
    let written = documents
        .writes()
        .write(&namespace(), Write { statements, ..<_>::default() }, false)
        .await?;
    assert_eq!(written.outcomes[0].count, ACCOUNTS as u64);
    read_all(documents, ReadConcern::Snapshot).await
}

/// One session.
pub(super) struct Client {
    pub(super) rt: Runtime,
    pub(super) workload: Rc<Workload>,
    number: usize,
    /// The latest time that it has seen.
    time: Cell<CommitTime>,
    read_preference: Cell<Option<ReadPreference>>,
}

impl Client {
    pub(super) fn new(rt: Runtime, workload: Rc<Workload>, number: usize) -> Self {
        Self { rt, workload, number, time: Cell::default(), read_preference: Cell::default() }
    }

    pub(super) fn below(&self, n: usize) -> usize {
        (self.rt.rand() % n as u64) as usize
    }

    pub(super) async fn pause(&self, ms_max: usize) {
        self.rt.sleep(Duration::from_millis(1 + self.below(ms_max) as u64)).await;
    }

    pub(super) fn mark(&self, mark: &'static str) {
        self.workload.marks.mark(mark);
    }

    fn caller(&self) -> Caller {
        Caller { session: Some([self.number as u8; 16]), ..Caller::default() }
    }

    /// Runs `request` on a random core, as a connection would. An impatient client leaves it running.
    pub(super) async fn call<T: 'static>(
        &self,
        request: impl AsyncFnOnce(&Rc<Core>, &Caller) -> Result<T> + 'static,
    ) -> Result<T> {
        let (sender, receiver) = tokio::sync::oneshot::channel();
        let (mut cores, caller, time) = (self.workload.cores.all(), self.caller(), self.time.get());
        cores.retain(|(_, core)| !core.lifecycle.is_catching_up());
        if cores.is_empty() {
            self.pause(100).await;
            return Err(DocumentError::Unavailable { why: "no node".into(), maybe_applied: false });
        }
        let (_, core) = cores.swap_remove(self.below(cores.len()));
        let (read_preference, running) =
            (self.read_preference.get(), Rc::clone(&self.workload.requests));
        core.rt.clone().spawn("request", SchedulingClass::Serve, async move {
            let _running = running;
            let caller =
                Caller { deadline: Some(core.rt.mono() + ATTEMPT_NS), read_preference, ..caller };
            core.observe_cluster_time(time);
            let _ = sender.send(Box::pin(request(&core, &caller)).await);
        });
        let patience = Duration::from_millis([100, 400, 2_500][self.below(3)]);
        let response = timeout(&self.rt, patience, receiver).await.ok().and_then(|sent| sent.ok());
        response.unwrap_or(Err(DocumentError::TimedOut))
    }

    async fn send(&self, write: Write) -> Result<Vec<Outcome>> {
        let written = self.call(async move |core, caller| {
            let written = core.documents(caller).writes().write(&namespace(), write, false).await?;
            Ok((written.outcomes, written.time))
        });
        let (outcomes, time) = written.await?;
        self.time.update(|known| known.max(time));
        assert!(outcomes.iter().all(|it| it.error.is_none()), "{outcomes:?}");
        Ok(outcomes)
    }

    async fn send_until_acknowledged(&self, write: &Write) -> Vec<Outcome> {
        loop {
            match self.send(write.clone()).await {
                Ok(outcomes) => return outcomes,
                Err(DocumentError::Failed(error)) => panic!("{error:?}"),
                Err(_) => self.pause(50).await,
            }
        }
    }

    pub(super) async fn write(self) {
        let mut inserted = Vec::new();
        while !self.workload.marks.stopping.get() {
            let id = self.workload.marks.value() + 1;
            match self.below(11) {
                0 => self.update_many(id).await,
                8 | 9 if self.workload.layout == Layout::ById => self.take_seat(id).await,
                10 => self.insert_in_order(id).await,
                1 | 2 => self.transfer(id).await,
                _ => self.write_retryably(id, &mut inserted).await,
            }
            self.pause(60).await;
        }
    }

    /// Returns a statement that changes one document for the operation `id`.
    fn statement(&self, id: u64, k: usize, inserted: &mut Vec<(i64, i64)>) -> Statement {
        let own = (account(k) + id as i64, -(id as i64 * 100 + k as i64));
        let by_key = [doc! {"_id": account(k)}, doc! {"k": k as i64}];
        match self.below(7) {
            0 | 1 => {
                inserted.push(own);
                let text = "x".repeat([10, 10, 5000][self.below(3)]);
                Statement::Insert(
                    doc! {"_id": own.0, "k": own.1, "n": 1, "by": id as i64, "text": text},
                )
            }
            2 if inserted.first().is_some_and(|it| it.0 & 0xffff_ffff != id as i64) => {
                let (key, other) = inserted.remove(0);
                let filter = if self.below(2) == 0 {
                    doc! {"_id": key}
                } else {
                    doc! {"k": other}
                };
                Modify::new(filter, Action::Delete).into()
            }
            3 if self.workload.layout == Layout::ById => {
                let update = doc! {"$inc": {"n": 1}, "$set": {"by": id as i64}, "$setOnInsert": {"_id": own.0}};
                let (update, array_filters) = (update.into(), Vec::new());
                let action =
                    Action::Update { update, array_filters, constants: None, upsert: true };
                Modify::new(doc! {"k": own.1}, action).into()
            }
            _ => {
                let (filter, upsert) = (
                    by_key[self.below(2)].clone(),
                    self.workload.layout == Layout::ById && self.below(2) == 0,
                );
                Modify { returns: Some(Image::After), ..touch(filter, id, upsert) }.into()
            }
        }
    }

    /// Sends statements until they are acknowledged, and sometimes once more after a handover.
    async fn write_retryably(&self, id: u64, inserted: &mut Vec<(i64, i64)>) {
        let (first, count) = (self.below(ACCOUNTS), 1 + self.below(2) * self.below(4));
        let accounts = (0..count).map(|step| (first + 5 * step) % ACCOUNTS);
        let statements = Vec::from_iter(accounts.map(|k| self.statement(id, k, inserted)));
        let deletes = statements
            .iter()
            .filter(|it| matches!(it, Statement::Modify(it) if it.action == Action::Delete));
        let changes = count - deletes.count();
        let (ordered, retry_id) = (self.below(2) == 0, self.caller().transaction_id(id));
        let write = Write { statements, ordered, retry_id, ..Write::default() };
        let outcomes = self.send_until_acknowledged(&write).await;
        assert!(outcomes.iter().map(|it| it.count).eq(vec![1; count]), "{outcomes:?} of {write:?}");
        self.workload.history.borrow_mut().acknowledge(
            id,
            changes,
            outcomes.iter().flat_map(|it| &it.document),
        );
        if let Some(written) = outcomes.iter().find_map(|it| it.document.as_ref()) {
            self.prefer_followers(true);
            let read = self
                .read_account(
                    field(written, "k") as usize,
                    field(written, "n"),
                    ReadConcern::After(self.time.get()),
                )
                .await;
            assert!(!matches!(read, Err(DocumentError::Failed(_))), "{read:?}");
            self.prefer_followers(false);
        }
        if self.below(4) == 0 {
            let before = self.workload.handovers.get();
            self.pause(400).await;
            assert_eq!(self.send_until_acknowledged(&write).await, outcomes, "a retry differs");
            if self.workload.handovers.get() > before {
                self.mark("retries across a handover");
            }
        }
    }

    fn prefer_followers(&self, prefers: bool) {
        let preference = ReadPreference { accepts_leader: false, stale_ms_max: 90_000 };
        self.read_preference.set(prefers.then_some(preference));
    }

    /// Returns a new document whose `_id` follows that of an account.
    fn beside(k: usize, id: u64) -> Document {
        doc! {"_id": account(k) + id as i64, "k": -(id as i64 * 100 + k as i64), "n": 1, "by": id as i64}
    }

    /// Inserts documents that take turns between the shards.
    async fn insert_in_order(&self, id: u64) {
        let insert = |step: usize| Statement::Insert(Self::beside(step * 7 % ACCOUNTS, id));
        let (statements, retry_id) =
            ((0..12).map(insert).collect(), self.caller().transaction_id(id));
        let write = Write { statements, ordered: true, retry_id, ..Write::default() };
        for _ in 0..1 + self.below(2) {
            assert!(
                self.send_until_acknowledged(&write).await.iter().map(|it| it.count).eq([1; 12])
            );
        }
        self.workload.history.borrow_mut().acknowledge(id, 12, [].into_iter());
        self.mark("ordered inserts");
    }

    /// Competes for the only key of a unique index, at a random shard, and then frees that.
    async fn take_seat(&self, id: u64) {
        let mut document = millpond_bson::DocumentBuilder::new();
        document.append_all(&Self::beside(self.below(ACCOUNTS), id)).append("seat", 1);
        let (document, in_transaction) = (document.finish(), self.below(2) == 0);
        // All writers try at the same moment.
        self.rt.sleep(millpond_runtime::rt::to_next(&self.rt, Duration::from_millis(100))).await;
        let written = self.call(async move |core, outside| {
            let (transactions, name) =
                (core.documents(outside).transactions(), outside.transaction_id(id).unwrap());
            let step = in_transaction
                .then(|| transactions.start_transaction(name, ReadConcern::Committed))
                .transpose()?;
            let caller = step.as_ref().map_or_else(|| outside.clone(), |step| step.caller(outside));
            let write = Write { statements: vec![Statement::Insert(document)], ..Write::default() };
            let mut written =
                core.documents(&caller).writes().write(&namespace(), write, false).await?;
            written.outcomes.remove(0).error.map_or(Ok(()), |error| Err(*error))?;
            let Some(step) = step else { return Ok(written.time) };
            transactions.commit_transaction(name, step.succeed()).await
        });
        let verdict = match written.await {
            Ok(_) => Verdict::Changed(1),
            Err(DocumentError::Failed(error)) => {
                if error.code == Code::DUPLICATE_KEY {
                    self.mark("duplicate keys");
                }
                Verdict::Changed(0)
            }
            Err(_) => Verdict::AllOrNone(1),
        };
        self.workload.history.borrow_mut().verdicts.insert(id, verdict);
        self.pause(40).await;
        let statements = vec![Modify::new(doc! {"seat": 1}, Action::Delete).into()];
        let _ = self.send(Write { statements, ..Write::default() }).await;
    }

    async fn update_many(&self, id: u64) {
        let statements =
            vec![Modify { multi: true, ..touch(doc! {"k": {"$gte": 0}}, id, false) }.into()];
        match self.send(Write { statements, ..Write::default() }).await {
            Ok(outcomes) => {
                assert_eq!(outcomes[0].count, ACCOUNTS as u64);
                self.workload.history.borrow_mut().acknowledge(id, ACCOUNTS, [].into_iter());
                self.mark("updates of many");
            }
            Err(DocumentError::Failed(error)) => panic!("{error:?}"),
            Err(_) => {}
        }
    }

    /// Changes two accounts in a transaction.
    async fn transfer(&self, id: u64) {
        let (from, reads_first) = (self.below(ACCOUNTS), self.below(2) == 0);
        let both = [from, (from + 1 + self.below(ACCOUNTS - 1)) % ACCOUNTS].map(account);
        let committed = self.call(async move |core, outside| {
            let (transactions, name) =
                (core.documents(outside).transactions(), outside.transaction_id(id).unwrap());
            let step = transactions.start_transaction(name, ReadConcern::Committed)?;
            let caller = step.caller(outside);
            let read = async |key: i64| {
                let concern = ReadConcern::At(caller.transaction.as_ref().unwrap().pin());
                let find = Find { filter: doc! {"_id": key}, ..Find::default() };
                Ok::<_, DocumentError>(
                    open(core.documents(&caller), &find, concern, 9).await?.documents.remove(0),
                )
            };
            if reads_first {
                read(both[1]).await?;
            }
            for key in both {
                let write = Write {
                    statements: vec![touch(doc! {"_id": key}, id, false).into()],
                    ..<_>::default()
                };
                let outcome = core
                    .documents(&caller)
                    .writes()
                    .write(&namespace(), write, false)
                    .await?
                    .outcomes
                    .remove(0);
                outcome.error.map_or(Ok(()), |error| Err(*error))?;
                assert_eq!(outcome.count, 1);
            }
            assert_eq!(
                field(&read(both[0]).await?, "by"),
                id as i64,
                "a transaction misses its own change"
            );
            transactions.commit_transaction(name, step.succeed()).await
        });
        let transient =
            [Code::WRITE_CONFLICT, Code::NO_SUCH_TRANSACTION, Code::TRANSACTION_TOO_OLD];
        let verdict = match committed.await {
            Ok(time) => {
                self.time.update(|known| known.max(time));
                self.mark("transfers");
                Verdict::Changed(2)
            }
            Err(DocumentError::Failed(error)) => {
                assert!(transient.contains(&error.code), "{error:?}");
                Verdict::Changed(0)
            }
            Err(_) => Verdict::AllOrNone(2),
        };
        self.workload.history.borrow_mut().verdicts.insert(id, verdict);
    }

    pub(super) async fn read(self) {
        while !self.workload.marks.stopping.get() {
            self.prefer_followers(self.below(2) == 0);
            let read = match self.below(4) {
                3 => self.aggregate().await,
                0 => self.read_one().await,
                1 => self.read_snapshot().await,
                _ => self.read_slowly().await,
            };
            // A cursor ends with its node.
            if let Err(DocumentError::Failed(error)) = read {
                assert_eq!(error.code, Code::CURSOR_NOT_FOUND, "{error:?}");
            }
            self.pause(30).await;
        }
    }

    async fn read_one(&self) -> Result<()> {
        let k = self.below(ACCOUNTS);
        let known = self.workload.history.borrow().acknowledged[k];
        self.read_account(k, known, ReadConcern::Linearizable).await
    }

    /// Checks that a read finds at least the version `known` of an account.
    async fn read_account(&self, k: usize, known: i64, concern: ReadConcern) -> Result<()> {
        let filter = if self.below(2) == 0 {
            doc! {"_id": account(k)}
        } else {
            doc! {"k": k as i64}
        };
        let found = self.call(async move |core, caller| {
            let find = Find { filter, ..Find::default() };
            Ok(open(core.documents(caller), &find, concern, 9).await?.documents)
        });
        let found = found.await?;
        assert!(
            matches!(&found[..], [it] if field(it, "n") >= known),
            "{found:?} is before {known}"
        );
        Ok(())
    }

    /// Runs a pipeline of which the shards execute a part. They may change after it was planned.
    async fn aggregate(&self) -> Result<()> {
        let (accounts, filter) = (ACCOUNTS as i64, doc! {"$match": {"k": {"$gte": 0}}});
        let sum = doc! {"$group": {"_id": 0, "k": {"$sum": "$k"}}};
        let (stages, expected) = match self.below(4) {
            0 => (array![filter, {"$count": "k"}], accounts),
            1 => (array![filter, sum], accounts * (accounts - 1) / 2),
            2 => (array![{"$sort": {"k": -1}}, {"$skip": 2}, {"$limit": 1}], accounts - 3),
            _ => (array![filter, {"$sort": {"_id": -1}}, {"$limit": 2}, sum], 2 * accounts - 3),
        };
        let found = self.call(async move |core, caller| {
            let (queries, options) = (core.documents(caller).queries(), ReadOptions::default());
            let query =
                queries.aggregate("shop", Some(&namespace()), stages.view(), &options).await?;
            core.rt.sleep(Duration::from_millis(core.rt.rand() % 50)).await;
            Ok(queries.open(query, CursorOptions::default()).await?.documents)
        });
        assert_eq!(Vec::from_iter(found.await?.iter().map(|it| field(it, "k"))), [expected]);
        Ok(())
    }

    /// Reads the present, or the time of an earlier snapshot.
    async fn read_snapshot(&self) -> Result<()> {
        let earlier = {
            let all = &self.workload.history.borrow().snapshots;
            all.get(self.below(2 * all.len() + 1)).map(|it| (it.0, it.2))
        };
        let (concern, handovers) = (
            earlier.map_or(ReadConcern::Snapshot, |it| ReadConcern::At(it.0)),
            self.workload.handovers.get(),
        );
        let (time, state) = self
            .call(async move |core, caller| read_all(core.documents(caller), concern).await)
            .await?;
        if earlier.is_some_and(|it| it.1 + 1 < handovers) {
            self.mark("snapshots before a handover");
        }
        self.workload.history.borrow_mut().snapshots.push((time, state, handovers));
        Ok(())
    }

    /// Reads the accounts with a cursor, by `_id` or by the index.
    async fn read_slowly(&self) -> Result<()> {
        let (sign, size, before) =
            ([1, -1][self.below(2)], self.below(5) as u64, self.workload.handovers.get());
        let sort = if self.below(2) == 0 {
            doc! {"_id": sign}
        } else {
            doc! {"k": sign}
        };
        let mut batch = self
            .call(async move |core, caller| {
                let find = Find { filter: doc! {"k": {"$gte": 0}}, sort, ..Find::default() };
                open(core.documents(caller), &find, ReadConcern::Committed, size).await
            })
            .await?;
        let mut found = Vec::new();
        loop {
            found.extend(batch.documents.iter().map(|it| field(it, "k") as usize));
            let Some(cursor) = Some(batch.cursor).filter(|id| *id != 0) else { break };
            self.pause(80).await;
            batch = self
                .call(async move |core, caller| {
                    core.documents(caller).queries().get_more(cursor, COLLECTION, Some(5)).await
                })
                .await?;
        }
        if sign < 0 {
            found.reverse();
        }
        assert!(found.iter().copied().eq(0..ACCOUNTS), "a cursor has returned {found:?}");
        if self.workload.handovers.get() > before {
            self.mark("cursors across a handover");
        }
        Ok(())
    }

    /// Splits, merges and moves shards, one after the other.
    pub(super) async fn operate(self) {
        while !self.workload.marks.stopping.get() {
            let (pick, choice, marks) =
                (self.below(1000), self.below(8), Rc::clone(&self.workload.marks));
            let workload = Rc::clone(&self.workload);
            let changed = self.call(async move |core, caller| {
                let name = namespace();
                let metadata = core.documents(caller).metadata();
                let topic =
                    metadata.read_catalog(|it| it.collection(&name).unwrap().clone()).await?;
                if topic.shards().unwrap().outcomes().iter().any(|it| it.failure.is_some()) {
                    marks.mark("handovers undone");
                }
                let shards = Vec::from_iter(topic.serving_shards());
                let (elastic, at) =
                    (Elastic { core, caller, namespace: &name }, pick % shards.len());
                let [own, next] = [at, (at + 1).min(shards.len() - 1)]
                    .map(|at| Selector::Number(shards[at].0.number));
                let keys = [
                    doc! {"k": 1},
                    doc! {"_id": 1},
                    doc! {"k": "hashed"},
                    doc! {"k": 1, "seat": 1},
                ];
                let (change, mark) = match choice {
                    1 | 7 if workload.layout == Layout::Changing => (
                        elastic.set_key(&keys[pick % keys.len()], Some(1 + pick as u64 % 3), false),
                        "new shard keys",
                    ),
                    0 if core.cores() > 1 => (
                        elastic.relocate(own, None, Some(1 - shards[at].1.log_dir.0)),
                        "changes of core",
                    ),
                    _ if choice + shards.len() < 8 => (elastic.split(own, None), "splits"),
                    _ => (elastic.merge(own, next), "merges"),
                };
                change.await?;
                marks.mark(mark);
                workload.handovers.update(|count| count + 1);
                Ok(())
            });
            // The choice may be out of date, and a handover may be undone.
            let _ = changed.await;
            self.pause(150).await;
        }
    }
}
