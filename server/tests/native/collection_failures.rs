//! `Collection` when replies are lost, commands stall and servers crash.

use super::topic;
use crate::{
    cluster,
    harness::{Cluster, Node, wait::TIMEOUT},
};
use millpond_client::{
    Client, Collection, Effect, Error, ProducerRecord, Result,
    bson::{Document, doc},
    messages::Kind,
};
use std::{io, time::Duration};
use tokio::{
    io::{AsyncReadExt, AsyncWriteExt},
    net::{TcpListener, TcpStream},
    task::JoinSet,
    time::timeout,
};

const ORDERS: &str = "shop.orders";

/// Returns the orders through a proxy that passes the replies to `passed` commands, and closes the
/// connection instead of passing the next one.
async fn losing_a_reply(node: &Node, passed: usize) -> Collection {
    let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
    let (proxy, server) = (listener.local_addr().unwrap(), node.address());
    tokio::spawn(async move {
        while let Ok((client, _)) = listener.accept().await {
            tokio::spawn(relay(client, TcpStream::connect(&server).await.unwrap(), passed));
        }
    });
    Client::connect(&proxy.to_string()).await.unwrap().collection(ORDERS)
}

async fn relay(mut client: TcpStream, mut server: TcpStream, mut passed: usize) -> io::Result<()> {
    loop {
        server.write_all(&frame(&mut client).await?).await?;
        let reply = frame(&mut server).await?;
        if reply[4] == Kind::Command as u8 {
            passed = passed.checked_sub(1).ok_or(io::ErrorKind::ConnectionAborted)?;
        }
        client.write_all(&reply).await?;
    }
}

async fn frame(stream: &mut TcpStream) -> io::Result<Vec<u8>> {
    let len = stream.read_u32_le().await?;
    let mut rest = vec![0; len as usize];
    stream.read_exact(&mut rest).await?;
    Ok([&len.to_le_bytes(), &rest[..]].concat())
}

fn add() -> Document {
    doc! {"$inc": {"n": 1}}
}

#[tokio::test]
async fn lost_reply_repeats_no_write_and_skips_no_document() -> Result<()> {
    let node = Node::start();
    let orders = async || losing_a_reply(&node, 0).await;
    orders().await.insert_many((0..3).map(|id| doc! {"_id": id, "n": 0})).await?;
    assert_eq!(orders().await.delete_one(doc! {}).await?.deleted_count, 1);
    assert_eq!(orders().await.update_one(doc! {}, add()).await?.modified_count, 1);
    let before = orders().await.find_one_and_update(doc! {}, add()).await?;
    assert_eq!(before, Some(doc! {"_id": 1, "n": 1}));
    let error = orders().await.update_many(doc! {}, add()).await.unwrap_err();
    assert!(matches!(error, Error::Lost { effect: Effect::Unknown, .. }), "{error:?}");
    let all: Vec<_> = orders().await.find(doc! {}).await?.try_collect().await?;
    assert_eq!(all, [doc! {"_id": 1, "n": 3}, doc! {"_id": 2, "n": 1}]);

    let mut cursor = losing_a_reply(&node, 1).await.find(doc! {}).batch_size(1).await?;
    assert_eq!(cursor.try_next().await?.as_ref(), all.first());
    assert!(matches!(cursor.try_next().await, Err(Error::Lost { effect: Effect::None, .. })));
    assert!(cursor.next().await.is_none());
    Ok(())
}

#[tokio::test]
async fn stalled_query_blocks_no_other_operation() -> Result<()> {
    let mut node = Node::new();
    node.args = vec!["--enable-test-commands".into()];
    node.serve();
    let client = Client::builder().bootstrap(&node.address()).pool_size_max(2).connect().await?;
    let data = doc! {"failCommands": ["find"], "blockConnection": true, "blockTimeMS": 600_000};
    let stall = doc! {"configureFailPoint": "failCommand", "mode": "alwaysOn", "data": data};
    client.run_command("admin", stall).await?;
    let orders = client.collection::<Document>(ORDERS);
    let others = async {
        orders.insert_one(doc! {}).await?;
        topic(&client, "events", 1).await;
        client.producer().build().await?.send(ProducerRecord::to("events")).await?.await
    };
    tokio::select! {
        biased;
        found = orders.find_one(doc! {}) => panic!("the query ended first: {found:?}"),
        done = others => done?,
    };
    // Cancelled queries leave neither a busy connection nor an exhausted pool.
    for _ in 0..3 {
        assert!(timeout(Duration::from_millis(20), orders.find_one(doc! {})).await.is_err());
    }
    assert_eq!(timeout(TIMEOUT / 3, orders.count_documents(doc! {})).await.unwrap()?, 1);
    Ok(())
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn increments_take_effect_once_when_the_leader_is_killed() -> Result<()> {
    let mut nodes = Cluster::start(3);
    let admin = nodes[0].client().await;
    admin.collection::<Document>(ORDERS).insert_one(doc! {"_id": 1, "n": 0}).await?;
    nodes.settle();
    let leader = cluster::topic(&admin, ORDERS).await.1[0] as usize - 1;
    // Each client knows one node at first, so two of them lose theirs.
    let (mut writers, (progress, mut done)) = (JoinSet::new(), tokio::sync::watch::channel(0));
    for node in nodes.iter().chain(nodes.iter()) {
        let (orders, progress) =
            (node.client().await.collection::<Document>(ORDERS), progress.clone());
        writers.spawn(async move {
            let mut seen = Vec::new();
            for _ in 0..100 {
                let before = orders.find_one_and_update(doc! {"_id": 1}, add()).await.unwrap();
                seen.push(before.unwrap().get_i32("n").unwrap());
                progress.send_modify(|count| *count += 1);
            }
            seen
        });
    }
    drop(progress);
    done.wait_for(|count| *count >= 100).await.unwrap();
    nodes[leader].kill();
    let mut seen = writers.join_all().await.concat();
    seen.sort_unstable();
    assert_eq!(seen, Vec::from_iter(0..600));
    assert_eq!(admin.collection(ORDERS).find_one(doc! {}).await?, Some(doc! {"_id": 1, "n": 600}));
    Ok(())
}
