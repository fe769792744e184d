//! The producers, the consumer and the consumer group of a region.

use super::{
    plan::{Content, SUBJECTS, Subject},
    workload::{Client, Part, SimCore, Verdict},
};
use crate::{
    clients::batch,
    kafka::{Delivery, KafkaProducer},
    nodes::PORT,
    rpc::call,
};
use bytes::BytesMut;
use millpond_batch::{DecompressLimits, Producer, records};
use millpond_runtime::Runtime;
use millpond_wire::messages::{
    Code, CommitOffsets, Failure, Fetch, FetchPartition, FetchReply, Kind, Position,
};
use std::{collections::BTreeMap, net::SocketAddr};

/// The topic whose offsets the groups commit.
pub(super) const COMMITTED: &str = SUBJECTS[0].name;
/// The group that commits in all regions.
pub(super) const SHARED_GROUP: &str = "shared";
const RETRIABLE: [Code; 4] = [Code::NotOwner, Code::Unavailable, Code::MaybeDone, Code::Overloaded];

/// The records of one partition in a response, as offsets and ids.
pub(super) struct Page {
    pub(super) records: Vec<(u64, u64)>,
    pub(super) next: u64,
    pub(super) end: u64,
}

pub(super) fn group_of(region: u8) -> String {
    format!("group-{region}")
}

pub(super) fn id_in(key: &[u8]) -> u64 {
    u64::from_le_bytes(key.try_into().unwrap())
}

pub(super) fn address_of(core: &SimCore) -> SocketAddr {
    SocketAddr::new(core.config.ip, PORT)
}

/// Returns the partitions of the plain topics that a core has opened.
pub(super) fn parts_at(core: &SimCore) -> Vec<Part> {
    let parts = |name| {
        let count = core.route(name).map_or(0, |route| route.partitions.len());
        (0..count as u32).map(move |number| (name, number))
    };
    let topics = SUBJECTS.iter().filter(|it| it.content == Content::Records);
    topics.flat_map(|it| parts(it.name)).collect()
}

/// Reads committed records from a node's own replicas. Returns nothing if the node does not respond.
pub(super) async fn fetch(
    rt: &Runtime,
    at: SocketAddr,
    positions: &[(Part, u64)],
) -> Vec<Result<Page, Failure>> {
    let partition = |((topic, partition), offset): &(Part, u64)| FetchPartition {
        topic: (*topic).into(),
        partition: *partition,
        offset: *offset,
        bytes_max: 1 << 20,
        ..FetchPartition::default()
    };
    let partitions = positions.iter().map(partition).collect();
    let request = Fetch {
        partitions,
        bytes_max: 8 << 20,
        any_replica: true,
        committed: true,
        ..Fetch::default()
    };
    let Ok((reply, mut payload)) = call::<FetchReply>(rt, at, Kind::Fetch, &request, &[]).await
    else {
        return Vec::new();
    };
    let mut pages = Vec::new();
    for (fetched, (_, from)) in reply.partitions.into_iter().zip(positions) {
        let (batches, mut found) = (payload.split_to(fetched.len as usize).freeze(), Vec::new());
        for split in millpond_batch::split(&batches) {
            let (header, batch) = split.unwrap();
            // A producer has only one transaction.
            let mut aborted = fetched.aborted.iter().map(|it| it.producer_id as i64);
            if header.is_control() || aborted.any(|id| id == header.producer_id) {
                continue;
            }
            let batch = batches.slice_ref(batch);
            let all = records(&batch, DecompressLimits::default()).unwrap().map(Result::unwrap);
            found.extend(all.map(|it| (it.offset, id_in(&it.key.unwrap()))));
        }
        found.retain(|(offset, _)| offset >= from);
        let page = Page { records: found, next: fetched.next_offset, end: fetched.end_offset };
        pages.push(fetched.failure.map_or(Ok(page), Err));
    }
    pages
}

impl Client {
    /// Produces records: some once, and some with a sequence until they are acknowledged.
    pub(super) async fn produce(self, subject: Subject) {
        let mut sequences = BTreeMap::new();
        self.repeat(Some(subject.name), async || self.produce_one(subject, &mut sequences).await)
            .await;
    }

    async fn produce_one(&self, subject: Subject, sequences: &mut BTreeMap<u32, i32>) {
        let count =
            |core: SimCore| Some(core.catalog.borrow().topic(subject.name)?.partitions.len());
        let Some(count) = self.core_with(subject.name).and_then(count) else { return };
        let partition = self.below(count as u64) as u32;
        let producer = (self.below(4) == 0).then(|| {
            let next = sequences.entry(partition).or_default();
            *next += 1;
            Producer { id: i64::from(self.region + 1) << 32, epoch: 0, base_sequence: *next - 1 }
        });
        let (id, mut write) = self.begin(subject, vec![partition]);
        loop {
            match self.send(subject.name, partition, batch(id, producer)).await {
                Ok(offset) => (write.verdict, write.offset) = (self.acknowledged(), Some(offset)),
                Err(verdict) => write.verdict = write.verdict.max(verdict),
            }
            if write.offset.is_some() || producer.is_none() {
                return self.record(id, write);
            }
            self.back_off().await;
        }
    }

