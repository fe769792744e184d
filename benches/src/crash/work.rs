//! The workload: workers that produce, consume, commit offsets, trim, and create and delete topics.
//!
//! Each worker has its own connection and enters every operation in the ledger before sending it.
//! Workers survive server crashes. A round ends when they have been signalled to quiesce and all
//! their operations have completed.

use super::ledger::{Guarantee, Id, Ledger, Presence, Read, SendOutcome, key, time_ms, value};
use anyhow::{Context, Result};
use millpond_client::{
    Acks, Client, Compression, Consumer, Delivery, Effect, Error, NewTopic, OffsetReset, Position,
    Producer, ProducerRecord, messages::Position as Kept,
};
use rand::{Rng, SeedableRng, rngs::SmallRng};
use std::{
    collections::{BTreeMap, VecDeque},
    sync::{Arc, Mutex, MutexGuard},
    time::{Duration, Instant},
};
use tokio::{sync::watch, time::sleep};

/// The topic that a consumer group reads.
pub(crate) const GROUPED: &str = "grouped";
/// The single-partition topic whose offsets are committed without group membership.
pub(crate) const SINGLE: &str = "single";
/// The topic that is trimmed repeatedly.
pub(crate) const TRIMMED: &str = "trimmed";
/// Partitions of [`TRIMMED`].
const TRIMMED_PARTITIONS: u32 = 2;
/// Topics that are repeatedly created and deleted.
const CHURN_TOPICS: [&str; 3] = ["fleeting-0", "fleeting-1", "fleeting-2"];
/// Maximum number of records in flight per producer.
const IN_FLIGHT_MAX: usize = 20_000;
const MS: Duration = Duration::from_millis(1);

/// State shared by all workers.
#[derive(Clone, Default)]
pub(crate) struct Shared {
    pub(crate) ledger: Arc<Mutex<Ledger>>,
    /// Number of acks received by synchronous producers, used to kill the server right after an
    /// ack.
    pub(crate) synchronous_acks: watch::Sender<u64>,
    /// True once the workers should quiesce.
    pub(crate) quiesce: watch::Sender<bool>,
}

impl Shared {
    pub(crate) fn ledger(&self) -> MutexGuard<'_, Ledger> {
        self.ledger.lock().expect("no code panics while it holds this lock")
    }

    fn is_quiescing(&self) -> bool {
        *self.quiesce.borrow()
    }

    async fn quiesce_requested(&self) {
        // Cannot fail: `self` holds the sender.
        let _ = self.quiesce.subscribe().wait_for(|quiesce| *quiesce).await;
    }

    fn report_violation(&self, who: &str, error: &Error) {
        self.ledger().violations.add(format!("{who}: {error} ({})", error.effect()));
    }
}

/// One workload task, whose state persists across rounds.
pub(crate) struct Worker {
    pub(crate) name: String,
    rng: SmallRng,
    shared: Shared,
    job: Job,
}

enum Job {
    Produce(Produce),
    Read { consumer: Consumer, next: BTreeMap<u32, u64> },
    Group { consumer: Consumer, partitions: u32, is_only_member: bool },
    Watch(Client),
    Commit { client: Client, last: u64 },
    Trim(Client),
    Churn { client: Client, produce: Produce },
}

struct Produce {
    number: u32,
    guarantee: Guarantee,
    producer: Producer,
    topics: Vec<(&'static str, u32)>,
    /// Waits for each ack before it sends again.
    synchronous: bool,
    /// Maximum pause after each burst, unless `synchronous`.
    pause: Duration,
}

/// Configuration of the workers.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Workload {
    /// Number of idempotent acks=all producers, in addition to the synchronous one.
    pub(crate) producers: usize,
    /// Whether to add producers with acks=1 and acks=0.
    pub(crate) weak_acks: bool,
    /// Partitions of the topic that a group reads.
    pub(crate) partitions: u32,
    /// Whether old records are deleted periodically.
    pub(crate) trims: bool,
    /// Number of members of the consumer group.
    pub(crate) members: usize,
    /// Maximum producer pause after each burst.
    pub(crate) pause: Duration,
    /// Age of the oldest request at which a connection is closed.
    pub(crate) request_timeout: Duration,
}

