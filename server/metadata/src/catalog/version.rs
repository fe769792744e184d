//! The cluster version: which records, files and messages the nodes may write.
//!
//! A release knows its own version and the one before, and writes only what the cluster's version
//! allows. So it can replace the previous release node by node, and be replaced by it again, until
//! an operator *finalizes* the upgrade. That raises the version, for good. Every registered node
//! always knows the cluster's version.
//!
//! To change a format: add a constant, make it the newest version of [`Release::current`], write
//! the new format only if `Catalog::version` has reached it, and list it in `docs/format.md`.

use super::CatalogError;
use serde::{Deserialize, Serialize};
use std::fmt;

/// A set of formats. A higher number is a later one.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub struct ClusterVersion(pub u32);

impl ClusterVersion {
    /// The version of a catalog that records none.
    pub const FIRST: Self = Self(1);
    /// The record of a topic omits the lists of replicas that repeat another.
    pub const SHORT_REPLICAS: Self = Self(2);
    /// The catalog has the records of backups and restores, and nodes serve their calls.
    pub const BACKUPS: Self = Self(3);
    /// Shards merge sorted scans of indexes.
    pub const MERGED_SCANS: Self = Self(3);
    /// Shards hand their keys over to others.
    pub const HANDOVERS: Self = Self(3);
    /// Shards have `2d` and `2dsphere` indexes.
    pub const GEOSPATIAL: Self = Self(3);
    /// Topics take imports, users have SCRAM-SHA-1 and further roles, and text indexes can be unique.
    pub const MIGRATIONS: Self = Self(3);
    /// Regions send their writes in journals.
    pub const REGION_JOURNALS: Self = Self(3);
    /// The move of a partition of a large topic is a record of its own.
    pub const GROUP_RECORDS: Self = Self(3);
    /// In a large cluster, a node expects heartbeats only from its partners.
    pub const PARTNERS: Self = Self(3);
}

impl fmt::Display for ClusterVersion {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.0.fmt(f)
    }
}

/// The software that a node runs, and the cluster versions that it knows.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Release {
    /// Such as `0.1.0`; empty if the node did not register one.
    pub name: String,
    /// The oldest version that it can read and write.
    pub oldest: ClusterVersion,
    /// The version of the clusters that it creates or finalizes.
    pub newest: ClusterVersion,
}

/// The release of a node that has registered none.
impl Default for Release {
    fn default() -> Self {
        Self { name: String::new(), oldest: ClusterVersion::FIRST, newest: ClusterVersion::FIRST }
    }
}

impl Release {
    /// Returns the release of this program.
    #[must_use]
    pub fn current() -> Self {
        let name = env!("CARGO_PKG_VERSION").into();
        Self { name, oldest: ClusterVersion::FIRST, newest: ClusterVersion::BACKUPS }
    }

    /// For tests: returns a release that knows only the oldest version.
    #[must_use]
    pub fn previous() -> Self {
        let current = Self::current();
        Self { name: "previous".into(), newest: current.oldest, ..current }
    }

    /// Fails unless this release can take part in a cluster of `version`.
    pub fn check(&self, version: ClusterVersion) -> Result<(), CatalogError> {
        let Self { oldest, newest, .. } = *self;
        if (oldest..=newest).contains(&version) {
            return Ok(());
        }
        Err(CatalogError::UnknownVersion { version: version.0, oldest: oldest.0, newest: newest.0 })
    }
}
