//! Clients that transfer, read and watch. Each request runs on a core, as a connection's would.

use super::{
    history::{ACCOUNTS, Account, History, Read, Transfer, Verdict},
    receipts::Receipts,
};
use crate::{history::History as Marks, nodes::RunningCores};
use millpond_bson::{Document, ValueRef, array, doc};
use millpond_metadata::catalog::Namespace;
use millpond_node::Core;
use millpond_query::{Code, pipeline::Find};
use millpond_router::{Batch, Caller, CursorOptions, DocumentError, ReadOptions, RecoveryToken};
use millpond_runtime::{NodeId, Rt, Runtime, SchedulingClass, rt::timeout};
use millpond_shard::{
    Action, CommitTime, Modify, ReadConcern, Statement, TransactionId, Write, transaction::Event,
};
use std::{
    cell::{Cell, RefCell},
    rc::Rc,
    time::Duration,
};

/// How long logs keep replaced records. It outlasts the repetitions of a commit. Stores keep them for
/// half as long.
pub(super) const HISTORY: Duration = Duration::from_secs(10);
pub(super) const LEDGER: &str = "ledger";
pub(super) const GROUP: &str = "auditors";
/// The clients that transfer. [`OTHER_CLIENTS`] follow them, each with one job.
pub(super) const CLIENT_COUNT: usize = 4;
pub(super) const OTHER_CLIENTS: usize = 4;
const ATTEMPT: Duration = Duration::from_millis(1_500);

pub(super) type Result<T> = std::result::Result<T, DocumentError>;

pub(super) fn namespace() -> Namespace {
    Namespace::parse("bank.accounts").unwrap()
}

/// The collection with a document for each offset that the group has processed.
pub(super) fn consumed() -> Namespace {
    Namespace::parse("bank.consumed").unwrap()
}

/// What the clients share.
pub(super) struct Workload {
    pub(super) cores: Rc<RunningCores>,
    pub(super) marks: Rc<Marks>,
    pub(super) history: RefCell<History>,
    pub(super) receipts: RefCell<Receipts>,
    /// The acknowledged transfers of each client.
    pub(super) acknowledged: [Cell<u64>; CLIENT_COUNT],
    /// The router of the commit that has begun last.
    pub(super) last_router: Cell<Option<NodeId>>,
    /// The first offset that the group is not known to have processed.
    pub(super) next_offset: Cell<u64>,
    /// Each running change of a name has a clone of this.
    pub(super) name_changes: Rc<()>,
}

/// A command on a core.
pub(super) struct Command {
    pub(super) core: Rc<Core>,
    pub(super) caller: Caller,
    pub(super) workload: Rc<Workload>,
}

impl Command {
    async fn find(&self, filter: Document, concern: ReadConcern) -> Result<(Vec<Account>, Batch)> {
        let (documents, find) =
            (self.core.documents(&self.caller), Find { filter, ..<_>::default() });
        let options = ReadOptions { concern, ..ReadOptions::default() };
        let query = documents.queries().find(&namespace(), &find, &options).await?;
        let batch = documents.queries().open(query, CursorOptions::default()).await?;
        Ok((batch.documents.iter().map(Account::of).collect(), batch))
    }

    /// Reads accounts in the transaction, each by itself.
    async fn read(&self, filters: Vec<Document>) -> Result<(Vec<Account>, CommitTime)> {
        let (time, mut all) = (self.caller.transaction.as_ref().unwrap().pin(), Vec::new());
        for filter in filters {
            all.extend(self.find(filter, ReadConcern::At(time)).await?.0);
        }
        Ok((all, time))
    }

    async fn update(&self, filter: Document, update: Document) -> Result<()> {
        let (update, array_filters) = (update.into(), Vec::new());
        let action = Action::Update { update, array_filters, constants: None, upsert: false };
        let write =
            Write { statements: vec![Modify::new(filter, action).into()], ..<_>::default() };
        let mut written =
            self.core.documents(&self.caller).writes().write(&namespace(), write, false).await?;
        let outcome = written.outcomes.pop().unwrap();
        outcome
            .error
            .map_or(Ok(()), |error| Err((*error).into()))
            .map(|()| assert_eq!(outcome.count, 1))
    }

    /// Returns a filter for an account: by its key, or one that needs a scan or an index.
    fn filter(&self, number: usize) -> Document {
        let name = if self.core.rt.rand().is_multiple_of(6) { "number" } else { "_id" };
        doc! {name: number as i32}
    }

