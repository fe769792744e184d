//! The operations of `Collection`, with their options and errors.

use crate::harness::{
    Certificates, Node,
    wait::{holds, until_async},
};
use millpond_client::{
    Client, Code, Collection, ConsumerRecord, Effect, Error, NewTopic, ProducerRecord, Result,
    ReturnDocument, Tls, Transaction,
    bson::{Document, doc},
};
use serde::{Deserialize, Serialize};
use std::{
    sync::atomic::{AtomicBool, Ordering::Relaxed},
    time::{Duration, SystemTime},
};

#[derive(Debug, PartialEq, Serialize, Deserialize)]
struct Order {
    #[serde(rename = "_id")]
    id: i32,
    quantity: i32,
}

fn order(id: i32, quantity: i32) -> Order {
    Order { id, quantity }
}

#[tokio::test]
async fn collection_works_with_serde_types() -> Result<()> {
    let node = Node::start();
    let client = node.client().await;
    queries(client.collection("shop.queries")).await?;
    // Spawning also checks that the futures are `Send`.
    tokio::spawn(writes(client.collection("shop.writes"))).await.unwrap()?;
    writes_that_return_documents(client.collection("shop.returns")).await?;
    errors_report_their_effect(&client).await?;
    long_inserts(client.collection("shop.long")).await?;
    tokio::spawn(transactions(client.clone())).await.unwrap()?;
    tokio::spawn(projection(client.clone())).await.unwrap()?;
    past_states(client.collection("shop.past")).await?;
    dropped_cursor_is_closed(&client).await
}

/// A projection is restarted after a failure, and counts each record once.
async fn projection(client: Client) -> Result<()> {
    client.admin().create_topic(NewTopic::new("clicks").partitions(1)).await?;
    let producer = client.producer().build().await?;
    for round in 1..=2 {
        let send =
            async |value| producer.send(ProducerRecord::to("clicks").value(value)).await?.await;
        send("click").await?;
        let failing = &AtomicBool::new(false);
        let count = |tx: Transaction, records: Vec<ConsumerRecord>| async move {
            let clicks = records.iter().filter(|it| it.value().is_some_and(|it| it == "click"));
            let add = doc! {"$inc": {"quantity": clicks.count() as i32}};
            tx.collection::<Order>("shop.clicks")
                .update_one(doc! {"_id": 1}, add)
                .upsert(true)
                .await?;
            if failing.load(Relaxed) { Err(Error::Invalid("failed".into())) } else { Ok(()) }
        };
        let fail_after_commit = async {
            let counts = client.collection::<Order>("shop.clicks");
            while counts.find_one(doc! {"quantity": {"$gte": round}}).await?.is_none() {}
            failing.store(true, Relaxed);
            send("other").await?;
            Ok::<_, Error>(counts)
        };
        let (stopped, counts) =
            tokio::join!(client.project("counters", "clicks", count), fail_after_commit);
        assert!(matches!(stopped, Err(Error::Invalid(_))), "{stopped:?}");
        assert_eq!(counts?.find_one(doc! {}).await?, Some(order(1, round)));
    }
    let first = &[client.replay("clicks").records().await?.next().await.unwrap()?];
    let again = client.transaction(|tx| async move { tx.commit_offsets("counters", first).await });
    assert!(again.await.is_err_and(|error| error.is_already_processed()));
    assert_eq!(client.admin().committed_offsets("counters").await?[&("clicks".into(), 0)], 3);
    client.admin().delete_topic("clicks", false).await?;
    client.admin().create_topic(NewTopic::new("clicks").partitions(1)).await?;
    let late = client.transaction(|tx| async move { tx.commit_offsets("others", first).await });
    assert!(late.await.is_err_and(|error| error.to_string().contains("topic id")));
    Ok(())
}

async fn past_states(orders: Collection<Order>) -> Result<()> {
    let before = orders.at(SystemTime::now() - Duration::from_secs(3600));
    orders.insert_one(order(1, 1)).await?;
    assert_eq!(before.count_documents(doc! {}).await?, 0);
    assert!(before.delete_one(doc! {}).await.is_err());
    assert_eq!(
        orders.at(SystemTime::now() + Duration::from_secs(1)).find_one(doc! {}).await?,
        Some(order(1, 1))
    );
    Ok(())
}

