//! Client workloads that run throughout a simulation. Each contacts a random node, follows
//! redirects and retries like a real client.

use crate::{
    history::{GROUPS, History, SHARED, TOPIC},
    kafka::{Delivery, KafkaProducer},
    members::{MEMBERS, Member},
    rpc::{Connection, RequestError, call},
};
use bytes::{Bytes, BytesMut};
use millpond_batch::{Builder, Compression, DecompressLimits, Header, Producer};
use millpond_runtime::{Rt, Runtime, SchedulingClass};
use millpond_wire::messages::{
    Code, CommitOffsets, CommitOffsetsReply, CreateTopic, DeleteTopic, Done, Failure, Fetch,
    FetchOffsets, FetchOffsetsReply, FetchPartition, FetchReply, InitProducer, InitProducerReply,
    Kind, ListOffset, ListOffsets, ListOffsetsReply, Metadata, MetadataReply, Position, Produce,
    ProduceBatch, ProduceReply, TopicPartitions, TopicReply,
};
use prost::Message;
use std::{
    cell::{Cell, RefCell},
    net::SocketAddr,
    rc::Rc,
    time::Duration,
};

/// Retriable error codes.
const RETRIABLE: [Code; 4] = [Code::NotOwner, Code::Unavailable, Code::MaybeDone, Code::Overloaded];

/// Sends a record to the first partition of a topic, once. Returns its offset if it is acknowledged.
pub(crate) async fn append_once(
    rt: &Runtime,
    at: SocketAddr,
    topic: &str,
    value: u64,
) -> Option<u64> {
    let batch = batch(value, None);
    let batches = vec![ProduceBatch { topic: topic.into(), partition: 0, len: batch.len() as u32 }];
    let (ProduceReply { mut results, .. }, _) =
        call(rt, at, Kind::Produce, &Produce { batches, acks: 0 }, &batch).await.ok()?;
    results.pop().filter(|it| it.failure.is_none()).map(|it| it.base_offset)
}

/// A simulated client with its current target node.
pub(crate) struct Client {
    pub(crate) rt: Runtime,
    pub(crate) history: Rc<History>,
    at: Cell<Option<SocketAddr>>,
    /// Most recently used connection and its address.
    connection: RefCell<Option<(SocketAddr, Connection)>>,
}

/// Spawns all client workloads.
pub(crate) fn start(rt: &Runtime, history: &Rc<History>, partitions: u32) {
    let client = || Client { at: Cell::new(None), ..Client::of(rt, history, history.servers[0]) };
    for partition in 0..partitions {
        let (plain, again, reader) = (client(), client(), client());
        rt.spawn(
            "plain producer",
            SchedulingClass::Serve,
            async move { plain.send(partition).await },
        );
        rt.spawn("idempotent producer", SchedulingClass::Serve, async move {
            again.send_idempotent(partition).await
        });
        let kafka = client();
        rt.spawn("Kafka producer", SchedulingClass::Serve, async move {
            kafka.send_pipelined(partition).await
        });
        rt.spawn("reader", SchedulingClass::Serve, async move { reader.read(partition).await });
    }
    for group in 0..GROUPS {
        let writer = client();
        rt.spawn("committer", SchedulingClass::Serve, async move { writer.commit(group).await });
        for _ in 0..2 {
            let reader = client();
            rt.spawn("reader of positions", SchedulingClass::Serve, async move {
                reader.look_up(group).await
            });
        }
    }
    for number in 0..MEMBERS {
        let member = Member::new(client(), number);
        rt.spawn("member", SchedulingClass::Serve, member.run());
    }
    let maker = client();
    rt.spawn("maker of topics", SchedulingClass::Serve, async move { maker.make_topics().await });
}

impl Client {
    pub(crate) async fn pause(&self, most_ms: u64) {
        loop {
            self.rt.sleep(Duration::from_millis(self.rt.rand() % most_ms)).await;
            if !self.history.stopping.get() {
                return;
            }
        }
    }

