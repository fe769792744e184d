//! Reports on the regions as this one sees them: contact, lag and problems.

use crate::{
    Regions,
    messages::{Address, PartitionCall, Progress, Result, caller, unavailable},
};
use millpond_metadata::catalog::{
    CatalogError,
    regions::{RegionId, RegionMap, Stream},
};
use millpond_partition::{Partition, regional::Role};
use millpond_router::concurrent::try_join_all;
use millpond_runtime::{CoreId, Nanos, Offset, Rt, rt::timeout};
use millpond_telemetry::metrics::{PeerRegionSnapshot, RegionSnapshot};
use std::{collections::BTreeMap, time::Duration};

const MILLISECOND: Nanos = 1_000_000;
/// The lag below which a region counts as having the history.
const CURRENT_MS_MAX: u64 = 1_000;
/// How long the leaders of one topic's partitions may take to report.
const TIMEOUT: Duration = Duration::from_secs(3);

/// The regions, as one of them sees them.
#[derive(Clone, Debug)]
pub struct RegionStatus {
    /// This cluster's region; `None` if it is not one.
    pub me: Option<RegionId>,
    /// The regions and the replicated topics; empty if this cluster is not a region.
    pub map: RegionMap,
    /// Whether this region may accept writes as a home.
    pub has_lease: bool,
    /// The other regions.
    pub contacts: BTreeMap<RegionId, Contact>,
    /// The replicated topics.
    pub streams: BTreeMap<String, StreamStatus>,
}

/// What the heartbeats to another region have shown.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Contact {
    /// Whether it has responded lately.
    pub is_reachable: bool,
    /// The time since its last response.
    pub silent_ms: u64,
    /// The time that its last response took.
    pub round_trip_ms: Option<u64>,
}

/// The state of one replicated topic in this region.
#[derive(Clone, Debug, Default)]
pub struct StreamStatus {
    /// Why the copy of this or another region does not follow, if that has lasted.
    pub problem: Option<String>,
    /// What each other region lacks of the partitions that this one writes.
    pub lag: BTreeMap<RegionId, Lag>,
}

/// What another region has not confirmed.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Lag {
    /// The number of records.
    pub records: u64,
    /// The age of the oldest, at most.
    pub ms: u64,
}

/// The metrics of one core. They are empty if its cluster is not a region.
#[derive(Clone, Debug, Default)]
pub struct RegionMetrics {
    /// Whether this core may accept writes for a home.
    pub has_lease: bool,
    /// The conflicts that it has recorded.
    pub conflicts: u64,
    /// The partitions that it leads whose replication keeps failing. Core 0 adds the topics of
    /// which this region has no copy.
    pub stalled: u64,
    /// The other regions.
    pub regions: Vec<RegionMetric>,
}

/// The metrics of one core on another region.
#[derive(Clone, Debug, Default)]
pub struct RegionMetric {
    /// The region.
    pub name: String,
    /// Its heartbeats.
    pub contact: Contact,
    /// Whether a majority has lost contact with it.
    pub is_lost: bool,
    /// What it lacks of the partitions that this core leads.
    pub lag: Lag,
    /// The bytes of its responses.
    pub received_bytes: u64,
}

fn add_lags(sums: &mut BTreeMap<RegionId, Lag>, progress: &Progress) {
    for (region, (records, ms)) in &progress.lags {
        let sum = sums.entry(*region).or_default();
        *sum = Lag { records: sum.records.saturating_add(*records), ms: sum.ms.max(*ms) };
    }
}

impl Regions {
    /// Returns the state of the regions. Callable from any core.
    pub async fn status(&self) -> Result<RegionStatus> {
        self.core.documents(&caller()).metadata().catch_up().await.map_err(unavailable)?;
        let me = self.core.this_region();
        let map = me.map(|_| self.core.catalog.borrow().regions().map.clone()).unwrap_or_default();
        let status_of = async |(name, stream): (&String, &Stream)| {
            Result::<_>::Ok((name.clone(), self.stream_status(name, stream).await))
        };
        let streams = try_join_all(&self.core.rt, map.streams.iter().map(status_of)).await?;
        Ok(RegionStatus {
            me,
            has_lease: self.core.home.has_lease(&self.core),
            contacts: self.other_regions().into_iter().map(|id| (id, self.contact(id))).collect(),
            streams: streams.into_iter().collect(),
            map,
        })
    }

