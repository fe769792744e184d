//! Plans the changes of the balancer's settings, and of the nodes of zones.

use super::{
    Balancing, Catalog, CatalogError, ClusterVersion, FOUNDER, Plan, Scaling, ScalingMode, Topic,
    Zones, cluster::NODES_MAX, records,
};

const ZONES_MAX: usize = 256;
const ZONE_NAME_BYTES_MAX: usize = 128;

impl Catalog {
    /// Returns the settings of the balancer.
    #[must_use]
    pub fn balancing(&self) -> Balancing {
        self.balancing
    }

    /// Plans to replace the settings of the balancer.
    pub fn plan_balancing(&self, new: &Balancing) -> Result<Plan, CatalogError> {
        let Scaling { mode, nodes_min, nodes_max, target_millionths, day_ms } = new.scaling;
        let limits = [
            ((1..=NODES_MAX as u32).contains(&nodes_min), "the minimum is 1 to 1000 nodes"),
            (
                nodes_max == 0 || (nodes_min.max(3)..=NODES_MAX as u32).contains(&nodes_max),
                "the maximum is 3 to 1000 nodes, and not below the minimum",
            ),
            (mode != ScalingMode::On || nodes_max > 0, "the mode `on` needs a maximum of nodes"),
            ((1_000..=900_000).contains(&target_millionths), "the target is 0.1 to 90 %"),
            ((60_000..=86_400_000).contains(&day_ms), "a day has a minute to 24 hours"),
            (
                (1..=1_000_000).contains(&new.busy_millionths),
                "a busy core has more than 0 and at most 100 %",
            ),
            (new.split_bytes >= 1 << 10, "shards are split at 1 KiB or more"),
            (new.repair_after_ms >= 30_000, "a node is replaced after 30 seconds or more"),
            (
                new.copy_bytes_per_s == 0 || new.copy_bytes_per_s >= 64 << 10,
                "copies need at least 64 KiB/s",
            ),
        ];
        self.check_limits(limits)?;
        let records = Vec::from_iter((*new != self.balancing).then(|| records::balancing(new)));
        Ok(Plan { records, topic: None })
    }

    /// Returns the zones that have nodes.
    #[must_use]
    pub fn zones(&self) -> &Zones {
        &self.zones
    }

    /// Plans to add a node to a zone, or to remove it.
    pub fn plan_zone(&self, zone: &str, node: u64, is_member: bool) -> Result<Plan, CatalogError> {
        if is_member && self.node(node).is_none() && (node != FOUNDER || !self.nodes.is_empty()) {
            return Err(CatalogError::UnknownNode { node });
        }
        let mut zones = self.zones.clone();
        let members = zones.entry(zone.into()).or_default();
        let changes = if is_member { members.insert(node) } else { members.remove(&node) };
        zones.retain(|_, members| !members.is_empty());
        let mut ranges = self.topics().filter_map(Topic::shards).flat_map(|map| map.zones());
        self.check_limits([
            (
                (1..=ZONE_NAME_BYTES_MAX).contains(&zone.len()),
                "the name of a zone has 1 to 128 bytes",
            ),
            (zones.len() <= ZONES_MAX, "a cluster has at most 256 zones"),
            (
                zones.contains_key(zone) || ranges.all(|it| it.zone != zone),
                "a zone with ranges needs a node",
            ),
        ])?;
        Ok(Plan { records: Vec::from_iter(changes.then(|| records::zones(&zones))), topic: None })
    }

    /// Fails with the reason of the first condition that does not hold.
    fn check_limits(
        &self,
        all: impl IntoIterator<Item = (bool, &'static str)>,
    ) -> Result<(), CatalogError> {
        let version = (
            self.version >= ClusterVersion::HANDOVERS,
            "the upgrade of the cluster is not finalized",
        );
        let broken = [version].into_iter().chain(all).find(|(holds, _)| !holds);
        broken.map_or(Ok(()), |(_, why)| Err(CatalogError::Balancing { why }))
    }
}
