//! Checks that all replicas are identical by fetching each partition from each node and comparing
//! the batches.
//!
//! A follower serves an `any_replica` fetch up to the high watermark it knows, which reaches the
//! end of the log shortly after the last write. Replicas therefore get some time to converge before
//! a difference is reported.

use crate::{
    cluster::health::metadata,
    system::native::conn::{Conn, decode_reply, describe},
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
const RESPONSE_TIMEOUT: Duration = Duration::from_secs(10);
/// Maximum number of differences listed.
const LISTED_MAX: usize = 8;

/// Amount of data covered by a comparison.
#[derive(Clone, Copy, Debug, Default)]
pub(crate) struct CompareStats {
    pub(crate) partitions: u64,
    pub(crate) replicas: u64,
    pub(crate) batches: u64,
    pub(crate) bytes: u64,
}

/// Digest of one replica's log.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
struct ReplicaDigest {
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

/// Compares all replicas of all partitions of a cluster without writers, except those of the
/// catalog.
pub(crate) async fn compare(address: &str) -> Result<CompareStats> {
    let mut compared = CompareStats::default();
    let mut conns = BTreeMap::new();
    for partition in
        partitions(address).await?.into_iter().filter(|partition| partition.topic != CATALOG)
    {
        let (topic, number) = (&partition.topic, partition.number);
        let digest = wait_until_equal(&partition, &mut conns)
            .await
            .with_context(|| format!("comparing the replicas of {topic}-{number}"))?;
        compared.partitions += 1;
        compared.replicas += partition.replicas.len() as u64;
        compared.batches += digest.batches.len() as u64;
        compared.bytes += digest.bytes;
    }
    Ok(compared)
}

async fn partitions(address: &str) -> Result<Vec<Partition>> {
    let reply = metadata(&mut Conn::open(address).await?).await?;
    let mut nodes: BTreeMap<u64, Vec<String>> = BTreeMap::new();
    for endpoint in &reply.endpoints {
        nodes
            .entry(endpoint.node_id)
            .or_default()
            .push(format!("{}:{}", endpoint.host, endpoint.port));
    }
    let mut out = Vec::new();
    for topic in reply.topics {
        for partition in topic.partitions {
            let at = |node: u64| {
                nodes
                    .get(&node)
                    .cloned()
                    .with_context(|| format!("metadata has no address for node {node}"))
            };
            let replicas = partition
                .replicas
                .iter()
                .map(|r| Ok((r.node_id, at(r.node_id)?)))
                .collect::<Result<Vec<_>>>()?;
            out.push(Partition {
                topic: topic.name.clone(),
                number: partition.partition,
                replicas,
            });
        }
    }
    Ok(out)
}

/// Reads all replicas until they match and returns their digest, or fails with the differences.
async fn wait_until_equal(
    partition: &Partition,
    conns: &mut BTreeMap<String, Conn>,
) -> Result<ReplicaDigest> {
    let until = Instant::now() + CATCH_UP;
    loop {
        let mut all = Vec::new();
        for (node, addresses) in &partition.replicas {
            all.push((
                *node,
                read_replica(partition, addresses, conns)
                    .await
                    .with_context(|| format!("fetching from node {node}"))?,
            ));
        }
        let Some(((node, first), others)) = all.split_first() else {
            return Ok(ReplicaDigest::default());
        };
        let differences: Vec<String> = others
            .iter()
            .flat_map(|(other, digest)| diff((*node, first), (*other, digest)))
            .collect();
        if differences.is_empty() {
            return Ok(first.clone());
        }
        // What is committed does not change: two replicas that disagree about an offset will not
        // agree later.
        let lags =
            all.iter().any(|(_, digest)| (digest.start, digest.end) != (first.start, first.end));
        if !lags || Instant::now() > until {
            bail!(
                "replicas differ:\n  {}",
                differences.into_iter().take(LISTED_MAX).collect::<Vec<_>>().join("\n  ")
            );
        }
        sleep(Duration::from_millis(200)).await;
    }
}

fn diff((a, digest_a): (u64, &ReplicaDigest), (b, digest_b): (u64, &ReplicaDigest)) -> Vec<String> {
    let mut out = Vec::new();
    if (digest_a.start, digest_a.end) != (digest_b.start, digest_b.end) {
        out.push(format!(
            "node {a} has {}..{}, node {b} has {}..{}",
            digest_a.start, digest_a.end, digest_b.start, digest_b.end
        ));
    }
    let starts = digest_a.batches.keys().chain(digest_b.batches.keys());
    let (from, to) = (digest_a.start.max(digest_b.start), digest_a.end.min(digest_b.end));
    let mut offsets: Vec<u64> =
        starts.copied().filter(|offset| (from..to).contains(offset)).collect();
    offsets.sort_unstable();
    offsets.dedup();
    for offset in offsets {
        let (in_a, in_b) = (digest_a.batches.get(&offset), digest_b.batches.get(&offset));
        if in_a != in_b {
            let show = |digest: Option<&(u64, u64)>| {
                digest.map_or("none".into(), |(last, hash)| format!("..={last} {hash:016x}"))
            };
            out.push(format!(
                "batch at {offset}: node {a} has {}, node {b} has {}",
                show(in_a),
                show(in_b)
            ));
        }
    }
    out
}

/// Reads a node's entire replica of a partition.
async fn read_replica(
    partition: &Partition,
    addresses: &[String],
    conns: &mut BTreeMap<String, Conn>,
) -> Result<ReplicaDigest> {
    let mut refused = Vec::new();
    for address in addresses {
        let mut conn = match conns.remove(address) {
            Some(conn) => conn,
            None => Conn::open(address).await?,
        };
        match timeout(RESPONSE_TIMEOUT * 3, read(partition, &mut conn)).await {
            Err(_) => bail!("fetch from {address} timed out"),
            Ok(Err(error)) => refused.push(format!("{address}: {error:#}")),
            Ok(Ok(digest)) => {
                conns.insert(address.clone(), conn);
                return Ok(digest);
            }
        }
    }
    bail!("no core of the node serves the replica: {}", refused.join("; "))
}

async fn read(partition: &Partition, conn: &mut Conn) -> Result<ReplicaDigest> {
    let mut digest = ReplicaDigest::default();
    let mut next = 0;
    loop {
        let (found, batches) = fetch(partition, next, conn).await?;
        // The log start offset can advance at any time.
        if next < found.start_offset {
            next = found.start_offset;
            digest = ReplicaDigest::default();
            continue;
        }
        (digest.start, digest.end) = (found.start_offset, found.end_offset);
        digest.add_batches(&batches)?;
        if found.next_offset <= next {
            ensure!(
                next == digest.end,
                "reading ended at {next}, before the end at {}",
                digest.end
            );
            return Ok(digest);
        }
        next = found.next_offset;
    }
}

impl ReplicaDigest {
    fn add_batches(&mut self, mut batches: &[u8]) -> Result<()> {
        while !batches.is_empty() {
            let header = Header::parse(batches).context("parsing a fetched batch")?;
            let batch =
                batches.split_off(..header.batch_len).context("fetched batch is truncated")?;
            let mut hasher = DefaultHasher::new();
            batch.hash(&mut hasher);
            let last = header.base_offset + u64::from(header.last_offset_delta);
            self.bytes += batch.len() as u64;
            self.batches.insert(header.base_offset, (last, hasher.finish()));
        }
        Ok(())
    }
}

async fn fetch(
    partition: &Partition,
    offset: u64,
    conn: &mut Conn,
) -> Result<(millpond_wire::messages::FetchedPartition, Bytes)> {
    let wanted = FetchPartition {
        topic: partition.topic.clone(),
        partition: partition.number,
        offset,
        bytes_max: FETCH_BYTES,
        ..FetchPartition::default()
    };
    let fetch = Fetch {
        partitions: vec![wanted],
        bytes_max: FETCH_BYTES,
        any_replica: true,
        ..Fetch::default()
    };
    conn.send(&encode(Kind::Fetch, Flags::REQUEST, 1, &fetch, 0), &[])?;
    let frame = timeout(RESPONSE_TIMEOUT, conn.frame()).await.context("fetch timed out")??;
    let reply: FetchReply = decode_reply(&frame)?;
    let [found] = <[_; 1]>::try_from(reply.partitions).map_err(|all| {
        anyhow::anyhow!("expected one partition in the fetch response, got {}", all.len())
    })?;
    match &found.failure {
        // The response carries the log start offset.
        Some(failure) if found.start_offset > offset => {
            tracing::debug!(message = failure.message, "fetch offset is below the log start offset")
        }
        Some(failure) => bail!("{}", describe(failure)),
        None => {}
    }
    let payload = frame.payload.freeze();
    ensure!(
        payload.len() >= found.len as usize,
        "fetch payload is shorter than its declared length"
    );
    Ok((found.clone(), payload.slice(..found.len as usize)))
}

#[cfg(test)]
mod tests;
