//! Node identity: the single-block `node` file of the data directory, written at the first start,
//! when log directories are added, and when the cluster version rises.
//!
//! ```text
//!   0  8  magic "MPNODE\0\0"     8  4  cluster version   12  2  log dirs   14  2  zero
//!  16  8  cluster id           24  8  node id
//!  32  4  CRC-32C of bytes 0 to 32, then zeros to 4096
//! ```
//!
//! All fields are little-endian. The file is replaced atomically ([`super::atomic_file`]), and a
//! log directory exists only if the file counts it. A data directory with log directories but
//! without this file is rejected: a new identity would orphan its records.
//!
//! The layout is the same in every cluster version. A release that does not know the version stops
//! here, before it opens any other file.

use super::atomic_file;
use crate::{
    NodeConfig,
    shared::{Identity, StartFailed},
};
use bytes::BufMut;
use millpond_metadata::catalog::{ClusterVersion, FOUNDER};
use millpond_runtime::{IoError, Rt, Runtime, codec::Reader, limits::BLOCK_BYTES};
use millpond_wire::messages::JoinReply;
use std::path::{Path, PathBuf};

const NAME: &str = "node";
const MAGIC: &[u8; 8] = b"MPNODE\0\0";
const HEAD_BYTES: usize = 32;
/// Maximum log directories per node.
pub const LOG_DIRS_MAX: u16 = 1_024;

/// Encodes the identity file of a node that has not loaded its catalog yet.
#[must_use]
pub fn encode(identity: Identity) -> Vec<u8> {
    encode_with(identity, ClusterVersion::FIRST)
}

fn encode_with(identity: Identity, version: ClusterVersion) -> Vec<u8> {
    let mut out = Vec::with_capacity(BLOCK_BYTES);
    out.put_slice(MAGIC);
    out.put_u32_le(version.0);
    out.put_u16_le(identity.log_dirs);
    out.put_u16_le(0);
    out.put_u64_le(identity.cluster_id);
    out.put_u64_le(identity.node_id);
    out.put_u32_le(crc32c::crc32c(&out));
    out.resize(BLOCK_BYTES, 0);
    out
}

/// Whether `bytes` start with this file's magic number.
#[must_use]
pub fn has_magic(bytes: &[u8]) -> bool {
    bytes.starts_with(MAGIC)
}

/// Decodes and validates the identity file.
pub fn decode(bytes: &[u8]) -> Result<(Identity, ClusterVersion), String> {
    let read = || {
        let mut reader = Reader::new(bytes);
        let head = (
            reader.take(8)?,
            reader.u32()?,
            reader.u16()?,
            reader.u16()?,
            reader.u64()?,
            reader.u64()?,
            reader.u32()?,
        );
        Ok::<_, millpond_runtime::codec::UnexpectedEof>(head)
    };
    let (magic, version, log_dirs, _, cluster_id, node_id, crc) =
        read().map_err(|short| short.to_string())?;
    if magic != MAGIC {
        return Err("bad magic number: not a node identity file".into());
    }
    if crc32c::crc32c(&bytes[..HEAD_BYTES]) != crc {
        return Err("its checksum is wrong".into());
    }
    if !(1..=LOG_DIRS_MAX).contains(&log_dirs) {
        return Err(format!("invalid number of log directories: {log_dirs}"));
    }
    Ok((Identity { cluster_id, node_id, log_dirs }, ClusterVersion(version)))
}