async fn connect(server: &str, name: &str, request_timeout: Duration) -> Result<Client> {
    let client = Client::builder()
        .bootstrap(server)
        .client_id(name)
        .backoff(5 * MS, 50 * MS)
        .request_timeout(request_timeout);
    client.connect().await.with_context(|| format!("connecting {name}"))
}

/// Connects the client used for audits.
pub(crate) async fn auditor(server: &str, request_timeout: Duration) -> Result<Client> {
    connect(server, "auditor", request_timeout).await
}

/// Creates the permanent topics and the workers. `server` is a comma-separated list of addresses.
pub(crate) async fn create_workers(
    server: &str,
    shared: &Shared,
    rng: &mut SmallRng,
    workload: &Workload,
) -> Result<Vec<Worker>> {
    let connect =
        |name: String| async move { connect(server, &name, workload.request_timeout).await };
    let admin = connect("foreman".into()).await?.admin();
    let topics = vec![(GROUPED, workload.partitions), (SINGLE, 1), (TRIMMED, TRIMMED_PARTITIONS)];
    for (topic, partitions) in &topics {
        shared.ledger().creating(topic);
        admin
            .create_topic(retained_topic(topic).partitions(*partitions))
            .await
            .with_context(|| format!("creating {topic}"))?;
        shared.ledger().created(topic);
    }
    let mut workers = Vec::new();
    let mut add_worker = |name: String, rng: &mut SmallRng, job| {
        let rng = SmallRng::seed_from_u64(rng.random());
        workers.push(Worker { name, rng, shared: shared.clone(), job });
    };
    let (exactly_once, weak, at_least_once) =
        ((Acks::All, true), (Acks::Leader, true), (Acks::All, false));
    let weaker = if workload.weak_acks { &[weak, (Acks::None, false)][..] } else { &[] };
    let kinds = std::iter::repeat_n(exactly_once, workload.producers)
        .chain([exactly_once, at_least_once])
        .chain(weaker.iter().copied());
    for (number, (acks, idempotent)) in kinds.enumerate() {
        let client = connect(format!("producer-{number}")).await?;
        let synchronous = number == workload.producers;
        let producer = producer(&client, rng, acks, idempotent).await?;
        let guarantee = Guarantee { durable: acks == Acks::All, idempotent };
        let job = Produce {
            number: number as u32,
            guarantee,
            producer,
            topics: topics.clone(),
            synchronous,
            pause: workload.pause,
        };
        add_worker(format!("producer {number}"), rng, Job::Produce(job));
    }
    for (topic, _) in &topics {
        let client = connect(format!("reader-{topic}")).await?;
        let consumer = client
            .consumer()
            .topics([*topic])
            .start(Position::Earliest)
            .offset_reset(OffsetReset::Earliest);
        let consumer = consumer.build().await.context("creating a consumer")?;
        add_worker(
            format!("reader of {topic}"),
            rng,
            Job::Read { consumer, next: BTreeMap::new() },
        );
    }
    for number in 0..workload.members {
        let client = connect(format!("member-{number}")).await?;
        let consumer =
            client.consumer().group("inside").topics([GROUPED]).offset_reset(OffsetReset::Earliest);
        let consumer =
            consumer.auto_commit(None).build().await.context("creating a group member")?;
        add_worker(
            format!("member {number}"),
            rng,
            Job::Group {
                consumer,
                partitions: workload.partitions,
                is_only_member: workload.members == 1,
            },
        );
    }
    add_worker("watcher".into(), rng, Job::Watch(connect("watcher".into()).await?));
    add_worker(
        "committer".into(),
        rng,
        Job::Commit { client: connect("committer".into()).await?, last: 0 },
    );
    if workload.trims {
        add_worker("trimmer".into(), rng, Job::Trim(connect("trimmer".into()).await?));
    }
    let client = connect("fleet".into()).await?;
    let producer = producer(&client, rng, Acks::All, true).await?;
    let guarantee = Guarantee { durable: true, idempotent: true };
    let produce = Produce {
        number: 1000,
        guarantee,
        producer,
        topics: Vec::new(),
        synchronous: true,
        pause: workload.pause,
    };
    add_worker("fleet".into(), rng, Job::Churn { client, produce });
    Ok(workers)
}

