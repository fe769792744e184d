//! Divides a write among the shards of a sharded collection.
//!
//! Statements that have one shard each are sent in *rounds*: an unordered round goes to several
//! shards at once, an ordered one ends where the shard changes. A statement that concerns several
//! shards is a round of its own.
//!
//! A statement has the same id in all attempts, also after a split: see [`StatementIds`].

use super::{Writes, statement_ids::StatementIds};
use crate::{
    address::{Address, Routed},
    concurrent::try_join_all,
    error::{DocumentError, Result},
    retry::Retries,
    target::Target,
};
use millpond_bson::{Document, DocumentBuilder, ObjectId};
use millpond_metadata::catalog::ShardMap;
use millpond_query::{Code, Context, Error as QueryError};
use millpond_runtime::Rt;
use millpond_shard::{
    Ballot, CommitTime, Malformed, Modify, Offer, Outcome, Statement, Step, Wire, Write, Written,
    key::{ShardKey, id_for},
};
use std::{collections::BTreeMap, mem};

/// A statement with the shards that execute it.
enum Route {
    One(Address, Statement),
    /// Each of the shards changes all its matches.
    Each(Vec<Address>, Modify),
    /// One of the shards changes one match.
    Best(Vec<Address>, Modify),
}

impl Route {
    /// Returns the only shard that the statement would have if none had been split.
    fn only_origin(&self, map: &ShardMap) -> Option<u32> {
        match self {
            Self::One(to, _) => Some(to.origin(map)),
            Self::Each(shards, _) | Self::Best(shards, _) => {
                let first = shards.first()?.origin(map);
                shards.iter().all(|to| to.origin(map) == first).then_some(first)
            }
        }
    }
}