    /// Makes the changes of a transfer. Half of them compute the balances from what they read.
    async fn transfer(&self, id: u64, transfer: &Transfer) -> Result<()> {
        let (rt, Transfer { from, to, amount, .. }) = (&self.core.rt, *transfer);
        let mut read = Vec::new();
        if rt.rand().is_multiple_of(2) {
            let third = rt.rand() as usize % ACCOUNTS;
            let (accounts, time) =
                self.read([from, to, third].map(|it| self.filter(it)).into()).await?;
            read.clone_from(&accounts);
            self.workload.history.borrow_mut().reads.push(Read { id, time, accounts });
        }
        for (place, (number, change)) in [(from, -amount), (to, amount)].into_iter().enumerate() {
            let push = doc! {"list": id as i64};
            let update = match read.get(place) {
                Some(old) => doc! {"$set": {"balance": old.balance + change}, "$push": push},
                None => doc! {"$inc": {"balance": change}, "$push": push},
            };
            self.update(self.filter(number), update).await?;
        }
        if rt.rand().is_multiple_of(4) {
            let (own, _) = self.read(vec![self.filter(from)]).await?;
            assert_eq!(own[0].list.last(), Some(&id), "a transaction misses its own change");
        }
        if rt.rand().is_multiple_of(2) {
            self.workload.receipts.borrow_mut().of_transfers.insert(id);
            self.write_receipt(id).await?;
        }
        if transfer.has_event {
            let documents = self.core.documents(&self.caller);
            let (key, value) =
                (Some(from.to_string().into()), Some(format!(r#"{{"id":{id}}}"#).into()));
            let event = Event { key, value, headers: Vec::new() };
            documents.transactions().add_event(
                documents.transactions().destination(LEDGER).await?,
                None,
                event,
            )?;
        }
        Ok(())
    }
}

/// One session.
pub(super) struct Client {
    pub(super) rt: Runtime,
    pub(super) workload: Rc<Workload>,
    pub(super) number: usize,
}

impl Client {
    pub(super) async fn run(self) {
        let marks = Rc::clone(&self.workload.marks);
        marks.busy.set(marks.busy.get() + 1);
        let mut stream = (0, None);
        while !marks.stopping.get() {
            match self.below(4) {
                _ if self.number == CLIENT_COUNT => self.watch(&mut stream).await,
                _ if self.number == CLIENT_COUNT + 1 => self.watch_receipts().await,
                0 if self.number == CLIENT_COUNT + 2 => self.change_name().await,
                _ if self.number == CLIENT_COUNT + 2 => self.read_receipts().await,
                _ if self.number == CLIENT_COUNT + 3 => self.insert_receipt().await,
                0 if self.below(2) == 0 => self.consume().await,
                0 => self.read_all().await,
                _ => self.transfer().await,
            }
            self.rt.sleep(Duration::from_millis(self.below(150) as u64)).await;
        }
        marks.busy.set(marks.busy.get() - 1);
    }

    pub(super) fn below(&self, n: usize) -> usize {
        (self.rt.rand() % n as u64) as usize
    }

    fn caller(&self) -> Caller {
        Caller { session: Some([self.number as u8; 16]), ..Caller::default() }
    }

    pub(super) fn any_node(&self) -> NodeId {
        NodeId(1 + self.below(3) as u64)
    }

    /// Runs `request` on a random core of a node.
    pub(super) async fn call<T: 'static>(
        &self,
        node: NodeId,
        request: impl AsyncFnOnce(Command) -> Result<T> + 'static,
    ) -> Result<T> {
        let (sender, receiver) = tokio::sync::oneshot::channel();
        let mut cores = self.workload.cores.all();
        cores.retain(|(of, _)| *of == node);
        if let Some((_, core)) = cores.get(self.below(cores.len().max(1))).cloned() {
            let (caller, workload) = (self.caller(), Rc::clone(&self.workload));
            core.rt.clone().spawn("request", SchedulingClass::Serve, async move {
                let deadline = Some(core.rt.mono() + ATTEMPT.as_nanos() as u64);
                let caller = Caller { deadline, ..caller };
                let _ = sender.send(request(Command { core, caller, workload }).await);
            });
        }
        drop(cores);
        let response = timeout(&self.rt, ATTEMPT, receiver).await.ok().and_then(|sent| sent.ok());
        response.unwrap_or(Err(DocumentError::TimedOut))
    }

    /// Runs `body` as the one command of a new transaction.
    async fn begin<T: 'static>(
        &self,
        node: NodeId,
        id: TransactionId,
        body: impl AsyncFnOnce(Command) -> Result<T> + 'static,
    ) -> Option<(T, Option<RecoveryToken>)> {
        let begun = self.call(node, async move |command| {
            let documents = command.core.documents(&command.caller);
            let step = documents.transactions().start_transaction(id, ReadConcern::Committed)?;
            let value = body(Command { caller: step.caller(&command.caller), ..command }).await?;
            Ok((value, step.succeed()))
        });
        begun.await.inspect_err(|error| self.check_failure(error)).ok()
    }

    fn check_failure(&self, error: &DocumentError) {
        let DocumentError::Failed(error) = error else { return };
        match error.code {
            Code::WRITE_CONFLICT => self.workload.marks.mark("conflicts"),
            Code::STALE_EPOCH
            | Code::NO_SUCH_TRANSACTION
            | Code::TRANSACTION_TOO_OLD
            | Code::SNAPSHOT_TOO_OLD => {}
            // A clock was ahead, or an index or the receipts were dropped.
            Code::INVALID_OPTIONS | Code::QUERY_PLAN_KILLED => {}
            _ => panic!("{error:?}"),
        }
    }

    async fn transfer(&self) {
        let (marks, node, from) = (&self.workload.marks, self.any_node(), self.below(ACCOUNTS));
        let (to, amount) = ((from + 1 + self.below(ACCOUNTS - 1)) % ACCOUNTS, self.below(9) as i64);
        let (has_event, verdict) = (self.below(3) > 0, Verdict::Aborted);
        let (number, transfer) = (marks.value(), Transfer { from, to, amount, has_event, verdict });
        self.workload.history.borrow_mut().transfers.insert(number, transfer);
        let id = self.caller().transaction_id(number).unwrap();
        let body = async move |command: Command| command.transfer(number, &transfer).await;
        let Some(((), token)) = self.begin(node, id, body).await else { return };
        let verdict = match self.below(12) {
            0 => return marks.mark("transactions abandoned"),
            _ => self.commit(node, id, token).await,
        };
        self.workload.history.borrow_mut().transfers.get_mut(&number).unwrap().verdict = verdict;
        if matches!(verdict, Verdict::Committed(_)) {
            marks.mark("transfers");
            self.workload.acknowledged[self.number].update(|count| count + 1);
            self.expect_visible(number, to).await;
        }
    }

    /// Counts an offset in a document, and commits it for a group. All clients compete for it. The
    /// offsets stand for records, which the transaction does not need.
    async fn consume(&self) {
        let (node, first) = (self.any_node(), self.workload.next_offset.get());
        let id = self.caller().transaction_id(self.workload.marks.value()).unwrap();
        let body = async move |command: Command| {
            let documents = command.core.documents(&command.caller);
            let source = millpond_router::Source { topic: LEDGER, topic_id: None, partition: 0 };
            let added = documents.transactions().add_offset(GROUP, source, first..first + 1).await;
            if matches!(&added, Err(DocumentError::Failed(it)) if it.code == Code::STALE_EPOCH) {
                command.workload.marks.mark("offsets refused");
                command.workload.next_offset.update(|next| next.max(first + 1));
            }
            added?;
            let write = Write {
                statements: vec![Statement::Insert(doc! {"offset": first as i64})],
                ..<_>::default()
            };
            let written = documents.writes().write(&consumed(), write, true).await?;
            written.outcomes[0].error.clone().map_or(Ok(()), |error| Err((*error).into()))
        };
        // The clients learn of a commit only when their next attempt is refused.
        if let Some(((), token)) = self.begin(node, id, body).await {
            self.commit(node, id, token).await;
        }
    }

    /// Commits at the router. Repeats that at any node after a failure, and sometimes without one.
    async fn commit(
        &self,
        router: NodeId,
        id: TransactionId,
        token: Option<RecoveryToken>,
    ) -> Verdict {
        let attempt = async |node| {
            let commit = async move |command: Command| {
                command
                    .core
                    .documents(&command.caller)
                    .transactions()
                    .commit_transaction(id, token)
                    .await
            };
            match self.call(node, commit).await.inspect_err(|error| self.check_failure(error)) {
                Ok(time) => Verdict::Committed(time),
                Err(DocumentError::Failed(_)) => Verdict::Aborted,
                Err(_) => Verdict::Unknown,
            }
        };
        self.workload.last_router.set(Some(router));
        let (marks, other) = (&self.workload.marks, self.any_node());
        let (first, second) = match self.below(8) {
            0 => futures_lite::future::zip(attempt(router), attempt(other)).await,
            draw => match attempt(router).await {
                first if first != Verdict::Unknown && draw > 1 => return first,
                first => (first, attempt(other).await),
            },
        };
        if other != router {
            marks.mark("commits repeated on another node");
        }
        if first == Verdict::Unknown {
            marks.mark("commits in doubt");
            return second;
        }
        assert!([first, Verdict::Unknown].contains(&second), "{id:?}: {first:?}, then {second:?}");
        first
    }

    /// Checks that a read which begins after the reply to a commit sees its change.
    async fn expect_visible(&self, id: u64, account: usize) {
        let read = async move |command: Command| {
            command.find(command.filter(account), ReadConcern::Linearizable).await
        };
        if let Ok((accounts, _)) = self.call(self.any_node(), read).await {
            assert!(
                accounts[0].list.contains(&id),
                "transfer {id} is not visible after its commit"
            );
        }
    }

    /// Reads all accounts: in a transaction, or by one query on a new or an earlier snapshot.
    async fn read_all(&self) {
        let (id, node) = (self.workload.marks.value(), self.any_node());
        let earlier = {
            let reads = &self.workload.history.borrow().reads;
            reads.get(self.below(reads.len() + 1)).map(|read| read.time)
        };
        let found = if let Some(time) = earlier.filter(|_| self.below(3) == 0) {
            let all = async move |command: Command| {
                let age_ms = command.core.cluster_time().ms() - time.ms();
                Ok((command.find(doc! {}, ReadConcern::At(time)).await?.0, age_ms))
            };
            let found = self.call(node, all).await.ok();
            if found
                .as_ref()
                .is_some_and(|(_, age_ms)| *age_ms > HISTORY.as_millis() as i64 * 3 / 4)
            {
                self.workload.marks.mark("snapshots from the log");
            }
            found.map(|(all, _)| (all, time))
        } else if self.below(2) == 0 {
            let each = async |command: Command| {
                command.read((0..ACCOUNTS).map(|it| command.filter(it)).collect()).await
            };
            self.begin(node, self.caller().transaction_id(id).unwrap(), each).await.map(|it| it.0)
        } else {
            let all = async |command: Command| command.find(doc! {}, ReadConcern::Snapshot).await;
            self.call(node, all).await.ok().map(|(all, batch)| (all, batch.snapshot.unwrap()))
        };
        if let Some((accounts, time)) = found {
            assert_eq!(accounts.len(), ACCOUNTS);
            self.workload.marks.mark("snapshots");
            self.workload.history.borrow_mut().reads.push(Read { id, time, accounts });
        }
    }

    /// Reads a batch of the change stream, which has this cursor and this token.
    async fn watch(&self, stream: &mut (i64, Option<Document>)) {
        let (cursor, token) = stream.clone();
        let next = self.call(self.any_node(), async move |command| {
            let (documents, name) = (command.core.documents(&command.caller), namespace());
            if cursor != 0 {
                return documents
                    .queries()
                    .get_more_within(cursor, name.as_str(), None, Some(80_000_000))
                    .await;
            }
            let token = token.as_ref().map(|token| ValueRef::Document(token.view()));
            let stages =
                array![{"$changeStream": {"resumeAfter": token, "fullDocument": "updateLookup"}}];
            let options = ReadOptions::default();
            let query =
                documents.queries().aggregate("bank", Some(&name), stages.view(), &options).await?;
            documents.queries().open(query, CursorOptions::default()).await
        });
        let Ok(batch) = next.await else { return stream.0 = 0 };
        *stream = (batch.cursor, batch.resume_token);
        for event in &batch.documents {
            let time = event.get("clusterTime").unwrap().as_timestamp().unwrap().into();
            let after = event.get("fullDocument").unwrap().as_document().unwrap().to_document();
            self.workload.marks.mark("changes watched");
            self.workload.history.borrow_mut().watched.push((time, Account::of(&after)));
        }
    }
}