    /// Produces records with Kafka's protocol, through any of these servers.
    pub(super) async fn produce_pipelined(self, subject: Subject, servers: Vec<SocketAddr>) {
        let (marks, plan) = (&self.workload.marks, &self.workload.plan);
        let partition = self.below(plan.partitions.into()) as u32;
        let mut producer = KafkaProducer::new(&self.rt, marks, servers, (subject.name, partition));
        let mut undelivered = BTreeMap::new();
        marks.busy.update(|busy| busy + 1);
        while !marks.stopping.get() || !producer.is_idle() {
            if !marks.stopping.get() && !producer.is_full() {
                let (id, write) = self.begin(subject, vec![partition]);
                undelivered.insert(id, write);
                producer.send(id);
            }
            let pause = self.pause(Some(subject.name)) * u32::from(self.below(4) > 0);
            for (id, delivery) in producer.poll(pause).await {
                let mut write = undelivered.remove(&id).unwrap();
                write.verdict = Verdict::Unknown;
                if let Delivery::Acknowledged(offset) = delivery {
                    (write.verdict, write.offset) = (self.acknowledged(), offset);
                    let ordered = &mut self.workload.history.borrow_mut().ordered;
                    ordered.entry((self.region, subject.name)).or_default().push(id);
                }
                self.record(id, write);
            }
        }
        marks.busy.update(|busy| busy - 1);
    }

    /// Sends a batch once to the node that accepts it, and returns its offset.
    pub(super) async fn send(
        &self,
        topic: &'static str,
        partition: u32,
        batch: BytesMut,
    ) -> Result<u64, Verdict> {
        let mut leader = None;
        for _ in 0..2 {
            let cores = self.workload.cores_of(self.region);
            let named = cores.into_iter().find(|it| Some(it.identity.node_id) == leader);
            let core = named.or_else(|| self.core_with(topic)).ok_or(Verdict::Refused)?;
            let batch = batch.clone();
            let response = self.call(core, async move |core| {
                let mut outcome = core.produce(topic, partition, batch, true, None).await;
                outcome.wait().await;
                outcome.into_result().map_err(Failure::from)
            });
            match response.await.ok_or(Verdict::Unknown)? {
                Ok(produced) => return Ok(produced.base_offset.0),
                Err(failure) if failure.code() == Code::MaybeDone => return Err(Verdict::Unknown),
                Err(failure) if failure.code() == Code::NotOwner => leader = Some(failure.node_id),
                Err(failure) => {
                    // Another node of the region may not know a new copy or a new lane yet.
                    let is_new = failure.code() == Code::UnknownTopic;
                    assert!(RETRIABLE.contains(&failure.code()) || is_new, "{topic}: {failure:?}");
                    break;
                }
            }
        }
        Err(Verdict::Refused)
    }

    /// Reads all plain topics, and sometimes continues in another region.
    pub(super) async fn consume(self) {
        self.repeat(None, async || {
            let visitor = if self.below(3) == 0 { self.moved() } else { self.clone() };
            let node = visitor.core_with(COMMITTED).map(|it| (address_of(&it), parts_at(&it)));
            if let Some((at, parts)) = node {
                self.consume_at(visitor.region, at, parts).await;
            }
        })
        .await;
    }

    async fn consume_at(&self, region: u8, at: SocketAddr, parts: Vec<Part>) {
        let history = &self.workload.history;
        let next = history.borrow_mut().consumers.entry(self.region).or_default().next.clone();
        let position = |part| (part, next.get(&part).copied().unwrap_or(0));
        let positions = Vec::from_iter(parts.into_iter().map(position));
        // The cores of a node open a new copy one after another.
        let cores = self.workload.cores_of(region).into_iter().filter(|it| address_of(it) == at);
        let opened = Vec::from_iter(cores.map(|core| parts_at(&core)));
        let is_new = |part| opened.iter().any(|parts| !parts.contains(&part));
        for (page, (part, from)) in fetch(&self.rt, at, &positions).await.into_iter().zip(positions)
        {
            let page = match page {
                Ok(page) => page,
                Err(failure) if RETRIABLE.contains(&failure.code()) => continue,
                Err(failure) if failure.code() == Code::UnknownTopic && is_new(part) => continue,
                Err(failure) => panic!("{part:?} from {from} in region {region}: {failure:?}"),
            };
            let history = &mut *history.borrow_mut();
            let consumed = history.consumers.entry(self.region).or_default();
            consumed.next.insert(part, page.next.max(from));
            for (offset, id) in page.records {
                let first = *history.seen.entry((part, offset)).or_insert(id);
                assert_eq!(first, id, "two records at offset {offset} of {part:?}");
                consumed.ids.insert((offset, id));
                self.mark(if region == self.region { "records seen" } else { "consumers moved" });
            }
        }
    }

    /// Commits increasing offsets for the region's group, and any for the shared one.
    pub(super) async fn commit(self) {
        self.repeat(None, async || {
            let (is_own, offset) = (self.below(3) > 0, self.workload.marks.value());
            let position = Position { topic: COMMITTED.into(), offset, ..Position::default() };
            let request = CommitOffsets {
                group: if is_own { group_of(self.region) } else { SHARED_GROUP.into() },
                offsets: vec![position],
                sequence: offset,
                committer: u64::from(self.region) + 1,
                ..CommitOffsets::default()
            };
            let Some(core) = self.core_with(COMMITTED) else { return };
            let reply = self.call(core, async |core| core.commit_offsets(request).await).await;
            if is_own && reply.is_some_and(|reply| reply.is_ok_and(|it| it.failures.is_empty())) {
                self.mark("offsets committed");
                self.workload.history.borrow_mut().committed.insert(self.region, offset);
            }
        })
        .await;
    }
}
