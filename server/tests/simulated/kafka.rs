//! An idempotent producer that uses Kafka's protocol, and recovers from errors as librdkafka does.
//!
//! - It has up to five batches in flight, each with one record.
//! - After an error it waits for the other responses, and starts over with its oldest batch. It
//!   keeps the sequences, also if it continues at another node or in another region.
//! - It takes the success of a batch for that of all earlier ones.
//! - It begins a new epoch if the server refuses its sequence, and sometimes as if a record had
//!   expired.

use crate::{clients::batch, history::History};
use bytes::{Buf, Bytes, BytesMut};
use kafka_protocol::{
    ResponseError,
    messages::{
        ApiKey, InitProducerIdRequest, MetadataRequest, ProduceRequest, RequestHeader,
        ResponseHeader, TopicName,
        metadata_request::MetadataRequestTopic,
        produce_request::{PartitionProduceData, TopicProduceData},
    },
    protocol::{Decodable, Encodable, HeaderVersion, Request, StrBytes},
};
use millpond_batch::Producer;
use millpond_runtime::{
    Conn, ConnRead, ConnWrite, Nanos, Rt, Runtime, SocketRead, SocketWrite, rt::timeout,
};
use std::{collections::VecDeque, net::SocketAddr, rc::Rc, time::Duration};

const IN_FLIGHT_MAX: usize = 5;
/// The records that wait for their delivery, at most.
const QUEUED_MAX: usize = 8;
/// Timeout of a batch. It is longer than a failover between regions.
const PRODUCE_TIMEOUT_NS: Nanos = 8_000_000_000;
/// Timeout for finding and reaching the leader.
const CONNECT_TIMEOUT: Duration = Duration::from_secs(2);
const RETRY_PAUSE: Duration = Duration::from_millis(100);
/// One of this many retries finds that a record has expired.
const EXPIRES_ONE_IN: u64 = 32;

/// What the application learns of a record.
#[derive(Clone, Copy, Debug)]
pub(crate) enum Delivery {
    /// It is stored. The offset is unknown if only a later batch was acknowledged.
    Acknowledged(Option<u64>),
    /// It may be stored, and a retry in the next epoch would not be recognised.
    Unknown,
}

/// A record that is not delivered yet.
struct Queued {
    value: u64,
    sequence: i32,
    /// Whether an attempt had an unknown outcome.
    is_uncertain: bool,
}

/// What the producer does once no batch is in flight.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
enum Recovery {
    Retry,
    BumpEpoch,
}

/// The producer of one partition. It works only while it is [polled](KafkaProducer::poll).
pub(crate) struct KafkaProducer {
    rt: Runtime,
    marks: Rc<History>,
    bootstrap: Vec<SocketAddr>,
    topic: TopicName,
    partition: i32,
    /// Whether it sometimes begins a new epoch as if a record had expired.
    pub(crate) may_expire: bool,
    connection: Option<Connection>,
    id: Option<i64>,
    epoch: i16,
    next_sequence: i32,
    queue: VecDeque<Queued>,
    /// The sequence and the deadline of each request.
    in_flight: VecDeque<(i32, Nanos)>,
    recovery: Option<Recovery>,
    delivered: Vec<(u64, Delivery)>,
}

