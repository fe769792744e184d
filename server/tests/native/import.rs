//! Imports of batches at the offsets that they have in another log.

use crate::harness::Node;
use bytes::{Bytes, BytesMut};
use millpond_batch::{Builder, Compression, DecompressLimits, Producer, filter::retain, stamp};
use millpond_client::{Client, NewTopic, OffsetSpec, ProducerRecord, messages::Import, setting};
use std::time::Duration;

/// Returns three records from this offset on.
fn batch(offset: u64, producer: Option<Producer>) -> BytesMut {
    let mut batch = Builder::new(Compression::Lz4, 0);
    for time_ms in 1..=3 {
        batch.append(time_ms, None, Some(b"x"), &[] as &[(Bytes, Option<Bytes>)]);
    }
    let mut batch = batch.build(producer).unwrap();
    stamp(&mut batch, offset, 9);
    batch
}

async fn import(client: &Client, from: u64, to: u64, batches: &[BytesMut]) -> Result<(), String> {
    let request = Import { topic: "copy".into(), partition: 0, from, to };
    let batches = Vec::from_iter(batches.iter().cloned().map(BytesMut::freeze));
    client.import(&request, &batches).await.map_err(|error| error.to_string())
}

async fn produce(client: &Client) -> millpond_client::Result<Option<u64>> {
    let producer = client.producer().build().await?;
    Ok(producer.send(ProducerRecord::to("copy").value("new")).await?.await?.offset)
}

#[tokio::test]
async fn imported_records_keep_their_offsets_and_producers_follow() {
    const FAR: u64 = 5_000_000_000;
    let mut node = Node::start();
    let client = Client::connect(&node.address()).await.unwrap();
    let topic =
        NewTopic::new("copy").partitions(1).set("import.only", "true").set("retention.ms", "-1");
    client.admin().create_topic(topic).await.unwrap();
    let is_kept = |record: &millpond_batch::Record| record.offset == FAR + 1;
    let compacted = retain(&batch(FAR, None).freeze(), DecompressLimits::default(), None, is_kept);
    let both = [batch(2, None), compacted.unwrap().unwrap()];
    import(&client, 0, 5, &both[..1]).await.unwrap();
    import(&client, 0, FAR + 4, &both).await.unwrap();
    node.kill();
    node.serve();

    let (next, mut damaged) = (FAR + 4, batch(FAR + 4, None));
    *damaged.last_mut().unwrap() ^= 1;
    let owned = batch(next, Some(Producer { id: 1, epoch: 0, base_sequence: 0 }));
    import(&client, next, next, &[]).await.unwrap();
    // A wrong checksum is retried until the time is up.
    let hasty = Client::builder().bootstrap(&node.address()).api_timeout(Duration::from_secs(3));
    let hasty = hasty.connect().await.unwrap();
    for (from, to, batches) in [
        (next + 1, next + 2, vec![]),
        (next, u64::MAX, vec![]),
        (next, next + 2, vec![batch(next, None)]),
        (next, next + 3, vec![batch(next - 1, None)]),
        (next, next + 3, vec![damaged]),
        (next, next + 3, vec![owned]),
    ] {
        import(&hasty, from, to, &batches).await.unwrap_err();
    }
    assert!(produce(&client).await.unwrap_err().to_string().contains("migration"));
    let end = client.admin().list_offsets("copy", &[(0, OffsetSpec::Latest)]).await.unwrap();
    assert_eq!(end[0].offset, next);

    client.admin().alter_topic("copy", vec![setting("import.only", "")], 0).await.unwrap();
    assert!(import(&client, next, next + 1, &[]).await.unwrap_err().contains("import.only"));
    client.admin().alter_topic("copy", vec![setting("import.only", "true")], 0).await.unwrap_err();
    assert_eq!(produce(&client).await.unwrap(), Some(next));
    let (mut replay, mut offsets) = (client.replay("copy").records().await.unwrap(), Vec::new());
    while let Some(record) = replay.next().await {
        offsets.push(record.unwrap().offset());
    }
    assert_eq!(offsets, [2, 3, 4, FAR + 1, next]);
}
