//! Proposes the next version of the region map: the proposer of Paxos. Any core can be one.

use crate::{
    Regions,
    messages::{Call, Reply, Result, caller, refused, unavailable},
};
use bytes::Bytes;
use millpond_metadata::catalog::regions::{
    self, Ballot, Edit, RegionId, RegionMap, Regions as VoterState, Step, Vote,
};
use millpond_router::concurrent::run_until_true;
use millpond_runtime::{Rt, SchedulingClass, rt::timeout};
use std::{cell::RefCell, time::Duration};

/// How long the regions may take to respond to one message.
const ROUND_TIMEOUT: Duration = Duration::from_secs(2);
/// How long attempts continue.
const PATIENCE: Duration = Duration::from_secs(15);
/// The longest pause after a failed attempt. It is random, so that two proposers part.
const PAUSE_MS_MAX: u64 = 200;

impl Regions {
    /// Makes the regions agree on edits, and waits until this node has the result.
    ///
    /// The votes of `absent` regions are not counted. That is safe only if they never run again.
    pub(crate) async fn agree(&self, edits: &[Edit], absent: &[RegionId]) -> Result<()> {
        let (began, mut round) = (self.core.rt.mono(), 0);
        loop {
            match Box::pin(self.attempt(edits, absent, &mut round)).await {
                Ok(true) => return Ok(()),
                Err(failure) if failure.retry_after_ms == 0 => return Err(failure),
                unsettled if Duration::from_nanos(self.core.rt.mono() - began) > PATIENCE => {
                    return Err(unsettled
                        .err()
                        .unwrap_or(unavailable("the regions keep changing")));
                }
                Ok(false) => {}
                Err(_) => {
                    self.core
                        .rt
                        .sleep(Duration::from_millis(self.core.rt.rand() % PAUSE_MS_MAX))
                        .await
                }
            }
        }
    }

    /// Tries to decide one version. Returns false if it was another proposer's.
    async fn attempt(&self, edits: &[Edit], absent: &[RegionId], round: &mut u64) -> Result<bool> {
        self.core.documents(&caller()).metadata().catch_up().await.map_err(unavailable)?;
        self.core.this_region().ok_or_else(|| refused("this cluster is not a region"))?;
        let VoterState { map: base, promised, .. } = self.core.catalog.borrow().regions().clone();
        *round = promised.round.max(*round).saturating_add(1);
        let ballot = Ballot { round: *round, random: self.core.rt.rand() };
        let voters = Vec::from_iter(base.regions.keys().copied().filter(|id| !absent.contains(id)));
        let vote = |step| Vote { base: base.clone(), step };

        let has_promised = |state: &VoterState| state.promised == ballot;
        let promises = self.poll(&voters, vote(Step::Prepare(ballot)), has_promised, round).await?;
        let Some(promises) = promises else { return Ok(false) };
        let earlier = promises.into_iter().filter_map(|it| it.accepted).max_by_key(|it| it.0);
        let is_own = earlier.is_none();
        let proposal = match earlier {
            Some((_, proposal)) => Some(proposal),
            None => base.edited(edits).map_err(refused)?,
        };
        let Some(next) = proposal else { return Ok(true) };

        let has_accepted =
            |state: &VoterState| state.accepted.as_ref().is_some_and(|it| it.0 == ballot);
        let accept = vote(Step::Accept(ballot, next.clone()));
        if self.poll(&voters, accept, has_accepted, round).await?.is_none() {
            return Ok(false);
        }
        self.announce(self.other_regions(), Vote { base: next.clone(), step: Step::Learn });
        self.learn(next).await.map(|()| is_own)
    }

    /// Sends a vote to all voters, and returns the states of a majority that `agrees`. Returns `None`
    /// after learning that the version is decided. Raises `round` to the highest that was promised.
    async fn poll(
        &self,
        voters: &[RegionId],
        vote: Vote,
        agrees: impl Fn(&VoterState) -> bool,
        round: &mut u64,
    ) -> Result<Option<Vec<VoterState>>> {
        let (states, encoded) = (RefCell::new(Vec::new()), regions::encode(&vote));
        let is_later = |it: &VoterState| it.map.version > vote.base.version;
        let has_majority =
            |all: &[VoterState]| 2 * all.iter().filter(|it| agrees(it)).count() > voters.len();
        let ask = async |voter: &RegionId| {
            let state =
                self.call_region(*voter, Call::Vote(encoded.clone())).await.and_then(state_of);
            let mut states = states.borrow_mut();
            states.extend(state.ok().filter(|it| it.map.id == vote.base.id));
            has_majority(&states) || states.iter().any(is_later)
        };
        // The states show the outcome, also after a timeout.
        let _ = timeout(
            &self.core.rt,
            ROUND_TIMEOUT,
            run_until_true(&self.core.rt, voters.iter().map(ask)),
        )
        .await;
        let mut states = states.take();
        *round = states.iter().map(|it| it.promised.round).fold(*round, u64::max);
        if let Some(later) = states.iter().find(|it| is_later(it)) {
            return self.learn(later.map.clone()).await.map(|()| None);
        } else if !has_majority(&states) {
            return Err(unavailable("no majority of the regions has agreed"));
        }
        states.retain(agrees);
        Ok(Some(states))
    }

    /// Commits a decided map to this cluster's catalog, and waits until this node has applied it.
    pub(crate) async fn learn(&self, base: RegionMap) -> Result<()> {
        self.call_here(Call::Vote(regions::encode(&Vote { base, step: Step::Learn }))).await?;
        self.core.documents(&caller()).metadata().catch_up().await.map_err(unavailable)
    }

    /// Sends a vote to regions without waiting. Heartbeats repeat a map that does not arrive.
    pub(crate) fn announce(&self, to: impl IntoIterator<Item = RegionId>, vote: Vote) {
        let encoded = regions::encode(&vote);
        for region in to {
            let (regions, call) = (self.clone(), Call::Vote(encoded.clone()));
            self.core.rt.spawn("announce the region map", SchedulingClass::Serve, async move {
                let _ = timeout(
                    &regions.core.rt,
                    ROUND_TIMEOUT,
                    Box::pin(regions.call_region(region, call)),
                )
                .await;
            });
        }
    }
}

fn state_of(reply: Reply) -> Result<VoterState> {
    regions::decode(&reply.decode::<Bytes>()?).map_err(unavailable)
}
