//! What a request works with at the leader of a shard.

use crate::{
    directory::Directory,
    failure::{Result, lost_workspace, of_log, of_partition, unavailable},
    follower,
    index_tree::IndexTree,
    indexes::IndexSet,
    leader::Leader,
    locks::{Claims, Guard},
    replica::Replica,
    workspace::Workspace,
};
use millpond_bson::{Document, DocumentRef, ObjectId, key};
use millpond_metadata::catalog::Keys;
use millpond_partition::{NodeError, Partition};
use millpond_query::{Context, index::IndexId};
use millpond_resources::{
    MemoryPermit, MemoryPlan, Pool,
    evaluator::{Evaluator, LARGE_STATEMENT_BYTES},
};
use millpond_runtime::{GroupId, LocalBoxFuture, Offset, Rt, Runtime};
use millpond_shard::{
    CommitTime, ErrorKind, HybridClock, Modify, ShardId, Write,
    ballot::Ballots,
    entry::Entry,
    evaluate::Plan,
    handover::LogEnd,
    indexes::Phase,
    stage_cache::StageCache,
    state::State,
    time::{FUTURE_MS_MAX, UNAWAITED_MS_MAX},
    transaction::{Membership, View, write_conflict},
    unique::{KeyUses, ProbeKeys},
};
use millpond_store::Time;
use millpond_telemetry::metrics::DocumentSnapshot;
use std::{
    cell::{Cell, RefCell},
    rc::Rc,
    time::Duration,
};

/// How long a request waits for a leader that is about to be ready.
const READY_WITHIN: Duration = Duration::from_secs(2);
const READY_POLL: Duration = Duration::from_millis(5);
/// The longest pause between two checks whether an index is built.
const BUILD_POLL_MAX: Duration = Duration::from_millis(100);

/// A period in which a collection has one name and accepts writes.
#[derive(Clone, Copy)]
pub struct Tenure {
    /// See [`millpond_shard::fence::Fence`].
    pub generation: u64,
    /// The last commit time before the collection got its name.
    pub since: CommitTime,
}

/// The place of a shard in the shard map of its collection.
#[derive(Clone, Default)]
pub struct Life {
    /// How far it has come.
    pub stage: Stage,
    /// The time of the handover that gave it its keys.
    pub born: CommitTime,
    /// Whether its keys are those of `_id`.
    pub is_by_id: bool,
    /// These keys, if other shards have some.
    pub ids: Option<Keys>,
}

/// See [`millpond_metadata::catalog::ShardMap`].
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum Stage {
    /// It receives copies.
    Filling,
    /// It owns its keys, unless its log has frozen it.
    #[default]
    Serving,
    /// Its changes end here, at the time of a handover.
    Sealed(LogEnd),
    /// Its documents are gone.
    Retired,
}

/// What the shards need to know of their node.
pub trait Host {
    /// Returns a partition if this core owns it.
    fn partition(&self, group: GroupId) -> Option<Rc<Partition>>;
    /// Returns the group of a shard, or of a partition of a plain topic.
    fn group_of(&self, id: ShardId) -> Option<GroupId>;
    /// Returns the evaluator of the core.
    fn evaluator(&self) -> Evaluator<'_>;
    /// Counts a batch of events that was appended to a plain topic.
    fn count_batch(&self, records: u64);
    /// The time that the nodes agree on, in milliseconds since 1970, if it is known.
    fn agreed_ms(&self) -> Option<i64>;
    /// The time for dates in documents, in milliseconds since 1970.
    fn now_ms(&self) -> i64;
    /// The name of a shard's collection, for messages.
    fn namespace(&self, group: GroupId) -> String;
    /// What the local catalog says of a shard's collection; `None` if that is dropped.
    fn tenure(&self, group: GroupId) -> Option<Tenure>;
    /// What the local catalog says of the shard itself.
    fn life(&self, group: GroupId) -> Life;
    /// The pattern of the key that places the documents of a shard's collection, if it has one.
    fn shard_key(&self, group: GroupId) -> Option<Document>;
    /// Sends a probe to all other shards of a shard's collection.
    fn probe_others(
        &self,
        group: GroupId,
        probe: ProbeKeys,
    ) -> LocalBoxFuture<'_, Result<Vec<KeyUses>>>;
    /// Whether this region may accept writes as a home.
    fn has_lease(&self) -> bool;
    /// Waits until a majority of the regions has all that this one has committed in a tenure.
    fn await_majority(&self, tenure: u32) -> LocalBoxFuture<'static, Result<(), String>>;
    /// Whether this region accepts the writes to a topic; `None` unless the topic has a home.
    fn is_home_of(&self, topic_id: u64) -> Option<bool>;
    /// An empty charge to the memory of queries.
    fn query_memory(&self) -> millpond_resources::Charge;

