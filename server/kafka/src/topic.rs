//! Types shared by Produce and Fetch: topic keys and leader hints.

use crate::{Reader, StrBytes, TopicId, WireError, Writer, table::least_bytes, write::Tags};

/// A topic name or id, as used in a request and its response. The id (KIP-516) distinguishes a
/// recreated topic from its predecessor.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum TopicKey {
    /// Its name.
    Name(StrBytes),
    /// Its id.
    Id(TopicId),
}

impl TopicKey {
    /// Returns the minimum size of a structure that holds a topic key and an array.
    pub(crate) fn least_bytes_with_array(flexible: bool, by_id: bool) -> usize {
        if by_id {
            least_bytes(flexible, size_of::<TopicId>(), 0, 1)
        } else {
            least_bytes(flexible, 0, 1, 1)
        }
    }

    pub(crate) fn read(r: &mut Reader, by_id: bool) -> Result<Self, WireError> {
        Ok(if by_id { Self::Id(r.topic_id("TopicId")?) } else { Self::Name(r.string("Topic")?) })
    }

    pub(crate) fn write(&self, w: &mut Writer) {
        match self {
            Self::Name(name) => w.string(name),
            Self::Id(id) => w.topic_id(*id),
        }
    }

    /// Returns a copy that does not keep the request buffer alive.
    #[must_use]
    pub fn detached(&self) -> Self {
        match self {
            Self::Name(name) => Self::Name(StrBytes::from_string(name.to_string())),
            Self::Id(id) => Self::Id(*id),
        }
    }

    /// Returns the length in bytes.
    #[must_use]
    pub fn len(&self) -> usize {
        match self {
            Self::Name(name) => name.len(),
            Self::Id(id) => id.0.len(),
        }
    }

    /// Returns whether this is an empty name.
    #[must_use]
    pub fn is_empty(&self) -> bool {
        self.len() == 0
    }
}

/// The current leader of a partition.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct CurrentLeader {
    /// The broker.
    pub leader_id: i32,
    /// Its epoch.
    pub leader_epoch: i32,
}

impl CurrentLeader {
    /// Sentinel for an unknown leader.
    pub const UNKNOWN: Self = Self { leader_id: -1, leader_epoch: -1 };

    pub(crate) fn put(self, tags: &mut Tags, tag: u32) {
        tags.put(tag, self, Self::UNKNOWN, |w, now| {
            w.i32(now.leader_id);
            w.i32(now.leader_epoch);
            w.no_tags();
        });
    }
}

/// Endpoint of a broker named in a leader hint (KIP-951). Without it, clients ignore the hint.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct NodeEndpoint {
    /// Broker id.
    pub node_id: i32,
    /// Host name or IP address.
    pub host: StrBytes,
    /// Its port.
    pub port: i32,
    /// The broker's rack.
    pub rack: Option<StrBytes>,
}

impl NodeEndpoint {
    /// Writes the endpoints as a tagged field, omitted if there are none.
    pub(crate) fn put_all(all: &[Self], tags: &mut Tags, tag: u32) {
        tags.put(tag, all, &[], |w, all| {
            w.array(all, |w, one| {
                w.i32(one.node_id);
                w.string(&one.host);
                w.i32(one.port);
                w.nullable_string(one.rack.as_deref());
                w.no_tags();
            });
        });
    }
}
