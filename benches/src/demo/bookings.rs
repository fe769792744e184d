//! The demo's transactions. Each takes the next seat of a flight, which is a document, and appends an
//! event with that seat. So the events of a flight must count from 1 to the number in its document.

use super::verdict::Verdict;
use anyhow::{Context, Result};
use bson::doc;
use millpond_client::{Client, NewTopic, ProducerRecord, ReturnDocument};
use serde::{Deserialize, Serialize};
use std::{
    collections::BTreeMap,
    sync::{
        Arc,
        atomic::{AtomicBool, Ordering::Relaxed},
    },
};
use tokio::task::JoinSet;

const SEATS: &str = "airline.seats";
const TOPIC: &str = "seat-booked";
/// The flights, each with a task that books its seats.
const FLIGHTS: [&str; 3] = ["UA1545", "AA1141", "B6725"];

/// A flight's document, and the event of each of its changes.
#[derive(Debug, Serialize, Deserialize)]
struct Seats {
    #[serde(rename = "_id")]
    flight: String,
    booked: u64,
}

/// Tasks that book one seat after the other, so that commits are under way at any moment.
pub(super) struct Bookers {
    is_done: Arc<AtomicBool>,
    tasks: JoinSet<Result<(&'static str, u64)>>,
}

/// The number of acknowledged transactions of each flight.
pub(super) struct Booked(BTreeMap<&'static str, u64>);

impl Bookers {
    /// Books a first seat of each flight, and continues in the background.
    pub(super) async fn start(client: &Client) -> Result<Self> {
        client.admin().create_topic(NewTopic::new(TOPIC).partitions(2)).await?;
        let (is_done, mut tasks) = (Arc::new(AtomicBool::new(false)), JoinSet::new());
        for flight in FLIGHTS {
            book(client, flight).await?;
            let (client, is_done, mut count) = (client.clone(), Arc::clone(&is_done), 1);
            tasks.spawn(async move {
                while !is_done.load(Relaxed) {
                    book(&client, flight).await?;
                    count += 1;
                }
                Ok((flight, count))
            });
        }
        Ok(Self { is_done, tasks })
    }

    /// Waits for the transactions that are under way.
    pub(super) async fn finish(self) -> Result<Booked> {
        self.is_done.store(true, Relaxed);
        self.tasks.join_all().await.into_iter().collect::<Result<_>>().map(Booked)
    }
}

async fn book(client: &Client, flight: &str) -> Result<()> {
    let booking = client.transaction(|tx| async move {
        let seats = tx.collection::<Seats>(SEATS);
        let next = seats.find_one_and_update(doc! {"_id": flight}, doc! {"$inc": {"booked": 1}});
        let event = next.upsert(true).return_document(ReturnDocument::After).await?;
        let event = serde_json::to_vec(&event)?;
        anyhow::Ok(tx.send(ProducerRecord::to(TOPIC).key(flight).value(&event)).await?)
    });
    booking.await.with_context(|| format!("booking a seat of {flight}"))
}

impl Booked {
    /// Compares the documents and the events with the acknowledged transactions.
    pub(super) async fn check(&self, client: &Client) -> Result<Verdict> {
        let mut stored = BTreeMap::new();
        for flight in FLIGHTS {
            // A write waits until the events of the document's last transaction are in their topic.
            let (seats, close) = (client.collection::<Seats>(SEATS), doc! {"$set": {"full": true}});
            let found = seats.find_one_and_update(doc! {"_id": flight}, close).await?;
            stored.extend(found.map(|seats| (flight, seats.booked)));
        }
        let mut events = BTreeMap::<String, Vec<u64>>::new();
        let mut replay = client.replay(TOPIC).records().await?;
        while let Some(record) = replay.next().await.transpose()? {
            let Seats { flight, booked } = record.json()?;
            events.entry(flight).or_default().push(booked);
        }
        let expected =
            self.0.iter().map(|(it, count)| (it.to_string(), Vec::from_iter(1..=*count)));
        let count: u64 = self.0.values().sum();
        Ok(Verdict {
            done: format!(
                "Transactions: {count} each changed a document of {SEATS} and appended an event \
                 to {TOPIC}."
            ),
            checks: vec![
                ("each acknowledged transaction changed its document once", stored == self.0),
                ("each has exactly one event, in order", events.into_iter().eq(expected)),
            ],
        })
    }
}
