//! Divides a write among the shards of a collection.
//!
//! Statements that have one shard each are sent in *rounds*: an unordered round goes to several
//! shards at once, an ordered one ends where the shard changes. A statement that concerns several
//! shards is a round of its own.
//!
//! A statement has the same id in all attempts, also after a handover: see [`StatementIds`].

use super::{
    Writes,
    route::{Route, Selector, Spread, parse_key},
    statement_ids::StatementIds,
};
use crate::{
    address::{Address, Routed},
    collection::shard_key_of,
    concurrent::try_join_all,
    error::{DocumentError, Result},
    retry::Retries,
    target::Target,
};
use millpond_metadata::catalog::Keys;
use millpond_query::{Code, KeyRange};
use millpond_runtime::Rt;
use millpond_shard::{
    Action, Ballot, CommitTime, Malformed, Modify, Offer, Outcome, Statement, Step, Write, Written,
};
use std::{collections::BTreeMap, mem};

impl Writes<'_> {
    /// Executes a write on a collection that has a shard key, or has had a handover. Returns `None` if
    /// it was dropped or renamed before the write had any effect.
    pub(super) async fn distribute(self, target: Target, write: &Write) -> Result<Option<Written>> {
        if let Some(written) = self.insert_in_transaction(&target, write).await? {
            return Ok(Some(written));
        }
        self.send_rounds(target, write).await
    }

    pub(super) async fn send_rounds(
        self,
        target: Target,
        write: &Write,
    ) -> Result<Option<Written>> {
        let (router, now_ms) = (self.router, self.cluster().record_ms());
        let mut context =
            router.evaluator().context(write, now_ms, router.cluster().cluster_time()).await?;
        if write.has_text() {
            context = context
                .with_search_indexes(Some(self.indexes().search_indexes(Some(&target)).await?));
        }
        let mut rounds = Rounds {
            docs: self,
            target,
            selector: Selector { router, write, context },
            write,
            template: Write { statements: Vec::new(), now_ms: Some(now_ms), ..write.clone() },
            ids: StatementIds::new(write),
            round: BTreeMap::new(),
            outcomes: vec![None; write.statements.len()],
            has_failed: false,
            time: CommitTime::default(),
            was_served: false,
        };
        match self.until_deadline(rounds.run()).await {
            Ok(Some(())) => {
                let outcomes = rounds.outcomes.into_iter().flatten().collect();
                Ok(Some(Written { outcomes, time: rounds.time, ..Written::default() }))
            }
            Ok(None) if !rounds.was_served => Ok(None),
            Ok(None) => Err(DocumentError::collection_gone()),
            // Requests to other shards may have been cancelled on their way.
            Err(error) => Err(error.or_applied(rounds.was_served || write.statements.len() > 1)),
        }
    }
}

/// Why a pass over the statements has ended early.
enum Halt {
    /// The collection was dropped or renamed.
    Gone,
    /// A shard has handed its keys over, so the statements without an outcome need new routes.
    Moved,
    Failed(DocumentError),
}

impl<E: Into<DocumentError>> From<E> for Halt {
    fn from(error: E) -> Self {
        Self::Failed(error.into())
    }
}

/// The statements of a round for one shard, with their positions in the write.
struct Part {
    to: Address,
    positions: Vec<usize>,
    statements: Vec<Statement>,
}

/// A write in progress.
struct Rounds<'a> {
    docs: Writes<'a>,
    target: Target,
    selector: Selector<'a>,
    write: &'a Write,
    /// The write without its statements.
    template: Write,
    ids: StatementIds<'a>,
    /// The next round, by the numbers of the shards.
    round: BTreeMap<u32, Part>,
    /// The result of each statement that was executed.
    outcomes: Vec<Option<Outcome>>,
    has_failed: bool,
    time: CommitTime,
    /// Whether a shard may have executed a statement.
    was_served: bool,
}