impl KafkaProducer {
    /// Creates a producer that begins each new connection at any of the `bootstrap` servers.
    pub(crate) fn new(
        rt: &Runtime,
        marks: &Rc<History>,
        bootstrap: Vec<SocketAddr>,
        (topic, partition): (&'static str, u32),
    ) -> Self {
        Self {
            rt: rt.clone(),
            marks: Rc::clone(marks),
            bootstrap,
            topic: TopicName(StrBytes::from_static_str(topic)),
            partition: partition as i32,
            may_expire: true,
            connection: None,
            id: None,
            epoch: 0,
            next_sequence: 0,
            queue: VecDeque::new(),
            in_flight: VecDeque::new(),
            recovery: None,
            delivered: Vec::new(),
        }
    }

    pub(crate) fn is_idle(&self) -> bool {
        self.queue.is_empty()
    }

    pub(crate) fn is_full(&self) -> bool {
        self.queue.len() >= QUEUED_MAX
    }

    /// Queues the record that [`batch`] makes of a value.
    pub(crate) fn send(&mut self, value: u64) {
        self.queue.push_back(Queued { value, sequence: self.next_sequence, is_uncertain: false });
        self.next_sequence += 1;
    }

    /// Works for at least this time, and returns the records that were delivered meanwhile.
    pub(crate) async fn poll(&mut self, time: Duration) -> Vec<(u64, Delivery)> {
        let until = self.rt.mono() + time.as_nanos() as Nanos;
        loop {
            if self.step(until).await.is_none() {
                self.connection = None;
                while let Some((sequence, _)) = self.in_flight.pop_front() {
                    self.note_uncertain(sequence);
                }
                self.recovery = self.recovery.max(Some(Recovery::Retry));
            }
            if self.rt.mono() >= until {
                return std::mem::take(&mut self.delivered);
            }
        }
    }

    /// Sends what it can, and handles one response. Returns `None` if the connection is unusable.
    async fn step(&mut self, until: Nanos) -> Option<()> {
        let rt = self.rt.clone();
        if self.in_flight.is_empty() && (self.recovery.is_some() || self.connection.is_none()) {
            let has_expired = |_| self.may_expire && rt.rand().is_multiple_of(EXPIRES_ONE_IN);
            if self.recovery.take().is_some_and(|it| it == Recovery::BumpEpoch || has_expired(it)) {
                self.bump_epoch();
            }
            rt.sleep(RETRY_PAUSE).await;
            timeout(&rt, CONNECT_TIMEOUT, self.find_leader()).await.ok()??;
        }
        while self.recovery.is_none() && self.in_flight.len() < self.queue.len().min(IN_FLIGHT_MAX)
        {
            self.send_next().await?;
        }
        let left = |deadline: Nanos| Duration::from_nanos(deadline.saturating_sub(rt.mono()));
        let Some(&(sequence, deadline)) = self.in_flight.front() else {
            rt.sleep(left(until)).await;
            return Some(());
        };
        let response = self.connection.as_mut()?.receive::<ProduceRequest>();
        let Ok(response) = timeout(&rt, left(until.min(deadline)), response).await else {
            return (rt.mono() < deadline).then_some(());
        };
        let result = response?.responses.remove(0).partition_responses.remove(0);
        self.in_flight.pop_front();
        match ResponseError::try_from_code(result.error_code) {
            None => self.on_success(sequence, result.base_offset as u64),
            Some(error) => self.on_error(sequence, error),
        }
        Some(())
    }

    /// Connects to the leader, unless it is connected already. Sometimes it begins at another
    /// server.
    async fn find_leader(&mut self) -> Option<()> {
        let any = self.bootstrap[self.rt.rand() as usize % self.bootstrap.len()];
        let mut connection =
            match self.connection.take().filter(|_| !self.rt.rand().is_multiple_of(8)) {
                Some(connection) => connection,
                None => Connection::dial(&self.rt, any).await?,
            };
        if self.id.is_none() {
            let request = InitProducerIdRequest::default().with_transactional_id(None);
            let response = connection.call(&request).await.filter(|it| it.error_code == 0)?;
            self.id = Some(response.producer_id.0);
        }
        let topic = MetadataRequestTopic::default().with_name(Some(self.topic.clone()));
        let request = MetadataRequest::default().with_topics(Some(vec![topic]));
        let metadata = connection.call(&request.with_allow_auto_topic_creation(false)).await?;
        let mut partitions = metadata.topics.first()?.partitions.iter();
        let leader = partitions.find(|it| it.partition_index == self.partition)?.leader_id;
        let leader = metadata.brokers.iter().find(|it| it.node_id == leader)?;
        let at = SocketAddr::new(leader.host.parse().unwrap(), leader.port as u16);
        if at != connection.at {
            connection = Connection::dial(&self.rt, at).await?;
        }
        self.connection = Some(connection);
        Some(())
    }

    async fn send_next(&mut self) -> Option<()> {
        let Queued { value, sequence, .. } = self.queue[self.in_flight.len()];
        let producer = Producer { id: self.id?, epoch: self.epoch, base_sequence: sequence };
        let records = Some(batch(value, Some(producer)).freeze());
        let data = PartitionProduceData::default().with_index(self.partition).with_records(records);
        let data = TopicProduceData::default()
            .with_name(self.topic.clone())
            .with_partition_data(vec![data]);
        let request = ProduceRequest::default().with_acks(-1).with_topic_data(vec![data]);
        if !self.in_flight.is_empty() {
            self.marks.mark("batches sent behind others");
        }
        self.in_flight.push_back((sequence, self.rt.mono() + PRODUCE_TIMEOUT_NS));
        self.connection.as_mut()?.send(&request).await
    }

    fn on_success(&mut self, sequence: i32, offset: u64) {
        while let Some(done) = self.queue.pop_front_if(|it| it.sequence <= sequence) {
            let offset = (done.sequence == sequence).then_some(offset);
            self.marks
                .mark(offset.map_or("implicit acknowledgements", |_| "Kafka records acknowledged"));
            self.delivered.push((done.value, Delivery::Acknowledged(offset)));
        }
    }

    fn on_error(&mut self, sequence: i32, error: ResponseError) {
        let recovery = match error {
            ResponseError::OutOfOrderSequenceNumber | ResponseError::UnknownProducerId => {
                assert!(self.recovery.is_some(), "{error} for the oldest batch stops the producer");
                Recovery::BumpEpoch
            }
            error => {
                assert!(
                    error.is_retriable(),
                    "{error} for sequence {sequence} in {:?}",
                    self.topic
                );
                Recovery::Retry
            }
        };
        if error == ResponseError::RequestTimedOut {
            self.note_uncertain(sequence);
        }
        self.recovery = self.recovery.max(Some(recovery));
    }

    fn note_uncertain(&mut self, sequence: i32) {
        self.queue.iter_mut().for_each(|it| it.is_uncertain |= it.sequence == sequence);
    }

    fn bump_epoch(&mut self) {
        self.marks.mark("epochs bumped");
        (self.epoch, self.next_sequence) = (self.epoch + 1, 0);
        for Queued { value, is_uncertain, .. } in std::mem::take(&mut self.queue) {
            if is_uncertain {
                self.delivered.push((value, Delivery::Unknown))
            } else {
                self.send(value)
            }
        }
    }
}

/// Returns the version in which a request is sent. Later ones of these two name several ids at once.
fn version<Q: Request>() -> i16 {
    let is_batched = [ApiKey::FindCoordinator, ApiKey::AddPartitionsToTxn].map(|key| key as i16);
    if is_batched.contains(&Q::KEY) { 3 } else { 4 }
}

/// A connection whose responses arrive in the order of the requests.
pub(crate) struct Connection {
    at: SocketAddr,
    read: SocketRead,
    write: SocketWrite,
    received: BytesMut,
}

impl Connection {
    pub(crate) async fn dial(rt: &Runtime, at: SocketAddr) -> Option<Self> {
        let (read, write) = rt.dial(at).await.ok()?.split();
        Some(Self { at, read, write, received: BytesMut::new() })
    }

