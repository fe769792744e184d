//! The seeded simulator: whole clusters in one thread, one virtual time and one seed.
//!
//! The same seed, configuration and program give the same run, poll by poll ([`Sim::trace_hash`]).
//! The program is any code that uses a [`Runtime`]. A test starts it on simulated nodes, injects
//! faults and checks the result:
//!
//! ```
//! use millpond_runtime::{CoreId, File, IoBuf, NodeId, Open, Rt, sim::Sim};
//! use std::path::Path;
//!
//! let sim = Sim::new(7);
//! let node = sim.node(NodeId(1));
//! let written = sim.block_on(NodeId(1), |rt| async move {
//!     let file = rt.open(Path::new("/a"), Open::Create).await?;
//!     let mut buf = file.buf(4096);
//!     buf.put(b"not lost");
//!     buf.pad_to_block();
//!     file.write_at(0, buf).await?;
//!     file.sync().await?;
//!     rt.sync_dir(Path::new("/")).await
//! });
//! written.expect("the run ends")?;
//! sim.crash(NodeId(1));
//! assert_eq!(&node.disk().read_stable(Path::new("/a"), 0, 8)?, b"not lost");
//! # Ok::<(), Box<dyn std::error::Error>>(())
//! ```
//!
//! This module has the controls of a test. The module `simulated` is the backend behind them.
//!
//! Directories give only POSIX guarantees. A file is certain to survive a power failure only if its
//! directory was synced after its creation, and a directory only if its *parent* was, up to the
//! root. `create_dir_all` syncs nothing.
//!
//! Loop over seeds with [`for_seeds`], which prints the command that replays a failure.
//!
//! To stay deterministic, a program must not use `tokio::select!` without `biased` (it uses
//! thread-local randomness) or iterate over a map with a random hasher.

mod node;

pub use crate::simulated::{
    faults::{DiskFault, FaultPlan},
    schedule_rng::ScheduleRng,
    stopped::Stopped,
};
pub use node::{DiskImage, SimDisk, SimNode};

use crate::{
    CoreId, NodeId, Runtime,
    simulated::{
        net::Net,
        rng::SimRng,
        world::{RunEnd, State, World},
    },
};
use std::{cell::RefCell, collections::BTreeMap, fmt, future::Future, rc::Rc, time::Duration};

/// How long [`Sim::block_on`] lets its task run, in virtual time.
const BLOCK_ON_LIMIT: Duration = Duration::from_secs(24 * 3600);

/// Configuration of a simulation.
#[derive(Clone, Debug, Default)]
pub struct SimConfig {
    /// Seed of all random choices.
    pub seed: u64,
    /// Fault probabilities.
    pub faults: FaultPlan,
}

impl From<u64> for SimConfig {
    /// A seed without faults.
    fn from(seed: u64) -> Self {
        Self { seed, faults: FaultPlan::none() }
    }
}

/// A simulation. Dropping it drops all tasks.
pub struct Sim {
    world: Rc<World<Net>>,
}

impl fmt::Debug for Sim {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "Sim(seed {}, {:?} in)", self.world.seed, self.elapsed())
    }
}

impl Sim {
    /// Creates an empty simulation from a [`SimConfig`] or a seed.
    #[must_use]
    pub fn new(config: impl Into<SimConfig>) -> Self {
        let SimConfig { seed, faults } = config.into();
        Self { world: Rc::new(World::new(seed, SimRng::new(seed, faults), Net::default())) }
    }

    /// The node of this id. The first call makes it and turns it on.
    #[must_use]
    pub fn node(&self, id: NodeId) -> SimNode {
        if !self.world.nodes.borrow().contains_key(&id) {
            self.world.boot(id);
        }
        SimNode { world: self.world.clone(), id }
    }