/// Concurrent transactions each read a counter, raise it, and send the value that they read.
async fn transactions(client: Client) -> Result<()> {
    client.admin().create_topic(NewTopic::new("counted").partitions(1)).await?;
    client.collection("shop.counter").insert_one(order(1, 0)).await?;
    let count = |tx: Transaction| async move {
        let counter = tx.collection::<Order>("shop.counter");
        let n = counter.find_one(doc! {"_id": 1}).await?.unwrap().quantity;
        counter.replace_one(doc! {"_id": 1}, order(1, n + 1)).await?;
        assert_eq!(counter.count_documents(doc! {"quantity": n + 1}).await?, 1);
        tx.send(ProducerRecord::to("counted").value(&n.to_string())).await
    };
    let mut running = tokio::task::JoinSet::new();
    for client in std::iter::repeat_n(client.clone(), 8) {
        running.spawn(async move { client.transaction(count).await });
    }
    running.join_all().await.into_iter().collect::<Result<()>>()?;

    let duplicate = client.transaction(|tx| async move {
        count(tx.clone()).await?;
        tx.collection("shop.counter").insert_one(order(1, 0)).await
    });
    assert!(duplicate.await.is_err_and(|error| error.is_duplicate_key()));
    // A write waits until the events of the document's last transaction are in their topic.
    let last = client.collection::<Order>("shop.counter");
    assert_eq!(last.find_one_and_delete(doc! {"_id": 1}).await?, Some(order(1, 8)));
    let mut records = client.replay("counted").records().await?;
    for n in 0..8 {
        let record = records.next().await.unwrap()?;
        assert_eq!(record.json::<i32>()?, n);
    }
    assert!(records.next().await.is_none());
    Ok(())
}

async fn queries(orders: Collection<Order>) -> Result<()> {
    assert_eq!(orders.find_one(doc! {}).await?, None);
    let inserted = orders.insert_many((0..250).map(|id| order(id, id % 3))).await?;
    assert_eq!(inserted.inserted_ids[&249], 249.into());
    let all: Vec<_> = orders.find(doc! {}).await?.try_collect().await?;
    assert!(all.iter().map(|order| order.id).eq(0..250));
    let page = orders.find(doc! {"quantity": 0}).sort(doc! {"_id": -1}).skip(1).limit(2);
    let page: Vec<_> = page.batch_size(1).await?.try_collect().await?;
    assert_eq!(page, [order(246, 0), order(243, 0)]);
    let untyped = orders.clone_with_type::<Document>();
    let projected = untyped.find_one(doc! {"_id": 5}).projection(doc! {"_id": 0}).await?;
    assert_eq!(projected, Some(doc! {"quantity": 2}));
    assert_eq!(orders.count_documents(doc! {"quantity": 0}).await?, 84);
    assert_eq!(orders.count_documents(doc! {}).limit(7).await?, 7);
    let group = doc! {"$group": {"_id": "$quantity", "quantity": {"$sum": 1}}};
    let groups = orders.aggregate([group, doc! {"$sort": {"_id": 1}}]).with_type::<Order>();
    let groups: Vec<_> = groups.batch_size(2).await?.try_collect().await?;
    assert_eq!(groups, [order(0, 84), order(1, 83), order(2, 83)]);
    orders.drop().await?;
    assert_eq!(orders.count_documents(doc! {}).await?, 0);
    orders.drop().await
}

async fn writes(orders: Collection<Order>) -> Result<()> {
    assert_eq!(orders.insert_one(&order(1, 1)).await?.inserted_id, 1.into());
    let upsert = orders.replace_one(doc! {"_id": 2}, order(2, 2)).upsert(true).await?;
    assert_eq!((upsert.matched_count, upsert.upserted_id), (0, Some(2.into())));
    let many = orders.update_many(doc! {}, doc! {"$set": {"quantity": 2}}).await?;
    assert_eq!((many.matched_count, many.modified_count), (2, 1));
    let pipeline = vec![doc! {"$set": {"quantity": {"$multiply": ["$quantity", 4]}}}];
    assert_eq!(orders.update_one(doc! {}, pipeline).sort(doc! {"_id": -1}).await?.matched_count, 1);
    assert_eq!(orders.delete_one(doc! {}).await?.deleted_count, 1);
    assert_eq!(orders.find_one(doc! {}).await?, Some(order(2, 8)));

    let untyped = orders.clone_with_type::<Document>();
    let id = untyped.insert_one(doc! {"tags": ["a", "b"]}).await?.inserted_id;
    let update = untyped.update_one(doc! {"_id": &id}, doc! {"$set": {"tags.$[t]": "c"}});
    let any_case = doc! {"locale": "en", "strength": 1};
    update.array_filters(vec![doc! {"t": "B"}]).collation(any_case).await?;
    let found = untyped.find_one(doc! {"_id": &id}).await?.unwrap();
    assert_eq!(found.to_string(), doc! {"_id": id, "tags": ["a", "c"]}.to_string());
    assert_eq!(orders.delete_many(doc! {}).await?.deleted_count, 2);
    Ok(())
}