    /// The physical part of commit times.
    fn physical_ms(&self) -> i64 {
        self.agreed_ms().unwrap_or_else(|| self.now_ms())
    }
}

/// What the requests of all shards of a core share.
pub struct Resources {
    /// Assigns the commit times of the core.
    pub clock: HybridClock,
    /// Memory for changes, from before their document is read until they are applied.
    pub(crate) pending: Pool,
    /// Memory for documents that scans are reading from the log.
    pub(crate) loads: Pool,
    /// Memory for the parsed form of large updates and deletes.
    statements: Pool,
    pub(crate) ballots: RefCell<Ballots>,
    pub(crate) stages: RefCell<StageCache>,
    counters: RefCell<DocumentSnapshot>,
    last_object_id: Cell<Option<u64>>,
}

impl Resources {
    pub(crate) fn new(plan: &MemoryPlan) -> Self {
        Self {
            clock: HybridClock::default(),
            pending: Pool::new(plan.pending_writes),
            loads: Pool::new(plan.document_loads),
            statements: Pool::new(plan.statements),
            ballots: RefCell::default(),
            stages: RefCell::default(),
            counters: RefCell::default(),
            last_object_id: Cell::new(None),
        }
    }

    /// Updates the metrics of the core.
    pub fn count(&self, count: impl FnOnce(&mut DocumentSnapshot)) {
        count(&mut self.counters.borrow_mut());
    }

    pub(crate) fn snapshot(&self) -> DocumentSnapshot {
        let memory_bytes =
            (self.pending.used() + self.loads.used() + self.statements.used()) as u64;
        DocumentSnapshot { memory_bytes, ..*self.counters.borrow() }
    }
}

/// A request at the leader of a shard.
pub struct Execution<'a> {
    pub(crate) host: &'a dyn Host,
    pub(crate) evaluator: Evaluator<'a>,
    pub(crate) resources: &'a Resources,
    pub(crate) directory: &'a Rc<Directory>,
    pub(crate) partition: Rc<Partition>,
    pub(crate) replica: Rc<Replica>,
    pub(crate) leader: Rc<Leader>,
    /// The collection when the request arrived; `None` if it is dropped.
    pub(crate) tenure: Option<Tenure>,
    /// The shard at the same moment.
    pub(crate) life: Life,
    /// The transaction of the request. A write may advance or pin its view.
    pub(crate) membership: Cell<Option<Membership>>,
    /// The lock of [`crate::locks::Resource::Search`], while the running statement has it.
    pub(crate) search_lock: Cell<Option<Guard>>,
    pub(crate) claims: Claims,
    /// At a follower: the latest time whose state is final.
    pub(crate) follower_time: Option<CommitTime>,
}