    /// Runs `work`, counting it as an in-flight operation.
    async fn busy<T>(&self, work: impl Future<Output = T>) -> T {
        self.history.busy.set(self.history.busy.get() + 1);
        let done = work.await;
        self.history.busy.set(self.history.busy.get() - 1);
        done
    }

    /// Sends one request to the current target, or to a random node if there is none.
    pub(crate) async fn call<M: Message + Default>(
        &self,
        kind: Kind,
        request: &impl Message,
        payload: &[u8],
    ) -> Result<(M, BytesMut), RequestError> {
        let any = || self.history.servers[self.rt.rand() as usize % self.history.servers.len()];
        let at = self.at.get().unwrap_or_else(any);
        self.at.set(Some(at));
        let kept = self.connection.take().filter(|(to, _)| *to == at);
        let opened = match kept {
            Some((_, open)) => Ok(open),
            None => Connection::dial(&self.rt, at).await,
        };
        let result = match opened {
            Ok(mut open) => {
                let result = open.call(&self.rt, kind, request, payload).await;
                if !matches!(result, Err(RequestError::Unknown)) {
                    self.connection.replace(Some((at, open)));
                }
                result
            }
            Err(error) => Err(error),
        };
        if let Err(error) = &result {
            self.retarget(error);
        }
        result
    }

    /// Follows the error's redirect, or clears the target if it has none.
    fn retarget(&self, error: &RequestError) {
        self.at.set(error.redirect());
        if self.at.get().is_some() {
            self.history.mark("redirects");
        }
    }

    /// Handles a per-partition failure like a failure of the whole request.
    pub(crate) fn on_failure(&self, failure: Failure) -> RequestError {
        let error = RequestError::Refused(failure);
        self.retarget(&error);
        error
    }

    /// Asserts that the error is retriable, then waits before the next attempt.
    pub(crate) async fn back_off(&self, error: RequestError) {
        if let RequestError::Refused(failure) = &error {
            assert!(RETRIABLE.contains(&failure.code()), "{failure:?}");
        }
        self.history.mark("retries");
        self.rt.sleep(Duration::from_millis(20 + self.rt.rand() % 200)).await;
    }

    /// Appends a batch of one record.
    pub(crate) async fn produce(
        &self,
        partition: u32,
        batch: &[u8],
    ) -> Result<(u64, bool), RequestError> {
        let batches =
            vec![ProduceBatch { topic: TOPIC.into(), partition, len: batch.len() as u32 }];
        let (reply, _): (ProduceReply, _) =
            self.call(Kind::Produce, &Produce { batches, acks: 0 }, batch).await?;
        let result = reply.results.into_iter().next().unwrap();
        match result.failure {
            Some(failure) => Err(self.on_failure(failure)),
            None => Ok((result.base_offset, result.duplicate)),
        }
    }

    /// Produces records sequentially, without retries.
    async fn send(&self, partition: u32) {
        loop {
            self.pause(120).await;
            let value = self.history.value();
            match self.busy(self.produce(partition, &batch(value, None))).await {
                Ok((offset, duplicate)) => {
                    assert!(!duplicate, "records without a producer ID are never deduplicated");
                    self.history.ack(partition, offset, value);
                }
                Err(error) => {
                    let rejected = matches!(&error, RequestError::Refused(failure) if failure.code() != Code::MaybeDone);
                    if rejected || matches!(error, RequestError::Unsent) {
                        self.history.mark("records refused");
                        self.history.refused.borrow_mut().insert(value);
                    } else {
                        self.history.mark("records with an unknown outcome");
                    }
                    self.back_off(error).await;
                }
            }
        }
    }

