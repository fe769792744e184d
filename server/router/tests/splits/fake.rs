//! A cluster in memory, with one collection that is sharded by `_id` and has an index on `n`.
//!
//! The shards know of a split at once. The router learns of it only when it catches up.

use bytes::Bytes;
use millpond_bson::{
    Document, doc,
    key::{self, Direction},
};
use millpond_metadata::catalog::{
    Catalog, Collection, CollectionChange, HandoverPlan, Namespace, NewShard, Partition,
    ShardChange, ShardMap, ShardStep, Sharding, Topic,
};
use millpond_query::{
    Context, Effort, KeyRange,
    index::IndexId,
    pipeline::{self, ShardPipeline, ShardStages},
    plan::{Access, Leg},
};
use millpond_resources::{MemoryPlan, Pool};
use millpond_router::{
    Change, Cluster, Config, Job, Parts, Result, Route, Router, TransactionTable,
};
use millpond_runtime::{CoreId, GroupId, LocalBoxFuture, NodeId, Runtime};
use millpond_shard::{
    CommitTime, Error, ErrorKind, Operation, Outcome, PlanRequest, Planned, Request, Response,
    Scan, Scanned, ShardId, Statement, Write, Written,
    evaluate::{Plan, Verdict},
    key::ShardKey,
    key::placement_key,
    transaction::GroupOffset,
};
use millpond_telemetry::activity::Activity;
use millpond_wire::messages::{DiskSpace, Failure, Position};
use std::{
    cell::{Cell, RefCell},
    collections::{BTreeMap, BTreeSet},
    net::SocketAddr,
    rc::{Rc, Weak},
    sync::Arc,
    time::Duration,
};

pub(crate) const NODE: NodeId = NodeId(1);
/// Documents that a page examines, so that each scan has several.
const PAGE: usize = 8;
const NOW_MS: i64 = 1_000_000;

pub(crate) fn orders() -> Namespace {
    Namespace::parse("shop.orders").expect("a valid name")
}

fn pattern() -> Document {
    doc! {"_id": "hashed"}
}

/// What happens to the shard that receives a request.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Fault {
    /// It was split just before.
    Split,
    /// It executes the request, loses the response, and is split.
    LoseResponseAndSplit,
}

#[derive(Clone, Default)]
struct Shard {
    documents: BTreeMap<Vec<u8>, Document>,
    /// The ids of the statements of the retryable write that were executed.
    executed: BTreeSet<u32>,
}

pub(crate) struct Fake {
    pub(crate) router: Rc<Router>,
    catalog: Rc<RefCell<Catalog>>,
    /// The catalog as the shards know it.
    current: RefCell<Catalog>,
    /// By their numbers, with those that were split.
    shards: RefCell<Vec<Shard>>,
    /// By the number of the request.
    faults: BTreeMap<usize, Fault>,
    requests: Cell<usize>,
    splits: Cell<usize>,
}

impl Fake {
    pub(crate) fn new(
        rt: Runtime,
        count: u32,
        documents: impl IntoIterator<Item = Document>,
        faults: Vec<(usize, Fault)>,
    ) -> Rc<Self> {
        let (map, mut shards) = (ShardMap::even(count), vec![Shard::default(); count as usize]);
        for document in documents {
            let owner = &mut shards[map.owner_of(&hash_of(&document)).number as usize];
            owner.documents.insert(key_of(&document, "_id"), document);
        }
        let catalog = Rc::new(RefCell::new(new_catalog(count)));
        Rc::new_cyclic(|fake: &Weak<Self>| Self {
            router: new_router(rt, Rc::clone(&catalog), fake.clone()),
            current: RefCell::clone(&catalog),
            catalog,
            shards: shards.into(),
            faults: faults.into_iter().collect(),
            requests: Cell::new(0),
            splits: Cell::new(0),
        })
    }

    fn topic(&self) -> Topic {
        self.current.borrow().collection(&orders()).expect("it exists").clone()
    }

    fn map(&self) -> ShardMap {
        self.topic().shards().expect("it is a collection").clone()
    }

    /// Returns the documents of the current shards, in the order of their `_id`.
    pub(crate) fn documents(&self) -> Vec<Document> {
        let (map, shards, mut all) = (self.map(), self.shards.borrow(), BTreeMap::new());
        for shard in map.serving() {
            for (key, document) in &shards[shard.number as usize].documents {
                assert!(shard.keys.contains(&hash_of(document)), "{document} is misplaced");
                all.insert(key, document.clone());
            }
        }
        all.into_values().collect()
    }

