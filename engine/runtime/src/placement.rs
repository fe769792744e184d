//! Assigns cores and pool threads to CPUs, as a pure function of the topology.
//!
//! Cores go to distinct physical cores first, evenly across NUMA nodes. SMT siblings are used only
//! if more cores are requested than there are physical cores. The plan for n cores is a prefix of
//! the plan for n + 1, so existing cores keep their NUMA node when cores are added.

use crate::topology::{Topology, list_text};
use std::collections::BTreeMap;

/// The requested set of cores.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum CoreSelection {
    /// One per physical core, limited by the process's CPU quota.
    All,
    /// A fixed number of cores.
    Count(usize),
    /// One on each of these CPUs, in this order.
    Cpus(Vec<usize>),
}

impl From<Option<usize>> for CoreSelection {
    fn from(count: Option<usize>) -> Self {
        count.map_or(Self::All, Self::Count)
    }
}

/// CPU and NUMA node of a core.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct CoreAffinity {
    /// Its CPU; `None` leaves it to the scheduler.
    pub cpu: Option<usize>,
    /// The NUMA node that its memory should come from.
    pub node: Option<usize>,
}

/// Error placing cores on CPUs.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[non_exhaustive]
pub enum PlacementError {
    /// More cores than CPUs.
    #[error(
        "{asked} cores requested, but only {} CPUs may be used ({})",
        allowed.len(),
        list_text(allowed)
    )]
    TooMany {
        /// Number of cores requested.
        asked: usize,
        /// The CPUs that may be used.
        allowed: Vec<usize>,
    },
    /// Zero cores were requested.
    #[error("a node needs at least one core")]
    NoCore,
    /// A CPU that does not exist or was taken away from this process.
    #[error("CPU {cpu} may not be used; {} may", list_text(allowed))]
    NotAllowed {
        /// The CPU.
        cpu: usize,
        /// The CPUs that may be used.
        allowed: Vec<usize>,
    },
    /// The same CPU is listed for two cores.
    #[error("CPU {cpu} is named twice")]
    Twice {
        /// The CPU.
        cpu: usize,
    },
}

impl PlacementError {
    /// Returns advice for the operator.
    #[must_use]
    pub fn advice(&self) -> &'static str {
        match self {
            Self::TooMany { .. } => {
                "configure fewer cores or all, or give the container more CPUs (cpuset)"
            }
            Self::NoCore => "configure at least one core",
            Self::NotAllowed { .. } => {
                "list only allowed CPUs, or give the process more (taskset, cpuset of the \
                 container)"
            }
            Self::Twice { .. } => "name each CPU once",
        }
    }
}

/// Where all cores of a node run. Never empty.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Placement {
    /// Affinity of each core, in core order.
    pub spots: Vec<CoreAffinity>,
}

impl Placement {
    /// Places the requested cores. With `pin` each gets its own CPU; otherwise the OS scheduler
    /// decides.
    pub fn plan(
        topology: &Topology,
        wanted: impl Into<CoreSelection>,
        pin: bool,
    ) -> Result<Self, PlacementError> {
        let order = preference(topology);
        let allowed = || topology.cpus().iter().map(|cpu| cpu.id).collect::<Vec<_>>();
        let chosen = match wanted.into() {
            CoreSelection::All => {
                order[..topology.physical_cores().min(topology.granted())].to_vec()
            }
            CoreSelection::Count(asked) => match order.get(..asked) {
                Some(chosen) => chosen.to_vec(),
                None => return Err(PlacementError::TooMany { asked, allowed: allowed() }),
            },
            CoreSelection::Cpus(cpus) => {
                for (n, &cpu) in cpus.iter().enumerate() {
                    if !order.contains(&cpu) {
                        return Err(PlacementError::NotAllowed { cpu, allowed: allowed() });
                    }
                    if cpus[..n].contains(&cpu) {
                        return Err(PlacementError::Twice { cpu });
                    }
                }
                cpus
            }
        };
        if chosen.is_empty() {
            return Err(PlacementError::NoCore);
        }
        let spot = |cpu: usize| {
            if pin {
                CoreAffinity { cpu: Some(cpu), node: topology.node_of(cpu) }
            } else {
                CoreAffinity::default()
            }
        };
        Ok(Self { spots: chosen.into_iter().map(spot).collect() })
    }

    /// The CPU of each core, as [`crate::CoresConfig`] takes them.
    #[must_use]
    pub fn cpus(&self) -> Vec<Option<usize>> {
        self.spots.iter().map(|spot| spot.cpu).collect()
    }
}

/// Returns the CPUs without a pinned core, for `threads` pool threads. Returns `None` (no affinity)
/// if no core is pinned, or if there are fewer such CPUs than threads, which would delay jobs.
pub(crate) fn spare_cpus(
    topology: &Topology,
    cores: &[Option<usize>],
    threads: usize,
) -> Option<Vec<usize>> {
    if cores.iter().all(Option::is_none) {
        return None;
    }
    let left: Vec<usize> =
        topology.cpus().iter().map(|cpu| cpu.id).filter(|id| !cores.contains(&Some(*id))).collect();
    (left.len() >= threads.max(1)).then_some(left)
}

/// Returns all CPUs in order of preference: round-robin over NUMA nodes, all physical cores before
/// any SMT sibling.
fn preference(topology: &Topology) -> Vec<usize> {
    let mut met: BTreeMap<usize, usize> = BTreeMap::new();
    let mut turns: BTreeMap<(usize, Option<usize>), usize> = BTreeMap::new();
    let mut ranked = Vec::with_capacity(topology.cpus().len());
    for cpu in topology.cpus() {
        let thread = met.entry(cpu.core).or_default();
        let turn = turns.entry((*thread, cpu.node)).or_default();
        ranked.push((*thread, *turn, cpu.node, cpu.id));
        *thread += 1;
        *turn += 1;
    }
    ranked.sort_unstable();
    ranked.into_iter().map(|(.., id)| id).collect()
}

#[cfg(test)]
mod tests;