async fn writes_that_return_documents(orders: Collection<Order>) -> Result<()> {
    let add = || orders.find_one_and_update(doc! {"_id": 1}, doc! {"$inc": {"quantity": 1}});
    assert_eq!(add().upsert(true).await?, None);
    assert_eq!(add().await?, Some(order(1, 1)));
    assert_eq!(add().return_document(ReturnDocument::After).await?, Some(order(1, 3)));
    let error = add().projection(doc! {"quantity": 0}).await.unwrap_err();
    assert!(matches!(error, Error::Bson { effect: Effect::Done, .. }), "{error:?}");
    assert_eq!(orders.find_one_and_replace(doc! {}, order(1, 9)).await?, Some(order(1, 4)));
    assert_eq!(orders.find_one_and_delete(doc! {}).await?, Some(order(1, 9)));
    assert_eq!(orders.find_one_and_delete(doc! {}).await?, None);
    Ok(())
}

async fn errors_report_their_effect(client: &Client) -> Result<()> {
    let orders = client.collection::<Document>("shop.errors");
    orders.insert_many([doc! {"_id": 1}, doc! {"_id": 2, "quantity": 2}]).await?;
    let refused = |error: Option<Error>, text: &str| {
        let error = error.expect(text);
        assert!(error.to_string().contains(text) && error.effect() == Effect::None, "{error:?}");
    };
    refused(orders.insert_one(doc! {"_id": 1}).await.err(), "code 11000");
    refused(orders.find(doc! {"$nope": 1}).await.err(), "find on shop.errors");
    refused(orders.update_one(doc! {}, doc! {"$set": {"_id": 7}}).await.err(), "code 66");
    refused(orders.update_one(doc! {}, doc! {}).await.err(), "needs operators");
    refused(orders.replace_one(doc! {}, doc! {"$set": {"a": 1}}).await.err(), "replacement");
    refused(orders.insert_one(doc! {"a": "x".repeat(16 << 20)}).await.err(), "at most");
    refused(client.collection::<Order>("orders").drop().await.err(), "database.collection");
    refused(client.run_command("admin", doc! {"logout": 1}).await.err(), "its own handshake");
    // This node has too little memory for the largest frames.
    refused(orders.insert_one(doc! {"a": "x".repeat(15 << 20)}).await.err(), "exceeds the limit");

    let mut cursor = orders.clone_with_type::<Order>().find(doc! {}).await?;
    refused(cursor.try_next().await.err(), "quantity");
    assert_eq!(cursor.try_next().await?, Some(order(2, 2)));
    Ok(())
}

async fn long_inserts(orders: Collection) -> Result<()> {
    for (ordered, refused, inserted) in [(true, vec![3], 3), (false, vec![3, 5], 5)] {
        // Two documents fill a batch.
        let all = [0, 1, 2, 0, 4, 1, 6].map(|id| doc! {"_id": id, "text": "x".repeat(400_000)});
        let error = orders.insert_many(all).ordered(ordered).await.unwrap_err();
        assert!(error.is_duplicate_key() && error.effect() == Effect::Done, "{error:?}");
        let Error::Command { write_errors, .. } = error else { unreachable!() };
        assert_eq!(write_errors.iter().map(|error| error.index).collect::<Vec<_>>(), refused);
        assert_eq!(orders.delete_many(doc! {}).await?.deleted_count, inserted);
    }
    Ok(())
}

async fn dropped_cursor_is_closed(client: &Client) -> Result<()> {
    let orders = client.collection::<Order>("shop.cursors");
    orders.insert_many((0..1_000).map(|id| order(id, 0))).await?;
    let cursor = orders.find(doc! {}).batch_size(1).await?;
    let id: i64 = format!("{cursor:?}").split([' ', ',']).find_map(|w| w.parse().ok()).unwrap();
    let more = doc! {"getMore": id, "collection": "cursors", "batchSize": 1};
    client.run_command("shop", more.clone()).await?;
    drop(cursor);
    until_async("the cursor is closed", || async {
        let reply = client.run_command("shop", more.clone()).await;
        // An exhausted cursor is closed too, which would prove nothing.
        if let Ok(reply) = &reply {
            assert_ne!(reply.get_document("cursor").unwrap().get_i64("id").unwrap(), 0);
        }
        holds(matches!(reply, Err(Error::Command { code: 43, .. })), reply)
    })
    .await;
    Ok(())
}

#[tokio::test]
async fn collection_uses_the_tls_and_the_user_of_its_client() -> Result<()> {
    let certificates = Certificates::new();
    let node = certificates.serve(&["--authenticate", "--super-user", "alice"]);
    let builder = Client::builder().bootstrap(&node.address());
    let builder = builder.tls(Tls::with_authority(certificates.authority()).unwrap());
    let insert_as = async |user| {
        certificates.create_user(&node, user, "a long password");
        let client = builder.clone().user(user, "a long password").connect().await?;
        client.collection::<Order>("shop.orders").insert_one(order(1, 1)).await
    };
    let error = insert_as("bob").await.unwrap_err();
    assert!(matches!(error, Error::Command { code: 13, effect: Effect::None, .. }), "{error:?}");
    insert_as("alice").await?;
    assert_eq!(builder.connect().await.unwrap_err().code(), Some(Code::Unauthenticated));
    Ok(())
}
