//! Lets a core learn that no failover voids what its region has written so far.
//!
//! Writes in quorum mode wait for that, and so does compaction.

use crate::{
    Regions,
    messages::{Address, Cut, Demand, PartitionCall, Progress, Result, unavailable, within},
};
use millpond_metadata::catalog::regions::{Mode, RegionId};
use millpond_partition::Partition;
use millpond_router::concurrent::try_join_all;
use millpond_runtime::{Offset, Rt, SchedulingClass};
use millpond_wire::messages::{Code, Failure};
use std::{collections::BTreeMap, rc::Rc, time::Duration};

/// How long a write waits for the other regions, and the pause after a failure meanwhile.
const MAJORITY_WAIT: Duration = Duration::from_secs(10);
const RETRY_PAUSE: Duration = Duration::from_millis(20);
/// The time between two calls of a core. The writes that arrive meanwhile share the next.
const CALL_SPACING: Duration = Duration::from_millis(3);
/// Interval at which a core lets compaction go further.
const RESTRAINT_POLL: Duration = Duration::from_secs(2);

impl Regions {
    /// Returns the address of a region's journal.
    pub(crate) fn journal_of(&self, owner: RegionId) -> Result<Address> {
        let (catalog, topic) =
            (self.core.catalog.borrow(), millpond_metadata::catalog::regions::journal_name(owner));
        let stream = catalog.regions().map.streams.get(&topic).map(|it| it.id);
        Ok(Address {
            stream: stream.ok_or_else(|| unavailable("the region has no journal yet"))?,
            topic,
            number: 0,
        })
    }

    /// Makes a region cut its journal in this tenure.
    pub(crate) async fn request_cut(
        &self,
        region: RegionId,
        tenure: u32,
        majority: bool,
    ) -> Result<Cut> {
        let demand =
            Demand { tenure, version: self.core.catalog.borrow().regions().map.version, majority };
        let call = self.journal_of(region)?.call(PartitionCall::Cut(demand));
        self.call_region(region, call).await?.decode()
    }

    /// Waits until the regions that are not lost have applied all that this one has written as a
    /// home.
    pub(crate) async fn await_followers(&self) -> Result<()> {
        let (me, tenure) =
            (self.core.this_region().ok_or_else(unconfirmed)?, self.core.catalog.borrow().tenure());
        let end = self.request_cut(me, tenure, true).await?.end;
        let call = self.journal_of(me)?.call(PartitionCall::AwaitApplied { end, saved: true });
        let calls = self.live_regions().into_iter().map(|id| self.call_region(id, call.clone()));
        try_join_all(&self.core.rt, calls).await.map(drop)
    }

    /// Serves the writes of this core that wait for a majority. Never returns.
    pub(crate) async fn confirm_writes(&self) {
        loop {
            self.contacts.has_unconfirmed.notified().await;
            let mut by_tenure = BTreeMap::<u32, Vec<_>>::new();
            for (tenure, reply) in self.contacts.unconfirmed.take() {
                by_tenure.entry(tenure).or_default().push(reply);
            }
            for (tenure, replies) in by_tenure {
                let regions = self.clone();
                self.core.rt.spawn("confirm writes", SchedulingClass::Serve, async move {
                    let confirmed =
                        within(&regions.core.rt, MAJORITY_WAIT, regions.confirm(tenure)).await;
                    // A caller may have left.
                    replies
                        .into_iter()
                        .for_each(|it| _ = it.send(confirmed.clone().map_err(|_| unconfirmed())));
                });
            }
            self.core.rt.sleep(CALL_SPACING).await;
        }
    }

    async fn confirm(&self, tenure: u32) -> Result<()> {
        while let Some(me) =
            self.core.this_region().filter(|_| self.core.catalog.borrow().tenure() <= tenure)
        {
            if self.request_cut(me, tenure, true).await.is_ok() {
                return Ok(());
            }
            self.core.rt.sleep(RETRY_PAUSE).await;
        }
        Err(unconfirmed())
    }

