//! Kafka's transactions under node, network and clock faults, and disks that fill up.
//!
//! Each transaction writes one value to every partition. Two producers share each transactional id,
//! and fence each other. Consumers read with `read_committed`.
//!
//! - A value whose commit was acknowledged is in every partition once.
//! - One whose commit was never requested is in none, and no consumer has ever seen it.
//! - Any other is in all partitions or in none.
//! - In the end no transaction is left open.

use crate::{
    Outcome,
    history::{History, TOPIC},
    kafka::Connection,
    nodes::{CLIENTS, Nodes, RunningCores},
    run_seeds,
    schedule::{Fault, Schedule},
    wait::Wait,
};
use bytes::Bytes;
use kafka_protocol::{
    ResponseError,
    messages::{
        AddOffsetsToTxnRequest, AddPartitionsToTxnRequest, EndTxnRequest, FetchRequest,
        FindCoordinatorRequest, GroupId, InitProducerIdRequest, MetadataRequest, ProduceRequest,
        TopicName, TransactionalId, TxnOffsetCommitRequest,
        add_partitions_to_txn_request::AddPartitionsToTxnTopic,
        fetch_request::{FetchPartition, FetchTopic},
        fetch_response::PartitionData,
        metadata_request::MetadataRequestTopic,
        produce_request::{PartitionProduceData, TopicProduceData},
        txn_offset_commit_request::{TxnOffsetCommitRequestPartition, TxnOffsetCommitRequestTopic},
    },
    protocol::{Request, StrBytes},
};
use millpond_batch::{Builder, Compression, DecompressLimits, Producer};
use millpond_runtime::{
    CoreId, Rt, Runtime,
    rt::timeout,
    sim::{FaultPlan, ScheduleRng},
};
use std::{
    cell::RefCell,
    collections::{BTreeMap, BTreeSet},
    fmt::Debug,
    net::SocketAddr,
    rc::Rc,
    time::Duration,
};

const DEFAULT_SEEDS: u64 = 6;
const REQUIRED_MARKS: &[&str] = &[
    "aborted batches skipped",
    "commits with an unknown outcome",
    "disks filled",
    "transactions aborted",
    "transactions committed",
    "transactions interrupted",
];
/// The transactional ids. Each also names the group whose offset is the last value that it wrote.
pub(crate) const IDS: [&str; 2] = ["first", "second"];
const REQUEST_TIMEOUT: Duration = Duration::from_secs(3);
const TRANSACTION_TIMEOUT_MS: i32 = 5_000;
/// How often a request that was refused with a retriable error is sent.
const ATTEMPTS: usize = 5;

/// What the clients have observed.
#[derive(Default)]
pub(crate) struct Ledger {
    /// The values whose commit was requested.
    pub(crate) commits: BTreeMap<u64, Commit>,
    /// The values that the consumer of each partition has read.
    pub(crate) consumed: BTreeMap<i32, Vec<u64>>,
    /// The partitions whose consumer has reached their end after the producers stopped.
    pub(crate) finished: BTreeSet<i32>,
}

/// A request to commit, with the times of the cluster.
pub(crate) struct Commit {
    pub(crate) id: String,
    pub(crate) requested_ms: i64,
    pub(crate) acknowledged_ms: Option<i64>,
}

struct Client {
    rt: Runtime,
    history: Rc<History>,
    cores: Rc<RunningCores>,
    ledger: Rc<RefCell<Ledger>>,
    partitions: i32,
    servers: Vec<SocketAddr>,
}

fn topic() -> TopicName {
    TopicName(StrBytes::from_static_str(TOPIC))
}

fn address(host: &str, port: i32) -> Option<SocketAddr> {
    Some(SocketAddr::new(host.parse().ok()?, port as u16))
}

impl Client {
    async fn call<Q: Request<Response: Debug>>(
        &self,
        at: SocketAddr,
        request: &Q,
    ) -> Option<Q::Response> {
        let call = async { Connection::dial(&self.rt, at).await?.call(request).await };
        let response = timeout(&self.rt, REQUEST_TIMEOUT, call).await.ok().flatten();
        tracing::debug!(%at, key = Q::KEY, ?response, "a client's request has ended");
        response
    }

    async fn call_any<Q: Request<Response: Debug>>(&self, request: &Q) -> Option<Q::Response> {
        let servers = &self.servers;
        self.call(servers[self.rt.rand() as usize % servers.len()], request).await
    }

    async fn pause(&self, most_ms: u64) {
        self.rt.sleep(Duration::from_millis(self.rt.rand() % most_ms)).await;
    }

