//! Clients that write and read a few documents. Each request runs on a random core of any node.

use super::history::{History, KEYS, Operation, Seen, Watch, field};
use crate::{history::History as Marks, nodes::RunningCores};
use futures_lite::future::zip;
use millpond_bson::{Document, doc};
use millpond_metadata::catalog::Namespace;
use millpond_query::pipeline::Find;
use millpond_router::{Caller, CursorOptions, DocumentError, Documents, ReadOptions};
use millpond_runtime::{
    Rt, Runtime, SchedulingClass,
    rt::{timeout, to_next},
};
use millpond_shard::{
    Action, CommitTime, Image, Modify, Outcome, ReadConcern, Statement, Write,
    entry::INLINE_BYTES_MAX,
};
use std::{
    cell::{Cell, RefCell},
    rc::Rc,
    time::Duration,
};

pub(super) const COLLECTION: &str = "shop.orders";
pub(super) const CLIENT_COUNT: usize = 4;
const ATTEMPT_NS: u64 = 1_200_000_000;
/// The clients act at multiples of this, so that their operations overlap.
const ROUND: Duration = Duration::from_millis(200);

type Result<T> = std::result::Result<T, DocumentError>;

pub(super) fn namespace() -> Namespace {
    Namespace::parse(COLLECTION).unwrap()
}

/// What the clients share.
pub(super) struct Workload {
    pub(super) cores: Rc<RunningCores>,
    pub(super) marks: Rc<Marks>,
    pub(super) history: RefCell<History>,
    /// The acknowledged writes of each client.
    pub(super) acknowledged: [Cell<u64>; CLIENT_COUNT],
}

/// One session.
pub(super) struct Client {
    pub(super) rt: Runtime,
    workload: Rc<Workload>,
    number: usize,
    /// The time of the latest change that the session has made or read.
    time: CommitTime,
    snapshot: Option<CommitTime>,
}

impl Client {
    pub(super) fn new(rt: Runtime, workload: Rc<Workload>, number: usize) -> Self {
        Self { rt, workload, number, time: CommitTime::default(), snapshot: None }
    }

    pub(super) fn marks(&self) -> Rc<Marks> {
        Rc::clone(&self.workload.marks)
    }

    pub(super) fn record_watch(&self, watch: Watch) {
        self.workload.history.borrow_mut().watches.push(watch);
    }

    /// Returns a token that any change stream has had.
    pub(super) fn old_token(&self) -> Option<Document> {
        let watches = &self.workload.history.borrow().watches;
        watches.get(self.below(watches.len() + 1)).map(|watch| watch.from.clone())
    }

    pub(super) async fn run(rt: Runtime, workload: Rc<Workload>, number: usize) {
        let mut this = Self::new(rt, workload, number);
        let marks = this.marks();
        marks.busy.set(marks.busy.get() + 1);
        while !marks.stopping.get() {
            if this.below(5) < 3 {
                this.write().await;
            } else {
                this.read().await;
            }
            if this.below(3) > 0 {
                this.rt.sleep(to_next(&this.rt, ROUND)).await;
            }
        }
        marks.busy.set(marks.busy.get() - 1);
    }

    pub(super) fn below(&self, n: usize) -> usize {
        (self.rt.rand() % n as u64) as usize
    }

    /// Returns a random key. The last ones change rarely, so their versions get old.
    fn key(&self) -> usize {
        self.below(1 + self.below(KEYS))
    }

    fn caller(&self) -> Caller {
        Caller { session: Some([self.number as u8; 16]), ..Caller::default() }
    }

    /// Runs `request` on a random core, as a connection would.
    pub(super) async fn call<T: 'static>(
        &self,
        request: impl AsyncFnOnce(Documents<'_>) -> Result<T> + 'static,
    ) -> Result<T> {
        let (sender, receiver) = tokio::sync::oneshot::channel();
        let (mut cores, caller) = (self.workload.cores.all(), self.caller());
        if cores.is_empty() {
            return Err(DocumentError::Unavailable { why: "no node".into(), maybe_applied: false });
        }
        let (_, core) = cores.swap_remove(self.below(cores.len()));
        let ahead = CommitTime::from_ms(core.cluster_time().ms() + 240);
        let gossip = *[ahead, CommitTime(u64::MAX)].get(self.below(20)).unwrap_or(&self.time);
        core.rt.clone().spawn("request", SchedulingClass::Serve, async move {
            let caller = Caller { deadline: Some(core.rt.mono() + ATTEMPT_NS), ..caller };
            core.observe_cluster_time(gossip);
            let _ = sender.send(request(core.documents(&caller)).await);
        });
        // An impatient client leaves its request running.
        let patience = Duration::from_millis([100, 100, 400, 1_500][self.below(4)]);
        let response = timeout(&self.rt, patience, receiver).await.ok().and_then(|sent| sent.ok());
        response.unwrap_or(Err(DocumentError::TimedOut))
    }

    fn record(&self, id: u64, key: usize, seen: Seen) {
        let operation = Operation { id, ended: self.workload.marks.value(), key, seen };
        self.workload.history.borrow_mut().operations.push(operation);
    }

    /// Returns a filter for one document: by its key, or one that needs a scan or an index.
    fn filter(&self, key: usize) -> Document {
        let id = key as i32;
        match self.below(6) {
            0 => doc! { "_id": { "$mod": [100, id] } },
            1 | 2 => doc! { "_id": { "$mod": [100, id] }, "n": { "$gt": 0 } },
            _ => doc! { "_id": id },
        }
    }

