//! The workload: workers that produce, consume, commit offsets, trim, and create and delete topics.
//!
//! Each worker has its own connection and enters every operation in the ledger before sending it. Workers survive server crashes. A round ends when they have been signalled to quiesce and all their operations have completed.

use super::ledger::{Fate, Id, Ledger, Presence, Promise, Read, key, time_ms, value};
use anyhow::{Context, Result};
use millpond_client::{
    Acks, Client, Compression, Consumer, Delivery, Effect, Error, NewTopic, OffsetReset, Position, Producer, ProducerRecord,
    messages::Position as Kept,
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
const FLEETING: [&str; 3] = ["fleeting-0", "fleeting-1", "fleeting-2"];
/// Maximum number of records in flight per producer.
const UNDECIDED_MAX: usize = 20_000;
const MS: Duration = Duration::from_millis(1);

/// State shared by all workers.
#[derive(Clone, Default)]
pub(crate) struct Shared {
    pub(crate) ledger: Arc<Mutex<Ledger>>,
    /// Number of acks received by synchronous producers, used to kill the server right after an ack.
    pub(crate) lone_acks: watch::Sender<u64>,
    /// True once the workers should quiesce.
    pub(crate) rest: watch::Sender<bool>,
}

impl Shared {
    pub(crate) fn ledger(&self) -> MutexGuard<'_, Ledger> {
        self.ledger.lock().expect("no code panics while it holds this lock")
    }

    fn is_resting(&self) -> bool {
        *self.rest.borrow()
    }

    async fn resting(&self) {
        // Cannot fail: `self` holds the sender.
        let _ = self.rest.subscribe().wait_for(|rest| *rest).await;
    }

    fn wrong(&self, who: &str, error: &Error) {
        self.ledger().wrong.add(format!("{who}: {error} ({})", error.effect()));
    }
}

/// One workload task, whose state persists across rounds.
pub(crate) struct Worker {
    pub(crate) name: String,
    dice: SmallRng,
    shared: Shared,
    job: Job,
}

enum Job {
    Produce(Produce),
    Read { consumer: Consumer, next: BTreeMap<u32, u64> },
    Group { consumer: Consumer, partitions: u32, is_alone: bool },
    Watch(Client),
    Commit { client: Client, last: u64 },
    Trim(Client),
    Fleet { client: Client, produce: Produce },
}

struct Produce {
    number: u32,
    promise: Promise,
    producer: Producer,
    topics: Vec<(&'static str, u32)>,
    /// Waits for each ack before it sends again.
    lone: bool,
    /// Maximum pause after each burst, unless `synchronous`.
    pause: Duration,
}

/// Configuration of the workers.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Crew {
    /// Number of idempotent acks=all producers, in addition to the synchronous one.
    pub(crate) producers: usize,
    /// Whether to add producers with acks=1 and acks=0.
    pub(crate) weaker: bool,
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
    let client = Client::builder().bootstrap(server).client_id(name).backoff(5 * MS, 50 * MS).request_timeout(request_timeout);
    client.connect().await.with_context(|| format!("connecting {name}"))
}

/// Connects the client used for audits.
pub(crate) async fn auditor(server: &str, request_timeout: Duration) -> Result<Client> {
    connect(server, "auditor", request_timeout).await
}