    /// Returns the ids of the statements that the shards of each of `count` partitions have executed.
    pub(crate) fn statement_ids(&self, count: u32) -> Vec<BTreeSet<u32>> {
        let (map, shards) = (self.map(), self.shards.borrow());
        let of_partition = |partition| {
            let own = map.all().iter().filter(|it| it.partition == partition);
            own.flat_map(|it| &shards[it.number as usize].executed).copied().collect()
        };
        (0..count).map(of_partition).collect()
    }

    pub(crate) fn owner_of(&self, document: &Document) -> u32 {
        self.map().owner_of(&hash_of(document)).number
    }

    pub(crate) fn requests(&self) -> usize {
        self.requests.get()
    }

    pub(crate) fn splits(&self) -> usize {
        self.splits.get()
    }

    fn step(&self, step: ShardStep) {
        let change = ShardChange { topic_id: self.topic().topic_id, step };
        let mut catalog = self.current.borrow_mut();
        for record in catalog.plan_shards(&change, 1).expect("it is valid").records {
            catalog.apply(&record.key, record.value.as_deref()).expect("it was planned");
        }
    }

    /// Hands the halves of a shard's range to two new shards. Returns false if it is sealed.
    fn split(&self, number: u32) -> bool {
        let (map, mut shards) = (self.map(), self.shards.borrow_mut());
        let Some(source) = map.get(number).filter(|it| it.is_serving()) else { return false };
        let [first, last] = [&source.keys.start, &source.keys.end]
            .map(|key| key.first_chunk().copied().map_or(0, u64::from_be_bytes));
        let start = Bytes::copy_from_slice(&first.midpoint(last).to_be_bytes());
        let (id, next) = (shards.len() as u64, map.next_number());
        let targets = vec![NewShard::default(), NewShard { start, ..NewShard::default() }];
        self.step(ShardStep::Plan(HandoverPlan { key: None, id, sources: vec![number], targets }));
        let (generation, time) = (self.topic().generation(), CommitTime::from_ms(NOW_MS).0);
        let ends = vec![(number, 0), (next, 0), (next + 1, 0)];
        self.step(ShardStep::Commit { id, generation, time, ends });
        for part in [next, next + 1] {
            let mut documents = shards[number as usize].documents.clone();
            documents.retain(|_, it| self.owner_of(it) == part);
            shards.push(Shard { documents, executed: BTreeSet::new() });
        }
        true
    }

    fn execute(
        &self,
        ShardId { number, .. }: ShardId,
        request: &Request,
    ) -> Result<Response, Error> {
        let fault = self.faults.get(&self.requests.replace(self.requests() + 1)).copied();
        let is_split = fault == Some(Fault::Split) && self.split(number);
        self.splits.update(|count| count + usize::from(is_split));
        if !request.knows_seal && self.map().get(number).is_some_and(|it| !it.is_serving()) {
            return Err(ErrorKind::Moved.into());
        }
        let response = match (&mut self.shards.borrow_mut()[number as usize], &request.operation) {
            (shard, Operation::Scan(scan)) => Response::Scanned(shard.scan(scan)),
            (shard, Operation::Write(write)) => Response::Written(shard.write(write)),
            (_, Operation::Plan(request)) => Response::Planned(plan(request)),
            (shard, Operation::LastExecuted(_)) => {
                Response::Statement(shard.executed.last().copied())
            }
            (_, other) => panic!("the tests send no {other:?}"),
        };
        if fault == Some(Fault::LoseResponseAndSplit) {
            self.splits.update(|count| count + usize::from(self.split(number)));
            return Err(Error { kind: ErrorKind::Unavailable("lost".into()), maybe_applied: true });
        }
        Ok(response)
    }
}

