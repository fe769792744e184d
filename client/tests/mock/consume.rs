//! Consumer tests: positions, rebalances and offset commits.

use crate::{
    HANG_TIMEOUT, NEVER, client, client_with_short_request_timeout, completes, eventually,
    server::{Fault, Mock},
};
use millpond_client::{
    Client, Code, Consumer, Effect, Error, OffsetReset, Position, ProducerRecord,
    messages::{Failure, Kind},
};
use serde::{Deserialize, Serialize};
use std::{
    collections::BTreeSet,
    sync::{Arc, Mutex, atomic::Ordering},
    time::Duration,
};

async fn produce(client: &Client, partitions: u32, from: usize, to: usize) {
    let producer = client.producer().build().await.expect("built");
    for n in from..to {
        let value = n.to_string();
        producer
            .send(ProducerRecord::to("t").partition(n as u32 % partitions).value(&value))
            .await
            .expect("queued");
    }
    producer.close().await.expect("delivered");
}

async fn next(consumer: &mut Consumer) -> usize {
    let record = completes("a record arrives", consumer.next()).await;
    let record = record.expect("not the end").expect("read");
    std::str::from_utf8(record.value().expect("a value")).expect("text").parse().expect("a number")
}

/// The consumer follows the old owner's redirect immediately, without a metadata request.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn consumer_follows_redirect() {
    let mock = Mock::start(3).await;
    mock.topic("t", 1);
    mock.0.redirects.store(true, Ordering::Relaxed);
    let client = Client::builder().bootstrap(&mock.address()).backoff(NEVER, NEVER);
    let client = client.connect().await.expect("connected");
    let producer = client.producer().build().await.expect("built");
    let mut consumer = client
        .consumer()
        .topics(["t"])
        .offset_reset(OffsetReset::Earliest)
        .build()
        .await
        .expect("built");
    for (round, owner) in [0, 1, 2, 1, 0].into_iter().enumerate() {
        mock.state().topics.get_mut("t").expect("created").partitions[0].owner = owner;
        for n in round * 10..round * 10 + 10 {
            let value = n.to_string();
            producer
                .send(ProducerRecord::to("t").value(&value))
                .await
                .expect("queued")
                .await
                .expect("delivered");
            assert_eq!(next(&mut consumer).await, n);
        }
        mock.hook(|_, kind, _, _| (kind == Kind::Metadata).then_some(Fault::Silence));
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn delivers_records_as_they_are_produced() {
    let mock = Mock::start(2).await;
    mock.topic("t", 1);
    let client = client(&mock).await;
    let mut consumer = client
        .consumer()
        .topics(["t"])
        .offset_reset(OffsetReset::Earliest)
        .build()
        .await
        .expect("built");
    for round in 0..10 {
        produce(&client, 1, round * 10, round * 10 + 10).await;
        for n in round * 10..round * 10 + 10 {
            assert_eq!(next(&mut consumer).await, n);
        }
    }
    assert_eq!((consumer.position("t", 0), consumer.lag()), (Some(100), Some(0)));
    consumer.seek("t", 0, Position::Offset(50)).await.expect("sought");
    assert_eq!(next(&mut consumer).await, 50);
    consumer.seek("t", 0, Position::Latest).await.expect("sought");
    produce(&client, 1, 100, 101).await;
    assert_eq!(next(&mut consumer).await, 100);
    consumer.seek("t", 3, Position::Latest).await.expect_err("not read");
    assert!(consumer.commit().await.is_err_and(|e| matches!(e, Error::Invalid(_))));
    consumer.close().await.expect("closed");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn paused_partition_delivers_nothing() {
    let mock = Mock::start(1).await;
    mock.topic("t", 2);
    let client = client(&mock).await;
    let mut consumer = client.consumer().build().await.expect("built");
    consumer
        .assign("t", &[(0, Position::Earliest), (1, Position::Earliest)])
        .await
        .expect("assigned");
    consumer.pause("t", 0).expect("read");
    produce(&client, 2, 0, 10).await;
    for n in [1, 3, 5, 7, 9] {
        assert_eq!(next(&mut consumer).await, n);
    }
    assert!(
        tokio::time::timeout(Duration::from_millis(100), consumer.next()).await.is_err(),
        "the paused partition must deliver nothing"
    );
    consumer.resume("t", 0).expect("read");
    for n in [0, 2] {
        assert_eq!(next(&mut consumer).await, n);
    }
    // Pause in the middle of a fetched chunk.
    consumer.pause("t", 0).expect("read");
    produce(&client, 2, 11, 12).await;
    assert_eq!(next(&mut consumer).await, 11);
    consumer.resume("t", 0).expect("read");
    for n in [4, 6, 8] {
        assert_eq!(next(&mut consumer).await, n);
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn group_resumes_from_committed_offset() {
    let mock = Mock::start(1).await;
    mock.topic("t", 1);
    let client = client(&mock).await;
    produce(&client, 1, 0, 100).await;
    let member = |client: &Client| {
        client
            .consumer()
            .group("g")
            .topics(["t"])
            .offset_reset(OffsetReset::Earliest)
            .auto_commit(None)
            .build()
    };
    let mut consumer = member(&client).await.expect("built");
    for n in 0..30 {
        assert_eq!(next(&mut consumer).await, n);
    }
    consumer.commit().await.expect("committed");
    assert_eq!(mock.committed("g", "t", 0), Some(30));
    assert_eq!(next(&mut consumer).await, 30);
    consumer.close().await.expect("left");
    assert_eq!(mock.committed("g", "t", 0), Some(30), "auto-commit is disabled");
    let mut consumer = member(&client).await.expect("built");
    assert_eq!(next(&mut consumer).await, 30);
    consumer.close().await.expect("left");
    assert_eq!(
        client
            .admin()
            .committed_offsets("g")
            .await
            .expect("request succeeds")
            .get(&("t".to_owned(), 0)),
        Some(&30)
    );
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn auto_commit_commits_processed_records() {
    let mock = Mock::start(1).await;
    mock.topic("t", 1);
    let client = client(&mock).await;
    produce(&client, 1, 0, 10).await;
    let mut consumer = client
        .consumer()
        .group("g")
        .topics(["t"])
        .offset_reset(OffsetReset::Earliest)
        .auto_commit(Some(Duration::from_millis(10)))
        .build()
        .await
        .expect("built");
    for n in 0..5 {
        assert_eq!(next(&mut consumer).await, n);
    }
    eventually("four records are committed", || mock.committed("g", "t", 0) == Some(4)).await;
    let rest = consumer.poll(100, HANG_TIMEOUT).await.expect("read");
    assert_eq!(rest.len(), 5);
    eventually("the records before the poll are committed", || {
        mock.committed("g", "t", 0) == Some(5)
    })
    .await;
    consumer.close().await.expect("left");
    assert_eq!(mock.committed("g", "t", 0), Some(10), "close commits all delivered records");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn rebalance_moves_partitions_between_members() {
    let mock = Mock::start(2).await;
    mock.topic("t", 4);
    let client = client(&mock).await;
    let events = Arc::new(Mutex::new(Vec::new()));
    let log = Arc::clone(&events);
    let one = client.consumer().group("g").topics(["t"]).offset_reset(OffsetReset::Earliest);
    let mut one = one
        .on_rebalance(move |change| {
            log.lock()
                .expect("not poisoned")
                .push(format!("{change:?}").split('(').next().map(str::to_owned))
        })
        .build()
        .await
        .expect("built");
    eventually("one has all", || one.assignment().len() == 4).await;
    produce(&client, 4, 0, 100).await;
    let mut seen = BTreeSet::new();
    for _ in 0..100 {
        seen.insert(next(&mut one).await);
    }
    let mut two = client
        .consumer()
        .group("g")
        .topics(["t"])
        .offset_reset(OffsetReset::Earliest)
        .build()
        .await
        .expect("built");
    eventually("both have two", || one.assignment().len() == 2 && two.assignment().len() == 2)
        .await;
    assert!(one.assignment().iter().all(|part| !two.assignment().contains(part)));
    produce(&client, 4, 100, 200).await;
    for _ in 0..50 {
        let n = next(&mut one).await;
        assert!(seen.insert(n), "{n} twice");
    }
    // The last record before the rebalance was delivered but not processed, so it may be
    // redelivered.
    let mut again = 0;
    while seen.len() < 200 {
        again += u32::from(!seen.insert(next(&mut two).await));
    }
    assert!(again <= 1, "{again} records were redelivered");
    two.close().await.expect("left");
    eventually("one has all again", || one.assignment().len() == 4).await;
    drop(one);
    let kinds: Vec<String> =
        events.lock().expect("not poisoned").iter().flatten().cloned().collect();
    assert_eq!(kinds, ["Assigned", "Revoked", "Assigned"]);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn unknown_member_rejoins() {
    let mock = Mock::start(1).await;
    mock.topic("t", 1);
    let client = client(&mock).await;
    produce(&client, 1, 0, 10).await;
    let mut consumer = client
        .consumer()
        .group("g")
        .topics(["t"])
        .offset_reset(OffsetReset::Earliest)
        .build()
        .await
        .expect("built");
    for n in 0..10 {
        assert_eq!(next(&mut consumer).await, n);
    }
    consumer.commit().await.expect("committed");
    mock.forget_members();
    produce(&client, 1, 10, 20).await;
    let mut seen = BTreeSet::new();
    while seen.len() < 10 {
        seen.insert(next(&mut consumer).await);
    }
    assert_eq!(seen, (10..20).collect());
}

/// Returns a consumer that has read 10 of 100 records and committed 5.
async fn ten_read_and_five_committed(mock: &Mock, client: &Client) -> Consumer {
    mock.topic("t", 1);
    produce(client, 1, 0, 100).await;
    let consumer = client
        .consumer()
        .group("g")
        .topics(["t"])
        .offset_reset(OffsetReset::Earliest)
        .auto_commit(None);
    let mut consumer = consumer.build().await.expect("built");
    for n in 0..10 {
        assert_eq!(next(&mut consumer).await, n);
    }
    consumer.commit_offsets([("t".into(), 0, 5)]).await.expect("committed");
    consumer
}

/// The group is empty, so it would accept a non-member commit, and the next member would skip those
/// records.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn removed_member_cannot_commit() {
    let mock = Mock::start(1).await;
    let client = client(&mock).await;
    let consumer = ten_read_and_five_committed(&mock, &client).await;
    mock.hook(|_, kind, _, _| {
        (kind == Kind::GroupHeartbeat)
            .then(|| Fault::Refuse(Failure::new(Code::UnknownMember, "unknown member", "join")))
    });
    mock.forget_members();
    eventually("the assignment is lost", || consumer.assignment().is_empty()).await;
    let error = consumer.commit_offsets([("t".into(), 0, 10)]).await.expect_err("no member");
    assert_eq!((error.code(), error.effect()), (Some(Code::UnknownMember), Effect::None));
    assert_eq!(mock.committed("g", "t", 0), Some(5));
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn offsets_from_previous_membership_are_not_committed() {
    let mock = Mock::start(1).await;
    let client = client(&mock).await;
    let mut consumer = ten_read_and_five_committed(&mock, &client).await;
    let joins = mock.count(Kind::FetchOffsets);
    mock.forget_members();
    eventually("it is a member again", || {
        mock.count(Kind::FetchOffsets) > joins && !consumer.assignment().is_empty()
    })
    .await;
    let error = consumer
        .commit_offsets([("t".into(), 0, 10)])
        .await
        .expect_err("read in the previous membership");
    assert_eq!(error.code(), Some(Code::UnknownMember));
    assert_eq!(mock.committed("g", "t", 0), Some(5));
    assert_eq!(next(&mut consumer).await, 5);
    consumer.commit_offsets([("t".into(), 0, 6)]).await.expect("committed");
    assert_eq!(mock.committed("g", "t", 0), Some(6));
}

/// A commit is retried after a lost connection while the member loses and regains its partition. If
/// the commit succeeds, the member resumes from it.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn rejoined_member_resumes_from_last_commit() {
    let mock = Mock::start(1).await;
    let client = client(&mock).await;
    let mut consumer = ten_read_and_five_committed(&mock, &client).await;
    let (mut commits, mut heartbeats, mut fetched_offsets) = (0, 0, false);
    mock.hook(move |_, kind, _, _| match kind {
        // The server still knows the member; only the client considers the membership lost.
        Kind::GroupHeartbeat => {
            heartbeats += 1;
            (heartbeats == 1)
                .then(|| Fault::Refuse(Failure::new(Code::UnknownMember, "unknown member", "join")))
        }
        Kind::FetchOffsets => {
            fetched_offsets = true;
            None
        }
        // Drop commits until the member fetches its offsets, or has had ample time to.
        Kind::CommitOffsets => {
            commits += 1;
            (!fetched_offsets && commits < 40).then_some(Fault::DropBefore)
        }
        _ => None,
    });
    let committed = consumer.commit_offsets([("t".into(), 0, 10)]).await;
    let joined = mock.count(Kind::FetchOffsets);
    eventually("the committed offsets are fetched", || {
        mock.count(Kind::FetchOffsets) >= joined.max(2)
    })
    .await;
    eventually("it reads again", || !consumer.assignment().is_empty()).await;
    let at = mock.committed("g", "t", 0).expect("a committed offset");
    assert_eq!(at, if committed.is_ok() { 10 } else { 5 });
    assert_eq!(next(&mut consumer).await as u64, at);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn consumer_survives_lost_connections() {
    for fault in [Fault::DropBefore, Fault::DropAfter, Fault::HalfReply, Fault::Silence] {
        let mock = Mock::start(1).await;
        mock.topic("t", 2);
        let client = client_with_short_request_timeout(&mock).await;
        let again = fault.clone();
        mock.hook(move |_, kind, before, _| {
            let hit = matches!(
                kind,
                Kind::Fetch | Kind::GroupHeartbeat | Kind::FetchOffsets | Kind::CommitOffsets
            );
            (hit && before % 4 == 1 && before < 20).then(|| again.clone())
        });
        let mut consumer = client
            .consumer()
            .group("g")
            .topics(["t"])
            .offset_reset(OffsetReset::Earliest)
            .fetch_wait(Duration::from_millis(50))
            .build()
            .await
            .expect("built");
        let mut seen = BTreeSet::new();
        for round in 0..5 {
            produce(&client, 2, round * 20, round * 20 + 20).await;
            while seen.len() < round * 20 + 20 {
                let n = next(&mut consumer).await;
                assert!(seen.insert(n), "{fault:?}: {n} twice");
            }
        }
        consumer.commit().await.expect("committed in the end");
        assert_eq!(
            (mock.committed("g", "t", 0), mock.committed("g", "t", 1)),
            (Some(50), Some(50)),
            "{fault:?}"
        );
        consumer.close().await.expect("left");
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn out_of_range_offset_follows_reset_policy() {
    let mock = Mock::start(1).await;
    mock.topic("t", 1);
    let client = client(&mock).await;
    produce(&client, 1, 0, 20).await;
    client.admin().delete_records("t", 0, 10).await.expect("trimmed");
    let mut consumer =
        client.consumer().offset_reset(OffsetReset::Earliest).build().await.expect("built");
    consumer.assign("t", &[(0, Position::Offset(3))]).await.expect("assigned");
    let first = consumer.next().await.expect("a record").expect("read");
    assert!(
        (8..=10).contains(&first.offset()),
        "the batch that holds offset 10 is whole: {}",
        first.offset()
    );
    let mut consumer =
        client.consumer().offset_reset(OffsetReset::Fail).build().await.expect("built");
    consumer.assign("t", &[(0, Position::Offset(3))]).await.expect("assigned");
    assert!(matches!(consumer.next().await, Some(Err(Error::NoPosition { .. }))));
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn json_values_round_trip() {
    #[derive(Serialize, Deserialize, Debug, PartialEq)]
    struct Order {
        customer: String,
        total: u32,
    }
    let mock = Mock::start(1).await;
    mock.topic("t", 1);
    let client = client(&mock).await;
    let producer = client.producer().build().await.expect("built");
    let order = Order { customer: "Ada".into(), total: 12 };
    producer
        .send_json(ProducerRecord::to("t").key("1").header("v", "2"), &order)
        .await
        .expect("queued");
    producer.send(ProducerRecord::to("t").value("no json")).await.expect("queued");
    producer.close().await.expect("delivered");
    let mut consumer = client
        .consumer()
        .topics(["t"])
        .offset_reset(OffsetReset::Earliest)
        .build()
        .await
        .expect("built");
    let (read, record) = consumer.next_json::<Order>().await.expect("a record").expect("read");
    assert_eq!(read, order);
    let headers: Vec<_> = record.headers().map(|h| (h.key, h.value)).collect();
    assert_eq!(headers, [("v".into(), Some("2".into()))]);
    let error = consumer.next_json::<Order>().await.expect("a record").expect_err("no JSON");
    assert!(
        matches!(error, Error::Json { .. }) && error.to_string().contains("t-0 at offset 1"),
        "{error}"
    );
    let error = client.consumer().topics(["nowhere"]).build().await.expect_err("no such topic");
    assert_eq!(error.code(), Some(Code::UnknownTopic));
}