    async fn send<Q: Request>(&mut self, request: &Q) -> Option<()> {
        let header = RequestHeader::default().with_request_api_key(Q::KEY);
        let mut body = BytesMut::new();
        header
            .with_request_api_version(version::<Q>())
            .encode(&mut body, Q::header_version(version::<Q>()))
            .unwrap();
        request.encode(&mut body, version::<Q>()).unwrap();
        let length = Bytes::copy_from_slice(&(body.len() as u32).to_be_bytes());
        self.write.send(&[length, body.freeze()]).await.ok()
    }

    /// Receives the response to a request of this type. Cancel safe.
    async fn receive<Q: Request>(&mut self) -> Option<Q::Response> {
        loop {
            let length = self.received.first_chunk().map(|it| 4 + u32::from_be_bytes(*it) as usize);
            if let Some(length) = length.filter(|length| *length <= self.received.len()) {
                let mut frame = self.received.split_to(length).freeze();
                frame.advance(4);
                ResponseHeader::decode(&mut frame, Q::Response::header_version(version::<Q>()))
                    .unwrap();
                return Some(Q::Response::decode(&mut frame, version::<Q>()).unwrap());
            }
            self.received.reserve(1 << 10);
            self.read.recv(&mut self.received).await.ok().filter(|bytes| *bytes > 0)?;
        }
    }

    pub(crate) async fn call<Q: Request>(&mut self, request: &Q) -> Option<Q::Response> {
        self.send(request).await?;
        self.receive::<Q>().await
    }
}
