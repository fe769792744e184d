//! Checks that all replicas are identical by fetching each partition from each node and comparing the batches.
//!
//! A follower serves an `any_replica` fetch up to the high watermark it knows, which reaches the end of the log shortly after the last write. Replicas therefore get some time to converge before a difference is reported.

use crate::{
    cluster::health::metadata,
    system::native::conn::{Conn, answer, describe},
};
use anyhow::{Context, Result, bail, ensure};
use bytes::Bytes;
use millpond_batch::Header;
use millpond_wire::{
    frame::{Flags, encode},
    messages::{Fetch, FetchPartition, FetchReply, Kind},
};
use std::{
    collections::BTreeMap,
    hash::{DefaultHasher, Hash, Hasher},
    time::{Duration, Instant},
};
use tokio::time::{sleep, timeout};

/// Time allowed for lagging replicas to catch up.
const CATCH_UP: Duration = Duration::from_secs(20);
/// Bytes per fetch.
const FETCH_BYTES: u32 = 4 << 20;
/// Timeout of one response.
const ANSWER_TIMEOUT: Duration = Duration::from_secs(10);
/// Maximum number of differences listed.
const LISTED_MAX: usize = 8;

/// Amount of data covered by a comparison.
#[derive(Clone, Copy, Debug, Default)]
pub(crate) struct Compared {
    pub(crate) partitions: u64,
    pub(crate) replicas: u64,
    pub(crate) batches: u64,
    pub(crate) bytes: u64,
}

/// Digest of one replica's log.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
struct Held {
    start: u64,
    end: u64,
    /// Last offset and hash of each batch, keyed by base offset.
    batches: BTreeMap<u64, (u64, u64)>,
    bytes: u64,
}

/// A partition and, for each replica, the addresses of all cores of its node.
struct Partition {
    topic: String,
    number: u32,
    replicas: Vec<(u64, Vec<String>)>,
}

/// The catalog topic. Only nodes may read it, because it holds user credentials.
const CATALOG: &str = "__meta";

/// Compares all replicas of all partitions of a cluster without writers, except those of the catalog.
pub(crate) async fn compare(address: &str) -> Result<Compared> {
    let mut compared = Compared::default();
    let mut conns = BTreeMap::new();
    for partition in partitions(address).await?.into_iter().filter(|partition| partition.topic != CATALOG) {
        let (topic, number) = (&partition.topic, partition.number);
        let held = same(&partition, &mut conns).await.with_context(|| format!("comparing the replicas of {topic}-{number}"))?;
        compared.partitions += 1;
        compared.replicas += partition.replicas.len() as u64;
        compared.batches += held.batches.len() as u64;
        compared.bytes += held.bytes;
    }
    Ok(compared)
}

async fn partitions(address: &str) -> Result<Vec<Partition>> {
    let reply = metadata(&mut Conn::open(address).await?).await?;
    let mut nodes: BTreeMap<u64, Vec<String>> = BTreeMap::new();
    for endpoint in &reply.endpoints {
        nodes.entry(endpoint.node_id).or_default().push(format!("{}:{}", endpoint.host, endpoint.port));
    }
    let mut out = Vec::new();
    for topic in reply.topics {
        for partition in topic.partitions {
            let at = |node: u64| nodes.get(&node).cloned().with_context(|| format!("metadata has no address for node {node}"));
            let replicas = partition.replicas.iter().map(|r| Ok((r.node_id, at(r.node_id)?))).collect::<Result<Vec<_>>>()?;
            out.push(Partition { topic: topic.name.clone(), number: partition.partition, replicas });
        }
    }
    Ok(out)
}

/// Reads all replicas until they match and returns their digest, or fails with the differences.
async fn same(partition: &Partition, conns: &mut BTreeMap<String, Conn>) -> Result<Held> {
    let until = Instant::now() + CATCH_UP;
    loop {
        let mut all = Vec::new();
        for (node, addresses) in &partition.replicas {
            all.push((*node, hold(partition, addresses, conns).await.with_context(|| format!("fetching from node {node}"))?));
        }
        let Some(((node, first), others)) = all.split_first() else { return Ok(Held::default()) };
        let differences: Vec<String> = others.iter().flat_map(|(other, held)| differ((*node, first), (*other, held))).collect();
        if differences.is_empty() {
            return Ok(first.clone());
        }
        // What is committed does not change: two replicas that disagree about an offset will not agree later.
        let lags = all.iter().any(|(_, held)| (held.start, held.end) != (first.start, first.end));
        if !lags || Instant::now() > until {
            bail!("replicas differ:\n  {}", differences.into_iter().take(LISTED_MAX).collect::<Vec<_>>().join("\n  "));
        }
        sleep(Duration::from_millis(200)).await;
    }
}

