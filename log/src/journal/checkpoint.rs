//! Encoding of group settings and of checkpointed group state. No I/O.
//!
//! ```text
//! settings     | version u8 = 2 | retention_ms opt | retention_bytes opt | segment_bytes u64 |
//!              | segment_ms u64 | flags u8 (1 compact, 2 delete) | delete_retention_ms u64 |
//!              | min_compaction_lag_ms u64 | producer_expiry_ms u64 |
//!              | since version 2: max_compaction_lag_ms u64 | min_dirty_millionths u32 |
//!              | version 3, only for collections: history_ms u64 |
//! opt          | u8 0 |  or  | u8 1 | u64 |
//! group        | settings | start_offset u64 | last_index u64 | end_offset u64 |
//!              | max_timestamp i64 (i64::MIN none) | flushed | producers |
//!              | if it is a replica: hard state | members | terms |
//!              | if it has installed any: snapshots u32 |
//! hard state   | term u64 | vote u64 | commit u64 |
//! members      | index u64 | len u32 | bytes |
//! terms        | n u32 | n x ( first index u64 | term u64 ) |
//! new replica  | settings | members |
//! ```
//!
//! A journal file begins with a checkpoint: one frame per group with its state before the file's
//! first entry, then `CheckpointEnd` with the group count. Recovery uses only the checkpoint of the
//! oldest file.
//!
//! With many groups that would delay appends, so the file begins with `StepsBegin` instead. The
//! state of a group then precedes its first other frame in that file. A background task adds the
//! idle groups, possibly in later files, and then `StepsEnd`, which names the file in which it
//! started. Recovery can begin with that file or any earlier one, and takes the first state of
//! each group that it finds.

use super::format::{Flushed, FormatError};
use crate::{config::GroupConfig, group::Group, producers::Producers, replica::Replica};
use bytes::BufMut;
use millpond_runtime::{GroupId, Index, Offset, codec::Reader};

const SETTINGS_VERSION: u8 = 2;
/// Version without `max_compaction_lag_ms` and `min_dirty_millionths`.
const SETTINGS_VERSION_1: u8 = 1;
/// Version with `history_ms`, so that an older build refuses a collection.
const SETTINGS_VERSION_COLLECTION: u8 = 3;
const COMPACT: u8 = 1;
const DELETE: u8 = 2;

fn put_opt(out: &mut Vec<u8>, value: Option<u64>) {
    out.put_u8(u8::from(value.is_some()));
    if let Some(value) = value {
        out.put_u64_le(value);
    }
}

fn read_opt(r: &mut Reader<'_>) -> Result<Option<u64>, FormatError> {
    match r.u8()? {
        0 => Ok(None),
        1 => Ok(Some(r.u64()?)),
        other => {
            Err(FormatError::Invalid { what: format!("flag of an optional number is {other}") })
        }
    }
}

/// Appends a group's settings.
pub fn encode_config(config: &GroupConfig, out: &mut Vec<u8>) {
    out.put_u8(if config.is_collection() { SETTINGS_VERSION_COLLECTION } else { SETTINGS_VERSION });
    put_opt(out, config.retention_ms);
    put_opt(out, config.retention_bytes);
    out.put_u64_le(config.segment_bytes);
    out.put_u64_le(config.segment_ms);
    out.put_u8(if config.compact { COMPACT } else { 0 } | if config.delete { DELETE } else { 0 });
    out.put_u64_le(config.delete_retention_ms);
    out.put_u64_le(config.min_compaction_lag_ms);
    out.put_u64_le(config.producer_expiry_ms);
    out.put_u64_le(config.max_compaction_lag_ms);
    out.put_u32_le(config.min_dirty_millionths);
    if let Some(history_ms) = config.history_ms {
        out.put_u64_le(history_ms);
    }
}

/// Returns a group's encoded settings.
pub(crate) fn config_bytes(config: &GroupConfig) -> Vec<u8> {
    let mut out = Vec::new();
    encode_config(config, &mut out);
    out
}

/// Reads a group's settings.
pub fn decode_config(r: &mut Reader<'_>) -> Result<GroupConfig, FormatError> {
    let version = r.u8()?;
    if !(SETTINGS_VERSION_1..=SETTINGS_VERSION_COLLECTION).contains(&version) {
        return Err(FormatError::Invalid {
            what: format!(
                "settings of version {version}, this build reads {SETTINGS_VERSION_COLLECTION}"
            ),
        });
    }
    let (retention_ms, retention_bytes) = (read_opt(r)?, read_opt(r)?);
    let (segment_bytes, segment_ms, flags) = (r.u64()?, r.u64()?, r.u8()?);
    let config = GroupConfig {
        retention_ms,
        retention_bytes,
        segment_bytes,
        segment_ms,
        compact: flags & COMPACT != 0,
        delete: flags & DELETE != 0,
        delete_retention_ms: r.u64()?,
        min_compaction_lag_ms: r.u64()?,
        producer_expiry_ms: r.u64()?,
        ..GroupConfig::default()
    };
    if version == SETTINGS_VERSION_1 {
        return Ok(config);
    }
    Ok(GroupConfig {
        max_compaction_lag_ms: r.u64()?,
        min_dirty_millionths: r.u32()?,
        history_ms: (version == SETTINGS_VERSION_COLLECTION).then(|| r.u64()).transpose()?,
        ..config
    })
}

/// Encodes a group's state.
pub fn encode_group(group: &Group, out: &mut Vec<u8>) {
    encode_config(&group.config, out);
    out.put_u64_le(group.start_offset.0);
    out.put_u64_le(group.last_index.0);
    out.put_u64_le(group.end_offset.0);
    out.put_i64_le(group.max_timestamp.unwrap_or(i64::MIN));
    group.flushed.encode(out);
    group.producers.encode(out);
    group.replica.iter().for_each(|replica| replica.encode(out));
}

/// Decodes and validates a group's state.
pub fn decode_group(id: GroupId, r: &mut Reader<'_>) -> Result<Group, FormatError> {
    let mut group = Group::new(id, decode_config(r)?);
    group.start_offset = Offset(r.u64()?);
    group.last_index = Index(r.u64()?);
    group.end_offset = Offset(r.u64()?);
    let max_timestamp = r.i64()?;
    group.max_timestamp = (max_timestamp != i64::MIN).then_some(max_timestamp);
    group.flushed = Flushed::decode(r)?;
    group.producers = Producers::decode(r)?;
    if r.left() > 0 {
        group.replica = Some(Box::new(Replica::decode(r)?));
    }
    group.validate()?;
    Ok(group)
}

#[cfg(test)]
mod tests;