impl Rounds<'_> {
    /// Returns `None` if the collection is gone.
    async fn run(&mut self) -> Result<Option<()>> {
        let mut retries = Retries::default();
        loop {
            match self.pass().await {
                Ok(()) => return Ok(Some(())),
                Err(Halt::Gone) => return Ok(None),
                Err(Halt::Failed(error)) => return Err(error),
                // The shard may have lost the response to an earlier attempt.
                Err(Halt::Moved) => self.was_served |= self.write.retry_id.is_some(),
            }
            let (router, former) = (self.docs.router, self.target.collection.shards.changed_at());
            self.target = router.with_current_shards(&self.target);
            if self.target.collection.shards.changed_at() == former {
                let why = "the shards of the collection are changing".into();
                retries
                    .pause(router, DocumentError::Unavailable { why, maybe_applied: false })
                    .await?;
            }
        }
    }

    /// Executes the statements that have no outcome.
    async fn pass(&mut self) -> Result<(), Halt> {
        let witnesses = self.docs.witnesses(&self.target, self.write.retry_id).await?;
        let key = parse_key(shard_key_of(&self.target.collection))?;
        for position in 0..self.write.statements.len() {
            if self.outcomes[position].is_some() {
                continue;
            }
            self.docs.router.rt.yield_if_needed().await;
            let selection = self.selector.select(&self.target, &key, position).await;
            let partition = selection.as_ref().ok().and_then(|it| it.only_partition(&self.target));
            let id = self.ids.assign(position, partition);
            let sealed = self.selector.sealed_for(&self.target, &witnesses, (position, id)).await?;
            let route = selection.map(|it| it.route(&self.target, sealed));
            let joins = matches!(&route, Ok(Route::One(to, _))
                if !self.write.ordered || self.round.contains_key(&to.shard.number));
            if !joins {
                self.send_round().await?;
            }
            if self.write.ordered && self.has_failed {
                break;
            }
            let outcome = match route {
                Ok(Route::One(to, statement)) => {
                    let new = || Part { to, positions: Vec::new(), statements: Vec::new() };
                    let part = self.round.entry(to.shard.number).or_insert_with(new);
                    part.positions.push(position);
                    part.statements.push(statement);
                    continue;
                }
                Ok(Route::Each(spread)) => self.change_all(position, spread).await?,
                Ok(Route::Best(spread)) => self.change_best(position, spread).await?,
                // A retry might not fail, and would then give the later statements other ids.
                Err(error) if error.code == Code::INTERNAL_ERROR => return Err(error.into()),
                Err(error) => Outcome { error: Some(error.into()), ..Outcome::default() },
            };
            self.set_outcome(position, outcome);
        }
        self.send_round().await
    }

    fn set_outcome(&mut self, position: usize, outcome: Outcome) {
        self.has_failed |= outcome.error.is_some();
        self.outcomes[position] = Some(outcome);
    }

    /// Returns the request for some statements of the write.
    fn request(&self, positions: &[usize], statements: Vec<Statement>) -> Write {
        let ids = self.ids.of(positions);
        let first_statement = ids.first().copied().unwrap_or_default();
        let has_gaps = !ids.is_sorted_by(|id, next| id.saturating_add(1) == *next);
        let statement_ids = if has_gaps { ids } else { Vec::new() };
        Write { statements, first_statement, statement_ids, ..self.template.clone() }
    }

    /// Sends the requests of a round concurrently.
    async fn send_round(&mut self) -> Result<(), Halt> {
        let round = mem::take(&mut self.round);
        let send = async |Part { to, positions, statements }| -> Result<_> {
            let routed =
                self.docs.shards().at_range(to, &self.request(&positions, statements)).await?;
            Ok((positions, routed))
        };
        let mut halt = None;
        for (positions, routed) in
            try_join_all(&self.docs.router.rt, round.into_values().map(send)).await?
        {
            match routed {
                Routed::Reply(written) => {
                    let outcomes = self.accept(written);
                    positions
                        .into_iter()
                        .zip(outcomes)
                        .for_each(|(at, it)| self.set_outcome(at, it));
                }
                Routed::Gone => halt = Some(Halt::Gone),
                Routed::Moved => halt = halt.or(Some(Halt::Moved)),
            }
        }
        halt.map_or(Ok(()), Err)
    }

    /// Notes the reply of a shard, and returns its outcomes.
    fn accept(&mut self, written: Written) -> Vec<Outcome> {
        self.time = self.time.max(written.time);
        self.was_served |= written.outcomes.iter().any(|outcome| outcome.offer.is_none());
        written.outcomes
    }

    /// Sends a statement to each of some shards. Returns the outcome of each; `None` if it has handed
    /// its keys over.
    async fn send_each(
        &mut self,
        position: usize,
        requests: Vec<(Address, Modify)>,
    ) -> Result<Vec<Option<Outcome>>, Halt> {
        let send = async |(to, modify): (Address, Modify)| {
            let is_many = modify.multi;
            let request = self.request(&[position], vec![modify.into()]);
            self.docs.shards().at_range(to, &request).await.map_err(|it| it.or_applied(is_many))
        };
        let (mut outcomes, mut is_gone) = (Vec::new(), false);
        for routed in try_join_all(&self.docs.router.rt, requests.into_iter().map(send)).await? {
            is_gone |= matches!(routed, Routed::Gone);
            outcomes.push(match routed {
                Routed::Reply(written) => {
                    Some(self.accept(written).pop().ok_or(Malformed("list of outcomes"))?)
                }
                Routed::Gone | Routed::Moved => None,
            });
        }
        if is_gone { Err(Halt::Gone) } else { Ok(outcomes) }
    }

    async fn send_one(
        &mut self,
        position: usize,
        to: Address,
        modify: Modify,
    ) -> Result<Outcome, Halt> {
        self.send_each(position, vec![(to, modify)]).await?.pop().flatten().ok_or(Halt::Moved)
    }

    /// Executes a statement once for each key of its shards, whichever shard has that by then. Without a
    /// shard key they take turns, so that it meets the documents and ends as in a whole collection.
    async fn change_all(&mut self, position: usize, spread: Spread) -> Result<Outcome, Halt> {
        let (update, mut sum) = (without_upsert(&spread.modify), Outcome::default());
        let keys_of = |to: &Address| self.target.collection.shards.keys_of(to.shard.number);
        let mut left = Vec::from_iter(spread.shards.iter().map(|to| (*to, keys_of(to), false)));
        let at_once = if update.shard_key.is_none() { 1 } else { usize::MAX };
        while !left.is_empty() && sum.error.is_none() {
            let request = |(to, Keys { start, end }, is_part): &(Address, Keys, bool)| {
                let within = is_part.then(|| KeyRange { start: start.to_vec(), end: end.to_vec() });
                (*to, Modify { within, ..update.clone() })
            };
            let sent = Vec::from_iter(left.drain(..at_once.min(left.len())));
            let outcomes = self.send_each(position, sent.iter().map(request).collect()).await?;
            let (current, mut moved) =
                (self.docs.router.with_current_shards(&self.target), Vec::new());
            for ((_, keys, _), outcome) in sent.into_iter().zip(outcomes) {
                let Some(Outcome { count, modified, error, .. }) = outcome else {
                    let owners = current.collection.shards.owners_of(&keys.start, &keys.end);
                    let address = |number| Address::of_owner(current.topic_id, number);
                    moved
                        .extend(owners.map(|it| (address(it.number), it.keys.within(&keys), true)));
                    continue;
                };
                (sum.count, sum.modified) = (sum.count + count, sum.modified + modified);
                sum.error = sum.error.or(error);
            }
            if !moved.is_empty()
                && current.collection.shard_key() != self.target.collection.shard_key()
            {
                let why =
                    "the collection got another shard key while the statement was running".into();
                let partly = DocumentError::Unavailable { why, maybe_applied: true };
                return Err(if sum.count == 0 { Halt::Moved } else { partly.into() });
            }
            left.splice(..0, moved);
        }
        match spread.home.filter(|_| sum.count == 0 && sum.error.is_none()) {
            Some(home) => self.send_one(position, home, spread.modify).await,
            None => Ok(sum),
        }
    }

    /// Probes the shards, and executes the statement at the one with the best match. Starts again
    /// if another write has taken that match. [`millpond_shard::ballot`] explains retries.
    async fn change_best(&mut self, position: usize, mut spread: Spread) -> Result<Outcome, Halt> {
        if let (None, Some(hint)) = (&spread.modify.sort, &spread.modify.hint) {
            spread.modify.sort = self.docs.indexes().order_of(&self.target, hint).await?;
        }
        let (router, mut retries) = (self.docs.router, Retries::default());
        let (update, mut outbid_at) = (without_upsert(&spread.modify), CommitTime::default());
        let mut may_repeat_upsert = self.docs.caller.transaction.is_none();
        loop {
            let time = router.cluster().cluster_time().max(outbid_at).next();
            router.cluster().observe_cluster_time(time);
            let ballot = Ballot { time, random: router.rt.rand() };
            let probe = Modify { step: Some(Step::Probe(ballot)), ..update.clone() };
            let probes = spread.shards.iter().map(|to| (*to, probe.clone())).collect();
            let offers = Option::<Vec<_>>::from_iter(self.send_each(position, probes).await?);
            let probed = spread.shards.iter().copied().zip(offers.ok_or(Halt::Moved)?);
            let execution = match (choose(probed), spread.home) {
                (Choice::Finished(outcome), _) => return Ok(outcome),
                (Choice::Nothing, None) => return Ok(Outcome::default()),
                // The shard makes sure that equal upserts insert only once.
                (Choice::Nothing, Some(home)) => Some((home, &spread.modify, None, false)),
                (Choice::Shard { shard, rank_max, is_passed }, _) => {
                    Some((shard, &update, rank_max, is_passed))
                }
                (Choice::Outbid(time), _) => {
                    outbid_at = time;
                    None
                }
            };
            if let Some((to, modify, rank_max, is_passed)) = execution {
                let step = Some(Step::Execute { ballot, rank_max });
                let outcome =
                    self.send_one(position, to, Modify { step, ..modify.clone() }).await?;
                let is_duplicate =
                    outcome.error.as_ref().is_some_and(|it| it.code == Code::DUPLICATE_KEY);
                match outcome.offer.as_deref() {
                    Some(Offer::Outbid(time)) => outbid_at = *time,
                    // Another shard may have got a match since its probe.
                    _ if is_duplicate && *modify != update && mem::take(&mut may_repeat_upsert) => {
                    }
                    _ if outcome.count > 0 || outcome.error.is_some() || is_passed => {
                        return Ok(outcome);
                    }
                    _ => {}
                }
            }
            let why = "other writes keep taking the documents that the statement matches".into();
            retries.pause(router, DocumentError::Unavailable { why, maybe_applied: false }).await?;
        }
    }
}