/// Returns a topic definition with unlimited retention.
fn retained_topic(name: &str) -> NewTopic {
    NewTopic::new(name).set("retention.ms", "-1").if_not_exists()
}

async fn producer(
    client: &Client,
    rng: &mut SmallRng,
    acks: Acks,
    idempotent: bool,
) -> Result<Producer> {
    let all = [
        Compression::None,
        Compression::None,
        Compression::Gzip,
        Compression::Snappy,
        Compression::Lz4,
        Compression::Zstd,
    ];
    let compression = all[rng.random_range(0..all.len())];
    let batch_bytes = [1024, 4096, 16 << 10, 256 << 10][rng.random_range(0..4)];
    let building = client
        .producer()
        .acks(acks)
        .idempotent(idempotent)
        .compression(compression)
        .batch_bytes(batch_bytes);
    building.buffer_bytes(1 << 20).build().await.context("creating a producer")
}

impl Worker {
    /// Runs until signalled to quiesce, then waits for outstanding operations.
    pub(crate) async fn work(mut self) -> Self {
        let (shared, rng) = (&self.shared, &mut self.rng);
        match &mut self.job {
            Job::Produce(produce) => produce.work(shared, rng).await,
            Job::Read { consumer, next } => read(consumer, next, shared).await,
            Job::Group { consumer, partitions, is_only_member } => {
                group(consumer, *partitions, *is_only_member, shared, rng).await
            }
            Job::Watch(client) => watch_committed_offsets(client, shared, rng).await,
            Job::Commit { client, last } => commit(client, last, shared, rng).await,
            Job::Trim(client) => trim(client, shared, rng).await,
            Job::Churn { client, produce } => churn_topics(client, produce, shared, rng).await,
        }
        self
    }
}

type InFlight = VecDeque<(String, Id, Delivery)>;

impl Produce {
    async fn work(&mut self, shared: &Shared, rng: &mut SmallRng) {
        let mut in_flight = InFlight::new();
        while !shared.is_quiescing() {
            let burst = if self.synchronous { 1 } else { rng.random_range(1..=40) };
            for _ in 0..burst {
                let (topic, partitions) = self.topics[rng.random_range(0..self.topics.len())];
                let partition = rng.random_range(0..partitions);
                in_flight.extend(self.send(shared, topic, partition).await);
            }
            let keep = if self.synchronous { 0 } else { IN_FLIGHT_MAX };
            self.collect_outcomes(shared, &mut in_flight, keep).await;
            if !self.synchronous {
                sleep(rng.random_range(Duration::ZERO..self.pause)).await;
            }
        }
        self.collect_outcomes(shared, &mut in_flight, 0).await;
    }

    /// Registers one record in the ledger and passes it to the producer.
    async fn send(
        &self,
        shared: &Shared,
        topic: &str,
        partition: u32,
    ) -> Option<(String, Id, Delivery)> {
        let (label, id) = {
            let mut ledger = shared.ledger();
            let label = ledger.label(topic, partition);
            let id = ledger.sending(&label, self.number, self.guarantee);
            (label, id)
        };
        let (value, key) = (value(&label, id), key(id));
        let record =
            ProducerRecord::to(topic).partition(partition).timestamp_ms(time_ms(id)).value(&value);
        let record = if let Some(key) = &key { record.key(key) } else { record };
        match self.producer.send(record).await {
            Ok(delivery) => Some((label, id, delivery)),
            Err(error) => {
                self.failed(shared, &label, id, &error);
                None
            }
        }
    }

    /// Records the outcomes of completed sends, and waits until at most `keep` are in flight.
    async fn collect_outcomes(&self, shared: &Shared, in_flight: &mut InFlight, keep: usize) {
        while let Some((label, id, delivery)) = in_flight.pop_front() {
            let result = match delivery.now() {
                Some(result) => result,
                None if in_flight.len() < keep => {
                    in_flight.push_front((label, id, delivery));
                    return;
                }
                None => delivery.await,
            };
            match result {
                Ok(delivered) => {
                    shared.ledger().record_outcome(
                        &label,
                        id,
                        SendOutcome::Acked(delivered.offset),
                    );
                    if self.synchronous {
                        shared.synchronous_acks.send_modify(|acks| *acks += 1);
                    }
                }
                Err(error) => self.failed(shared, &label, id, &error),
            }
        }
    }