/// Creates the permanent topics and the workers. `server` is a comma-separated list of addresses.
pub(crate) async fn hire(server: &str, shared: &Shared, dice: &mut SmallRng, crew: &Crew) -> Result<Vec<Worker>> {
    let connect = |name: String| async move { connect(server, &name, crew.request_timeout).await };
    let admin = connect("foreman".into()).await?.admin();
    let topics = vec![(GROUPED, crew.partitions), (SINGLE, 1), (TRIMMED, TRIMMED_PARTITIONS)];
    for (topic, partitions) in &topics {
        shared.ledger().creating(topic);
        admin.create_topic(lasting(topic).partitions(*partitions)).await.with_context(|| format!("creating {topic}"))?;
        shared.ledger().created(topic);
    }
    let mut workers = Vec::new();
    let mut hire = |name: String, dice: &mut SmallRng, job| {
        let dice = SmallRng::seed_from_u64(dice.random());
        workers.push(Worker { name, dice, shared: shared.clone(), job });
    };
    let (sure, weak, repeating) = ((Acks::All, true), (Acks::Leader, true), (Acks::All, false));
    let weaker = if crew.weaker { &[weak, (Acks::None, false)][..] } else { &[] };
    let kinds = std::iter::repeat_n(sure, crew.producers).chain([sure, repeating]).chain(weaker.iter().copied());
    for (number, (acks, once)) in kinds.enumerate() {
        let client = connect(format!("producer-{number}")).await?;
        let lone = number == crew.producers;
        let producer = producer(&client, dice, acks, once).await?;
        let promise = Promise { durable: acks == Acks::All, once };
        let job = Produce { number: number as u32, promise, producer, topics: topics.clone(), lone, pause: crew.pause };
        hire(format!("producer {number}"), dice, Job::Produce(job));
    }
    for (topic, _) in &topics {
        let client = connect(format!("reader-{topic}")).await?;
        let consumer = client.consumer().topics([*topic]).start(Position::Earliest).offset_reset(OffsetReset::Earliest);
        let consumer = consumer.build().await.context("creating a consumer")?;
        hire(format!("reader of {topic}"), dice, Job::Read { consumer, next: BTreeMap::new() });
    }
    for number in 0..crew.members {
        let client = connect(format!("member-{number}")).await?;
        let consumer = client.consumer().group("inside").topics([GROUPED]).offset_reset(OffsetReset::Earliest);
        let consumer = consumer.auto_commit(None).build().await.context("creating a group member")?;
        hire(format!("member {number}"), dice, Job::Group { consumer, partitions: crew.partitions, is_alone: crew.members == 1 });
    }
    hire("watcher".into(), dice, Job::Watch(connect("watcher".into()).await?));
    hire("committer".into(), dice, Job::Commit { client: connect("committer".into()).await?, last: 0 });
    if crew.trims {
        hire("trimmer".into(), dice, Job::Trim(connect("trimmer".into()).await?));
    }
    let client = connect("fleet".into()).await?;
    let producer = producer(&client, dice, Acks::All, true).await?;
    let promise = Promise { durable: true, once: true };
    let produce = Produce { number: 1000, promise, producer, topics: Vec::new(), lone: true, pause: crew.pause };
    hire("fleet".into(), dice, Job::Fleet { client, produce });
    Ok(workers)
}

/// Returns a topic definition with unlimited retention.
fn lasting(name: &str) -> NewTopic {
    NewTopic::new(name).set("retention.ms", "-1").if_not_exists()
}

async fn producer(client: &Client, dice: &mut SmallRng, acks: Acks, once: bool) -> Result<Producer> {
    let all = [Compression::None, Compression::None, Compression::Gzip, Compression::Snappy, Compression::Lz4, Compression::Zstd];
    let compression = all[dice.random_range(0..all.len())];
    let batch_bytes = [1024, 4096, 16 << 10, 256 << 10][dice.random_range(0..4)];
    let building = client.producer().acks(acks).idempotent(once).compression(compression).batch_bytes(batch_bytes);
    building.buffer_bytes(1 << 20).build().await.context("creating a producer")
}

impl Worker {
    /// Runs until signalled to quiesce, then waits for outstanding operations.
    pub(crate) async fn work(mut self) -> Self {
        let (shared, dice) = (&self.shared, &mut self.dice);
        match &mut self.job {
            Job::Produce(produce) => produce.work(shared, dice).await,
            Job::Read { consumer, next } => read(consumer, next, shared).await,
            Job::Group { consumer, partitions, is_alone } => group(consumer, *partitions, *is_alone, shared, dice).await,
            Job::Watch(client) => watch_positions(client, shared, dice).await,
            Job::Commit { client, last } => commit(client, last, shared, dice).await,
            Job::Trim(client) => trim(client, shared, dice).await,
            Job::Fleet { client, produce } => fleet(client, produce, shared, dice).await,
        }
        self
    }
}

type Undecided = VecDeque<(String, Id, Delivery)>;

impl Produce {
    async fn work(&mut self, shared: &Shared, dice: &mut SmallRng) {
        let mut undecided = Undecided::new();
        while !shared.is_resting() {
            let burst = if self.lone { 1 } else { dice.random_range(1..=40) };
            for _ in 0..burst {
                let (topic, partitions) = self.topics[dice.random_range(0..self.topics.len())];
                let partition = dice.random_range(0..partitions);
                undecided.extend(self.send(shared, topic, partition).await);
            }
            let keep = if self.lone { 0 } else { UNDECIDED_MAX };
            self.decide(shared, &mut undecided, keep).await;
            if !self.lone {
                sleep(dice.random_range(Duration::ZERO..self.pause)).await;
            }
        }
        self.decide(shared, &mut undecided, 0).await;
    }

