//! The runtime abstraction: cores, mesh, disk, network, clock and randomness.
//!
//! All crates above this one use one type, [`Runtime`], and run unchanged on each backend. Production
//! uses one io_uring and event loop per core with O_DIRECT ([`ring`] or [`glo`], selected at
//! startup). Tests use the simulator: one thread, one seed, disk and network faults. No other
//! crate accesses io_uring, clocks, randomness, threads or files directly.
//!
//! Modules, in reading order:
//! - [`ids`]: newtypes for identifiers
//! - [`limits`]: size limits shared between crates
//! - [`codec`]: bounds-checked little-endian decoding
//! - [`hash`]: maps with a fixed hasher
//! - [`rt`]: the runtime traits
//! - [`error`]: I/O errors
//! - [`budget`]: rate limit of background disk work
//! - [`mailbox`]: bounded queues between threads
//! - [`pool`]: thread pool for blocking work
//! - [`sys`]: resource limits, CPU affinity and NUMA binding
//! - [`topology`]: the machine's CPUs
//! - [`placement`]: assignment of cores to CPUs
//! - [`probe`]: checks that the machine can run a node
//! - [`cores`]: starting the cores
//! - [`tls`]: TLS connections
//! - `clock`, `paths`, `socket`: parts that the production backends share
//! - [`ring`]: the default production backend
//! - [`glo`]: the production backend on glommio
//! - `simulated`: the simulator's backend, with the feature `sim`
//! - [`runtime`]: one type for all backends
//! - `sim`: the simulator's controls, with the feature `sim`

#[cfg(test)]
mod backend_tests;
pub mod budget;
mod clock;
pub mod codec;
pub mod cores;
pub mod error;
pub mod glo;
pub mod halt;
pub mod hash;
pub mod ids;
pub mod limits;
pub mod mailbox;
mod paths;
pub mod placement;
pub mod pool;
pub mod probe;
pub mod ring;
pub mod rt;
pub mod runtime;
#[cfg(any(test, feature = "sim"))]
pub mod sim;
#[cfg(any(test, feature = "sim"))]
mod simulated;
mod socket;
pub mod sys;
pub mod tls;
pub mod topology;
mod versions;

pub use cores::{Backend, Cores, CoresConfig, StartError};
pub use error::{IoError, Result};
pub use futures_util::future::LocalBoxFuture;
pub use hash::{FxHashMap, FxHashSet};
pub use ids::{CoreId, GroupId, Index, NodeId, Offset, Term};
pub use rt::{
    Conn, ConnRead, ConnWrite, Deadline, File, IoBuf, Listener, Nanos, Open, Rt, SchedulingClass,
    Space, TransportSecurity,
};
pub use runtime::{
    AnyBuf, AnyBytes, AnyFile, AnyListener, Runtime, RuntimeKind, Socket, SocketRead, SocketWrite,
};
pub use versions::Versions;