    fn failed(&self, shared: &Shared, label: &str, id: Id, error: &Error) {
        let outcome = if error.effect() == Effect::None {
            SendOutcome::Refused
        } else {
            SendOutcome::Unknown
        };
        shared.ledger().record_outcome(label, id, outcome);
        // The topic churn producer may fail: a new topic may not have reached every core yet, and a
        // deleted one is unknown to all.
        if self.guarantee.durable && self.number < 1000 {
            shared.report_violation(&format!("{label}: {id} was not delivered"), error);
        } else {
            let why = error.code().map_or_else(|| error.to_string(), |code| format!("{code:?}"));
            shared.ledger().tolerate_failure(format!("{why}, {}", error.effect()));
        }
    }
}

/// Enters a consumed record in the ledger.
fn record_read(shared: &Shared, record: &millpond_client::ConsumerRecord) {
    let mut ledger = shared.ledger();
    let label = ledger.label(&record.topic, record.partition);
    let (key, value) = (record.key().map(|key| &**key), record.value().map(|value| &**value));
    ledger.record_read(
        &label,
        &Read { offset: record.offset(), time_ms: record.timestamp_ms(), key, value },
    );
}

/// Consumes continuously and checks that offsets have no gaps, except in the trimmed topic.
async fn read(consumer: &mut Consumer, expected: &mut BTreeMap<u32, u64>, shared: &Shared) {
    loop {
        let next = tokio::select! {
            next = consumer.next() => next,
            () = shared.quiesce_requested() => return,
        };
        match next {
            Some(Ok(record)) => {
                let expected = expected.entry(record.partition).or_default();
                if &*record.topic != TRIMMED {
                    let label = shared.ledger().label(&record.topic, record.partition);
                    shared.ledger().check_next_offset(&label, *expected, record.offset());
                }
                *expected = record.offset() + 1;
                record_read(shared, &record);
            }
            Some(Err(error)) if error.is_retryable() => {}
            Some(Err(error)) => return shared.report_violation("a reader", &error),
            None => return,
        }
    }
}

/// Consumes as a group member and commits its offsets.
async fn group(
    consumer: &mut Consumer,
    partitions: u32,
    is_only_member: bool,
    shared: &Shared,
    rng: &mut SmallRng,
) {
    // Offset committed for each partition before it was assigned to this member, which must not
    // start below it.
    let mut committed = BTreeMap::new();
    while !shared.is_quiescing() {
        let acked = shared.ledger().acked("inside");
        // With no other member committing, the committed offset is always a lower bound.
        let ours = if is_only_member { Vec::new() } else { consumer.assignment() };
        for partition in (0..partitions).filter(|n| !ours.iter().any(|(_, ours)| ours == n)) {
            let label = shared.ledger().label(GROUPED, partition);
            committed.insert(partition, acked.get(&label).copied().unwrap_or_default());
        }
        match consumer.poll(rng.random_range(1..200), 5 * MS).await {
            Ok(records) => records.iter().for_each(|record| record_read(shared, record)),
            Err(error) if error.is_retryable() => {}
            Err(error) => shared.report_violation("a member of a group", &error),
        }
        let mut offsets = Vec::new();
        for (topic, partition) in consumer.assignment() {
            let Some(offset) = consumer.position(&topic, partition) else { continue };
            let label = shared.ledger().label(&topic, partition);
            if let Some(committed) = committed.remove(&partition) {
                shared.ledger().check_member_position("inside", &label, offset, committed);
            }
            if offset == 0 {
                continue;
            }
            shared.ledger().committing("inside", &label, offset);
            offsets.push((label, (topic.to_string(), partition, offset)));
        }
        let committing =
            consumer.commit_offsets(offsets.iter().map(|(_, position)| position.clone()));
        let began = Instant::now();
        // A commit may fail: a restarted server has forgotten the members, which then rejoin.
        if !offsets.is_empty() && committing.await.is_ok() {
            let took = began.elapsed();
            offsets.iter().for_each(|(label, (_, _, offset))| {
                shared.ledger().committed("inside", label, *offset, took)
            });
        }
    }
}