impl Writes<'_> {
    /// Executes a write on a collection with the shard key `pattern`. Returns `None` if the
    /// collection was dropped or renamed before the write had any effect.
    pub(super) async fn distribute(
        self,
        target: Target,
        pattern: Document,
        write: &Write,
    ) -> Result<Option<Written>> {
        let (router, key) = (self.router, ShardKey::parse(&pattern)?);
        let mut context = router
            .evaluator()
            .context(write, router.cluster().record_ms(), router.cluster().cluster_time())
            .await?;
        if write.has_text() {
            context = context
                .with_search_indexes(Some(self.indexes().search_indexes(Some(&target)).await?));
        }
        let mut rounds = Rounds {
            docs: self,
            target,
            key,
            pattern,
            write,
            template: Write { statements: Vec::new(), ..write.clone() },
            context,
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
    /// A shard was split, so the statements without an outcome need new routes.
    Split,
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
    key: ShardKey,
    pattern: Document,
    write: &'a Write,
    /// The write without its statements.
    template: Write,
    context: Context,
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
        loop {
            match self.pass().await {
                Ok(()) => return Ok(Some(())),
                Err(Halt::Gone) => return Ok(None),
                Err(Halt::Failed(error)) => return Err(error),
                // The shard may have lost the response to an earlier attempt.
                Err(Halt::Split) => self.was_served |= self.write.retry_id.is_some(),
            }
            let catalog = self.docs.router.catalog.borrow();
            let Some(current) = catalog.topic_by_id(self.target.topic_id).and_then(Target::of)
            else {
                return Ok(None);
            };
            self.target = current;
        }
    }

    /// Executes the statements that have no outcome.
    async fn pass(&mut self) -> Result<(), Halt> {
        for (position, statement) in self.write.statements.iter().enumerate() {
            if self.outcomes[position].is_some() {
                continue;
            }
            self.docs.router.rt.yield_if_needed().await;
            let route = self.route(position, statement).await;
            let map = self.target.collection.shard_map();
            self.ids.assign(position, route.as_ref().ok().and_then(|it| it.only_origin(map)));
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
                Ok(Route::Each(shards, modify)) => {
                    self.change_all(shards, position, &modify).await?
                }
                Ok(Route::Best(shards, modify)) => {
                    self.change_best(&shards, position, modify).await?
                }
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

    async fn route(&self, position: usize, statement: &Statement) -> Result<Route, QueryError> {
        let (target, key) = (&self.target, &self.key);
        let modify = match statement {
            Statement::Insert(document) => {
                let document = self.with_id(document, position)?;
                let to = target.owner_of(key.hash_of(&document)?);
                return Ok(Route::One(to, Statement::Insert(document)));
            }
            Statement::Modify(modify) => modify,
        };
        let plan = self.docs.router.evaluator().plan(modify, self.write, &self.context).await?;
        let shards = if plan.upsert {
            vec![target.owner_of(key.hash_of_upsert(plan.filter(), plan.context())?)]
        } else {
            target.shards_for(key, plan.filter(), plan.context())
        };
        let modify = Modify { shard_key: Some(self.pattern.clone()), ..Modify::clone(modify) };
        Ok(match shards[..] {
            [to] => Route::One(to, modify.into()),
            _ if modify.multi => Route::Each(shards, modify),
            _ => Route::Best(shards, modify),
        })
    }

    /// Adds a missing `_id` if the shard depends on it.
    fn with_id(&self, document: &Document, position: usize) -> Result<Document, QueryError> {
        if !self.key.hashes_id() || document.contains_key("_id") {
            return Ok(document.clone());
        }
        let router = self.docs.router;
        let (seconds, random) = ((router.cluster().record_ms() / 1000) as u32, router.rt.rand());
        let id = match self.write.retry_id {
            None => Some(ObjectId::new(seconds, random)),
            Some(transaction) => {
                let statement =
                    [transaction.encode(), self.write.id_at(position).encode()].concat();
                let range_of = |hash| {
                    let keys = self.target.collection.shard_map().owner_of(hash).keys;
                    keys.first..=keys.last
                };
                id_for(&statement, range_of, seconds, random)
            }
        };
        let id = id.ok_or_else(|| QueryError::new(Code::INTERNAL_ERROR, "no _id was found"))?;
        let mut whole = DocumentBuilder::with_capacity(document.byte_len() + 32);
        whole.append("_id", id).append_all(document);
        Ok(whole.finish())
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
                Routed::Split(_) => halt = halt.or(Some(Halt::Split)),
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

    /// Sends one statement to several shards, and returns the outcome of each.
    async fn broadcast(
        &mut self,
        shards: Vec<Address>,
        position: usize,
        modify: &Modify,
    ) -> Result<Vec<(Address, Outcome)>, Halt> {
        let request = self.request(&[position], vec![modify.clone().into()]);
        let replies = self
            .docs
            .shards()
            .at_parts(shards, &request)
            .await
            .map_err(|error| error.or_applied(modify.multi))?;
        let only = |(from, written)| {
            Ok((from, self.accept(written).pop().ok_or(Malformed("list of outcomes"))?))
        };
        let outcomes = replies.all.into_iter().map(only).collect();
        if replies.is_gone { Err(Halt::Gone) } else { outcomes }
    }

    async fn change_all(
        &mut self,
        shards: Vec<Address>,
        position: usize,
        modify: &Modify,
    ) -> Result<Outcome, Halt> {
        let add = |sum: Outcome, (_, next): (Address, Outcome)| Outcome {
            count: sum.count + next.count,
            modified: sum.modified + next.modified,
            error: sum.error.or(next.error),
            ..sum
        };
        Ok(self
            .broadcast(shards, position, modify)
            .await?
            .into_iter()
            .fold(Outcome::default(), add))
    }

    /// Probes the shards, and executes the statement at the one with the best match. Starts again
    /// if another write has taken that match. [`millpond_shard::ballot`] explains retries.
    async fn change_best(
        &mut self,
        shards: &[Address],
        position: usize,
        mut modify: Modify,
    ) -> Result<Outcome, Halt> {
        let (router, mut retries) = (self.docs.router, Retries::default());
        let mut outbid_at = CommitTime::default();
        loop {
            let time = router.cluster().cluster_time().max(outbid_at).next();
            router.cluster().observe_cluster_time(time);
            let ballot = Ballot { time, random: router.rt.rand() };
            modify.step = Some(Step::Probe(ballot));
            match choose(self.broadcast(shards.to_vec(), position, &modify).await?) {
                Choice::Finished(outcome) => return Ok(outcome),
                Choice::Outbid(time) => outbid_at = time,
                Choice::Shard { shard, rank_max, is_passed } => {
                    modify.step = Some(Step::Execute { ballot, rank_max });
                    let request = self.request(&[position], vec![modify.clone().into()]);
                    let outcome = match self.docs.shards().at_range(shard, &request).await? {
                        Routed::Reply(written) => {
                            self.accept(written).pop().ok_or(Malformed("list of outcomes"))?
                        }
                        Routed::Gone => return Err(Halt::Gone),
                        Routed::Split(_) => return Err(Halt::Split),
                    };
                    match outcome.offer.as_deref() {
                        Some(Offer::Outbid(time)) => outbid_at = *time,
                        _ if outcome.count > 0 || outcome.error.is_some() || is_passed => {
                            return Ok(outcome);
                        }
                        _ => {}
                    }
                }
            }
            let why = "other writes keep taking the documents that the statement matches".into();
            retries.pause(router, DocumentError::Unavailable { why, maybe_applied: false }).await?;
        }
    }
}

/// What follows from the probes of a statement.
enum Choice {
    /// An earlier attempt has executed it, or it fails, or nothing matches.
    Finished(Outcome),
    Outbid(CommitTime),
    /// `rank_max` is the rank of the best match at any other shard.
    Shard {
        shard: Address,
        rank_max: Option<bytes::Bytes>,
        is_passed: bool,
    },
}

fn choose(probed: Vec<(Address, Outcome)>) -> Choice {
    let (mut matches, mut outbid_at, mut failed) = (Vec::new(), None, None);
    for (shard, mut outcome) in probed {
        match outcome.offer.take().map(|offer| *offer) {
            _ if outcome.count > 0 => return Choice::Finished(outcome),
            _ if outcome.error.is_some() => failed = failed.or(Some(outcome)),
            Some(Offer::Outbid(time)) => outbid_at = outbid_at.max(Some(time)),
            Some(Offer::Match { rank, key, is_passed }) => {
                matches.push((rank, key, shard, is_passed))
            }
            Some(Offer::Nothing) | None => {}
        }
    }
    matches.sort_by(|a, b| (&a.0, &a.1).cmp(&(&b.0, &b.1)));
    let mut matches = matches.into_iter();
    match (failed, outbid_at, matches.next()) {
        (Some(outcome), ..) => Choice::Finished(outcome),
        (_, Some(time), _) => Choice::Outbid(time),
        (_, _, Some((.., shard, is_passed))) => {
            Choice::Shard { shard, rank_max: matches.next().map(|(rank, ..)| rank), is_passed }
        }
        (None, None, None) => Choice::Finished(Outcome::default()),
    }
}
