//! Divides a write among the shards of a sharded collection.
//!
//! Statements that have one shard each are sent in *rounds*: an unordered round goes to several
//! shards at once, an ordered one ends where the shard changes. A statement that concerns several
//! shards is a round of its own.
//!
//! Each shard numbers its statements of a round from the id of the round's first statement. A retry
//! is divided in the same way, so at each shard a statement has the same id in all attempts, and
//! the ids increase in the order of execution.

use super::{Documents, concurrent::try_join_all, resolve::Target, retry::Retries};
use crate::error::{DocumentError, Result};
use millpond_bson::{Document, DocumentBuilder, ObjectId};
use millpond_query::{Code, Context, Error as QueryError};
use millpond_runtime::Rt;
use millpond_shard::{
    Ballot, CommitTime, Modify, Offer, Operation, Outcome, Response, Statement, Step, Wire, Write,
    Written,
    key::{ShardKey, id_for},
};
use std::{collections::BTreeMap, mem};

/// A statement with the shards that execute it.
enum Route {
    One(u32, Statement),
    /// Each of the shards changes all its matches.
    Each(Vec<u32>, Modify),
    /// One of the shards changes one match.
    Best(Vec<u32>, Modify),
}

impl Documents<'_> {
    /// Executes a write on a collection with the shard key `pattern`. Returns `None` if the
    /// collection was dropped or renamed before the write had any effect.
    pub(super) async fn distribute(
        self,
        target: &Target,
        pattern: Document,
        write: &Write,
    ) -> Result<Option<Written>> {
        let (router, key) = (self.router, ShardKey::parse(&pattern)?);
        let mut context = router
            .evaluator()
            .context(write, router.cluster().record_ms(), router.cluster().cluster_time())
            .await?;
        if write.has_text() {
            context = context.with_search_indexes(Some(self.search_indexes(Some(target)).await?));
        }
        let mut rounds = Rounds {
            docs: self,
            target,
            key,
            pattern,
            write,
            template: Write { statements: Vec::new(), ..write.clone() },
            context,
            round: BTreeMap::new(),
            written: Written::default(),
            was_served: false,
        };
        match self.until_deadline(rounds.run()).await {
            Ok(Some(())) => Ok(Some(rounds.written)),
            Ok(None) if !rounds.was_served => Ok(None),
            Ok(None) => Err(DocumentError::collection_gone()),
            // Requests to other shards may have been cancelled on their way.
            Err(error) => Err(error.or_applied(rounds.was_served || write.statements.len() > 1)),
        }
    }
}

/// A write in progress. Its methods return `None` once the collection is gone.
struct Rounds<'a> {
    docs: Documents<'a>,
    target: &'a Target,
    key: ShardKey,
    pattern: Document,
    write: &'a Write,
    /// The write without its statements.
    template: Write,
    context: Context,
    /// For each shard, its statements of the next round with their positions in the write.
    round: BTreeMap<u32, (Vec<usize>, Vec<Statement>)>,
    /// The results of the earlier rounds.
    written: Written,
    /// Whether a shard has executed a statement.
    was_served: bool,
}