/// Polls the committed offsets and checks that they never regress.
async fn watch_committed_offsets(client: &Client, shared: &Shared, rng: &mut SmallRng) {
    while !shared.is_quiescing() {
        for group in ["inside", "outside"] {
            let acked = shared.ledger().acked(group);
            if acked.is_empty() {
                continue;
            }
            match client.admin().committed_offsets(group).await {
                Ok(offsets) => {
                    let mut ledger = shared.ledger();
                    let fetched: BTreeMap<String, u64> = offsets
                        .into_iter()
                        .map(|((t, p), offset)| (ledger.label(&t, p), offset))
                        .collect();
                    acked.iter().for_each(|(label, committed)| {
                        ledger.check_fetched_offset(
                            group,
                            label,
                            fetched.get(label).copied(),
                            *committed,
                        )
                    });
                }
                Err(error) => shared.report_violation("fetching committed offsets", &error),
            }
        }
        sleep(rng.random_range(5..50) * MS).await;
    }
}

/// Commits offsets sequentially for a group without members.
async fn commit(client: &Client, last: &mut u64, shared: &Shared, rng: &mut SmallRng) {
    let label = shared.ledger().label(SINGLE, 0);
    while !shared.is_quiescing() {
        let end = shared.ledger().end(&label);
        if *last < end {
            let offset = rng.random_range(*last + 1..=end);
            shared.ledger().committing("outside", &label, offset);
            let position = Kept { topic: SINGLE.into(), offset, ..Kept::default() };
            let began = Instant::now();
            match client.admin().commit_offsets("outside", vec![position]).await {
                Ok(()) => shared.ledger().committed("outside", &label, offset, began.elapsed()),
                Err(error) => {
                    shared.report_violation("committing an offset without membership", &error)
                }
            }
            *last = offset;
        }
        sleep(rng.random_range(0..4) * MS).await;
    }
}

async fn trim(client: &Client, shared: &Shared, rng: &mut SmallRng) {
    while !shared.is_quiescing() {
        sleep(rng.random_range(10..80) * MS).await;
        let partition = rng.random_range(0..TRIMMED_PARTITIONS);
        let label = shared.ledger().label(TRIMMED, partition);
        let end = shared.ledger().end(&label);
        // Occasionally trim the whole log, otherwise a random prefix.
        let before = if rng.random_bool(0.2) { end } else { rng.random_range(0..=end) };
        shared.ledger().trimming(&label, before);
        match client.admin().delete_records(TRIMMED, partition, before).await {
            Ok(start) => shared.ledger().trimmed(&label, start),
            Err(error) => shared.report_violation("a trim", &error),
        }
    }
}

/// Repeatedly creates topics, writes to them and deletes them.
async fn churn_topics(client: &Client, produce: &mut Produce, shared: &Shared, rng: &mut SmallRng) {
    while !shared.is_quiescing() {
        let topic = CHURN_TOPICS[rng.random_range(0..CHURN_TOPICS.len())];
        let is_there = shared.ledger().presence(topic) == Presence::Present;
        if is_there && rng.random_bool(0.4) {
            shared.ledger().deleting(topic);
            match client.admin().delete_topic(topic, true).await {
                Ok(()) => shared.ledger().deleted(topic),
                Err(error) => shared.report_violation("deleting a topic", &error),
            }
            continue;
        }
        if !is_there {
            shared.ledger().creating(topic);
            match client.admin().create_topic(retained_topic(topic)).await {
                Ok(_) => shared.ledger().created(topic),
                Err(error) => shared.report_violation("creating a topic", &error),
            }
        }
        let mut in_flight = InFlight::new();
        for _ in 0..rng.random_range(1..20) {
            in_flight.extend(produce.send(shared, topic, 0).await);
        }
        produce.collect_outcomes(shared, &mut in_flight, 0).await;
        sleep(rng.random_range(1..10) * MS).await;
    }
}