    async fn stream_status(&self, name: &str, stream: &Stream) -> StreamStatus {
        let failed = |problem| StreamStatus { problem: Some(problem), ..StreamStatus::default() };
        let planned = self.core.catalog.borrow().plan_copy(name, 0, 1);
        match planned {
            Err(CatalogError::TopicExists { .. }) => {
                return failed("a local topic has the name: delete it to get the copy".into());
            }
            Err(error) => return failed(format!("the copy cannot be created: {error}")),
            Ok(_) => {}
        }
        let all = timeout(&self.core.rt, TIMEOUT, self.progress_of_all(name, stream)).await;
        match all.unwrap_or_else(|late| Err(unavailable(late))) {
            Ok(all) => {
                let mut lag = BTreeMap::new();
                all.iter().for_each(|progress| add_lags(&mut lag, progress));
                let has_no_heir = stream.unsettled.len() >= self.other_regions().len().max(1);
                let no_heir = "no other region has caught up since the failover, so the home \
                               cannot move yet";
                let problem = all.into_iter().find_map(|it| it.problem);
                StreamStatus { problem: problem.or(has_no_heir.then(|| no_heir.into())), lag }
            }
            Err(failure) => failed(failure.message),
        }
    }

    /// Returns the metrics of this core.
    #[must_use]
    pub fn metrics(&self) -> RegionMetrics {
        if self.core.this_region().is_none() {
            return RegionMetrics::default();
        }
        let (mut lags, mut stalled) = (BTreeMap::new(), 0);
        for route in self.core.replicated_topics().iter().filter_map(|it| self.core.route(it)) {
            let owned = route.partitions.iter().filter_map(|place| place.here.as_ref());
            for partition in owned.filter(|partition| partition.serves().is_ok()) {
                stalled += u64::from(partition.regional.problem().is_some());
                let role = partition.regional.role();
                role.iter()
                    .for_each(|role| add_lags(&mut lags, &self.progress_of(partition, role)));
            }
        }
        let catalog = self.core.catalog.borrow();
        let is_missing =
            |name: &&String| catalog.topic(name).and_then(|it| catalog.stream_of(it)).is_none();
        if self.core.id() == CoreId(0) {
            stalled += catalog.regions().map.streams.keys().filter(is_missing).count() as u64;
        }
        let metric = |id| RegionMetric {
            name: catalog.regions().map.name_of(id),
            contact: self.contact(id),
            is_lost: !catalog.regions().map.is_live(id),
            lag: lags.get(&id).copied().unwrap_or_default(),
            received_bytes: self.contacts.get(id).received_bytes,
        };
        RegionMetrics {
            has_lease: self.core.home.has_lease(&self.core),
            conflicts: self.contacts.conflicts.get(),
            stalled,
            regions: self.other_regions().into_iter().map(metric).collect(),
        }
    }

    /// Returns the report of this core for monitoring; `None` if the cluster is not a region.
    pub(crate) fn snapshot(&self) -> Option<RegionSnapshot> {
        let catalog = self.core.catalog.borrow();
        catalog.regions().me()?;
        let RegionMetrics { has_lease, conflicts, stalled, regions } = self.metrics();
        let peers = regions.into_iter().map(|it| PeerRegionSnapshot {
            name: it.name,
            is_reachable: it.contact.is_reachable,
            is_lost: it.is_lost,
            round_trip_ms: it.contact.round_trip_ms.unwrap_or(0),
            lag_records: it.lag.records,
            lag_ms: it.lag.ms,
            received_bytes: it.received_bytes,
        });
        let topics = catalog.regions().map.streams.keys().filter(|_| self.core.rt.core().0 == 0);
        Some(RegionSnapshot {
            has_lease,
            conflicts,
            stalled,
            peers: peers.collect(),
            problem: self.health(None).err(),
            topics: topics.map(|name| (name.clone(), self.health(Some(name)).err())).collect(),
        })
    }