    /// Runs until `done` returns true, for at most `limit` of virtual time. `done` is called before
    /// every poll.
    pub fn run_until(&self, done: impl FnMut() -> bool, limit: Duration) -> Result<(), Stopped> {
        let seed = self.world.seed;
        let end = self.world.now.get().saturating_add(nanos(limit));
        match self.world.run(end, done)? {
            RunEnd::Stopped => Ok(()),
            RunEnd::Time => Err(Stopped::OutOfTime { seed, limit, tasks: self.world.task_names() }),
            RunEnd::Idle => Err(Stopped::Deadlock { seed, tasks: self.world.task_names() }),
        }
    }

    /// Runs for `d` of virtual time. Having nothing to do is fine.
    pub fn run_for(&self, d: Duration) -> Result<(), Stopped> {
        let end = self.world.now.get().saturating_add(nanos(d));
        if self.world.run(end, || false)? == RunEnd::Idle {
            self.world.now.set(end);
        }
        Ok(())
    }

    /// Runs a task to completion on core 0 of a node. Times out after a day of virtual time.
    pub fn block_on<T: 'static, F: Future<Output = T> + 'static>(
        &self,
        node: NodeId,
        task: impl FnOnce(Runtime) -> F,
    ) -> Result<T, Stopped> {
        let result = Rc::new(RefCell::new(None));
        let (slot, node) = (result.clone(), self.node(node));
        node.start(CoreId(0), |rt| {
            let task = task(rt);
            async move {
                let answer = task.await;
                *slot.borrow_mut() = Some(answer);
            }
        });
        let incarnation = node.incarnation();
        self.run_until(
            || result.borrow().is_some() || !self.world.alive(node.id, incarnation),
            BLOCK_ON_LIMIT,
        )?;
        let answer = result.borrow_mut().take();
        answer.ok_or_else(|| Stopped::NodeDown {
            seed: self.world.seed,
            node: node.id,
            halted: self.halted(node.id),
        })
    }

    /// Cuts a node's power: its tasks are dropped, unsynced data is kept, lost or torn, and it
    /// stops responding on the network. Also applies after the process has exited. Does nothing if
    /// the node is already off.
    pub fn crash(&self, node: NodeId) {
        let node = self.node(node);
        let off =
            self.world.nodes.borrow().get(&node.id).is_none_or(|node| node.state == State::Off);
        if !off {
            self.world.power_off(node.id);
        }
    }

    /// Kills a node's process (`kill -9`). Written data stays visible but unsynced, and sockets are
    /// closed.
    pub fn kill(&self, node: NodeId) {
        if self.node(node).is_up() {
            self.world.exit(node, "kill");
        }
    }

    /// Cuts a node's power just before poll number `poll` (from 0) of this incarnation. Trying
    /// every number up to [`SimNode::polls`] tests a crash at every await.
    pub fn crash_at_poll(&self, node: NodeId, poll: u64) {
        let node = self.node(node);
        if let Some(node) = self.world.nodes.borrow_mut().get_mut(&node.id) {
            node.crash_at_poll = Some(poll);
        }
    }

    /// Like [`Sim::crash_at_poll`], but kills only the process.
    pub fn kill_at_poll(&self, node: NodeId, poll: u64) {
        let node = self.node(node);
        if let Some(node) = self.world.nodes.borrow_mut().get_mut(&node.id) {
            node.kill_at_poll = Some(poll);
        }
    }

    /// Starts a node again, without tasks: after [`Sim::crash`], [`Sim::kill`] or `halt`.
    ///
    /// # Panics
    /// If it is up.
    pub fn restart(&self, node: NodeId) -> SimNode {
        let node = self.node(node);
        self.world.boot(node.id);
        node
    }

    /// The message with which a node halted, until it is restarted.
    #[must_use]
    pub fn halted(&self, node: NodeId) -> Option<String> {
        self.world.nodes.borrow().get(&node).and_then(|node| node.halted.clone())
    }

