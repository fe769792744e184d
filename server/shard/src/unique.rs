//! The request by which the shards of a split collection keep an index unique.

use crate::{CommitTime, transaction::Membership};
use bytes::Bytes;

/// Asks a shard whether it uses some keys of an index. The sender has claimed them.
#[derive(Clone, Debug, Default, PartialEq)]
pub struct ProbeKeys {
    /// The name of the index. A shard that has not built it uses none of the keys.
    pub index: String,
    /// The keys.
    pub keys: Vec<Bytes>,
    /// The transaction that wants them.
    pub transaction: Option<Membership>,
    /// The generation in which the sender is a source of a handover. That cannot commit during the
    /// sender's write, so the other sources respond although they are frozen.
    pub beside: Option<u64>,
}

/// The response to [`ProbeKeys`], with positions in its keys.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct KeyUses {
    /// Those that a committed document has, or one of the transaction.
    pub taken: Vec<u32>,
    /// Those that a running write or another transaction may take or give up.
    pub contended: Vec<u32>,
    /// The time of the shard's last change, which may have freed the others.
    pub time: CommitTime,
}
