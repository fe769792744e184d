//! The check after a crash: reads all data from the server and compares it with the ledger.

use super::{
    ledger::{Id, Read},
    work::Shared,
};
use anyhow::{Context, Result};
use millpond_client::{Client, OffsetSpec};
use std::collections::BTreeMap;

/// Reads all topics and committed offsets and records violations in the ledger.
///
/// Returns an error only if reading fails.
pub(crate) async fn audit(client: &Client, shared: &Shared) -> Result<()> {
    let listed = client.admin().list_topics(false).await.context("listing topics")?;
    let names: Vec<String> = listed.iter().map(|topic| topic.name.clone()).collect();
    shared.ledger().check_topics(&names);
    let expected = shared.ledger().topics();
    for topic in listed.iter().filter(|topic| expected.contains(&topic.name)) {
        audit_topic(client, shared, &topic.name, topic.partitions.len() as u32)
            .await
            .with_context(|| format!("reading {}", topic.name))?;
    }
    let groups = shared.ledger().groups();
    for group in groups {
        let offsets = client
            .admin()
            .committed_offsets(&group)
            .await
            .with_context(|| format!("fetching committed offsets of {group}"))?;
        let mut ledger = shared.ledger();
        let found: BTreeMap<String, u64> = offsets
            .into_iter()
            .map(|((topic, partition), offset)| (ledger.label(&topic, partition), offset))
            .collect();
        ledger.check_committed_offsets(&group, &found);
    }
    Ok(())
}

async fn audit_topic(client: &Client, shared: &Shared, topic: &str, partitions: u32) -> Result<()> {
    let all = |spec| (0..partitions).map(|partition| (partition, spec)).collect::<Vec<_>>();
    let starts = client.admin().list_offsets(topic, &all(OffsetSpec::Earliest)).await?;
    let ends = client.admin().list_offsets(topic, &all(OffsetSpec::Latest)).await?;
    let mut reads: Vec<Vec<(u64, Id)>> = vec![Vec::new(); partitions as usize];
    let labels: Vec<String> =
        (0..partitions).map(|partition| shared.ledger().label(topic, partition)).collect();
    let mut replay = client.replay(topic).records().await?;
    while let Some(record) = replay.next().await {
        let record = record?;
        let (key, value) = (record.key().map(|key| &**key), record.value().map(|value| &**value));
        let read = Read { offset: record.offset(), time_ms: record.timestamp_ms(), key, value };
        let id = shared.ledger().record_read(&labels[record.partition as usize], &read);
        reads[record.partition as usize].extend(id.map(|id| (read.offset, id)));
    }
    let bounds = starts.iter().zip(&ends).map(|(start, end)| (start.offset, end.offset));
    for ((label, bounds), reads) in labels.iter().zip(bounds).zip(&reads) {
        shared.ledger().check_partition(label, bounds, reads);
    }
    Ok(())
}