impl<'a> Execution<'a> {
    /// Fails unless this replica leads. Waits briefly during a leadership transfer, and while the
    /// store lacks records of earlier leaders. A follower may serve a read `at_follower`.
    pub(crate) async fn begin(
        host: &'a dyn Host,
        evaluator: Evaluator<'a>,
        resources: &'a Resources,
        directory: &'a Rc<Directory>,
        partition: Rc<Partition>,
        (membership, at_follower): (Option<Membership>, Option<follower::Read>),
    ) -> Result<Self> {
        let (tenure, mut waited) = (host.tenure(partition.group), Duration::ZERO);
        let mut life = host.life(partition.group);
        let (replica, leader, follower_time) = loop {
            let obstacle = match partition.serves() {
                Err(_) if let Some(read) = at_follower.filter(|_| life.stage == Stage::Serving) => {
                    let replica = directory.replica(partition.group)?;
                    let (state, time) =
                        Box::pin(follower::begin(&partition, &replica, read)).await?;
                    break (replica, state, Some(time));
                }
                _ if partition.is_transferring() => "its leadership is being transferred",
                Err(NodeError::LeaderNotReady) => "its leader was just elected",
                Err(error) => return Err(of_partition(error)),
                // The times of a shard never go back, so one wrong clock must not set them.
                Ok(_) if host.agreed_ms().is_none() => {
                    "its leader does not know the cluster time: a majority of the nodes must \
                     respond, with clocks that agree within a minute"
                }
                Ok(term) => {
                    let replica = directory.replica(partition.group)?;
                    let log = partition.state().map_err(of_partition)?;
                    if let Some(leader) = replica.lead(term, log.end_offset)? {
                        // The catalog of a former follower can be behind its log.
                        if log.start_offset > Offset(0) {
                            life.stage = Stage::Retired;
                        }
                        break (replica, leader, None);
                    }
                    "its store is catching up on the log"
                }
            };
            if waited >= READY_WITHIN {
                return Err(unavailable(obstacle));
            }
            let pause = READY_POLL.max(waited / 4);
            partition.rt().sleep(pause).await;
            waited += pause;
        };
        Ok(Self {
            host,
            evaluator,
            resources,
            directory,
            partition,
            replica,
            leader,
            tenure,
            life,
            membership: Cell::new(membership),
            search_lock: Cell::new(None),
            claims: Claims::default(),
            follower_time,
        })
    }

    pub(crate) fn rt(&self) -> &Runtime {
        self.partition.rt()
    }

    /// The time of the core's hybrid clock.
    pub(crate) fn now(&self) -> CommitTime {
        self.resources.clock.now(self.host.physical_ms())
    }

    /// Waits until every node would adopt `time`, so that writes which follow a response with it get
    /// later times at all shards. A new leader may be that far ahead.
    pub(crate) async fn await_clocks(&self, time: CommitTime) {
        let early_ms = time.ms() - self.host.physical_ms() - UNAWAITED_MS_MAX;
        if (1..=FUTURE_MS_MAX).contains(&early_ms) {
            self.rt().sleep(Duration::from_millis(early_ms as u64)).await;
        }
        self.resources.clock.observe(time, self.host.physical_ms());
    }

    /// Parses a statement. A large one that finds no memory is dropped, and parsed again after the
    /// wait.
    pub(crate) async fn plan(
        &self,
        modify: &Modify,
        write: &Write,
        context: &Context,
    ) -> Result<(Plan, Option<MemoryPermit>)> {
        let (plan, pool) =
            (self.evaluator.plan(modify, write, context).await?, &self.resources.statements);
        let bytes = plan.context().reserved_bytes();
        if bytes < LARGE_STATEMENT_BYTES {
            return Ok((plan, None));
        }
        if let Some(memory) = pool.try_take(bytes) {
            return Ok((plan, Some(memory)));
        }
        drop(plan);
        let memory = pool.take(bytes).await;
        Ok((self.evaluator.plan(modify, write, context).await?, Some(memory)))
    }

