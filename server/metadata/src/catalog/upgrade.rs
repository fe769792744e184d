//! The changes that set the [cluster version](super::version).

use super::{Catalog, CatalogError, ClusterVersion, Plan, Release, records};

impl Catalog {
    /// Returns the cluster version.
    #[must_use]
    pub fn version(&self) -> ClusterVersion {
        self.version
    }

    /// Plans the first records of a new cluster, which starts at the newest version of its founder.
    /// Plans nothing for an existing one.
    pub fn plan_founding(&self, log_dirs: u16, founder: &Release) -> Plan {
        let mut plan = self.plan_bootstrap(log_dirs);
        if plan.changes() && founder.newest > self.version {
            plan.records.insert(0, records::version(founder.newest));
        }
        plan
    }

    /// Plans to raise the cluster version to the newest that any node knows. All must know it,
    /// also those that are down.
    pub fn plan_finalize(&self) -> Result<Plan, CatalogError> {
        let newest = self.nodes().map(|(_, node)| node.release.newest).max();
        let Some(target) = newest.filter(|newest| *newest > self.version) else {
            return Ok(Plan { records: Vec::new(), topic: None });
        };
        let behind = self.nodes().filter(|(_, node)| node.release.check(target).is_err());
        let nodes = Vec::from_iter(behind.map(|(id, _)| id));
        if !nodes.is_empty() {
            return Err(CatalogError::NotUpgraded { version: target.0, nodes });
        }
        Ok(Plan { records: vec![records::version(target)], topic: None })
    }
}