fn without_upsert(modify: &Modify) -> Modify {
    let mut modify = modify.clone();
    if let Action::Update { upsert, .. } = &mut modify.action {
        *upsert = false;
    }
    modify
}

/// What follows from the probes of a statement.
enum Choice {
    /// An earlier attempt has executed it, or it fails.
    Finished(Outcome),
    Nothing,
    Outbid(CommitTime),
    /// `rank_max` is the rank of the best match at any other shard.
    Shard {
        shard: Address,
        rank_max: Option<bytes::Bytes>,
        is_passed: bool,
    },
}

fn choose(probed: impl Iterator<Item = (Address, Outcome)>) -> Choice {
    let (mut matches, mut outbid_at, mut failed, mut was_passed) = (Vec::new(), None, None, false);
    for (shard, mut outcome) in probed {
        match outcome.offer.take().map(|offer| *offer) {
            _ if outcome.count > 0 => return Choice::Finished(outcome),
            _ if outcome.error.is_some() => failed = failed.or(Some(outcome)),
            Some(Offer::Outbid(time)) => outbid_at = outbid_at.max(Some(time)),
            Some(Offer::Match { rank, key, is_passed }) => {
                was_passed |= is_passed;
                matches.push((rank, key, shard, is_passed));
            }
            Some(Offer::Passed) => was_passed = true,
            Some(Offer::Nothing) | None => {}
        }
    }
    // Once an attempt has gone beyond the statement at any shard, no other may change a document.
    matches.retain(|(.., is_passed)| *is_passed == was_passed);
    matches.sort_by(|a, b| (&a.0, &a.1).cmp(&(&b.0, &b.1)));
    let mut matches = matches.into_iter();
    match (failed, outbid_at, matches.next()) {
        (Some(outcome), ..) => Choice::Finished(outcome),
        (_, Some(time), _) => Choice::Outbid(time),
        (_, _, Some((.., shard, is_passed))) => {
            Choice::Shard { shard, rank_max: matches.next().map(|(rank, ..)| rank), is_passed }
        }
        (None, None, None) if was_passed => Choice::Finished(Outcome::default()),
        (None, None, None) => Choice::Nothing,
    }
}