    /// Produces records with sequence numbers, retrying each until it is acknowledged.
    async fn send_idempotent(&self, partition: u32) {
        let given = loop {
            match self.call::<InitProducerReply>(Kind::InitProducer, &InitProducer {}, &[]).await {
                Ok((given, _)) => break given,
                Err(error) => self.back_off(error).await,
            }
        };
        for number in 0.. {
            self.pause(120).await;
            let value = self.history.value();
            let producer = Producer {
                id: given.producer_id as i64,
                epoch: given.epoch as i16,
                base_sequence: number,
            };
            let batch = batch(value, Some(producer));
            let until_there = async {
                loop {
                    match self.produce(partition, &batch).await {
                        Ok((offset, duplicate)) => break (offset, duplicate),
                        Err(error) => self.back_off(error).await,
                    }
                }
            };
            let (offset, duplicate) = self.busy(until_there).await;
            if duplicate {
                self.history.mark("duplicates detected");
            }
            self.history.ack(partition, offset, value);
        }
    }

    /// Produces records with Kafka's protocol. Each producer sends a few, and then a new one
    /// begins.
    async fn send_pipelined(&self, partition: u32) {
        let (rt, history) = (&self.rt, &self.history);
        loop {
            self.pause(500).await;
            let mut producer =
                KafkaProducer::new(rt, history, history.servers.clone(), (TOPIC, partition));
            let mut unsent = 2 + rt.rand() % 10;
            let send_all = async {
                while unsent > 0 || !producer.is_idle() {
                    if unsent > 0 && !producer.is_full() {
                        unsent -= 1;
                        producer.send(history.value());
                    }
                    for (value, delivery) in
                        producer.poll(Duration::from_millis(rt.rand() % 60)).await
                    {
                        match delivery {
                            Delivery::Acknowledged(Some(at)) => history.ack(partition, at, value),
                            Delivery::Acknowledged(None) => {
                                history.implied.borrow_mut().push((partition, value))
                            }
                            Delivery::Unknown => {}
                        }
                    }
                }
            };
            self.busy(send_all).await;
        }
    }

    /// Reads from random replicas and requests the end offset from the leader.
    async fn read(&self, partition: u32) {
        let mut last = None;
        loop {
            self.pause(300).await;
            let known = self.history.ends.borrow()[partition as usize];
            // Half of the time, resume after the last record read, which some replicas may not have
            // yet.
            let again = self.rt.rand().is_multiple_of(2);
            let (from, epoch) = match last.filter(|_| again) {
                Some((offset, epoch)) => (offset + 1, Some(epoch)),
                None if known == 0 => (0, None),
                None => (self.rt.rand() % known, None),
            };
            self.at.set(None);
            match self.fetch(partition, from, epoch).await {
                Ok((records, _)) => {
                    for (offset, epoch, value) in
                        records.into_iter().filter(|(offset, ..)| *offset >= from)
                    {
                        self.history.record_read(partition, offset, value);
                        last = Some((offset, epoch));
                    }
                }
                // The reader has seen only committed records, so divergence and out-of-range errors
                // are impossible.
                Err(error) => self.back_off(error).await,
            }
            let look_up =
                ListOffset { topic: TOPIC.into(), partition, time_ms: -1, ..ListOffset::default() };
            let known = self.history.ends.borrow()[partition as usize];
            let result = self
                .call::<ListOffsetsReply>(
                    Kind::ListOffsets,
                    &ListOffsets { partitions: vec![look_up] },
                    &[],
                )
                .await;
            let Ok((reply, _)) = result else { continue };
            let found = reply.results.into_iter().next().unwrap();
            match found.failure {
                Some(failure) => drop(self.on_failure(failure)),
                None => {
                    assert!(
                        found.offset >= known,
                        "partition {partition} reports end offset {}, but {known} records were \
                         acknowledged",
                        found.offset
                    );
                    self.history.mark("ends of partitions looked up");
                }
            }
        }
    }