impl Rounds<'_> {
    async fn run(&mut self) -> Result<Option<()>> {
        for (position, statement) in self.write.statements.iter().enumerate() {
            self.docs.router.rt.yield_if_needed().await;
            let route = self.route(position, statement).await;
            let joins = matches!(&route, Ok(Route::One(shard, _))
                if !self.write.ordered || self.round.contains_key(shard));
            if !joins && self.send_round().await?.is_none() {
                return Ok(None);
            }
            let has_failed = self.written.outcomes.last().is_some_and(|last| last.error.is_some());
            if self.write.ordered && has_failed {
                break;
            }
            let outcome = match route {
                Ok(Route::One(shard, statement)) => {
                    let (positions, statements) = self.round.entry(shard).or_default();
                    positions.push(position);
                    statements.push(statement);
                    continue;
                }
                Ok(Route::Each(shards, modify)) => self.change_all(&shards, &modify).await?,
                Ok(Route::Best(shards, modify)) => self.change_best(&shards, modify).await?,
                // A retry might not fail, and would then be divided in another way.
                Err(error) if error.code == Code::INTERNAL_ERROR => return Err(error.into()),
                Err(error) => Some(Outcome { error: Some(error.into()), ..Outcome::default() }),
            };
            let Some(outcome) = outcome else { return Ok(None) };
            self.written.outcomes.push(outcome);
        }
        self.send_round().await
    }

    async fn route(&self, position: usize, statement: &Statement) -> Result<Route, QueryError> {
        let count = self.target.collection.shard_count();
        let modify = match statement {
            Statement::Insert(document) => {
                let document = self.with_id(document, position)?;
                let shard = self.key.shard_of(&document, count)?;
                return Ok(Route::One(shard, Statement::Insert(document)));
            }
            Statement::Modify(modify) => modify,
        };
        let plan = self.docs.router.evaluator().plan(modify, self.write, &self.context).await?;
        let shards = if plan.upsert {
            vec![self.key.shard_of_upsert(plan.filter(), plan.context(), count)?]
        } else {
            self.key.shards_for(plan.filter(), plan.context(), count)
        };
        let modify = Modify { shard_key: Some(self.pattern.clone()), ..Modify::clone(modify) };
        Ok(match shards[..] {
            [shard] => Route::One(shard, modify.into()),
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
                let statement = [transaction.encode(), self.id_at(position).encode()].concat();
                id_for(&statement, self.target.collection.shard_count(), seconds, random)
            }
        };
        let id = id.ok_or_else(|| QueryError::new(Code::INTERNAL_ERROR, "no _id was found"))?;
        let mut whole = DocumentBuilder::with_capacity(document.byte_len() + 32);
        whole.append("_id", id).append_all(document);
        Ok(whole.finish())
    }

    fn id_at(&self, position: usize) -> u32 {
        self.write.first_statement.saturating_add(position as u32)
    }

    async fn send_round(&mut self) -> Result<Option<()>> {
        let (positions, requests): (Vec<_>, Vec<_>) = mem::take(&mut self.round)
            .into_iter()
            .map(|(shard, (positions, statements))| (positions, (shard, statements)))
            .unzip();
        let Some(responses) = self.execute(requests).await? else { return Ok(None) };
        let mut outcomes: Vec<(usize, Outcome)> = positions
            .into_iter()
            .zip(responses)
            .flat_map(|(at, all)| at.into_iter().zip(all))
            .collect();
        outcomes.sort_unstable_by_key(|(position, _)| *position);
        self.written.outcomes.extend(outcomes.into_iter().map(|(_, outcome)| outcome));
        Ok(Some(()))
    }

    /// Sends the requests of a round concurrently, and returns the outcomes of each.
    async fn execute(
        &mut self,
        requests: impl IntoIterator<Item = (u32, Vec<Statement>)>,
    ) -> Result<Option<Vec<Vec<Outcome>>>> {
        let (docs, target, template) = (self.docs, self.target, &self.template);
        let first_statement = self.id_at(self.written.outcomes.len());
        let send = async |(shard, statements)| {
            let part = Operation::Write(Write { statements, first_statement, ..template.clone() });
            match docs.at_shard(target.shard(shard), &part).await? {
                Some(Response::Written(written)) => Ok(Some(written)),
                Some(_) => Err(DocumentError::unexpected_response()),
                None => Ok(None),
            }
        };
        let responses = try_join_all(&docs.router.rt, requests.into_iter().map(send)).await?;
        for written in responses.iter().flatten() {
            self.written.time = self.written.time.max(written.time);
            self.was_served |= written.outcomes.iter().any(|outcome| outcome.offer.is_none());
        }
        Ok(responses.into_iter().map(|written| Some(written?.outcomes)).collect())
    }

    /// Sends one statement to several shards, and returns the outcome of each.
    async fn broadcast(&mut self, shards: &[u32], modify: &Modify) -> Result<Option<Vec<Outcome>>> {
        let requests = shards.iter().map(|shard| (*shard, vec![modify.clone().into()]));
        let responses = self.execute(requests).await.map_err(|e| e.or_applied(modify.multi))?;
        let Some(responses) = responses else { return Ok(None) };
        let only = |mut all: Vec<Outcome>| all.pop().ok_or_else(DocumentError::unexpected_response);
        responses.into_iter().map(only).collect::<Result<_>>().map(Some)
    }

    async fn change_all(&mut self, shards: &[u32], modify: &Modify) -> Result<Option<Outcome>> {
        let add = |sum: Outcome, next: Outcome| Outcome {
            count: sum.count + next.count,
            modified: sum.modified + next.modified,
            error: sum.error.or(next.error),
            ..sum
        };
        Ok(self.broadcast(shards, modify).await?.and_then(|all| all.into_iter().reduce(add)))
    }

    /// Probes the shards, and executes the statement at the one with the best match. Starts again
    /// if another write has taken that match. [`millpond_shard::ballot`] explains retries.
    async fn change_best(&mut self, shards: &[u32], mut modify: Modify) -> Result<Option<Outcome>> {
        let (router, mut retries) = (self.docs.router, Retries::default());
        let mut outbid_at = CommitTime::default();
        loop {
            let time = router.cluster().cluster_time().max(outbid_at).next();
            router.cluster().observe_cluster_time(time);
            let ballot = Ballot { time, random: router.rt.rand() };
            modify.step = Some(Step::Probe(ballot));
            let Some(probed) = self.broadcast(shards, &modify).await? else { return Ok(None) };
            match choose(shards, probed) {
                Choice::Finished(outcome) => return Ok(Some(outcome)),
                Choice::Outbid(time) => outbid_at = time,
                Choice::Shard { shard, rank_max, is_passed } => {
                    modify.step = Some(Step::Execute { ballot, rank_max });
                    let executed = self.broadcast(&[shard], &modify).await?;
                    let Some(outcome) = executed.and_then(|mut all| all.pop()) else {
                        return Ok(None);
                    };
                    match outcome.offer.as_deref() {
                        Some(Offer::Outbid(time)) => outbid_at = *time,
                        _ if outcome.count > 0 || outcome.error.is_some() || is_passed => {
                            return Ok(Some(outcome));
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
        shard: u32,
        rank_max: Option<bytes::Bytes>,
        is_passed: bool,
    },
}

fn choose(shards: &[u32], probed: Vec<Outcome>) -> Choice {
    let (mut matches, mut outbid_at, mut failed) = (Vec::new(), None, None);
    for (shard, mut outcome) in shards.iter().zip(probed) {
        match outcome.offer.take().map(|offer| *offer) {
            _ if outcome.count > 0 => return Choice::Finished(outcome),
            _ if outcome.error.is_some() => failed = failed.or(Some(outcome)),
            Some(Offer::Outbid(time)) => outbid_at = outbid_at.max(Some(time)),
            Some(Offer::Match { rank, key, is_passed }) => {
                matches.push((rank, key, *shard, is_passed))
            }
            Some(Offer::Nothing) | None => {}
        }
    }
    matches.sort_unstable();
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