    fn statement(&self, id: u64, key: usize, is_retryable: bool) -> Statement {
        let bytes = if self.below(8) == 0 { INLINE_BYTES_MAX } else { self.below(300) };
        let (by, text) = (id as i64, "x".repeat(bytes));
        let update = |upsert| Action::Update {
            update: doc! { "$inc": { "n": 1 }, "$set": { "by": by, "text": text } }.into(),
            array_filters: Vec::new(),
            constants: None,
            upsert,
        };
        let modify = match self.below(6) {
            0 => return Statement::Insert(doc! { "_id": key as i32, "n": 1, "by": by }),
            1 if is_retryable => Modify::new(self.filter(key), Action::Delete),
            2 => Modify::new(doc! { "_id": key as i32 }, update(true)),
            _ => Modify::new(self.filter(key), update(false)),
        };
        let returns = [None, Some(Image::Before), Some(Image::After)][self.below(3)];
        let sort = (self.below(3) == 0).then(|| doc! { "n": 1 });
        Modify { returns, sort, ..modify }.into()
    }

    async fn write(&mut self) {
        let (id, is_retryable) = (self.workload.marks.value(), self.below(4) > 0);
        let mut keys = vec![self.key(), self.key()];
        keys.dedup();
        let write = Write {
            statements: keys.iter().map(|key| self.statement(id, *key, is_retryable)).collect(),
            retry_id: self.caller().transaction_id(id).filter(|_| is_retryable),
            ..Write::default()
        };
        match self.send(&write).await {
            Ok((outcomes, time)) => {
                self.time = self.time.max(time);
                self.workload.acknowledged[self.number].update(|count| count + 1);
                assert_eq!(outcomes.len(), keys.len());
                for ((key, statement), outcome) in keys.iter().zip(&write.statements).zip(outcomes)
                {
                    self.record(id, *key, self.interpret(statement, outcome));
                }
            }
            Err(DocumentError::Unavailable { maybe_applied: false, .. }) if !is_retryable => {}
            Err(DocumentError::Failed(error)) if error.code.0 != 14031 => panic!("{error:?}"),
            Err(_) => {
                self.workload.marks.mark("writes with an unknown outcome");
                keys.iter().for_each(|key| self.record(id, *key, Seen::Unknown));
            }
        }
    }

    /// Sends a write. A retryable one is sent again after a failure, and sometimes without one.
    async fn send(&self, write: &Write) -> Result<(Vec<Outcome>, CommitTime)> {
        let attempt = || {
            let write = write.clone();
            self.call(async move |documents| {
                let written = documents.writes().write(&namespace(), write, false).await?;
                Ok((written.outcomes, written.time))
            })
        };
        if write.retry_id.is_some() && self.below(6) == 0 {
            self.workload.marks.mark("racing retries");
            let (first, second) = zip(attempt(), attempt()).await;
            return second.or(first);
        }
        let first = attempt().await;
        if write.retry_id.is_none() || (first.is_ok() && self.below(8) > 0) {
            return first;
        }
        self.workload.marks.mark("retries");
        attempt().await
    }

    fn interpret(&self, statement: &Statement, outcome: Outcome) -> Seen {
        let code = outcome.error.as_ref().map(|error| error.code.0);
        let mark = if outcome.count == 0 { "writes without a change" } else { "changes" };
        self.workload.marks.mark(mark);
        match (statement, outcome.count, code) {
            (Statement::Insert(_), 0, Some(11000)) => Seen::Existed(true),
            (Statement::Insert(_), 1, None) => Seen::Changed,
            (Statement::Modify(_), 0, None) => Seen::Existed(false),
            (Statement::Modify(modify), 1, None) => match modify.returns {
                Some(Image::Before) => Seen::ChangedFrom(outcome.document),
                Some(Image::After) => Seen::ChangedTo(outcome.document),
                None => Seen::Changed,
            },
            _ => panic!("unexpected outcome {outcome:?}"),
        }
    }

    async fn read(&mut self) {
        let (id, key) = (self.workload.marks.value(), self.key());
        let (concern, keys) = match (self.below(6), self.snapshot) {
            (0, _) => (ReadConcern::Committed, key..key + 1),
            (1, _) => (ReadConcern::After(self.time), key..key + 1),
            (2 | 3, _) => (ReadConcern::Linearizable, 0..KEYS),
            (4, Some(time)) => (ReadConcern::At(time), 0..KEYS),
            _ => (ReadConcern::Snapshot, 0..KEYS),
        };
        let filter = if keys.len() == 1 { self.filter(key) } else { Document::new() };
        let found = self.call(async move |documents| {
            let find = Find { filter, ..Find::default() };
            let options = ReadOptions { concern, ..ReadOptions::default() };
            let query = documents.queries().find(&namespace(), &find, &options).await?;
            documents.queries().open(query, CursorOptions::default()).await
        });
        let batch = match found.await {
            Ok(batch) => batch,
            // A snapshot may be too old, or from a clock that was ahead.
            Err(DocumentError::Failed(error)) => {
                let is_old = matches!(concern, ReadConcern::At(_));
                return assert!(is_old && [239, 72].contains(&error.code.0), "{error:?}");
            }
            Err(_) => return,
        };
        let time = batch.snapshot.unwrap_or(batch.time);
        match concern {
            ReadConcern::After(seen) => assert!(time >= seen, "a causal read went back"),
            ReadConcern::Snapshot => self.snapshot = Some(time),
            ReadConcern::At(_) => self.workload.marks.mark("snapshots read again"),
            ReadConcern::Committed | ReadConcern::Linearizable => self.time = self.time.max(time),
        }
        for key in keys {
            let read = batch.documents.iter().find(|d| field(d, "_id") == key as u64).cloned();
            if matches!(concern, ReadConcern::Linearizable | ReadConcern::Snapshot) {
                self.record(id, key, Seen::Read(read.clone()));
            }
            self.workload.history.borrow_mut().reads.push((key, time, read));
        }
    }
}