    /// Fetches from any replica. Returns the offset, epoch and value of each record, and the
    /// replica's end offset. `last_epoch` is the epoch of the preceding record.
    pub(crate) async fn fetch(
        &self,
        partition: u32,
        offset: u64,
        last_epoch: Option<i32>,
    ) -> Result<(Vec<(u64, i32, u64)>, u64), RequestError> {
        let part = FetchPartition {
            topic: TOPIC.into(),
            partition,
            offset,
            bytes_max: 64 << 10,
            leader_epoch: None,
            last_epoch,
        };
        let request = Fetch {
            partitions: vec![part],
            bytes_min: 1,
            bytes_max: 64 << 10,
            any_replica: true,
            ..Fetch::default()
        };
        let (reply, payload): (FetchReply, _) = self.call(Kind::Fetch, &request, &[]).await?;
        let fetched = reply.partitions.into_iter().next().unwrap();
        assert_eq!(
            fetched.diverging, None,
            "offset {offset} of partition {partition}, after a record of epoch {last_epoch:?}"
        );
        match fetched.failure {
            Some(failure) => Err(self.on_failure(failure)),
            None => Ok((values_of(&payload.freeze()), fetched.end_offset)),
        }
    }

    /// Creates a client that first contacts the node `at`.
    pub(crate) fn of(rt: &Runtime, history: &Rc<History>, at: SocketAddr) -> Self {
        Self {
            rt: rt.clone(),
            history: Rc::clone(history),
            at: Cell::new(Some(at)),
            connection: RefCell::new(None),
        }
    }

    /// Returns the current target node, if any.
    pub(crate) fn target(&self) -> Option<SocketAddr> {
        self.at.get()
    }

    /// Commits increasing offsets for a group, retrying each until it is acknowledged.
    async fn commit(&self, group: usize) {
        let committer = self.rt.rand() | 1;
        for number in 1.. {
            self.pause(400).await;
            self.history.registers.borrow_mut()[group].record_sent(number);
            let position = Position {
                topic: TOPIC.into(),
                partition: 0,
                offset: number,
                ..Position::default()
            };
            let request = CommitOffsets {
                group: format!("group-{group}"),
                offsets: vec![position],
                sequence: number,
                committer,
                ..CommitOffsets::default()
            };
            let until_kept = async {
                loop {
                    let result =
                        self.call::<CommitOffsetsReply>(Kind::CommitOffsets, &request, &[]).await;
                    let failed = |reply: CommitOffsetsReply| {
                        reply.failures.into_iter().next().and_then(|failed| failed.failure)
                    };
                    match result.map(|(reply, _)| failed(reply)) {
                        Ok(None) => return,
                        Ok(Some(failure)) => self.back_off(self.on_failure(failure)).await,
                        Err(error) => self.back_off(error).await,
                    }
                }
            };
            self.busy(until_kept).await;
            self.history.mark("offsets committed");
            self.history.registers.borrow_mut()[group].record_acked(number);
        }
    }

    /// Periodically reads a group's committed offset.
    async fn look_up(&self, group: usize) {
        loop {
            self.pause(300).await;
            // Occasionally switch to a random node.
            if self.rt.rand().is_multiple_of(4) {
                self.at.set(None);
            }
            self.check_offset(group).await;
        }
    }

    /// Reads and checks the committed offset of a group without members. Returns whether the
    /// request succeeded.
    pub(crate) async fn check_offset(&self, group: usize) -> bool {
        let before = self.history.registers.borrow()[group];
        let Some(found) = self.fetch_committed_offset(&format!("group-{group}"), 0).await else {
            return false;
        };
        self.history.registers.borrow_mut()[group].check_read(
            found,
            before,
            &format!("group {group}"),
        );
        true
    }

    /// Reads and checks the shared group's committed offset in a partition. Returns `None` if the
    /// request failed.
    pub(crate) async fn shared_offset(&self, partition: u32) -> Option<u64> {
        let before = self.history.shared.borrow()[partition as usize];
        let found = self.fetch_committed_offset(SHARED, partition).await?;
        self.history.shared.borrow_mut()[partition as usize].check_read(
            found,
            before,
            &format!("members in partition {partition}"),
        );
        Some(found)
    }

