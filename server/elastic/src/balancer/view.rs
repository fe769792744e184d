//! The cluster as the balancer sees it. A load is a part of the time of one core, from 0 to 1.

use bytes::Bytes;
use millpond_metadata::{catalog::Balancing, catalog::NewShard};
use millpond_runtime::GroupId;
use std::collections::{BTreeMap, BTreeSet};

/// The input of a plan.
#[derive(Clone, Debug, Default)]
pub(super) struct View {
    pub(super) settings: Balancing,
    /// The nodes that are not leaving, by their ids.
    pub(super) nodes: BTreeMap<u64, Node>,
    /// The number of log directories that all nodes have.
    pub(super) log_dirs: u16,
    pub(super) groups: Vec<Group>,
}

#[derive(Clone, Debug, Default)]
pub(super) struct Node {
    pub(super) rack: String,
    pub(super) is_drained: bool,
    /// For how long it has not reported; 0 if it has in this round.
    pub(super) silent_ms: u64,
    pub(super) cores: Vec<CoreLoad>,
    /// Whether its loads were all measured after the last step that concerned it.
    pub(super) is_settled: bool,
    pub(super) free_bytes: u64,
    pub(super) disk_bytes: u64,
}

/// The load of a core in the last rounds.
#[derive(Clone, Copy, Debug, Default)]
pub(super) struct CoreLoad {
    pub(super) mean: f64,
    pub(super) lowest: f64,
}

/// A partition or a shard.
#[derive(Clone, Debug, Default)]
pub(super) struct Group {
    pub(super) id: GroupId,
    pub(super) log_dir: u16,
    /// The nodes that are to have it. The first is to lead.
    pub(super) nodes: Vec<u64>,
    /// The nodes that have it.
    pub(super) current: Vec<u64>,
    /// Whether a step has concerned it lately, or a handover does.
    pub(super) is_resting: bool,
    pub(super) leader_load: f64,
    pub(super) follower_load: f64,
    /// The size of the leader's log.
    pub(super) bytes: u64,
    /// The nodes of its zone, if it has one.
    pub(super) zone: Option<BTreeSet<u64>>,
    /// Set for a shard that serves.
    pub(super) shard: Option<Box<Shard>>,
}

#[derive(Clone, Debug, Default)]
pub(super) struct Shard {
    /// Identifies its collection, which has one handover at a time.
    pub(super) topic_id: u64,
    /// Whether a handover has made it lately. It may then be split further, but is not copied as it is.
    pub(super) is_new: bool,
    /// Why it cannot hand its keys over.
    pub(super) obstacle: Option<String>,
    /// The shard that would begin where a zone begins or ends within it.
    pub(super) zone_border: Option<NewShard>,
    /// The size of its documents.
    pub(super) document_bytes: u64,
    /// A sample of the keys of `_id` that it was asked for, ascending.
    pub(super) keys: Vec<Bytes>,
    /// The parts of its load that a split would not spread.
    pub(super) scattered: f64,
    pub(super) sequential: f64,
    /// Its highest load in a day; `None` if it was not observed for so long.
    pub(super) peak: Option<f64>,
    /// Whether it could be merged with the next group of the view, which follows its keys.
    pub(super) has_neighbour: bool,
}

impl Node {
    /// Whether it may get replicas and leaders.
    pub(super) fn is_usable(&self) -> bool {
        self.silent_ms == 0 && !self.is_drained && !self.cores.is_empty()
    }
}

impl Group {
    /// The nodes that are receiving a copy.
    pub(super) fn arriving(&self) -> impl Iterator<Item = u64> {
        self.nodes.iter().copied().filter(|node| !self.current.contains(node))
    }

    pub(super) fn is_in_zone(&self, node: u64) -> bool {
        self.zone.as_ref().is_none_or(|nodes| nodes.contains(&node))
    }

    pub(super) fn is_moving(&self) -> bool {
        self.nodes.len() != self.current.len() || self.arriving().next().is_some()
    }
}