    /// Returns how often each fault and crash outcome has occurred.
    #[must_use]
    pub fn coverage(&self) -> BTreeMap<&'static str, u64> {
        self.world.rng.borrow().coverage().clone()
    }

    /// A rolling hash over polls, disk and network: equal for equal runs.
    #[must_use]
    pub fn trace_hash(&self) -> u64 {
        self.world.trace_hash()
    }

    /// Virtual time since the beginning.
    #[must_use]
    pub fn elapsed(&self) -> Duration {
        Duration::from_nanos(self.world.now.get())
    }

    /// Changes the plan of faults from now on, say to `FaultPlan::none()` for a phase of recovery.
    pub fn set_faults(&self, faults: FaultPlan) {
        self.world.rng.borrow_mut().plan = faults;
    }

    /// A number below `n` from the seed, for the test's own choices. `n` is not 0.
    #[must_use]
    pub fn below(&self, n: u64) -> u64 {
        self.world.rng.borrow_mut().below(n)
    }

    /// Nothing sent from `from` arrives at `to`, until healed. The other direction is a link of its
    /// own.
    pub fn cut(&self, from: NodeId, to: NodeId) {
        self.world.rng.borrow_mut().count("link_cut");
        self.world.net.borrow_mut().cut(from, to);
    }

    /// Nothing sent from `from` arrives at `to` for `d`.
    pub fn clog(&self, from: NodeId, to: NodeId, d: Duration) {
        self.world.rng.borrow_mut().count("link_clog");
        self.world.net.borrow_mut().clog(&self.world, from, to, nanos(d));
    }

    /// Multiplies the latency from `from` to `to` until healed; 1 is a healthy link.
    pub fn slow_link(&self, from: NodeId, to: NodeId, times: u64) {
        self.world.rng.borrow_mut().count("link_slow");
        self.world.net.borrow_mut().slow_down(from, to, times);
    }

    /// Restores a cut, clogged or slow link. Queued data is delivered.
    pub fn heal(&self, from: NodeId, to: NodeId) {
        self.world.net.borrow_mut().heal(&self.world, from, to);
    }

    /// Ends all cuts and clogs, and all slowness of links.
    pub fn heal_all(&self) {
        self.world.net.borrow_mut().heal_all(&self.world);
    }

    /// Breaks every connection between two nodes, with a reset at both ends.
    pub fn reset_conns(&self, a: NodeId, b: NodeId) {
        let mut net = self.world.net.borrow_mut();
        for conn in net.between(a, b) {
            self.world.rng.borrow_mut().count("conn_reset");
            net.reset(&self.world, conn);
        }
    }
}

impl Drop for Sim {
    fn drop(&mut self) {
        self.world.clear();
    }
}

/// Calls `test` with the seeds from 0 to `count`, or with those that the environment asks for:
/// `MILLPOND_SEED=17` or, to soak, `MILLPOND_SEED=1000..9000`. A seed that fails prints the command
/// that replays it.
///
/// # Panics
/// As `test` does; and if the variable is neither a number nor a range.
pub fn for_seeds(count: u64, test: impl Fn(u64)) {
    let seeds = match std::env::var("MILLPOND_SEED") {
        Ok(text) => {
            seeds_of(&text).expect("MILLPOND_SEED is a number like 17 or a range like 1000..9000")
        }
        Err(_) => 0..count,
    };
    for seed in seeds {
        let outcome = std::panic::catch_unwind(std::panic::AssertUnwindSafe(|| test(seed)));
        if let Err(payload) = outcome {
            let package = std::env::var("CARGO_PKG_NAME").unwrap_or_default();
            let thread = std::thread::current();
            eprintln!(
                "replay: MILLPOND_SEED={seed} cargo test -p {package} {}",
                thread.name().unwrap_or_default()
            );
            std::panic::resume_unwind(payload);
        }
    }
}

fn seeds_of(text: &str) -> Option<std::ops::Range<u64>> {
    match text.split_once("..") {
        Some((from, to)) => Some(from.parse().ok()?..to.parse().ok()?),
        None => text.parse().ok().and_then(|seed: u64| Some(seed..seed.checked_add(1)?)),
    }
}

fn nanos(d: Duration) -> u64 {
    u64::try_from(d.as_nanos()).unwrap_or(u64::MAX)
}

#[cfg(test)]
mod tests;
