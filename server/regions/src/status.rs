//! Reports on the regions as this one sees them: contact, lag and problems.

use crate::{
    Regions,
    messages::{Address, Backlog, PartitionCall, Progress, Result, caller, unavailable, within},
    worker::Worker,
};
use millpond_metadata::catalog::{
    CatalogError,
    regions::{Lack, Mode, RegionId, RegionMap, Stream, journal_owner},
};
use millpond_router::concurrent::try_join_all;
use millpond_runtime::{CoreId, Nanos, Offset, Rt};
use millpond_telemetry::metrics::{PeerRegionSnapshot, RegionSnapshot};
use std::{collections::BTreeMap, time::Duration};

const MILLISECOND: Nanos = 1_000_000;
/// How long the leaders of one topic's partitions may take to report.
const TIMEOUT: Duration = Duration::from_secs(3);
const HELD: &str = "its home is moving, and a producer's transaction is still open";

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
    /// The topics of this region that match a pattern, and are not replicated.
    pub left_out: Vec<String>,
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
    /// The bytes that it has sent to this core.
    pub received_bytes: u64,
}

fn add_lags<'a>(sums: &mut BTreeMap<RegionId, Lag>, all: impl IntoIterator<Item = &'a Backlog>) {
    for Backlog { region, records, ms, .. } in all {
        let sum = sums.entry(*region).or_default();
        *sum = Lag { records: sum.records.saturating_add(*records), ms: sum.ms.max(*ms) };
    }
}

impl Regions {
    /// Returns the state of the regions. Callable from any core.
    pub async fn status(&self) -> Result<RegionStatus> {
        let (rt, me) = (&self.core.rt, self.core.this_region());
        self.core.documents(&caller()).metadata().catch_up().await.map_err(unavailable)?;
        let map = me.map(|_| self.core.catalog.borrow().regions().map.clone()).unwrap_or_default();
        if let Some(me) = me {
            // The lag then includes all writes so far. A failure shows in the progress, if it
            // lasts.
            let _ = within(rt, TIMEOUT / 3, self.request_cut(me, map.tenure(me), false)).await;
        }
        let journal_of = async |region: &RegionId| {
            let progress = within(rt, TIMEOUT, self.progress_at(self.journal_of(*region)?)).await;
            let failed = |it: millpond_wire::messages::Failure| Progress {
                problem: Some(it.message),
                ..Progress::default()
            };
            Result::<_>::Ok((*region, progress.unwrap_or_else(failed)))
        };
        let journals =
            BTreeMap::from_iter(try_join_all(rt, map.journals.keys().map(journal_of)).await?);
        let status_of = async |(name, stream): (&String, &Stream)| {
            let journal = stream.author().and_then(|author| journals.get(&author));
            Result::<_>::Ok((name.clone(), self.stream_status(&map, name, stream, journal).await))
        };
        let streams = try_join_all(rt, map.topics().map(status_of)).await?;
        let local = map.rules.keys().flat_map(|pattern| self.local_topics(pattern));
        Ok(RegionStatus {
            me,
            has_lease: self.core.home.has_lease(&self.core),
            contacts: self.other_regions().into_iter().map(|id| (id, self.contact(id))).collect(),
            streams: streams.into_iter().collect(),
            left_out: local
                .map(|it| it.name)
                .filter(|name| !map.streams.contains_key(name))
                .collect(),
            map,
        })
    }

    /// `journal` is the progress of the journal in which the stream travels.
    async fn stream_status(
        &self,
        map: &RegionMap,
        name: &str,
        stream: &Stream,
        journal: Option<&Progress>,
    ) -> StreamStatus {
        let failed = |problem| StreamStatus { problem: Some(problem), ..StreamStatus::default() };
        let planned = self.core.catalog.borrow().plan_copy(name, 0, 1);
        match (planned, self.core.this_region()) {
            (Err(CatalogError::TopicExists { .. }), _) => {
                failed("a local topic has the name: delete it to get the copy".into())
            }
            (Err(error), _) => failed(format!("the copy cannot be created: {error}")),
            (_, None) => failed("this region was removed".into()),
            (_, Some(me)) => {
                match within(&self.core.rt, TIMEOUT, self.progress_in(me, name, stream)).await {
                    Err(failure) => failed(failure.message),
                    Ok(all) => {
                        let (all, mut lag) = (all.iter().chain(journal), BTreeMap::new());
                        if stream.author() == Some(me) {
                            lag.extend(
                                self.other_regions().into_iter().map(|id| (id, Lag::default())),
                            );
                        }
                        let is_own = |it: &&Backlog| it.stream == stream.id;
                        add_lags(&mut lag, all.clone().flat_map(|it| &it.lags).filter(is_own));
                        let reverting = map
                            .regions
                            .keys()
                            .find(|id| map.is_live(**id) && map.is_voided(**id, stream));
                        let reverting = reverting.map(|id| {
                            format!(
                                "{} has yet to revert what a failover has left behind",
                                map.name_of(*id)
                            )
                        });
                        let converting =
                            stream.next_mode.map(|it| format!("changing to {it} mode"));
                        StreamStatus {
                            problem: { all }
                                .find_map(|it| it.problem.clone())
                                .or(reverting)
                                .or(converting),
                            lag,
                        }
                    }
                }
            }
        }
    }

