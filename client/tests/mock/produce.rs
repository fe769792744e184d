//! Producer tests: ordering, deduplication, memory limits and error reporting.

use crate::{
    NEVER, builder, client, client_with_short_request_timeout, completes, eventually,
    server::{Fault, Mock},
    with_growing_timeout,
};
use millpond_client::{
    Acks, Code, Compression, Delivery, Effect, Error, Partitioner, Producer, ProducerRecord,
    messages::{Failure, Kind},
    partition_of_key,
};
use std::{
    sync::{Arc, atomic::Ordering},
    time::Duration,
};

async fn send(producer: &Producer, n: usize) -> Delivery {
    let value = n.to_string();
    producer.send(ProducerRecord::to("t").partition(0).value(&value)).await.expect("queued")
}

fn expected(n: usize) -> Vec<String> {
    (0..n).map(|n| n.to_string()).collect()
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn records_arrive_in_order_and_deliveries_report_offsets() {
    let mock = Mock::start(1).await;
    mock.topic("t", 1);
    for compression in [Compression::None, Compression::Lz4, Compression::Zstd] {
        let start = mock.state().topics["t"].partitions[0].end;
        let producer = client(&mock)
            .await
            .producer()
            .compression(compression)
            .batch_bytes(2048)
            .build()
            .await
            .expect("built");
        let mut deliveries = Vec::new();
        for n in 0..5_000 {
            deliveries.push(send(&producer, n).await);
        }
        for (n, delivery) in deliveries.into_iter().enumerate() {
            assert_eq!(delivery.await.expect("delivered").offset, Some(start + n as u64));
        }
        producer.close().await.expect("nothing failed");
        assert!(
            producer
                .send(ProducerRecord::to("t"))
                .await
                .is_err_and(|e| matches!(e, Error::Closed(_)))
        );
    }
    assert_eq!(mock.values("t", 0), [expected(5_000), expected(5_000), expected(5_000)].concat());
    // Batches of 2 KiB, many in a frame, are far fewer than records.
    assert!(mock.count(Kind::Produce) < 3_000, "{} frames", mock.count(Kind::Produce));
}

/// Whatever happens to connections and replies, each record is appended once and in order.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn retries_preserve_order_without_duplicates() {
    let faults =
        [Fault::DropBefore, Fault::DropAfter, Fault::HalfReply, Fault::Garbage, Fault::Silence];
    for (round, fault) in faults.into_iter().enumerate() {
        let mock = Mock::start(1).await;
        mock.topic("t", 1);
        let again = fault.clone();
        mock.hook(move |_, kind, before, _| {
            (kind == Kind::Produce && before % 7 == 3 && before < 60).then(|| again.clone())
        });
        let client = client_with_short_request_timeout(&mock).await;
        let producer = client.producer().batch_bytes(1024).build().await.expect("built");
        let mut deliveries = Vec::new();
        for n in 0..2_000 {
            deliveries.push(send(&producer, n).await);
            if n % 100 == 0 {
                tokio::task::yield_now().await;
            }
        }
        producer.flush().await.unwrap_or_else(|e| panic!("{fault:?}: {e}"));
        for (n, delivery) in deliveries.into_iter().enumerate() {
            let delivered = delivery.await.unwrap_or_else(|e| panic!("{fault:?}, record {n}: {e}"));
            assert_eq!(delivered.offset, Some(n as u64), "{fault:?}");
        }
        assert_eq!(mock.values("t", 0), expected(2_000), "round {round}: {fault:?}");
        assert_eq!(producer.buffered_bytes(), 0);
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn transient_errors_are_retried() {
    let mock = Mock::start(1).await;
    mock.topic("t", 1);
    mock.hook(|_, kind, before, _| {
        let refuse = kind == Kind::Produce && before % 3 != 2 && before < 30;
        refuse.then(|| Fault::Refuse(Failure::new(Code::Overloaded, "full", "wait").retry_after(1)))
    });
    let producer = client(&mock).await.producer().batch_bytes(1024).build().await.expect("built");
    for n in 0..500 {
        send(&producer, n).await;
    }
    producer.close().await.expect("all delivered in the end");
    assert_eq!(mock.values("t", 0), expected(500));
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn producer_follows_moved_partition() {
    let mock = Mock::start(2).await;
    mock.topic("t", 2);
    let producer = client(&mock).await.producer().batch_bytes(1024).build().await.expect("built");
    for n in 0..300 {
        send(&producer, n).await;
    }
    mock.state().topics.get_mut("t").expect("created").partitions[0].owner = 1;
    for n in 300..600 {
        send(&producer, n).await;
    }
    producer.close().await.expect("all delivered");
    assert_eq!(mock.values("t", 0), expected(600));
}

/// The producer follows the old owner's redirect immediately, without a metadata request.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn producer_follows_redirect() {
    let mock = Mock::start(3).await;
    mock.topic("t", 1);
    mock.0.redirects.store(true, Ordering::Relaxed);
    let client = builder(&mock).backoff(NEVER, NEVER).connect().await.expect("connected");
    let producer = client.producer().batch_bytes(1024).build().await.expect("built");
    send(&producer, 0).await.await.expect("delivered");
    mock.hook(|_, kind, _, _| (kind == Kind::Metadata).then_some(Fault::Silence));
    let mut sent = 1;
    for owner in [1, 2, 0, 2, 1] {
        mock.state().topics.get_mut("t").expect("created").partitions[0].owner = owner;
        for n in sent..sent + 100 {
            send(&producer, n).await;
        }
        sent += 100;
        completes("the records arrive", producer.flush()).await.expect("all delivered");
    }
    assert_eq!(mock.values("t", 0), expected(sent));
}

/// Waits for further metadata requests, which a producer repeats while a partition backs off.
async fn wait_for_metadata_requests(mock: &Mock) {
    let before = mock.count(Kind::Metadata);
    eventually("the producer polls for metadata", || mock.count(Kind::Metadata) >= before + 3)
        .await;
}

/// Batches waiting to connect to a stopped owner go to the new owner as soon as it is known.
#[tokio::test]
async fn owner_change_aborts_pending_reconnect() {
    let mock = Mock::start(2).await;
    mock.topic("t", 2);
    let owned_by = |owner| {
        let mut state = mock.state();
        let partitions = &mut state.topics.get_mut("t").expect("created").partitions;
        partitions.iter_mut().for_each(|partition| partition.owner = owner);
    };
    owned_by(1);
    let client = builder(&mock).backoff(NEVER, NEVER).request_timeout(NEVER);
    let producer =
        client.connect().await.expect("connected").producer().build().await.expect("built");
    mock.hook(|node, kind, _, _| (node == 1 && kind == Kind::Produce).then_some(Fault::DropBefore));
    // The first batch loses the connection. The second is queued on the next one, which backs off.
    let mut deliveries = Vec::new();
    for partition in 0..2 {
        let record = ProducerRecord::to("t").partition(partition).value("moved");
        deliveries.push(producer.send(record).await.expect("queued"));
        wait_for_metadata_requests(&mock).await;
    }
    assert_eq!(mock.count(Kind::Produce), 1, "the second batch waits for the connection");
    owned_by(0);
    for (partition, delivery) in deliveries.into_iter().enumerate() {
        completes("the new owner has the batch", delivery).await.expect("delivered");
        assert_eq!(mock.values("t", partition), ["moved"]);
    }
}

/// Two servers that redirect to each other do not cause a busy loop.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn redirect_loop_backs_off() {
    let mock = Mock::start(2).await;
    mock.topic("t", 1);
    mock.0.redirects.store(true, Ordering::Relaxed);
    let client = builder(&mock).backoff(NEVER, NEVER).connect().await.expect("connected");
    let producer = client.producer().build().await.expect("built");
    send(&producer, 0).await.await.expect("delivered");
    mock.state().topics.get_mut("t").expect("created").partitions[0].owner = usize::MAX;
    let _delivery = send(&producer, 1).await;
    wait_for_metadata_requests(&mock).await;
    let attempts = mock.count(Kind::Produce) - 1;
    assert!((2..50).contains(&attempts), "it was tried {attempts} times");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn memory_is_bounded_and_senders_wait() {
    let mock = Mock::start(1).await;
    mock.topic("t", 1);
    mock.hook(|_, kind, _, _| {
        (kind == Kind::Produce).then_some(Fault::Late(Duration::from_millis(5)))
    });
    let producer = client(&mock)
        .await
        .producer()
        .buffer_bytes(64 * 1024)
        .batch_bytes(8 * 1024)
        .build()
        .await
        .expect("built");
    let value = "x".repeat(1000);
    let mut waited = false;
    for _ in 0..500 {
        let record = ProducerRecord::to("t").partition(0).value(&value);
        match producer.try_send(&record).expect("allowed") {
            Some(_) => {}
            None => {
                waited = true;
                producer.send(record).await.expect("queued");
            }
        }
        assert!(producer.buffered_bytes() <= 64 * 1024, "{} bytes", producer.buffered_bytes());
    }
    assert!(waited, "half a megabyte went into 64 KiB");
    producer.close().await.expect("all delivered");
    assert_eq!(producer.buffered_bytes(), 0);
    assert_eq!(mock.state().topics["t"].partitions[0].end, 500);
    let error = producer.try_send(&ProducerRecord::to("t").value(&vec![0_u8; 100_000])).err();
    assert!(matches!(error, Some(Error::Closed(_))));
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn permanent_error_has_no_effect_and_is_reported_once() {
    let mock = Mock::start(1).await;
    mock.topic("t", 1);
    let client = client(&mock).await;
    mock.hook(|_, kind, _, _| {
        (kind == Kind::Produce)
            .then(|| Fault::Refuse(Failure::new(Code::BadBatch, "bad", "fix it")))
    });
    let producer = client.producer().build().await.expect("built");
    let error = send(&producer, 0).await.await.expect_err("refused");
    assert_eq!(
        (error.effect(), error.code(), error.advice()),
        (Effect::None, Some(Code::BadBatch), "fix it")
    );
    assert_eq!(
        producer.flush().await.expect_err("flush also reports the failure").code(),
        Some(Code::BadBatch)
    );
    producer.flush().await.expect("the failure is reported once");
}

/// Sends a record to a server that injects `fault` into all requests of a `kind`. Returns the
/// server, and the error at the end of the delivery timeout.
async fn expire(timeout: Duration, kind: Kind, fault: Fault) -> (Mock, Error) {
    let mock = Mock::start(1).await;
    mock.topic("t", 1);
    let producer = client(&mock).await.producer().delivery_timeout(timeout);
    let producer = producer.build().await.expect("built");
    mock.hook(move |_, of, _, _| (of == kind).then(|| fault.clone()));
    let error = send(&producer, 0).await.await.expect_err("it expires");
    assert!(matches!(error, Error::Timeout { .. }), "{error}");
    (mock, error)
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn delivery_timeout_reports_its_effect() {
    // A transient error: definitely not appended. No retry is in flight when the timeout expires.
    let error = with_growing_timeout("the server has refused the record", async |timeout| {
        let full = Failure::new(Code::DiskFull, "full", "free disk space").retry_after(60_000);
        let (_, error) = expire(timeout, Kind::Produce, Fault::Refuse(full)).await;
        error.code().is_some().then_some(error)
    });
    let error = error.await;
    assert_eq!((error.effect(), error.code()), (Effect::None, Some(Code::DiskFull)));

    // Appended, but every response was lost: the outcome is unknown.
    let (mock, error) = with_growing_timeout("the record was retried", async |timeout| {
        let (mock, error) = expire(timeout, Kind::Produce, Fault::DropAfter).await;
        (mock.count(Kind::Produce) > 2).then_some((mock, error))
    })
    .await;
    assert_eq!(error.effect(), Effect::Unknown, "{error}");
    assert_eq!(mock.values("t", 0), ["0"], "appended once despite retries");
}

/// The request waits on its connection for the handshake, and is written after the record expired.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn record_that_expires_on_a_connection_may_still_be_appended() {
    let mock = with_growing_timeout("the request was submitted", async |timeout| {
        let (mock, error) = expire(timeout, Kind::Hello, Fault::Late(2 * timeout)).await;
        (error.effect() == Effect::Unknown).then_some(mock)
    })
    .await;
    eventually("the record is appended", || mock.values("t", 0) == ["0"]).await;
}

/// After a batch fails, later batches are still delivered in order.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn failed_batch_leaves_no_sequence_gap() {
    let mock = Mock::start(1).await;
    mock.topic("t", 1);
    let producer = client(&mock).await.producer().build().await.expect("built");
    send(&producer, 0).await.await.expect("delivered");
    mock.hook(|_, kind, _, _| {
        (kind == Kind::Produce)
            .then(|| Fault::Refuse(Failure::new(Code::BadBatch, "bad", "fix it")))
    });
    send(&producer, 99).await.await.expect_err("refused");
    mock.hook(|_, _, _, _| None);
    for n in 1..100 {
        send(&producer, n).await;
    }
    producer.close().await.expect_err("reports the rejected batch");
    assert_eq!(mock.values("t", 0), expected(100));
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn keys_and_partitioners_choose_partitions() {
    let mock = Mock::start(2).await;
    mock.topic("t", 4);
    let client = client(&mock).await;
    let producer = client.producer().build().await.expect("built");
    for n in 0..50 {
        let key = format!("key-{n}");
        let delivery =
            producer.send(ProducerRecord::to("t").key(&key).value("x")).await.expect("queued");
        assert_eq!(delivery.partition(), partition_of_key(key.as_bytes(), 4));
        assert_eq!(
            delivery.await.expect("delivered").partition,
            partition_of_key(key.as_bytes(), 4)
        );
    }
    let round_robin =
        client.producer().partitioner(Partitioner::RoundRobin).build().await.expect("built");
    let mut counts = [0; 4];
    for _ in 0..40 {
        counts[round_robin
            .send(ProducerRecord::to("t").value("x"))
            .await
            .expect("queued")
            .partition() as usize] += 1;
    }
    assert_eq!(counts, [10; 4]);
    let own = client
        .producer()
        .partitioner(Partitioner::custom(|c| c.value.map_or(0, |v| v.len() as u32)))
        .build()
        .await
        .expect("built");
    assert_eq!(
        own.send(ProducerRecord::to("t").value("12345")).await.expect("queued").partition(),
        1
    );
    let error =
        own.send(ProducerRecord::to("t").partition(9)).await.expect_err("no such partition");
    assert!(matches!(error, Error::Invalid(_)), "{error}");
    let error = own.send(ProducerRecord::to("nowhere")).await.expect_err("no such topic");
    assert_eq!((error.code(), error.effect()), (Some(Code::UnknownTopic), Effect::None));
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn without_acknowledgements_memory_is_free_once_written() {
    let mock = Mock::start(1).await;
    mock.topic("t", 1);
    let producer = client(&mock).await.producer().acks(Acks::None).build().await.expect("built");
    for n in 0..1_000 {
        let delivery = send(&producer, n).await;
        if n == 0 {
            assert_eq!(delivery.await.expect("written").offset, None);
        }
    }
    producer.close().await.expect("written");
    assert_eq!(producer.buffered_bytes(), 0);
    // Without acknowledgements, poll until the records have arrived.
    eventually("all records arrive", || mock.state().topics["t"].partitions[0].end == 1_000).await;
    assert_eq!(mock.values("t", 0), expected(1_000));
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn deleted_topic_fails_pending_records_and_recreated_topic_is_found() {
    let mock = Mock::start(1).await;
    mock.topic("t", 1);
    let producer = client(&mock).await.producer().build().await.expect("built");
    send(&producer, 0).await.await.expect("delivered");
    mock.state().topics.clear();
    let error = send(&producer, 1).await.await.expect_err("gone");
    assert_eq!((error.code(), error.effect()), (Some(Code::UnknownTopic), Effect::None), "{error}");
    mock.topic("t", 1);
    assert_eq!(send(&producer, 2).await.await.expect("delivered").offset, Some(0));
}

/// A server wrongly reports the topic as deleted, or returns an older topic id, while the topic
/// keeps its producer state. Later batches must not be mistaken for duplicates.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn stale_topic_metadata_causes_no_false_duplicates() {
    let mock = Mock::start(1).await;
    mock.topic("other", 1);
    mock.topic("t", 1);
    let producer = client(&mock).await.producer().build().await.expect("built");
    for round in 0..3_usize {
        assert_eq!(
            send(&producer, round).await.await.expect("delivered").offset,
            Some(round as u64)
        );
        let hidden = mock.state().topics.remove("t").expect("there");
        send(&producer, 100).await.await.expect_err("it is gone");
        mock.state().topics.insert("t".into(), hidden);
    }
    // Older topic id: a server with stale metadata rejects the next batch and also serves the
    // refresh.
    let id = std::mem::replace(&mut mock.state().topics.get_mut("t").expect("there").id, 0);
    let first = mock.count(Kind::Produce);
    mock.hook(move |_, kind, before, _| {
        let refuse = kind == Kind::Produce && before == first;
        refuse.then(|| {
            Fault::Refuse(Failure::new(Code::NotOwner, "ask another one", "refresh").retry_after(1))
        })
    });
    let delivered = send(&producer, 3).await.await.expect("delivered");
    mock.state().topics.get_mut("t").expect("there").id = id;
    assert_eq!(delivered.offset, Some(3));
    assert_eq!(mock.values("t", 0), expected(4));
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_dropped_producer_still_delivers() {
    let mock = Mock::start(1).await;
    mock.topic("t", 1);
    let producer = client(&mock).await.producer().linger(NEVER).build().await.expect("built");
    let delivery = send(&producer, 0).await;
    drop(producer);
    completes("it is sent without lingering", delivery).await.expect("delivered");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn many_tasks_share_a_producer() {
    let mock = Mock::start(2).await;
    mock.topic("t", 4);
    let producer = Arc::new(
        client(&mock).await.producer().buffer_bytes(256 * 1024).build().await.expect("built"),
    );
    let mut tasks = Vec::new();
    for task in 0..8 {
        let producer = Arc::clone(&producer);
        tasks.push(tokio::spawn(async move {
            for n in 0..1_000 {
                let (key, value) = (format!("{task}"), format!("{task} {n}"));
                producer
                    .send(ProducerRecord::to("t").key(&key).value(&value))
                    .await
                    .expect("queued");
            }
        }));
    }
    for task in tasks {
        task.await.expect("no panic");
    }
    producer.flush().await.expect("all delivered");
    let mut last = [None; 8];
    for value in (0..4).flat_map(|p| mock.values("t", p)) {
        let (task, n) = value.split_once(' ').expect("two numbers");
        let (task, n): (usize, usize) =
            (task.parse().expect("a number"), n.parse().expect("a number"));
        assert_eq!(last[task].map_or(0, |l: usize| l + 1), n, "task {task}");
        last[task] = Some(n);
    }
    assert_eq!(last, [Some(999); 8]);
}

/// The topic is recreated while the producer has the old metadata, so a batch is appended to the
/// new topic by name. Its response is lost. The changed topic id does not reveal whether it was
/// appended.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn lost_response_from_recreated_topic_has_unknown_effect() {
    let mock = Mock::start(1).await;
    mock.topic("t", 1);
    let client = client(&mock).await;
    let producer = client.producer().build().await.expect("built");
    producer
        .send(ProducerRecord::to("t").value("before"))
        .await
        .expect("queued")
        .await
        .expect("delivered");
    mock.topic("t", 1);
    mock.hook(|_, kind, _, _| (kind == Kind::Produce).then_some(Fault::DropAfter));
    let delivery = producer.send(ProducerRecord::to("t").value("after")).await.expect("queued");
    let error = delivery.await.expect_err("the original topic was deleted");
    assert_eq!(mock.values("t", 0), ["after"]);
    assert_eq!(error.effect(), Effect::Unknown, "{error}");
    assert!(error.to_string().contains("deleted and recreated"), "{error}");
}

#[tokio::test]
async fn concurrent_sends_do_not_deadlock_on_a_small_buffer() {
    for senders in [1, 8] {
        let mock = Mock::start(1).await;
        mock.topic("t", 1);
        let builder = client(&mock).await.producer().batch_bytes(64 * 1024).buffer_bytes(1500);
        let producer = builder.build().await.expect("built");
        let mut tasks = tokio::task::JoinSet::new();
        for sender in 0..senders {
            let producer = producer.clone();
            tasks.spawn(async move {
                for len in [1200, 10, 600, 600, 300].into_iter().cycle().skip(sender).take(20) {
                    let value = vec![0; len];
                    producer.send(ProducerRecord::to("t").value(&value)).await.expect("queued");
                }
            });
        }
        completes(&format!("{senders} senders finish"), tasks.join_all()).await;
        producer.close().await.expect("delivered");
        assert_eq!(mock.state().topics["t"].partitions[0].end, 20 * senders as u64);
    }
}

#[tokio::test]
async fn batch_size_above_the_buffer_size_does_not_block_sends() {
    let mock = Mock::start(1).await;
    mock.topic("t", 1);
    let builder = client(&mock).await.producer().batch_bytes(2000).buffer_bytes(1500);
    let producer = builder.build().await.expect("built");
    let value = vec![0; 1200];
    for _ in 0..3 {
        let send = producer.send(ProducerRecord::to("t").value(&value));
        completes("the record is queued", send).await.expect("queued");
    }
    producer.close().await.expect("delivered");
}
