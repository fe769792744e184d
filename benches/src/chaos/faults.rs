//! Generates the fault schedule of a round as a pure function of the seed.
//!
//! Usually one fault is active, sometimes two, never two on the same node. All faults end before
//! the round does.

use rand::{Rng, rngs::SmallRng};
use serde::Serialize;
use std::{fmt, ops::Range};

/// Milliseconds from the beginning of a round.
pub(super) type Ms = u32;

/// Gap between consecutive faults on the same track.
const GAP: Range<Ms> = 200..2500;
/// Delay from a restart to a repeated kill, which hits the node during recovery.
const RECOVERING: Range<Ms> = 0..400;

/// A kind of fault.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize)]
#[serde(rename_all = "snake_case")]
pub(super) enum Kind {
    /// SIGKILL, and a start at the end.
    Kill,
    /// SIGSTOP, and SIGCONT at the end.
    Pause,
    /// The node is isolated from all nodes and clients.
    Cut,
    /// The node's packets to some destinations are dropped; the reverse direction works.
    OneWay,
    /// Two nodes are partitioned from each other only.
    Pair,
    /// The node's link is throttled in both directions.
    Slow,
    /// The node's disk is full.
    Full,
}

impl Kind {
    /// Returns the range of durations for this kind of fault.
    fn duration_range(self) -> Range<Ms> {
        match self {
            Self::Kill => 0..3000,
            Self::Pause => 100..6000,
            Self::Cut | Self::OneWay | Self::Pair => 300..7000,
            Self::Slow => 1000..7000,
            Self::Full => 500..4000,
        }
    }

    /// Returns a human-readable name.
    pub(super) fn name(self) -> &'static str {
        match self {
            Self::Kill => "killed",
            Self::Pause => "paused",
            Self::Cut => "isolated",
            Self::OneWay => "cut one way",
            Self::Pair => "cut from a peer",
            Self::Slow => "slow link",
            Self::Full => "disk full",
        }
    }
}

/// The destination affected by a network fault.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Destination {
    All,
    Node(usize),
    Nodes,
    Clients,
}

/// One fault.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct Fault {
    pub(super) kind: Kind,
    pub(super) node: usize,
    pub(super) destination: Destination,
    pub(super) begin: Ms,
    pub(super) end: Ms,
}

impl fmt::Display for Fault {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "node {} {}", self.node + 1, self.kind.name())?;
        match (self.kind, self.destination) {
            (Kind::OneWay, Destination::Clients) => write!(f, " towards clients")?,
            (Kind::OneWay, Destination::Nodes) => write!(f, " towards other nodes")?,
            (Kind::OneWay | Kind::Pair, Destination::Node(node)) => {
                write!(f, ": node {}", node + 1)?
            }
            _ => {}
        }
        write!(f, " for {} ms", self.end - self.begin)
    }
}

impl Fault {
    /// Returns whether the fault involves `node`.
    fn touches(&self, node: usize) -> bool {
        self.node == node
            || (self.kind == Kind::Pair && self.destination == Destination::Node(node))
    }

    fn overlaps(&self, other: &Self) -> bool {
        self.begin <= other.end && other.begin <= self.end
    }

    fn conflicts_with(&self, other: &Self) -> bool {
        let same = self.touches(other.node)
            || matches!(
                (other.kind, other.destination),
                (Kind::Pair, Destination::Node(node)) if self.touches(node)
            );
        same && self.overlaps(other)
    }
}

/// Plans faults of the given kinds, sorted by start time and all ending before `length`.
pub(super) fn plan(rng: &mut SmallRng, nodes: usize, kinds: &[Kind], length: Ms) -> Vec<Fault> {
    let mut faults: Vec<Fault> = Vec::new();
    // The second track has fewer faults, so that usually only one node is affected at a time.
    for probability in [1.0, 0.3] {
        let mut at = rng.random_range(GAP);
        loop {
            let mut fault = random_fault(rng, nodes, kinds, at);
            if fault.end >= length {
                break;
            }
            if !rng.random_bool(probability)
                || faults.iter().any(|other| other.conflicts_with(&fault))
            {
                at = fault.end + rng.random_range(GAP);
                continue;
            }
            faults.push(fault);
            while fault.kind == Kind::Kill && rng.random_bool(0.2) {
                let begin = fault.end + 1 + rng.random_range(RECOVERING);
                fault = Fault {
                    begin,
                    end: begin + rng.random_range(fault.kind.duration_range()),
                    ..fault
                };
                if fault.end >= length || faults.iter().any(|other| other.conflicts_with(&fault)) {
                    break;
                }
                faults.push(fault);
            }
            at = fault.end + rng.random_range(GAP);
        }
    }
    faults.sort_by_key(|fault| (fault.begin, fault.node));
    faults
}

fn random_fault(rng: &mut SmallRng, nodes: usize, kinds: &[Kind], begin: Ms) -> Fault {
    let kind = kinds[rng.random_range(0..kinds.len())];
    let node = rng.random_range(0..nodes);
    let end = begin + rng.random_range(kind.duration_range());
    let other = Destination::Node((node + rng.random_range(1..nodes)) % nodes);
    let destination = match (kind, rng.random_range(0..10)) {
        (Kind::Pair, _) | (Kind::OneWay, 0..5) => other,
        (Kind::OneWay, 5..8) => Destination::Nodes,
        (Kind::OneWay, _) => Destination::Clients,
        _ => Destination::All,
    };
    Fault { kind, node, destination, begin, end }
}

#[cfg(test)]
mod tests;