    /// Registers one record in the ledger and passes it to the producer.
    async fn send(&self, shared: &Shared, topic: &str, partition: u32) -> Option<(String, Id, Delivery)> {
        let (label, id) = {
            let mut ledger = shared.ledger();
            let label = ledger.label(topic, partition);
            let id = ledger.sending(&label, self.number, self.promise);
            (label, id)
        };
        let (value, key) = (value(&label, id), key(id));
        let record = ProducerRecord::to(topic).partition(partition).timestamp_ms(time_ms(id)).value(&value);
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
    async fn decide(&self, shared: &Shared, undecided: &mut Undecided, keep: usize) {
        while let Some((label, id, delivery)) = undecided.pop_front() {
            let decided = match delivery.now() {
                Some(decided) => decided,
                None if undecided.len() < keep => {
                    undecided.push_front((label, id, delivery));
                    return;
                }
                None => delivery.await,
            };
            match decided {
                Ok(delivered) => {
                    shared.ledger().decided(&label, id, Fate::Acked(delivered.offset));
                    if self.lone {
                        shared.lone_acks.send_modify(|acks| *acks += 1);
                    }
                }
                Err(error) => self.failed(shared, &label, id, &error),
            }
        }
    }

    fn failed(&self, shared: &Shared, label: &str, id: Id, error: &Error) {
        let fate = if error.effect() == Effect::None { Fate::Refused } else { Fate::Unknown };
        shared.ledger().decided(label, id, fate);
        // The topic churn producer may fail: a new topic may not have reached every core yet, and a deleted one is unknown to all.
        if self.promise.durable && self.number < 1000 {
            shared.wrong(&format!("{label}: {id} was not delivered"), error);
        } else {
            let why = error.code().map_or_else(|| error.to_string(), |code| format!("{code:?}"));
            shared.ledger().excuse(format!("{why}, {}", error.effect()));
        }
    }
}

/// Enters a consumed record in the ledger.
fn see(shared: &Shared, record: &millpond_client::ConsumerRecord) {
    let mut ledger = shared.ledger();
    let label = ledger.label(&record.topic, record.partition);
    let (key, value) = (record.key().map(|key| &**key), record.value().map(|value| &**value));
    ledger.seen(&label, &Read { offset: record.offset(), time_ms: record.timestamp_ms(), key, value });
}

/// Consumes continuously and checks that offsets have no gaps, except in the trimmed topic.
async fn read(consumer: &mut Consumer, due: &mut BTreeMap<u32, u64>, shared: &Shared) {
    loop {
        let next = tokio::select! {
            next = consumer.next() => next,
            () = shared.resting() => return,
        };
        match next {
            Some(Ok(record)) => {
                let due = due.entry(record.partition).or_default();
                if &*record.topic != TRIMMED {
                    let label = shared.ledger().label(&record.topic, record.partition);
                    shared.ledger().reads_on(&label, *due, record.offset());
                }
                *due = record.offset() + 1;
                see(shared, &record);
            }
            Some(Err(error)) if error.is_retryable() => {}
            Some(Err(error)) => return shared.wrong("a reader", &error),
            None => return,
        }
    }
}

/// Consumes as a group member and commits its offsets.
async fn group(consumer: &mut Consumer, partitions: u32, is_alone: bool, shared: &Shared, dice: &mut SmallRng) {
    // Offset committed for each partition before it was assigned to this member, which must not start below it.
    let mut committed = BTreeMap::new();
    while !shared.is_resting() {
        let acked = shared.ledger().acked("inside");
        // With no other member committing, the committed offset is always a lower bound.
        let ours = if is_alone { Vec::new() } else { consumer.assignment() };
        for partition in (0..partitions).filter(|n| !ours.iter().any(|(_, ours)| ours == n)) {
            let label = shared.ledger().label(GROUPED, partition);
            committed.insert(partition, acked.get(&label).copied().unwrap_or_default());
        }
        match consumer.poll(dice.random_range(1..200), 5 * MS).await {
            Ok(records) => records.iter().for_each(|record| see(shared, record)),
            Err(error) if error.is_retryable() => {}
            Err(error) => shared.wrong("a member of a group", &error),
        }
        let mut positions = Vec::new();
        for (topic, partition) in consumer.assignment() {
            let Some(offset) = consumer.position(&topic, partition) else { continue };
            let label = shared.ledger().label(&topic, partition);
            if let Some(committed) = committed.remove(&partition) {
                shared.ledger().stands("inside", &label, offset, committed);
            }
            if offset == 0 {
                continue;
            }
            shared.ledger().committing("inside", &label, offset);
            positions.push((label, (topic.to_string(), partition, offset)));
        }
        let committing = consumer.commit_positions(positions.iter().map(|(_, position)| position.clone()));
        let began = Instant::now();
        // A commit may fail: a restarted server has forgotten the members, which then rejoin.
        if !positions.is_empty() && committing.await.is_ok() {
            let took = began.elapsed();
            positions.iter().for_each(|(label, (_, _, offset))| shared.ledger().committed("inside", label, *offset, took));
        }
    }
}

/// Polls the committed offsets and checks that they never regress.
async fn watch_positions(client: &Client, shared: &Shared, dice: &mut SmallRng) {
    while !shared.is_resting() {
        for group in ["inside", "outside"] {
            let acked = shared.ledger().acked(group);
            if acked.is_empty() {
                continue;
            }
            match client.admin().positions(group).await {
                Ok(positions) => {
                    let mut ledger = shared.ledger();
                    let told: BTreeMap<String, u64> = positions.into_iter().map(|((t, p), offset)| (ledger.label(&t, p), offset)).collect();
                    acked.iter().for_each(|(label, committed)| ledger.told(group, label, told.get(label).copied(), *committed));
                }
                Err(error) => shared.wrong("fetching committed offsets", &error),
            }
        }
        sleep(dice.random_range(5..50) * MS).await;
    }
}

/// Commits offsets sequentially for a group without members.
async fn commit(client: &Client, last: &mut u64, shared: &Shared, dice: &mut SmallRng) {
    let label = shared.ledger().label(SINGLE, 0);
    while !shared.is_resting() {
        let end = shared.ledger().end(&label);
        if *last < end {
            let offset = dice.random_range(*last + 1..=end);
            shared.ledger().committing("outside", &label, offset);
            let position = Kept { topic: SINGLE.into(), offset, ..Kept::default() };
            let began = Instant::now();
            match client.admin().commit_positions("outside", vec![position]).await {
                Ok(()) => shared.ledger().committed("outside", &label, offset, began.elapsed()),
                Err(error) => shared.wrong("committing an offset without membership", &error),
            }
            *last = offset;
        }
        sleep(dice.random_range(0..4) * MS).await;
    }
}

async fn trim(client: &Client, shared: &Shared, dice: &mut SmallRng) {
    while !shared.is_resting() {
        sleep(dice.random_range(10..80) * MS).await;
        let partition = dice.random_range(0..TRIMMED_PARTITIONS);
        let label = shared.ledger().label(TRIMMED, partition);
        let end = shared.ledger().end(&label);
        // Occasionally trim the whole log, otherwise a random prefix.
        let before = if dice.random_bool(0.2) { end } else { dice.random_range(0..=end) };
        shared.ledger().trimming(&label, before);
        match client.admin().delete_records(TRIMMED, partition, before).await {
            Ok(start) => shared.ledger().trimmed(&label, start),
            Err(error) => shared.wrong("a trim", &error),
        }
    }
}

/// Repeatedly creates topics, writes to them and deletes them.
async fn fleet(client: &Client, produce: &mut Produce, shared: &Shared, dice: &mut SmallRng) {
    while !shared.is_resting() {
        let topic = FLEETING[dice.random_range(0..FLEETING.len())];
        let is_there = shared.ledger().presence(topic) == Presence::There;
        if is_there && dice.random_bool(0.4) {
            shared.ledger().deleting(topic);
            match client.admin().delete_topic(topic, true).await {
                Ok(()) => shared.ledger().deleted(topic),
                Err(error) => shared.wrong("deleting a topic", &error),
            }
            continue;
        }
        if !is_there {
            shared.ledger().creating(topic);
            match client.admin().create_topic(lasting(topic)).await {
                Ok(_) => shared.ledger().created(topic),
                Err(error) => shared.wrong("creating a topic", &error),
            }
        }
        let mut undecided = Undecided::new();
        for _ in 0..dice.random_range(1..20) {
            undecided.extend(produce.send(shared, topic, 0).await);
        }
        produce.decide(shared, &mut undecided, 0).await;
        sleep(dice.random_range(1..10) * MS).await;
    }
}