    async fn leader(&self, partition: i32) -> Option<SocketAddr> {
        let topics = Some(vec![MetadataRequestTopic::default().with_name(Some(topic()))]);
        let metadata = self.call_any(&MetadataRequest::default().with_topics(topics)).await?;
        let mut partitions = metadata.topics.first()?.partitions.iter();
        let leader = partitions.find(|it| it.partition_index == partition)?.leader_id;
        let leader = metadata.brokers.iter().find(|it| it.node_id == leader)?;
        address(&leader.host, leader.port)
    }

    async fn coordinator(&self, id: &TransactionalId) -> Option<SocketAddr> {
        let request = FindCoordinatorRequest::default().with_key(id.0.clone()).with_key_type(1);
        let found = self.call_any(&request).await.filter(|it| it.error_code == 0)?;
        address(&found.host, found.port)
    }

    /// Repeats an attempt, which returns an error code, while it is refused with a retriable one.
    ///
    /// One without a response is not repeated in its epoch. In this version of the protocol it could
    /// arrive late and end the next transaction (KAFKA-17754).
    async fn retry(&self, attempt: impl AsyncFn() -> Option<i16>) -> Option<()> {
        for _ in 0..ATTEMPTS {
            match ResponseError::try_from_code(attempt().await?) {
                None => return Some(()),
                Some(it) if it.is_retriable() || it == ResponseError::ConcurrentTransactions => {}
                Some(_) => return None,
            }
            self.pause(200).await;
        }
        None
    }

    async fn produce(self, id: &'static str) {
        let id = TransactionalId(StrBytes::from_static_str(id));
        self.history.busy.update(|count| count + 1);
        while !self.history.stopping.get() {
            if self.run_epoch(&id).await.is_none() {
                self.history.mark("transactions interrupted");
            }
            self.pause(3_000).await;
        }
        self.history.busy.update(|count| count - 1);
    }

    /// Fences the earlier producers of an id, and runs a few transactions.
    async fn run_epoch(&self, id: &TransactionalId) -> Option<()> {
        let request = InitProducerIdRequest::default()
            .with_transactional_id(Some(id.clone()))
            .with_transaction_timeout_ms(TRANSACTION_TIMEOUT_MS);
        let given = self.call(self.coordinator(id).await?, &request).await?;
        let (producer_id, epoch) = (given.producer_id, given.producer_epoch);
        for base_sequence in (0..8).take_while(|_| given.error_code == 0) {
            let all = AddPartitionsToTxnTopic::default()
                .with_name(topic())
                .with_partitions((0..self.partitions).collect());
            let add = AddPartitionsToTxnRequest::default()
                .with_v3_and_below_transactional_id(id.clone())
                .with_v3_and_below_producer_id(producer_id)
                .with_v3_and_below_producer_epoch(epoch)
                .with_v3_and_below_topics(vec![all]);
            self.retry(async || {
                let added = self.call(self.coordinator(id).await?, &add).await?;
                let results = &added.results_by_topic_v3_and_below[0].results_by_partition;
                results.iter().map(|it| it.partition_error_code).max()
            })
            .await?;
            let (value, producer) =
                (self.history.value(), Producer { id: producer_id.0, epoch, base_sequence });
            for partition in 0..self.partitions {
                self.retry(async || self.append(id, producer, partition, value).await).await?;
                self.pause(100).await;
            }
            self.commit_offset(id, producer, value).await?;
            let end = EndTxnRequest::default()
                .with_transactional_id(id.clone())
                .with_producer_id(producer_id)
                .with_producer_epoch(epoch);
            self.end(end.with_committed(!self.rt.rand().is_multiple_of(4)), value).await?;
        }
        Some(())
    }

    async fn append(
        &self,
        id: &TransactionalId,
        producer: Producer,
        partition: i32,
        value: u64,
    ) -> Option<i16> {
        let mut batch = Builder::new(Compression::None, 256);
        let headers: [(&[u8], Option<&[u8]>); 0] = [];
        batch.set_transactional();
        batch.append(1_700_000_000_000, Some(&value.to_le_bytes()), None, &headers);
        let records = Some(batch.build(Some(producer)).unwrap().freeze());
        let data = PartitionProduceData::default().with_index(partition).with_records(records);
        let data = TopicProduceData::default().with_name(topic()).with_partition_data(vec![data]);
        let request = ProduceRequest::default()
            .with_transactional_id(Some(id.clone()))
            .with_acks(-1)
            .with_topic_data(vec![data]);
        let response = self.call(self.leader(partition).await?, &request).await?;
        Some(response.responses[0].partition_responses[0].error_code)
    }

