//! A cluster in memory, with one collection that is sharded by `_id` and has an index on `n`.
//!
//! The shards know of a split at once. The router learns of it only when it catches up.

use bytes::Bytes;
use millpond_bson::{
    Document, doc,
    key::{self, Direction},
};
use millpond_metadata::catalog::{
    Catalog, Collection, CollectionChange, Keys, Namespace, Partition, ShardMap, ShardRange,
    Sharding,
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
/// The partitions of the collection, which the first shards and their parts take in turn.
const PARTITIONS: u32 = 8;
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
    map: RefCell<ShardMap>,
    /// By their numbers, with those that were split.
    shards: RefCell<Vec<Shard>>,
    /// By the number of the request.
    faults: BTreeMap<usize, Fault>,
    requests: Cell<usize>,
    refusals: Cell<usize>,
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
            let owner = &mut shards[map.owner_of(hash_of(&document)).number as usize];
            owner.documents.insert(key_of(&document, "_id"), document);
        }
        let catalog = Rc::new(RefCell::new(new_catalog()));
        let fake = Rc::new_cyclic(|fake: &Weak<Self>| Self {
            router: new_router(rt, Rc::clone(&catalog), fake.clone()),
            catalog,
            map: map.into(),
            shards: shards.into(),
            faults: faults.into_iter().collect(),
            requests: Cell::new(0),
            refusals: Cell::new(0),
        });
        fake.publish_map();
        fake
    }

    /// Returns the documents of the current shards, in the order of their `_id`.
    pub(crate) fn documents(&self) -> Vec<Document> {
        let (map, shards, mut all) = (self.map.borrow(), self.shards.borrow(), BTreeMap::new());
        for range in map.ranges() {
            for (key, document) in &shards[range.number as usize].documents {
                assert_eq!(map.owner_of(hash_of(document)), *range, "{document} is misplaced");
                all.insert(key, document.clone());
            }
        }
        all.into_values().collect()
    }

    /// Returns the ids of the statements that each of `count` initial shards, or a part of it, has
    /// executed.
    pub(crate) fn statement_ids(&self, count: u32) -> Vec<BTreeSet<u32>> {
        let (map, shards) = (self.map.borrow(), self.shards.borrow());
        let of_parts = |initial: &ShardRange| {
            let parts = map.owners_of(initial.keys).iter();
            parts.flat_map(|it| &shards[it.number as usize].executed).copied().collect()
        };
        ShardMap::even(count).ranges().iter().map(of_parts).collect()
    }

    pub(crate) fn owner_of(&self, document: &Document) -> u32 {
        self.map.borrow().owner_of(hash_of(document)).number
    }

    pub(crate) fn requests(&self) -> usize {
        self.requests.get()
    }

    pub(crate) fn refusals(&self) -> usize {
        self.refusals.get()
    }

    fn publish_map(&self) {
        let mut catalog = self.catalog.borrow_mut();
        let topic_id = catalog.collection(&orders()).expect("it exists").topic_id;
        catalog
            .replace_shard_map(topic_id, self.map.borrow().clone())
            .expect("it has the partitions");
    }

    /// Hands the halves of a shard's range to two new shards, with what it has executed.
    fn split(&self, number: u32) {
        let (mut map, mut shards) = (self.map.borrow_mut(), self.shards.borrow_mut());
        let Some(range) = map.ranges().iter().find(|it| it.number == number) else { return };
        let (Keys { first, last }, next) = (range.keys, shards.len() as u32);
        *map = map.split(first.midpoint(last), [next, next + 1]).expect("the range is wide");
        for part in [next, next + 1] {
            let mut shard = shards[number as usize].clone();
            shard.documents.retain(|_, it| map.owner_of(hash_of(it)).number == part);
            shards.push(shard);
        }
    }

    fn execute(
        &self,
        ShardId { number, .. }: ShardId,
        request: &Request,
    ) -> Result<Response, Error> {
        let fault = self.faults.get(&self.requests.replace(self.requests() + 1)).copied();
        if fault == Some(Fault::Split) {
            self.split(number);
        }
        if !self.map.borrow().is_current(number, request.epoch.expect("it addresses keys")) {
            self.refusals.update(|count| count + 1);
            return Err(ErrorKind::StaleEpoch.into());
        }
        let response = match (&mut self.shards.borrow_mut()[number as usize], &request.operation) {
            (shard, Operation::Scan(scan)) => Response::Scanned(shard.scan(scan)),
            (shard, Operation::Write(write)) => Response::Written(shard.write(write)),
            (_, Operation::Plan(request)) => Response::Planned(plan(request)),
            (_, other) => panic!("the tests send no {other:?}"),
        };
        if fault == Some(Fault::LoseResponseAndSplit) {
            self.split(number);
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

fn hash_of(document: &Document) -> u64 {
    ShardKey::parse(&pattern()).and_then(|key| key.hash_of(document)).expect("it is valid")
}

fn new_catalog() -> Catalog {
    let (mut catalog, sharding) =
        (Catalog::new(), Sharding::even(pattern().into_bytes(), PARTITIONS));
    let new = Collection { namespace: orders(), uuid: [1; 16], options: Bytes::new(), sharding };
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
        self.publish_map();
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