    /// Returns an `_id` for a document without one.
    pub(crate) fn new_object_id(&self) -> ObjectId {
        let last = &self.resources.last_object_id;
        let unique = last.get().map_or_else(|| self.rt().rand(), |last| last.wrapping_add(1));
        last.set(Some(unique));
        let id = ObjectId::new((self.host.now_ms() / 1000) as u32, unique);
        // The shard may begin at an `_id` of this second, or of a clock that is ahead.
        match self.life.ids.as_ref().filter(|keys| *keys.start > *key::encode(id)) {
            Some(Keys { start, .. }) => {
                let first = start.last_chunk().map_or(id, |bytes| ObjectId(*bytes));
                ObjectId::new(first.seconds().saturating_add(1), unique)
            }
            None => id,
        }
    }

    /// Fails unless the request may change the collection. Call it before staging a record, without
    /// an await in between.
    pub(crate) fn check_open(&self) -> Result<()> {
        let tenure = self.tenure.ok_or_else(|| write_conflict("the collection was dropped"))?;
        match self.life.stage {
            Stage::Serving => self.check_unfenced()?,
            Stage::Filling => return Err(unavailable("its shard does not serve yet")),
            Stage::Sealed(_) | Stage::Retired => return Err(ErrorKind::Moved),
        }
        self.leader.pending(|pending| pending.observe(tenure.since.max(self.life.born)))
    }

    /// Fails while a handover of the shard's keys may have committed without its knowledge.
    pub(crate) fn check_unfrozen(&self) -> Result<()> {
        let is_frozen = self.leader.pending(|pending| pending.state().is_frozen)?;
        if is_frozen { self.check_unfenced() } else { Ok(()) }
    }

    /// Returns the state after the applied records, without those that follow a seal.
    pub(crate) fn applied(&self) -> State {
        let state = self.replica.storage().state();
        match self.life.stage {
            Stage::Sealed(seal) => State { end: state.end.min(seal.offset), ..state },
            _ => state,
        }
    }

    /// Returns the time after which all records that follow `applied` are logged, once the request
    /// has closed the time `close`.
    pub(crate) fn closed_after(&self, applied: State, close: Option<CommitTime>) -> CommitTime {
        match self.life.stage {
            Stage::Sealed(seal) => seal.time,
            _ => applied.time.max(close.unwrap_or_default()),
        }
    }

    /// Fails if the collection is losing the name by which the request has found it.
    pub(crate) fn check_unfenced(&self) -> Result<()> {
        let tenure = self.tenure.filter(|_| self.life.stage == Stage::Serving);
        let Some(Tenure { generation, .. }) = tenure else { return Ok(()) };
        let fence = self.leader.pending(|pending| pending.state().fence_of(generation))?;
        fence.map_or(Ok(()), |fence| Err(ErrorKind::Closed(fence)))
    }

    /// Confirms with a quorum that no other leader has acknowledged a write.
    pub(crate) async fn confirm_leadership(&self) -> Result<()> {
        self.partition.confirm_in(self.leader.term()).await.map_err(of_partition)
    }

    /// Returns the indexes of the applied records.
    pub(crate) async fn indexes(&self) -> Result<Rc<IndexSet>> {
        let indexes = self.replica.indexes();
        let set = indexes.current(self.replica.storage()).await?;
        if !indexes.trees.are_built() {
            self.directory.wake(self.partition.group);
        }
        Ok(set)
    }

    /// Returns the indexes that the next staged change must obey. Waits for staged definitions.
    pub(crate) async fn indexes_for_write(&self) -> Result<Rc<IndexSet>> {
        loop {
            let set = self.indexes().await?;
            match self.leader.pending(|pending| pending.state().indexes_offset)? {
                Some(staged) if set.offset != Some(staged) => {
                    self.leader.wait_applied(staged.plus(1)).await?;
                }
                _ => return Ok(set),
            }
        }
    }

    /// Returns the specifications of the text and vector indexes that are ready.
    pub(crate) async fn search_indexes(&self) -> Result<Vec<Document>> {
        let set = self.indexes().await?;
        let ready = set.definitions.all.iter().filter(|it| it.phase == Phase::Ready);
        Ok(ready.filter(|it| it.index.is_for_search()).map(|it| it.index.spec().clone()).collect())
    }