    /// Returns the metrics of this core.
    #[must_use]
    pub fn metrics(&self) -> RegionMetrics {
        if self.core.this_region().is_none() {
            return RegionMetrics::default();
        }
        let (mut lags, mut stalled) = (BTreeMap::new(), 0);
        for (group, state) in self.contacts.states.borrow().iter() {
            let Some(partition) = self.core.partition(*group) else { continue };
            stalled += u64::from(partition.regional.problem().is_some());
            add_lags(&mut lags, &Worker::new(self, partition, state.clone()).progress().lags);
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
        let topics =
            catalog.regions().map.topics().map(|it| it.0).filter(|_| self.core.rt.core().0 == 0);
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

    /// Returns the progress of each partition of a topic in any region.
    pub(crate) async fn progress_in(
        &self,
        region: RegionId,
        name: &str,
        stream: &Stream,
    ) -> Result<Vec<Progress>> {
        let ask = async |it: Address| {
            self.call_region(region, it.call(PartitionCall::Progress)).await?.decode()
        };
        try_join_all(&self.core.rt, Address::all(name, stream).map(ask)).await
    }
}

impl Worker {
    /// Returns the progress of the partition.
    pub(crate) fn progress(&self) -> Progress {
        let (regional, role, now) = (&self.partition.regional, &self.role, self.core.rt.mono());
        let (start, end) = self
            .partition
            .state()
            .map_or(<_>::default(), |it| (it.start_offset, it.high_watermark));
        let complete = |peer| self.state.complete.borrow().get(peer).copied().unwrap_or_default();
        let is_journal = journal_owner(&role.topic).is_some();
        let is_held = role.former_home.is_some() && self.partition.has_open_transaction();
        let is_loading = is_journal && role.writes() && !self.state.own.is_loaded.get();
        let has_history = |stage| self.state.has_history.get() && role.lack == Some(stage);
        let lags = role.peers.iter().filter(|_| role.writes()).flat_map(|peer| match role.mode {
            Mode::Active => vec![self.backlog_of(*peer, start, end)],
            _ if is_journal => self.backlogs_in_journal(*peer),
            _ => Vec::new(),
        });
        Progress {
            revision: role.revision,
            lags: lags.collect(),
            end,
            drained: self.state.copy.drained.get(),
            has_copied: has_history(Lack::Copying),
            has_joined: has_history(Lack::Joining),
            leaderless_ms: self.leaderless() / MILLISECOND,
            start,
            received: role.peers.iter().map(complete).fold(end, Offset::min),
            has_passed_gaps: self.partition.has_passed_gaps(),
            problem: regional
                .problem()
                .or_else(|| regional.foreign_problem(now))
                .or(is_held.then(|| HELD.into()))
                .or(is_loading.then(|| "its journal is loading".into())),
        }
    }

    /// Returns what a region has not pulled of a partition in active mode.
    fn backlog_of(&self, region: RegionId, start: Offset, end: Offset) -> Backlog {
        let (receipt, now) = (self.partition.regional.receipt(region), self.core.rt.mono());
        let records = end.0.saturating_sub(receipt.map_or(start, |it| it.end).0);
        let age =
            receipt.map_or(self.regions.contacts.get(region).silence(now), |it| now - it.as_of);
        Backlog {
            stream: self.role.stream,
            region,
            records,
            ms: if records == 0 { 0 } else { age / MILLISECOND },
        }
    }

    /// Returns what a region has not applied of the journal.
    fn backlogs_in_journal(&self, region: RegionId) -> Vec<Backlog> {
        let applied = self.state.own.receipts.borrow().get(&region).map(|it| it.applied);
        self.state.own.ledger.borrow().backlogs(
            region,
            applied.unwrap_or_default(),
            self.core.rt.mono(),
        )
    }
}
