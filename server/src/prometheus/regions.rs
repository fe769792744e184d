//! Metrics of the replication between regions. A cluster that is not a region has no samples.

use super::{Cores, Line, core, counter, family, gauge, with};
use millpond_telemetry::metrics::{PeerRegionSnapshot, RegionSnapshot};
use prometheus_client::{encoding::DescriptorEncoder, metrics::MetricType};
use std::fmt;

/// A metric of each other region: name, help text and value accessor.
type PeerColumn = (&'static str, &'static str, fn(&PeerRegionSnapshot) -> u64);

const GAUGES: [PeerColumn; 5] = [
    ("region_reachable", "1 while another region responds", |it| it.is_reachable.into()),
    ("region_lost", "1 while a majority counts another region as lost", |it| it.is_lost.into()),
    ("region_round_trip_milliseconds", "Duration of the last heartbeat", |it| it.round_trip_ms),
    ("region_lag_records", "Records that another region has not confirmed", |it| it.lag_records),
    ("region_lag_milliseconds", "Age of the oldest unconfirmed record", |it| it.lag_ms),
];

impl Cores {
    pub(super) fn regions(&self, e: &mut DescriptorEncoder<'_>) -> fmt::Result {
        let help = "1 while the core has contact with a majority of the regions";
        let lines = self.each_of_region(|it| it.has_lease.into());
        family(e, "region_lease", help, MetricType::Gauge, lines, gauge)?;
        let help = "Conflicts recorded in config.conflicts";
        let lines = self.each_of_region(|it| it.conflicts);
        family(e, "region_conflicts", help, MetricType::Counter, lines, counter)?;
        let help =
            "Partitions whose replication from another region keeps failing, and missing copies";
        let lines = self.each_of_region(|it| it.stalled);
        family(e, "region_stalled", help, MetricType::Gauge, lines, gauge)?;
        let help = "Bytes received from another region";
        let lines = self.each_peer_region(|it| it.received_bytes);
        family(e, "region_received_bytes", help, MetricType::Counter, lines, counter)?;
        GAUGES.iter().try_for_each(|(name, help, of)| {
            family(e, name, help, MetricType::Gauge, self.each_peer_region(*of), gauge)
        })
    }

    fn each_of_region(&self, of: fn(&RegionSnapshot) -> u64) -> impl Iterator<Item = Line<u64>> {
        self.cores.iter().filter_map(move |c| Some((core(c), of(c.region.as_ref()?))))
    }

    /// The label is not `region`, which many installations add to every target.
    fn each_peer_region(
        &self,
        of: fn(&PeerRegionSnapshot) -> u64,
    ) -> impl Iterator<Item = Line<u64>> {
        self.cores.iter().flat_map(move |c| {
            let peers = c.region.iter().flat_map(|region| &region.peers);
            peers.map(move |it| (with(core(c), "peer_region", it.name.clone()), of(it)))
        })
    }
}