impl Shard {
    fn scan(&self, scan: &Scan) -> Scanned {
        let entry = |(id, it): (&Vec<u8>, &Document)| match scan.index {
            Some(_) => ([key_of(it, "n"), id.clone()].concat(), it.clone()),
            None => (id.clone(), it.clone()),
        };
        let sorted = BTreeMap::from_iter(self.documents.iter().map(entry));
        let mut entries = Vec::from_iter(sorted);
        entries.retain(|(key, _)| scan.ranges.iter().any(|range| range.contains(key)));
        let is_ascending = scan.direction == Direction::Ascending;
        if let Some(last) = &scan.resume_after {
            entries.retain(|(key, _)| key[..] != last[..] && (key[..] > last[..]) == is_ascending);
        }
        if !is_ascending {
            entries.reverse();
        }
        let rest =
            entries.split_off(entries.len().min(PAGE).min(scan.documents_max.max(1) as usize));
        let last = entries.last().filter(|_| !rest.is_empty());
        let (resume_after, examined) = (last.map(|it| it.0.clone().into()), entries.len() as u64);
        let page = entries.into_iter().map(|(_, document)| document).collect();
        let documents = if let Some(stages) = &scan.stages { reduce(stages, page) } else { page };
        Scanned { documents, resume_after, examined, ..Scanned::default() }
    }

    fn write(&mut self, write: &Write) -> Written {
        let execute = |(index, statement)| {
            let is_repeated = write.retry_id.is_some() && !self.executed.insert(write.id_at(index));
            Outcome {
                count: if is_repeated { 1 } else { self.apply(statement) },
                ..Outcome::default()
            }
        };
        Written {
            outcomes: write.statements.iter().enumerate().map(execute).collect(),
            ..Written::default()
        }
    }

    /// Executes an insert or an update, and returns the number of changes.
    fn apply(&mut self, statement: &Statement) -> u64 {
        let modify = match statement {
            Statement::Insert(new) => {
                return self.documents.insert(key_of(new, "_id"), new.clone()).is_none().into();
            }
            Statement::Modify(modify) => modify,
        };
        let (plan, mut count) =
            (Plan::parse(modify, None, Context::default()).expect("it is valid"), 0);
        for (key, document) in &mut self.documents {
            if let Verdict::Changed(change) =
                plan.evaluate(&key.clone().into(), document).expect("it applies")
            {
                (*document, count) = (change.document.expect("it is an update"), count + 1);
            }
        }
        count
    }
}

/// Uses the index for a sort by `n`, and otherwise reads all documents.
fn plan(request: &PlanRequest) -> Planned {
    let first = request.sort.first().filter(|(name, _)| *name == "n" || *name == "_id");
    let is_descending = first.is_some_and(|(_, sign)| sign.as_i32() == Some(-1));
    let index = first.filter(|(name, _)| *name == "n").map(|_| IndexId(1));
    let access = Access {
        legs: vec![Leg::new(index, vec![KeyRange::all()])],
        direction: if is_descending { Direction::Descending } else { Direction::Ascending },
        is_sorted: first.is_some(),
        ..Access::default()
    };
    Planned { access, ..Planned::default() }
}

/// Passes a page through the stages of its scan.
fn reduce(stages: &ShardStages, mut page: Vec<Document>) -> Vec<Document> {
    let mut stages = ShardPipeline::parse(stages, Effort::Full).expect("they are valid");
    page.retain(|document| stages.accepts(document).expect("the filter applies"));
    page.drain(..).for_each(|document| stages.rest().push(document));
    stages.rest().finish();
    loop {
        match stages.rest().step().expect("the stages apply") {
            pipeline::Step::Document(result) => page.push(result),
            pipeline::Step::Done => return page,
            _ => {}
        }
    }
}

fn key_of(document: &Document, field: &str) -> Vec<u8> {
    key::encode(document.get(field).expect("each document has it"))
}

fn hash_of(document: &Document) -> [u8; 8] {
    let placed = ShardKey::parse(&pattern()).and_then(|key| placement_key(Some(&key), document));
    placed.expect("it is valid").try_into().expect("it is a hash")
}