    async fn fetch_committed_offset(&self, group: &str, partition: u32) -> Option<u64> {
        let partitions = vec![TopicPartitions { topic: TOPIC.into(), partitions: vec![partition] }];
        let request = FetchOffsets { group: group.into(), partitions };
        match self.call::<FetchOffsetsReply>(Kind::FetchOffsets, &request, &[]).await {
            Ok((reply, _)) => {
                self.history.mark("committed offsets read");
                Some(reply.offsets.first().map_or(0, |position| position.offset))
            }
            Err(error) => {
                self.back_off(error).await;
                None
            }
        }
    }

    /// Creates topics and deletes some of them.
    async fn make_topics(&self) {
        for number in 0.. {
            self.pause(3_000).await;
            let name = format!("made-{number}");
            self.busy(self.make_topic(&name)).await;
            if self.rt.rand().is_multiple_of(2) {
                self.busy(self.delete_topic(&name)).await;
            }
        }
    }

    async fn make_topic(&self, name: &str) {
        let attempt = self.rt.rand() | 1;
        let id = loop {
            // Send the catalog epoch as the real client does, so that a delayed request cannot
            // recreate a deleted topic.
            let as_of =
                match self.call::<MetadataReply>(Kind::Metadata, &Metadata::default(), &[]).await {
                    Ok((reply, _)) => reply.epoch,
                    Err(error) => {
                        self.back_off(error).await;
                        continue;
                    }
                };
            let request = CreateTopic {
                name: name.to_owned(),
                partitions: 1,
                replication: 3,
                as_of,
                attempt,
                ..CreateTopic::default()
            };
            match self.call::<TopicReply>(Kind::CreateTopic, &request, &[]).await {
                Ok((reply, _)) => break reply.topic.unwrap().topic_id,
                Err(RequestError::Refused(failure)) if failure.code() == Code::Outdated => {
                    self.history.mark("topic creations with a stale epoch")
                }
                Err(error) => self.back_off(error).await,
            }
        };
        self.history.mark("topics created");
        self.history.created.borrow_mut().insert(name.to_owned(), id);
    }

    async fn delete_topic(&self, name: &str) {
        let id = self.history.created.borrow()[name];
        let request = DeleteTopic { name: name.to_owned(), if_exists: true, topic_id: Some(id) };
        loop {
            match self.call::<Done>(Kind::DeleteTopic, &request, &[]).await {
                Ok(_) => break,
                Err(error) => self.back_off(error).await,
            }
        }
        self.history.mark("topics deleted");
        self.history.deleted.borrow_mut().insert(name.to_owned());
    }
}

pub(crate) fn batch(value: u64, producer: Option<Producer>) -> BytesMut {
    let mut builder = Builder::new(Compression::None, 256);
    let headers: [(&[u8], Option<&[u8]>); 0] = [];
    builder.append(
        1_700_000_000_000,
        Some(&value.to_le_bytes()),
        Some(&vec![value as u8; value as usize % 2_000]),
        &headers,
    );
    builder.build(producer).unwrap()
}

/// Offsets, epochs and values of batches of one record each.
fn values_of(batches: &Bytes) -> Vec<(u64, i32, u64)> {
    let value = |(header, batch): (Header, &[u8])| {
        let record = millpond_batch::records(
            &Bytes::copy_from_slice(batch),
            DecompressLimits::bytes(1 << 20),
        )
        .unwrap()
        .next();
        (
            header.base_offset,
            header.leader_epoch,
            u64::from_le_bytes(
                record.unwrap().unwrap().key.as_deref().unwrap().try_into().unwrap(),
            ),
        )
    };
    millpond_batch::split(batches).map(|split| value(split.unwrap())).collect()
}
