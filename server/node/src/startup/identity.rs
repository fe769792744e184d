//! Node identity: the single-block `node` file of the data directory, written at the first start
//! and when log directories are added.
//!
//! ```text
//!   0  8  magic "MPNODE\0\0"     8  4  version 1     12  2  log dirs  14  2  zero
//!  16  8  cluster id           24  8  node id
//!  32  4  CRC-32C of bytes 0 to 32, then zeros to 4096
//! ```
//!
//! All fields are little-endian. The file is replaced atomically ([`super::atomic_file`]), and a
//! log directory exists only if the file counts it. A data directory with log directories but
//! without this file is rejected: a new identity would orphan its records.

use super::atomic_file;
use crate::{
    NodeConfig,
    shared::{Identity, StartFailed},
};
use bytes::BufMut;
use millpond_metadata::catalog::FOUNDER;
use millpond_runtime::{IoError, Rt, Runtime, codec::Reader, limits::BLOCK_BYTES};
use millpond_wire::messages::JoinReply;
use std::path::{Path, PathBuf};

const NAME: &str = "node";
const MAGIC: &[u8; 8] = b"MPNODE\0\0";
const VERSION: u32 = 1;
const HEAD_BYTES: usize = 32;
/// Maximum log directories per node.
pub const LOG_DIRS_MAX: u16 = 1_024;

/// Encodes the identity file.
#[must_use]
pub fn encode(identity: Identity) -> Vec<u8> {
    let mut out = Vec::with_capacity(BLOCK_BYTES);
    out.put_slice(MAGIC);
    out.put_u32_le(VERSION);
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
pub fn decode(bytes: &[u8]) -> Result<Identity, String> {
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
    if version != VERSION {
        return Err(format!("it has version {version}, this is version {VERSION}"));
    }
    if !(1..=LOG_DIRS_MAX).contains(&log_dirs) {
        return Err(format!("invalid number of log directories: {log_dirs}"));
    }
    Ok(Identity { cluster_id, node_id, log_dirs })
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
    let mut identity = match read(rt, data).await? {
        Some(identity) => identity,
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
        atomic_file::replace(rt, data, NAME, encode(identity)).await.map_err(failed)?;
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

/// Reads the node's identity; `None` if the file does not exist.
pub(super) async fn read(rt: &Runtime, data: &Path) -> Result<Option<Identity>, StartFailed> {
    let path = data.join(NAME);
    let failed = |why: String| {
        StartFailed::new(
            format!("cannot read {}", path.display()),
            why,
            "restore the file from a copy; the records are untouched",
        )
    };
    let bytes = atomic_file::read(rt, &path).await.map_err(|e| failed(e.to_string()))?;
    bytes.map(|bytes| decode(&bytes)).transpose().map_err(failed)
}

#[cfg(test)]
mod tests;