    /// Adds an offset to the transaction. The group of an id has the same coordinator as the id.
    async fn commit_offset(
        &self,
        id: &TransactionalId,
        producer: Producer,
        value: u64,
    ) -> Option<()> {
        let (group, Producer { id: producer_id, epoch, .. }) = (GroupId(id.0.clone()), producer);
        let add = AddOffsetsToTxnRequest::default()
            .with_transactional_id(id.clone())
            .with_producer_id(producer_id.into())
            .with_producer_epoch(epoch)
            .with_group_id(group.clone());
        self.retry(async || Some(self.call(self.coordinator(id).await?, &add).await?.error_code))
            .await?;
        let offset = TxnOffsetCommitRequestPartition::default().with_committed_offset(value as i64);
        let offsets =
            TxnOffsetCommitRequestTopic::default().with_name(topic()).with_partitions(vec![offset]);
        let commit = TxnOffsetCommitRequest::default()
            .with_transactional_id(id.clone())
            .with_producer_id(producer_id.into())
            .with_producer_epoch(epoch)
            .with_group_id(group)
            .with_topics(vec![offsets]);
        let send = async || {
            Some(
                self.call(self.coordinator(id).await?, &commit).await?.topics[0].partitions[0]
                    .error_code,
            )
        };
        self.retry(send).await
    }

    async fn end(&self, request: EndTxnRequest, value: u64) -> Option<()> {
        let (id, requested_ms) = (&request.transactional_id, self.cores.now_ms());
        if request.committed {
            let commit = Commit { id: id.to_string(), requested_ms, acknowledged_ms: None };
            self.ledger.borrow_mut().commits.insert(value, commit);
        }
        let end = async || Some(self.call(self.coordinator(id).await?, &request).await?.error_code);
        let result = self.retry(end).await;
        self.history.mark(match (request.committed, result) {
            (true, Some(())) => {
                self.ledger.borrow_mut().commits.get_mut(&value).unwrap().acknowledged_ms =
                    Some(self.cores.now_ms());
                "transactions committed"
            }
            (true, None) => "commits with an unknown outcome",
            (false, _) => "transactions aborted",
        });
        result
    }

    async fn consume(self, partition: i32) {
        let mut offset = 0;
        loop {
            self.pause(300).await;
            let has_stopped = self.history.stopping.get() && self.history.busy.get() == 0;
            let Some(fetched) = self.fetch(partition, offset).await else { continue };
            let values = self.committed_values(&fetched, &mut offset);
            let mut ledger = self.ledger.borrow_mut();
            for value in values {
                assert!(ledger.commits.contains_key(&value), "{value} was read before its commit");
                ledger.consumed.entry(partition).or_default().push(value);
            }
            if has_stopped && offset == fetched.high_watermark {
                ledger.finished.insert(partition);
            }
        }
    }

    async fn fetch(&self, partition: i32, offset: i64) -> Option<PartitionData> {
        let from = FetchPartition::default()
            .with_partition(partition)
            .with_fetch_offset(offset)
            .with_partition_max_bytes(1 + (self.rt.rand() % 2_000) as i32);
        let from = FetchTopic::default().with_topic(topic()).with_partitions(vec![from]);
        let request = FetchRequest::default().with_isolation_level(1).with_topics(vec![from]);
        let mut response = self.call(self.leader(partition).await?, &request).await?;
        Some(response.responses.pop()?.partitions.pop()?).filter(|it| it.error_code == 0)
    }

    /// Skips the batches of aborted transactions as Kafka's consumer does, and advances the offset.
    fn committed_values(&self, fetched: &PartitionData, offset: &mut i64) -> Vec<u64> {
        let mut aborted = fetched.aborted_transactions.clone().unwrap_or_default();
        let (mut values, records) = (Vec::new(), fetched.records.clone().unwrap_or_default());
        let mut aborting = BTreeSet::new();
        for (header, batch) in millpond_batch::split(&records).map_while(Result::ok) {
            *offset = header.base_offset as i64 + i64::from(header.last_offset_delta) + 1;
            let begun = aborted.extract_if(.., |it| it.first_offset < *offset);
            aborting.extend(begun.map(|it| it.producer_id.0));
            if header.is_control() {
                aborting.remove(&header.producer_id);
            } else if aborting.contains(&header.producer_id) {
                self.history.mark("aborted batches skipped");
            } else if header.count > 0 {
                let batch = Bytes::copy_from_slice(batch);
                let record = millpond_batch::records(&batch, DecompressLimits::default());
                let key = record.unwrap().next().unwrap().unwrap().key.unwrap();
                values.push(u64::from_le_bytes(key[..].try_into().unwrap()));
            }
        }
        values
    }
}

