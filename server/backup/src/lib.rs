//! Continuous backup of a cluster, and its restore to any point in time.
//!
//! ```text
//!   leader of the catalog  -- rounds of a cut -->  leaders of partitions  -- blocks -->  repository
//!   leader of the catalog  -- logs to fill    -->  leaders of partitions  <-- blocks --  repository
//! ```
//!
//! The logs rebuild everything, so a backup is their committed batches. A *cut* records how far they
//! were uploaded. It is *complete* if it has each transaction up to its time whole. A restore reads
//! the logs up to a complete cut, and keeps what was committed up to the time that it restores. No
//! write waits for either. Decision 0048 gives the reasons.
//!
//! - operators: [`admin`] executes their requests, and [`status`] reports
//! - core 0 of the node that leads the catalog has the [`duties`]: [`cutter`] makes the cuts, which
//!   [`draft`] decides; [`restore`] follows a [`plan`]; [`drill`] tries one
//! - each core: [`round`] and [`upload`] for a cut; [`fill`] writes or [`compare`]s what [`replay`]
//!   keeps of a log
//! - between them: [`calls`] carries the [`messages`], and [`serve`] executes them; [`local`] is the
//!   state of a core

mod admin;
mod calls;
mod compare;
mod cutter;
mod draft;
mod drill;
mod duties;
mod fill;
mod local;
mod messages;
mod plan;
mod replay;
mod restore;
mod round;
mod serve;
mod status;
mod upload;

pub use admin::{Backups, Outcome};
pub use duties::start;
pub use local::Opener;
pub use serve::respond;