    /// Fails if clients should prefer another region: for anything, or for writes to one topic.
    pub fn health(&self, topic: Option<&str>) -> Result<(), String> {
        let catalog = self.core.catalog.borrow();
        let (map, me) = (&catalog.regions().map, self.core.this_region());
        let me = me.ok_or("this cluster is not a region")?;
        if !map.is_live(me) || !self.core.home.has_lease(&self.core) {
            return Err("this region has no contact with a majority of the regions".into());
        }
        let Some(topic) = topic else { return Ok(()) };
        let stream = catalog.topic(topic).and_then(|topic| catalog.stream_of(topic));
        let stream = stream.ok_or("no replicated topic has this name")?;
        match stream.writer_of(stream.fold(0, me)).unwrap_or(me) {
            _ if stream.moving_from.is_some() => Err("its home is moving".into()),
            home if home != me => Err(format!("its home is {}", map.name_of(home))),
            _ => Ok(()),
        }
    }

    fn contact(&self, region: RegionId) -> Contact {
        let (peer, now) = (self.contacts.get(region), self.core.rt.mono());
        Contact {
            is_reachable: peer.is_reachable(now),
            silent_ms: peer.silence(now) / MILLISECOND,
            round_trip_ms: peer.round_trip.map(|nanos| nanos / MILLISECOND),
        }
    }

    /// Returns the progress of each partition of a topic in this region.
    pub(crate) async fn progress_of_all(
        &self,
        name: &str,
        stream: &Stream,
    ) -> Result<Vec<Progress>> {
        let me = self.core.this_region().ok_or_else(|| unavailable("this region was removed"))?;
        self.progress_in(me, name, stream).await
    }

    /// Returns the progress of each partition of a topic in any region.
    pub(crate) async fn progress_in(
        &self,
        region: RegionId,
        name: &str,
        stream: &Stream,
    ) -> Result<Vec<Progress>> {
        let ask = async |number| {
            let address = Address { topic: name.to_owned(), stream: stream.id, number };
            self.call_region(region, address.call(PartitionCall::Progress)).await?.decode()
        };
        try_join_all(&self.core.rt, (0..stream.partitions()).map(ask)).await
    }

    /// Returns the progress of a partition that this core leads.
    pub(crate) fn progress_of(&self, partition: &Partition, role: &Role) -> Progress {
        let (regional, now) = (&partition.regional, self.core.rt.mono());
        let received = |peer: &RegionId| regional.receipt(*peer).map_or(Offset(0), |it| it.end);
        let mut progress = Progress {
            revision: role.revision,
            takeover: regional.takeover(),
            settled: role.peers.iter().copied().filter(|it| regional.is_settled(*it)).collect(),
            received: role.peers.iter().map(received).min().unwrap_or(Offset(u64::MAX)),
            has_passed_gaps: partition.has_passed_gaps(),
            problem: regional.problem().or_else(|| regional.foreign_problem(now)),
            ..Progress::default()
        };
        let Some(state) = partition.state().ok().filter(|_| role.writes()) else { return progress };
        for peer in &role.peers {
            let receipt = regional.receipt(*peer);
            let from = receipt.map_or(state.start_offset, |it| it.end);
            let records = records_between(role, from, state.high_watermark);
            let age = receipt.map_or(self.contacts.get(*peer).silence(now), |it| now - it.as_of);
            let ms = if records == 0 { 0 } else { age / MILLISECOND };
            progress.lags.push((*peer, (records, ms)));
            let is_current = receipt.is_some_and(|it| it.was_current) && ms <= CURRENT_MS_MAX;
            progress.current_peers += u32::from(is_current);
        }
        progress
    }
}

/// Returns the number of offsets in a range that no failover has skipped.
fn records_between(role: &Role, from: Offset, end: Offset) -> u64 {
    let skipped =
        role.gaps.iter().map(|gap| gap.end.min(end.0).saturating_sub(gap.start.max(from.0)));
    end.0.saturating_sub(from.0).saturating_sub(skipped.sum())
}