/// Returns the function that creates a client of these servers.
fn client(
    nodes: &Nodes,
    ledger: &Rc<RefCell<Ledger>>,
    partitions: i32,
    servers: &[SocketAddr],
) -> impl FnOnce(Runtime) -> Client + use<> {
    let (history, ledger) = (Rc::clone(&nodes.history), Rc::clone(ledger));
    let (cores, servers) = (Rc::clone(&nodes.cores), servers.to_vec());
    move |rt| Client { rt, history, cores, ledger, partitions, servers }
}

/// Starts one producer for each id.
pub(crate) fn start_producers(
    nodes: &Nodes,
    ledger: &Rc<RefCell<Ledger>>,
    partitions: i32,
    servers: &[SocketAddr],
) {
    for id in IDS {
        let client = client(nodes, ledger, partitions, servers);
        nodes.sim.node(CLIENTS).start(CoreId(0), move |rt| client(rt).produce(id));
    }
}

/// Starts the producers and the consumers of a topic with so many partitions.
pub(crate) fn start_clients(nodes: &Nodes, partitions: i32) -> Rc<RefCell<Ledger>> {
    let (ledger, servers) = (Rc::default(), &nodes.history.servers);
    (0..2).for_each(|_| start_producers(nodes, &ledger, partitions, servers));
    for partition in 0..partitions {
        let client = client(nodes, &ledger, partitions, servers);
        nodes.sim.node(CLIENTS).start(CoreId(0), move |rt| client(rt).consume(partition));
    }
    ledger
}

/// Returns the committed values of each partition, once none has an open transaction.
pub(crate) fn read_all(nodes: &Nodes, partitions: i32, servers: &[SocketAddr]) -> Vec<Vec<u64>> {
    let read = async |client: Client, partition| {
        let (mut values, mut offset) = (Vec::new(), 0);
        loop {
            let (from, fetched) = (offset, client.fetch(partition, offset).await?);
            values.extend(client.committed_values(&fetched, &mut offset));
            if offset == from {
                return (offset == fetched.high_watermark).then_some(values);
            }
        }
    };
    let of_partition = |partition| {
        nodes.until("no transaction is open", || {
            let client = client(nodes, &Rc::default(), partitions, servers);
            nodes.sim.block_on(CLIENTS, move |rt| read(client(rt), partition)).unwrap()
        })
    };
    (0..partitions).map(of_partition).collect()
}

fn run(seed: u64) -> Outcome {
    let schedule = Schedule { partitions: 3, ..Schedule::generate(seed) };
    let (nodes, partitions) = (Nodes::bootstrap(&schedule), schedule.partitions as i32);
    let ledger = start_clients(&nodes, partitions);
    nodes.sim.set_faults(FaultPlan::survivable());
    let mut rng = ScheduleRng::new(seed);
    for (wait, fault) in &schedule.steps {
        nodes.run_for(*wait);
        nodes.perform(fault);
        if rng.one_in(6) {
            nodes.perform(&Fault::FillDisk(rng.any(&schedule.nodes)));
        }
    }
    nodes.stop_faults();
    let committed = || ledger.borrow().commits.values().filter_map(|it| it.acknowledged_ms).count();
    let before = committed();
    nodes.until("transactions commit again", || committed() > before + 10);
    nodes.history.stopping.set(true);
    nodes.until("no transaction is open", || ledger.borrow().finished.len() == partitions as usize);
    check(&ledger.borrow());
    (nodes.history.marks.borrow().clone(), nodes.sim.trace_hash())
}

fn check(Ledger { commits, consumed, .. }: &Ledger) {
    let first = BTreeSet::from_iter(&consumed[&0]);
    for (partition, values) in consumed {
        assert_eq!(BTreeSet::from_iter(values), first, "the values of partition {partition}");
        assert_eq!(values.len(), first.len(), "partition {partition} has a value twice");
    }
    for (value, _) in commits.iter().filter(|(_, it)| it.acknowledged_ms.is_some()) {
        assert!(first.contains(value), "the committed value {value} is lost");
    }
}

#[test]
fn kafka_transactions_are_atomic_under_faults() {
    run_seeds(run, DEFAULT_SEEDS, REQUIRED_MARKS);
}