    /// Waits until this replica has built an index. Returns `None` if the index is dropped.
    pub(crate) async fn built_tree(&self, id: IndexId) -> Result<Option<Rc<IndexTree>>> {
        let mut pause = Duration::from_micros(200);
        loop {
            let tree = self.indexes().await?.get(id).map(|(_, tree)| Rc::clone(tree));
            if tree.as_ref().is_none_or(|tree| tree.is_built()) {
                return Ok(tree);
            }
            self.leader.pending(|_| ())?;
            self.rt().sleep(pause).await;
            pause = BUILD_POLL_MAX.min(pause * 3 / 2);
        }
    }

    /// Whether the leader knows the transactions that its predecessors have prepared.
    pub(crate) fn is_restored(&self) -> bool {
        self.leader.is_restored()
    }

    /// Calls `access` with the workspace of the request's transaction. Fails unless that is open.
    pub(crate) fn workspace<T>(&self, access: impl FnOnce(&mut Workspace) -> T) -> Result<T> {
        let id = self.membership.get().ok_or_else(lost_workspace)?.id;
        let found =
            self.leader.workspaces(|all| all.get_mut(&id).filter(|it| it.is_open()).map(access));
        Ok(found.ok_or_else(lost_workspace)?)
    }

    pub(crate) fn set_view(&self, view: View) {
        self.membership.update(|membership| membership.map(|it| Membership { view, ..it }));
    }

    /// Returns the version that the request's transaction has written; `Some(None)` after a delete.
    pub(crate) fn own_version(&self, key: &[u8]) -> Option<Option<Entry>> {
        let id = self.membership.get()?.id;
        self.leader.workspaces(|all| all.get(&id)?.version(key))
    }

    /// Returns the version of a document that a write sees: in a transaction that of its snapshot.
    pub(crate) async fn visible(&self, key: &[u8]) -> Result<Option<Entry>> {
        match self.membership.get() {
            Some(Membership { view, .. }) if self.own_version(key).is_none() => {
                self.replica.storage().get(key, Time(view.time.0)).await
            }
            _ => self.newest(key).await,
        }
    }

    /// Returns the newest version of a document, which is stable while its lock is held.
    pub(crate) async fn newest(&self, key: &[u8]) -> Result<Option<Entry>> {
        match self
            .leader
            .pending(|pending| self.own_version(key).or_else(|| pending.version(key)))?
        {
            Some(staged) => Ok(staged),
            None => self.replica.storage().get(key, Time::LATEST).await,
        }
    }

    /// Returns the document of a version, for which the caller has the memory.
    pub(crate) async fn load(&self, entry: &Entry) -> Result<Document> {
        self.resources.count(|counters| counters.examined += 1);
        if let Some(document) = &entry.document {
            return Ok(document.clone());
        }
        let document = self.read_from_log(entry.offset).await?;
        document.ok_or_else(|| unavailable("its log no longer has the version that was read"))
    }

    /// Returns the document of a version during a scan, and the memory to hold while evaluating it.
    pub(crate) async fn examine(&self, entry: &Entry) -> Result<(Document, Option<MemoryPermit>)> {
        let memory = match entry.document {
            Some(_) => None,
            None => Some(self.resources.loads.take(entry.bytes).await),
        };
        Ok((self.load(entry).await?, memory))
    }

    /// Copies a document out of its page of the store.
    pub(crate) fn copy(&self, document: DocumentRef<'_>) -> Document {
        self.resources.count(|counters| counters.copied += 1);
        Document::from_trusted(document.as_bytes().to_vec())
    }

    /// Returns the document of a record, unless log compaction has removed it.
    pub(crate) async fn read_from_log(&self, offset: Offset) -> Result<Option<Document>> {
        let read = Box::pin(self.partition.log.read_record(self.partition.group, offset));
        let value = read.await.map_err(of_log)?.and_then(|record| record.value);
        Ok(value.map(Document::from_trusted))
    }
}