/// Loads the node's identity, or creates it at the first start.
///
/// A joining node gets its identity from the cluster, whose response is stored in `joined`. Log
/// directories are added if there are more cores than directories.
pub async fn establish(
    rt: &Runtime,
    config: &NodeConfig,
    cores: usize,
    joined: &mut Option<JoinReply>,
) -> Result<Identity, StartFailed> {
    let data = &config.data;
    let failed = |e: IoError| {
        StartFailed::new(
            format!("cannot use the data directory {}", data.display()),
            e,
            "check the directory's permissions and the disk",
        )
    };
    rt.create_dir_all(data).await.map_err(failed)?;
    let cores = u16::try_from(cores).unwrap_or(u16::MAX).min(LOG_DIRS_MAX);
    let (mut identity, version) = match read(rt, config).await? {
        Some(found) => found,
        None => {
            let names = rt.list(data).await.map_err(failed)?;
            if names.iter().any(|name| name.starts_with("core-")) {
                let why = format!("it holds records, but the identity file {NAME} is missing");
                return Err(StartFailed::new(
                    format!("cannot use {}", data.display()),
                    why,
                    "restore the file, or choose another directory with --data",
                ));
            }
            let identity = create(rt, config, cores, joined).await?;
            atomic_file::replace(rt, data, NAME, encode(identity)).await.map_err(failed)?;
            tracing::info!(
                data = %data.display(),
                cluster = identity.cluster(),
                node = identity.node_id,
                "initialized a new node"
            );
            return Ok(identity);
        }
    };
    if identity.log_dirs < cores {
        tracing::info!(
            before = identity.log_dirs,
            now = cores,
            "adding log directories for new cores: new partitions will use all of them"
        );
        identity.log_dirs = cores;
        atomic_file::replace(rt, data, NAME, encode_with(identity, version))
            .await
            .map_err(failed)?;
    }
    Ok(identity)
}

/// Creates the identity of a new node by bootstrapping or joining a cluster.
async fn create(
    rt: &Runtime,
    config: &NodeConfig,
    cores: u16,
    joined: &mut Option<JoinReply>,
) -> Result<Identity, StartFailed> {
    if config.join.is_empty() {
        // 0 stands for "no cluster" elsewhere.
        return Ok(Identity { cluster_id: rt.rand().max(1), node_id: FOUNDER, log_dirs: cores });
    }
    let reply = super::join::request_join(rt, config, None, usize::from(cores)).await?;
    let log_dirs =
        u16::try_from(reply.log_dirs).ok().filter(|log_dirs| (1..=LOG_DIRS_MAX).contains(log_dirs));
    let Some(log_dirs) = log_dirs
        .filter(|_| reply.node_id > FOUNDER && reply.meta_replica != 0 && reply.cluster_id != 0)
    else {
        return Err(StartFailed::new(
            "cannot join the cluster",
            "invalid join response",
            "use the same version on all nodes",
        ));
    };
    let identity = Identity { cluster_id: reply.cluster_id, node_id: reply.node_id, log_dirs };
    *joined = Some(reply);
    Ok(identity)
}

/// Returns the path of the identity file, which is created at the first start.
#[must_use]
pub fn path(data: &Path) -> PathBuf {
    data.join(NAME)
}

/// Reads the node's identity and its cluster version, which this release must know; `None` if the
/// file does not exist.
pub(super) async fn read(
    rt: &Runtime,
    config: &NodeConfig,
) -> Result<Option<(Identity, ClusterVersion)>, StartFailed> {
    let path = config.data.join(NAME);
    let failed = |why: String| {
        StartFailed::new(
            format!("cannot read {}", path.display()),
            why,
            "restore the file from a copy; the records are untouched",
        )
    };
    let bytes = atomic_file::read(rt, &path).await.map_err(|e| failed(e.to_string()))?;
    let found = bytes.map(|bytes| decode(&bytes)).transpose().map_err(failed)?;
    if let Some((_, version)) = found {
        check_version(config, version)?;
    }
    Ok(found)
}

/// Fails if the cluster version is too new for the node's release. An old one may just be stale,
/// and is refused when the node registers.
pub(crate) fn check_version(
    config: &NodeConfig,
    version: ClusterVersion,
) -> Result<(), StartFailed> {
    config.release.check(version.max(config.release.oldest)).map_err(|error| {
        StartFailed::new(format!("cannot use {}", config.data.display()), &error, error.advice())
    })
}

/// Raises the cluster version in the file. A failure is only logged: the catalog also has the
/// version, and the next start tries again.
pub(crate) async fn save_version(rt: &Runtime, config: &NodeConfig, version: ClusterVersion) {
    let saved = match read(rt, config).await {
        Ok(Some((identity, before))) if before < version => {
            let bytes = encode_with(identity, version);
            atomic_file::replace(rt, &config.data, NAME, bytes).await.map_err(|e| e.to_string())
        }
        unchanged => unchanged.map(drop).map_err(|e| e.to_string()),
    };
    if let Err(why) = saved {
        tracing::warn!(why, "failed to save the cluster version in the data directory");
    }
}

#[cfg(test)]
mod tests;