    /// Lets compaction go as far as no failover and no other region needs. Never returns.
    pub(crate) async fn relax_restraints(&self) {
        let mut sample = None;
        loop {
            self.core.rt.sleep(RESTRAINT_POLL).await;
            let all =
                self.core.replicated_topics().into_iter().filter_map(|it| self.core.route(&it));
            let mut all = Vec::from_iter(all.flat_map(|it| {
                Vec::from_iter(it.partitions.iter().filter_map(|it| it.here.clone()))
            }));
            all.extend(
                self.contacts
                    .watched
                    .borrow()
                    .partitions
                    .iter()
                    .filter(|it| it.regional.role().is_none())
                    .cloned(),
            );
            let relaxed = within(&self.core.rt, MAJORITY_WAIT, async {
                self.release_active_tombstones(&all).await;
                let ends = self.confirm_ends(&all).await?;
                self.release_tombstones(ends, &mut sample).await
            });
            if let Err(failure) = relaxed.await {
                tracing::debug!(failure = failure.message, "compaction waits for other regions");
            }
            all.iter().for_each(|it| it.log.restrain(it.group, it.regional.restraint()));
        }
    }

    /// Returns the stable ends of partitions, once no failover voids them.
    async fn confirm_ends(&self, all: &[Rc<Partition>]) -> Result<Vec<(Rc<Partition>, Offset)>> {
        let me = self.core.this_region().ok_or_else(unconfirmed)?;
        let ends = Vec::from_iter(
            all.iter().filter_map(|it| Some((Rc::clone(it), it.state().ok()?.stable_offset))),
        );
        let has_grown = |(it, end): &(Rc<Partition>, Offset)| {
            compacts(it) && it.regional.unconfirmed().is_some_and(|known| known < *end)
        };
        if ends.iter().any(has_grown) {
            // Of two regions, neither fails over to the other and returns.
            let (tenure, majority) =
                (self.core.catalog.borrow().tenure(), self.other_regions().len() > 1);
            self.request_cut(me, tenure, majority).await?;
            ends.iter().for_each(|(it, end)| it.regional.set_confirmed(*end));
        }
        Ok(ends)
    }

    /// A region that misses a part of a journal copies the topics again, and needs their
    /// deletes. So those expire only when all regions have applied the journals beyond them.
    async fn release_tombstones(
        &self,
        mut ends: Vec<(Rc<Partition>, Offset)>,
        sample: &mut Option<Sample>,
    ) -> Result<()> {
        ends.retain(|(it, end)| {
            let has_home =
                compacts(it) && it.regional.role().is_some_and(|it| it.mode != Mode::Active);
            has_home && it.regional.restraint().unreceived < Some(*end)
        });
        if ends.is_empty() {
            return Ok(());
        }
        let mut journals = Vec::new();
        for region in self.other_regions().into_iter().chain(self.core.this_region()) {
            journals.push(self.progress_at(self.journal_of(region)?).await?);
        }
        let is_passed = |it: &mut Sample| {
            it.journals.iter().zip(&journals).all(|(then, now)| now.start >= then.end)
        };
        if let Some(Sample { ends, .. }) = sample.take_if(is_passed) {
            let is_complete = |(it, _): &&(Rc<Partition>, Offset)| {
                let (catalog, role) = (self.core.catalog.borrow(), it.regional.role());
                role.and_then(|role| {
                    Some(catalog.regions().map.streams.get(&role.topic)?.lacking.is_empty())
                }) == Some(true)
            };
            ends.iter().filter(is_complete).for_each(|(it, end)| it.regional.set_received(*end));
        }
        sample.get_or_insert(Sample { ends, journals });
        Ok(())
    }

    async fn release_active_tombstones(&self, all: &[Rc<Partition>]) {
        for shard in all {
            let role =
                shard.regional.role().filter(|it| it.is_collection && it.mode == Mode::Active);
            let is_behind = shard.regional.restraint().unreceived
                < shard.state().ok().map(|it| it.high_watermark);
            let Some(role) = role.filter(|_| is_behind) else { continue };
            let address =
                Address { topic: role.topic.clone(), stream: role.stream, number: role.number };
            if let Ok(progress) = self.progress_at(address).await
                && shard.regional.has_role(&role)
            {
                shard.regional.set_received(progress.received);
            }
        }
    }

    /// Returns the progress of a partition of this region.
    pub(crate) async fn progress_at(&self, address: Address) -> Result<Progress> {
        self.call_here(address.call(PartitionCall::Progress)).await?.decode()
    }
}

fn compacts(partition: &Partition) -> bool {
    partition.log.config(partition.group).is_some_and(|it| it.compact || it.is_collection())
}

/// The ends of partitions, and the progress of all journals just afterwards.
struct Sample {
    ends: Vec<(Rc<Partition>, Offset)>,
    journals: Vec<Progress>,
}

/// Returns the failure of a write that has committed here, and may yet become a conflict.
pub(crate) fn unconfirmed() -> Failure {
    let message = "a majority of the regions has not confirmed the write";
    Failure::new(Code::MaybeDone, message, "see `millpond region status`").retry_after(100)
}