fn differ((a, held_a): (u64, &Held), (b, held_b): (u64, &Held)) -> Vec<String> {
    let mut out = Vec::new();
    if (held_a.start, held_a.end) != (held_b.start, held_b.end) {
        out.push(format!("node {a} has {}..{}, node {b} has {}..{}", held_a.start, held_a.end, held_b.start, held_b.end));
    }
    let starts = held_a.batches.keys().chain(held_b.batches.keys());
    let (from, to) = (held_a.start.max(held_b.start), held_a.end.min(held_b.end));
    let mut offsets: Vec<u64> = starts.copied().filter(|offset| (from..to).contains(offset)).collect();
    offsets.sort_unstable();
    offsets.dedup();
    for offset in offsets {
        let (in_a, in_b) = (held_a.batches.get(&offset), held_b.batches.get(&offset));
        if in_a != in_b {
            let show = |held: Option<&(u64, u64)>| held.map_or("none".into(), |(last, hash)| format!("..={last} {hash:016x}"));
            out.push(format!("batch at {offset}: node {a} has {}, node {b} has {}", show(in_a), show(in_b)));
        }
    }
    out
}

/// Reads a node's entire replica of a partition.
async fn hold(partition: &Partition, addresses: &[String], conns: &mut BTreeMap<String, Conn>) -> Result<Held> {
    let mut refused = Vec::new();
    for address in addresses {
        let mut conn = match conns.remove(address) {
            Some(conn) => conn,
            None => Conn::open(address).await?,
        };
        match timeout(ANSWER_TIMEOUT * 3, read(partition, &mut conn)).await {
            Err(_) => bail!("fetch from {address} timed out"),
            Ok(Err(error)) => refused.push(format!("{address}: {error:#}")),
            Ok(Ok(held)) => {
                conns.insert(address.clone(), conn);
                return Ok(held);
            }
        }
    }
    bail!("no core of the node serves the replica: {}", refused.join("; "))
}

async fn read(partition: &Partition, conn: &mut Conn) -> Result<Held> {
    let mut held = Held::default();
    let mut next = 0;
    loop {
        let (found, batches) = fetch(partition, next, conn).await?;
        // The log start offset can advance at any time.
        if next < found.start_offset {
            next = found.start_offset;
            held = Held::default();
            continue;
        }
        (held.start, held.end) = (found.start_offset, found.end_offset);
        held.take(&batches)?;
        if found.next_offset <= next {
            ensure!(next == held.end, "reading ended at {next}, before the end at {}", held.end);
            return Ok(held);
        }
        next = found.next_offset;
    }
}

impl Held {
    fn take(&mut self, mut batches: &[u8]) -> Result<()> {
        while !batches.is_empty() {
            let header = Header::parse(batches).context("parsing a fetched batch")?;
            let batch = batches.split_off(..header.batch_len).context("fetched batch is truncated")?;
            let mut hasher = DefaultHasher::new();
            batch.hash(&mut hasher);
            let last = header.base_offset + u64::from(header.last_offset_delta);
            self.bytes += batch.len() as u64;
            self.batches.insert(header.base_offset, (last, hasher.finish()));
        }
        Ok(())
    }
}

async fn fetch(partition: &Partition, offset: u64, conn: &mut Conn) -> Result<(millpond_wire::messages::FetchedPartition, Bytes)> {
    let wanted = FetchPartition {
        topic: partition.topic.clone(),
        partition: partition.number,
        offset,
        bytes_max: FETCH_BYTES,
        ..FetchPartition::default()
    };
    let fetch = Fetch { partitions: vec![wanted], bytes_max: FETCH_BYTES, any_replica: true, ..Fetch::default() };
    conn.send(&encode(Kind::Fetch, Flags::REQUEST, 1, &fetch, 0), &[])?;
    let frame = timeout(ANSWER_TIMEOUT, conn.frame()).await.context("fetch timed out")??;
    let reply: FetchReply = answer(&frame)?;
    let [found] = <[_; 1]>::try_from(reply.partitions).map_err(|all| anyhow::anyhow!("expected one partition in the fetch response, got {}", all.len()))?;
    match &found.failure {
        // The response carries the log start offset.
        Some(failure) if found.start_offset > offset => tracing::debug!(message = failure.message, "fetch offset is below the log start offset"),
        Some(failure) => bail!("{}", describe(failure)),
        None => {}
    }
    let payload = frame.payload.freeze();
    ensure!(payload.len() >= found.len as usize, "fetch payload is shorter than its declared length");
    Ok((found.clone(), payload.slice(..found.len as usize)))
}

#[cfg(test)]
mod tests;