fn new_catalog(shards: u32) -> Catalog {
    let (mut catalog, sharding) = (Catalog::new(), Sharding::even(pattern().into_bytes(), shards));
    catalog.apply(b"version", Some(br#"{"v":1,"cluster":3}"#)).expect("it is valid");
    let new = Collection::new(orders(), [1; 16], Bytes::new(), sharding);
    for record in
        catalog.plan_collection(&CollectionChange::Create(new), 0, 1).expect("it is valid").records
    {
        catalog.apply(&record.key, record.value.as_deref()).expect("it was planned");
    }
    catalog
}

fn new_router(
    rt: Runtime,
    catalog: Rc<RefCell<Catalog>>,
    cluster: Weak<dyn Cluster>,
) -> Rc<Router> {
    const POOL_BYTES: usize = 64 << 20;
    let config = Config {
        cluster_id: 1,
        cores: 1,
        data: "/data".into(),
        disk_reserve_bytes: 0,
        advertise: "localhost".into(),
        port: 0,
        authorizes: false,
        drop_grace: Duration::ZERO,
    };
    let plan = MemoryPlan {
        queries: POOL_BYTES,
        calls: POOL_BYTES,
        regions: POOL_BYTES,
        ..MemoryPlan::default()
    };
    let parts = Parts {
        catalog,
        responses: Rc::new(Pool::new(POOL_BYTES)),
        activity: Rc::new(Activity::new(NODE, CoreId(0), 1)),
        transactions: Arc::new(TransactionTable::new()),
        turn: Arc::default(),
        expiry_period: tokio::sync::watch::Sender::new(60),
    };
    Router::new(rt, NODE, config, &plan, parts, cluster)
}

type Later<T> = LocalBoxFuture<'static, T>;

impl Cluster for Fake {
    fn cluster_time(&self) -> CommitTime {
        CommitTime::from_ms(NOW_MS)
    }

    fn observe_cluster_time(&self, _: CommitTime) {}

    fn cluster_ms(&self) -> i64 {
        NOW_MS
    }

    fn record_ms(&self) -> i64 {
        NOW_MS
    }

    fn expiry_ms(&self) -> Option<i64> {
        None
    }

    fn is_stopping(&self) -> bool {
        false
    }

    fn is_catching_up(&self) -> bool {
        false
    }

    fn is_alone(&self) -> bool {
        false
    }

    fn other_nodes(&self) -> Vec<NodeId> {
        Vec::new()
    }

    fn address_of(&self, _: NodeId, _: u16) -> Option<SocketAddr> {
        None
    }

    fn disk_space(self: Rc<Self>) -> Later<DiskSpace> {
        Box::pin(async { DiskSpace::default() })
    }

    fn spawn_at(self: Rc<Self>, _: CoreId, job: Job) -> Later<()> {
        job(Rc::clone(&self.router))
    }

    fn catalog_version(&self) -> u64 {
        0
    }

    fn catch_up(self: Rc<Self>) -> Later<Result<(), Failure>> {
        self.catalog.replace(self.current.borrow().clone());
        Box::pin(async { Ok(()) })
    }

    fn change(self: Rc<Self>, _: Change) -> Later<Result<bool, Failure>> {
        panic!("the tests create no collection")
    }

    fn route(&self, _: &str) -> Option<Route> {
        None
    }

    fn make_permanent(self: Rc<Self>, _: String) -> Later<Result<(), String>> {
        panic!("the tests have no topic")
    }

    fn leader_of(&self, _: GroupId) -> Option<NodeId> {
        Some(NODE)
    }

    fn leader_or_preferred(&self, _: &Partition) -> NodeId {
        NODE
    }

    fn query_leader(self: Rc<Self>, _: &Partition) {}

    fn execute_on_this_node(
        self: Rc<Self>,
        id: ShardId,
        request: Request,
    ) -> Later<Result<Response, Error>> {
        Box::pin(async move { self.execute(id, &request) })
    }

    fn flush(self: Rc<Self>, _: Vec<GroupId>) -> Later<Result<()>> {
        panic!("the tests have no store")
    }

    fn count_recovered_transaction(&self) {}

    fn has_foreign_home(&self, _: ShardId) -> bool {
        false
    }

    fn write_at_home(self: Rc<Self>, _: ShardId, _: Request) -> Later<Result<Response, Error>> {
        panic!("the tests have no regions")
    }

    fn await_majority(&self, _: u32) -> Later<Result<(), Failure>> {
        panic!("the tests have no regions")
    }

    fn delete_copies(self: Rc<Self>, _: u64) -> Later<Result<bool, Failure>> {
        Box::pin(async { Ok(false) })
    }

    fn publish_at_home(self: Rc<Self>, _: ShardId, _: Bytes) -> Later<Option<Result<(), String>>> {
        panic!("the tests have no regions")
    }

    fn remote_coordinator(self: Rc<Self>, _: &str) -> Option<NodeId> {
        None
    }

    fn check_offset(self: Rc<Self>, _: GroupOffset, _: String, _: String) -> Later<Result<bool>> {
        panic!("the tests have no consumer group")
    }

    fn advance_offset(
        self: Rc<Self>,
        _: String,
        _: Position,
        _: i64,
    ) -> Later<Result<(), Failure>> {
        panic!("the tests have no consumer group")
    }
}
