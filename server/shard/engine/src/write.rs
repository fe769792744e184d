//! Executes the statements of a write.
//!
//! A statement stages its changes and does not wait for them, so the next statement, and other
//! writes to the same document, continue at once. The response waits until all that the write
//! changed or saw is committed.
//!
//! A retry reports the statements that changed a document from the log. The other statements before
//! the last of these are *passed*: they are evaluated for their outcome, but must change nothing,
//! because they would now see the effects of later statements.
//!
//! A write in a transaction evaluates its statements in the same way, but keeps the changes in its
//! workspace. [`isolation`] decides which versions a write sees.

use crate::{
    append,
    candidates::Candidates,
    capped,
    execution::Execution,
    failure::{Result, disk_full, unavailable},
    index_check::IndexKeys,
    isolation::{self, Blocked},
    locks::Resource,
    planner::Planner,
    rules::Enforcer,
    unique, versions,
};
use bytes::Bytes;
use millpond_batch::HEADER_BYTES;
use millpond_bson::Document;
use millpond_query::{Code, Context, Error, index::IndexId, plan::PlanSummary};
use millpond_resources::{Activity, Charge, MemoryPermit, evaluator::Movable};
use millpond_runtime::{Offset, Rt};
use millpond_shard::{
    CommitTime, ErrorKind, Examined, Image, Modify, Offer, Outcome, Response, Statement, Step,
    Write, Written,
    entry::Entry,
    evaluate::{self, Outcomes, Plan, Verdict, count_change},
    planning::Selection,
    record::{Change, ChangeKind, Origin},
    session::{Executed, History},
    state::State,
    time::check_not_late,
    transaction::{Joined, Membership},
};

/// Memory of variables and of a parsed statement that counts as part of the request.
const UNCHARGED_BYTES_MAX: usize = 16 * 1024;
/// How often an upsert searches again after another write has taken one of its unique keys.
const UPSERT_RETRIES_MAX: u32 = 3;

/// Returns the memory of a staged change of `bytes`: its version, its record and their index.
pub(crate) fn memory_for(bytes: usize) -> usize {
    2 * bytes + 384
}

/// What a statement found under the lock of a document.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Found {
    Nothing,
    NoMatch,
    Match,
}

/// One attempt of a write.
pub(crate) struct Writer<'a> {
    shard: &'a Execution<'a>,
    write: &'a Write,
    /// What earlier attempts have changed.
    history: History,
    /// The first change that this attempt has staged.
    first_staged: Option<Offset>,
    /// Whether this attempt has added a change to its transaction.
    has_buffered: bool,
    /// The id and the outcome of the running statement.
    statement: u32,
    outcome: Outcome,
    /// Memory of the variables and of the running statement, unless it is small.
    parsed: Option<Charge>,
    rules: Enforcer,
    examined: Examined,
}

impl<'a> Writer<'a> {
    pub(crate) fn new(shard: &'a Execution<'a>, write: &'a Write) -> Self {
        Self {
            shard,
            write,
            history: History::default(),
            first_staged: None,
            has_buffered: false,
            statement: write.id_at(0),
            outcome: Outcome::default(),
            parsed: None,
            rules: Enforcer::new(write),
            examined: Examined::default(),
        }
    }

    /// Whether a write that failed or was cancelled may take effect nevertheless.
    pub(crate) fn maybe_applied(&self) -> bool {
        self.first_staged.is_some_and(|offset| self.shard.leader.may_commit(offset))
            || self.has_buffered
    }

    /// Executes the write. If this future is dropped, the staged changes still commit.
    pub(crate) async fn run(&mut self) -> Result<Response> {
        let shard = self.shard;
        shard.resources.count(|counters| counters.writes += 1);
        versions::check_writable(shard)?;
        self.rules.prepare(shard).await?;
        let role = shard.partition.regional.role();
        if let Some(membership) = shard.membership.get() {
            return Box::pin(self.run_in_transaction(membership)).await;
        }
        let running = shard.leader.admit_write().await?;
        let (outcomes, seen) = self.execute_all().await?;
        drop(running);
        self.parsed = None;
        shard.leader.wait_visible(seen.end).await?;
        if self.first_staged.is_none() {
            // Without a commit of its own, nothing shows that the write saw the newest versions.
            shard.confirm_leadership().await?;
        }
        if let Some(role) =
            role.filter(|role| role.mode == millpond_metadata::catalog::regions::Mode::Quorum)
        {
            shard.host.await_majority(role.tenure).await.map_err(unavailable)?;
        }
        shard.await_clocks(seen.time).await;
        Ok(self.respond(outcomes, seen.time, None))
    }

    async fn run_in_transaction(&mut self, membership: Membership) -> Result<Response> {
        let shard = self.shard;
        self.rules.check_transaction()?;
        isolation::join(shard, membership).await?;
        let (outcomes, _) = self.execute_all().await?;
        let joined = isolation::leave(shard, shard.membership.get().unwrap_or(membership))?;
        shard.await_clocks(joined.view.time).await;
        Ok(self.respond(outcomes, joined.view.time, Some(joined)))
    }

    fn respond(
        &mut self,
        outcomes: Vec<Outcome>,
        time: CommitTime,
        joined: Option<Joined>,
    ) -> Response {
        let examined = self.examined.plan.is_some().then(|| std::mem::take(&mut self.examined));
        Response::Written(Written { outcomes, time, joined, examined })
    }

    /// Executes the statements. Returns their outcomes, and the state that these rest on.
    async fn execute_all(&mut self) -> Result<(Vec<Outcome>, State)> {
        let (shard, write, leader) = (self.shard, self.write, &self.shard.leader);
        let _session;
        if let Some(transaction) = &write.retry_id {
            _session = isolation::lock(shard, Resource::Session(transaction.session)).await?;
            if let Some(Membership { id, .. }) = shard.membership.get() {
                // A retry must not read the history before this attempt has ended.
                leader.workspaces(|all| all.grant(id, Resource::Session(transaction.session)));
            }
            if let Some(end) = leader.pending(|p| p.session_end(&transaction.session))? {
                leader.wait_applied(end).await?;
            }
            self.history = shard.replica.storage().history(transaction, write.ids()).await?;
            if let Some(first) = self.history.first_offset() {
                Box::pin(versions::check_recallable(shard, first)).await?;
            }
        }
        let _capped;
        if self.rules.cap().is_some() {
            _capped = leader.locks().lock(Resource::Capped).await;
        }
        let now_ms = write.now_ms.unwrap_or_else(|| shard.host.now_ms());
        let mut context = shard.evaluator.context(write, now_ms, self.next_time()?).await?;
        if write.has_text() {
            context = context.with_search_indexes(Some(shard.search_indexes().await?));
        }
        context.set_keep_empty_timestamps(write.keep_empty_timestamps);
        let mut outcomes = Outcomes::default();
        self.charge(context.reserved_bytes())?;
        if shard.life.ids.is_some() && write.statements.len() > 1 {
            let inserted = write.statements.iter().filter_map(Statement::inserted);
            Box::pin(unique::claim_ahead(shard, &Vec::from_iter(inserted))).await?;
        }
        for (index, statement) in write.statements.iter().enumerate() {
            self.statement = write.id_at(index);
            shard.rt().yield_if_needed().await;
            match self.execute(statement, &context, &outcomes).await {
                // An ordered write would not have continued after a failure.
                Err(ErrorKind::Failed(_)) if write.ordered && self.is_passed() => {}
                Err(ErrorKind::Failed(error)) => self.outcome.error = Some(Box::new(error)),
                result => result?,
            }
            // Any error aborts a transaction.
            let ends_on_error = write.ordered || shard.membership.get().is_some();
            let is_last = ends_on_error && self.outcome.error.is_some();
            outcomes.push(std::mem::take(&mut self.outcome));
            if is_last || leader.has_ended() {
                break;
            }
        }
        shard.claims.release();
        let seen = leader.pending(|pending| pending.state())?;
        Ok((outcomes.finish(), State { time: seen.time.max(shard.life.born), ..seen }))
    }

    /// Whether an earlier attempt has executed the running statement without a change.
    fn is_passed(&self) -> bool {
        self.history.has_passed(self.statement) && self.history.find(self.statement).is_none()
    }

    /// Charges parsed state to the memory of queries. Fails, as a query does, if that is used up.
    fn charge(&mut self, bytes: usize) -> Result<()> {
        if bytes <= UNCHARGED_BYTES_MAX {
            self.parsed = None;
            return Ok(());
        }
        let parsed = self.parsed.get_or_insert_with(|| self.shard.host.query_memory());
        Ok(parsed.resize(bytes, Activity::Running)?)
    }

    async fn execute(
        &mut self,
        statement: &Statement,
        context: &Context,
        outcomes: &Outcomes,
    ) -> Result<()> {
        outcomes.check_space()?;
        self.rules.check_statement(statement)?;
        match (statement, self.history.find(self.statement)) {
            (Statement::Insert(document), None) => self.insert(document).await,
            (Statement::Insert(_), Some(_)) => {
                self.outcome.count = 1;
                Ok(())
            }
            (Statement::Modify(modify), None) => {
                self.outcome.offer = self.begin_step(modify).map(Box::new);
                if let Some(Offer::Outbid(_)) = self.outcome.offer.as_deref() {
                    return Ok(());
                }
                let (plan, _memory) = self.shard.plan(modify, self.write, context).await?;
                let result = self.modify(&mut Movable::new(plan), &modify.filter).await;
                drop(self.shard.search_lock.take());
                result
            }
            (Statement::Modify(modify), Some(executed)) => self.recall(modify, executed).await,
        }
    }

    /// Checks the ballot of a statement. Returns an offer unless it is to change a document.
    fn begin_step(&self, modify: &Modify) -> Option<Offer> {
        let (shard, step) = (self.shard, modify.step.as_ref()?);
        let (Step::Probe(ballot) | Step::Execute { ballot, .. }) = step;
        if let Some(transaction) = self.write.retry_id {
            let since = shard.leader.ballots_since(shard.now());
            let mut ballots = shard.resources.ballots.borrow_mut();
            if let Err(time) = ballots.admit(transaction.session, *ballot, since) {
                return Some(Offer::Outbid(time));
            }
        }
        // Only collections without a shard key insert after their probes.
        let is_passed = modify.shard_key.is_none() && self.is_passed();
        matches!(step, Step::Probe(_)).then_some(if is_passed {
            Offer::Passed
        } else {
            Offer::Nothing
        })
    }

    /// Offers a document if it matches, instead of changing it.
    async fn offer(
        &mut self,
        plan: &mut Movable<Plan>,
        key: &Bytes,
        found: &Document,
    ) -> Result<Found> {
        let rank = self.shard.evaluator.apply(plan, found, |plan, found| plan.rank(found)).await?;
        let Some(rank) = rank else { return Ok(Found::NoMatch) };
        let (rank, key, is_passed) = (rank.into(), key.clone(), self.is_passed());
        self.outcome.offer = Some(Box::new(Offer::Match { rank, key, is_passed }));
        Ok(Found::Match)
    }

    /// Reports a statement as the earlier attempt that executed it did.
    async fn recall(&mut self, modify: &Modify, executed: Executed) -> Result<()> {
        let shard = self.shard;
        let read = async |offset: Option<Offset>| -> Result<Option<Document>> {
            let Some(offset) = offset else { return Ok(None) };
            let message = "the statement was executed, and its result is no longer kept";
            let missing = || Error::new(Code::INCOMPLETE_TRANSACTION_HISTORY, message);
            Ok(Some(shard.read_from_log(offset).await?.ok_or_else(missing)?))
        };
        let (kind, returns) = (executed.kind, modify.returns);
        let needs_after = match kind {
            ChangeKind::Insert => true,
            ChangeKind::Update | ChangeKind::Replace => returns == Some(Image::After),
            _ => false,
        };
        let before = read(executed.previous.filter(|_| returns == Some(Image::Before))).await?;
        let after = read(needs_after.then_some(executed.offset)).await?;
        count_change(&mut self.outcome, kind, returns, before.as_ref(), after.as_ref());
        Ok(())
    }

    async fn insert(&mut self, document: &Document) -> Result<()> {
        let time = (!self.write.keep_empty_timestamps).then_some(self.next_time()?);
        let mut change = evaluate::insert(document, || self.shard.new_object_id(), time)?;
        self.rules.admit(self.shard, None, &mut change).await?;
        if self.is_passed() || !self.insert_if_absent(&change).await? {
            return Err(self.duplicate_key(&change));
        }
        self.outcome.count = 1;
        self.evict().await
    }

    /// Deletes the oldest documents of a capped collection, by writes that are not retryable.
    async fn evict(&self) -> Result<()> {
        let Some(cap) = self.rules.cap() else { return Ok(()) };
        loop {
            let statements = Box::pin(capped::evictions(self.shard, cap)).await?;
            if statements.is_empty() {
                return Ok(());
            }
            let write = Write { statements, ..Write::default() };
            let (outcomes, _) = Box::pin(Writer::new(self.shard, &write).execute_all()).await?;
            if outcomes.iter().all(|outcome| outcome.count == 0) {
                // The insert has succeeded. The next one tries again.
                return Ok(());
            }
        }
    }

    async fn modify(&mut self, plan: &mut Movable<Plan>, filter: &Document) -> Result<()> {
        let (shard, locks) = (self.shard, self.shard.leader.locks());
        self.charge(plan.memory_bytes())?;
        let id = plan.filter().id_key().filter(|_| plan.query().hints.hint.is_none());
        let id = id.map(|key| Bytes::copy_from_slice(&key));
        let is_alone = shard.membership.get().is_none();
        let _upsert;
        if id.is_none() && is_alone && plan.upsert {
            _upsert = locks.lock(Resource::Upsert(crc32c::crc32c(filter.as_bytes()))).await;
        } else if id.is_none() && is_alone && plan.is_ranked() {
            shard.search_lock.set(Some(locks.lock(Resource::Search).await));
        }
        let mut retries_left = if is_alone { UPSERT_RETRIES_MAX } else { 0 };
        loop {
            match &id {
                Some(key) => {
                    let found = self.modify_document(plan, key).await?;
                    self.examined.count(0, u64::from(found != Found::Nothing));
                    self.examined.plan.get_or_insert(PlanSummary::IdLookup);
                }
                None => Box::pin(self.modify_matches(plan)).await?,
            }
            if !plan.upsert || self.outcome.count > 0 {
                return Ok(());
            }
            match Box::pin(self.upsert(plan)).await {
                // The owner of the key may be a match that has appeared since the search.
                Err(ErrorKind::Failed(it))
                    if it.code == Code::DUPLICATE_KEY && retries_left > 0 =>
                {
                    retries_left -= 1;
                }
                result => return result,
            }
        }
    }

    async fn modify_matches(&mut self, plan: &mut Movable<Plan>) -> Result<()> {
        let (shard, limit) = (self.shard, (!plan.multi).then_some(1));
        let time = isolation::begin_search(shard).await?;
        let planner = Planner { shard, time, is_snapshot: time.is_some(), limit, explains: false };
        let access = planner.choose(plan).await?.access;
        self.examined.plan.get_or_insert_with(|| PlanSummary::of(&access));
        if !plan.is_ranked() {
            let mut candidates = Candidates::new(shard, access).await?;
            while let Some((candidate, _)) = candidates.next(plan).await? {
                if self.modify_document(plan, &candidate.key).await? == Found::Match && !plan.multi
                {
                    break;
                }
            }
            candidates.count_in(&mut self.examined);
        } else {
            loop {
                let mut candidates = Candidates::new(shard, access.clone()).await?;
                let best = candidates.best(plan).await?;
                candidates.count_in(&mut self.examined);
                // The search must not hold its snapshot while the write waits for a lock.
                drop(candidates);
                let Some(candidate) = best else { break };
                plan.require_rank(Some(candidate.rank));
                if self.modify_document(plan, &candidate.key).await? == Found::Match {
                    break;
                }
            }
            plan.require_rank(None);
        }
        Ok(())
    }

    /// Inserts the document of an upsert. If a match with its `_id` has appeared, updates that.
    async fn upsert(&mut self, plan: &mut Movable<Plan>) -> Result<()> {
        plan.set_time(self.shard.host.now_ms(), self.next_time()?);
        let id = self.shard.new_object_id();
        let upserted = self.shard.evaluator.apply(plan, &id, |plan, id| plan.upserted(*id));
        let mut change = upserted.await?;
        self.rules.admit(self.shard, None, &mut change).await?;
        self.charge(plan.memory_bytes() + change.bytes_max().saturating_sub(plan.update_bytes))?;
        while self.is_passed() || !self.insert_if_absent(&change).await? {
            match self.modify_document(plan, &change.key).await? {
                Found::Nothing if self.is_passed() => return Ok(()),
                Found::Nothing => {}
                Found::NoMatch => return Err(self.duplicate_key(&change)),
                Found::Match => return Ok(()),
            }
        }
        count_change(&mut self.outcome, change.kind, plan.returns, None, change.document.as_ref());
        self.evict().await
    }

    /// Stages an insert atomically, unless its key exists. Returns whether it did.
    async fn insert_if_absent(&mut self, change: &Change) -> Result<bool> {
        let shard = self.shard;
        shard.directory.await_pace().await;
        loop {
            let (version, document) = isolation::begin_change(shard, &change.key).await?;
            if version.is_some() {
                return Ok(false);
            }
            let memory = shard.resources.pending.take(memory_for(change.bytes_max())).await;
            let Err(Blocked(resource)) = self.admit(change.clone(), None, memory).await? else {
                return Ok(true);
            };
            drop(document);
            Box::pin(isolation::await_free(shard, &resource)).await?;
        }
    }

    /// Evaluates the statement on the newest version of a document, and stages the change atomically.
    async fn modify_document(&mut self, plan: &mut Movable<Plan>, key: &Bytes) -> Result<Found> {
        if !plan.is_delete() {
            self.shard.directory.await_pace().await;
        }
        loop {
            match self.try_modify(plan, key).await? {
                Ok(found) => return Ok(found),
                Err(Blocked(by)) => Box::pin(isolation::await_free(self.shard, &by)).await?,
            }
        }
    }

    /// One attempt of [`Self::modify_document`]. It holds no lock and no memory when it returns.
    async fn try_modify(
        &mut self,
        plan: &mut Movable<Plan>,
        key: &Bytes,
    ) -> Result<Result<Found, Blocked>> {
        let (shard, pool) = (self.shard, &self.shard.resources.pending);
        // A probe does not wait for a document that the statement may never choose.
        let (version, _document) =
            match self.outcome.offer.is_some() && shard.membership.get().is_none() {
                true => (shard.newest(key).await?, None),
                false => isolation::begin_change(shard, key).await?,
            };
        let Some(entry) = version else { return Ok(Ok(Found::Nothing)) };
        // The bytes of a document must not stay in memory without a permit. If the change is larger
        // than expected and the pool is empty, both versions are dropped during the wait.
        let mut bytes = memory_for(entry.bytes + 512);
        loop {
            let mut memory = pool.take(bytes).await;
            let before = shard.load(&entry).await?;
            if self.outcome.offer.is_some() {
                return Box::pin(self.offer(plan, key, &before)).await.map(Ok);
            }
            plan.set_time(shard.host.now_ms(), self.next_time()?);
            let key = key.clone();
            let evaluate = move |plan: &mut Plan, before: &Document| plan.evaluate(&key, before);
            match shard.evaluator.apply(plan, &before, evaluate).await? {
                Verdict::NoMatch => return Ok(Ok(Found::NoMatch)),
                Verdict::Unchanged => {
                    self.outcome.count += 1;
                    self.outcome.document = plan.returns.map(|_| before);
                }
                Verdict::Changed(_) if self.is_passed() => {}
                Verdict::Changed(mut change) => {
                    bytes = memory_for(change.bytes_max());
                    if !pool.try_resize(&mut memory, bytes) {
                        continue;
                    }
                    self.rules.admit(shard, Some(&before), &mut change).await?;
                    let (kind, after) = (change.kind, change.document.clone());
                    if let Err(blocked) =
                        self.admit(change, Some((&entry, &before)), memory).await?
                    {
                        return Ok(Err(blocked));
                    }
                    count_change(
                        &mut self.outcome,
                        kind,
                        plan.returns,
                        Some(&before),
                        after.as_ref(),
                    );
                }
            }
            return Ok(Ok(Found::Match));
        }
    }

    /// Stages a change of the version `replaced`, if the indexes accept it.
    async fn admit(
        &mut self,
        mut change: Change,
        replaced: Option<(&Entry, &Document)>,
        memory: MemoryPermit,
    ) -> Result<Result<(), Blocked>> {
        if let Some(membership) = self.shard.membership.get() {
            Box::pin(isolation::lock_unchanged(self.shard, membership, &change.key)).await?;
        }
        if let Some(role) = self.shard.partition.regional.role() {
            let before = replaced.map(|(_, document)| document);
            let provenance = Box::pin(versions::of_write(self.shard, &role, before, &change));
            change.provenance = Some(Box::new(provenance.await?));
        }
        let is_plain = self.shard.leader.pending(|p| p.state().indexes_offset.is_none())?;
        match change.document.clone().filter(|_| !is_plain) {
            Some(after) => Box::pin(self.admit_indexed(change, &after, replaced, memory)).await,
            None => {
                self.stage(change, replaced.map(|(entry, _)| entry), Vec::new(), memory).map(Ok)
            }
        }
    }

    async fn admit_indexed(
        &mut self,
        change: Change,
        after: &Document,
        replaced: Option<(&Entry, &Document)>,
        mut memory: MemoryPermit,
    ) -> Result<Result<(), Blocked>> {
        let (shard, pool, (entry, before)) =
            (self.shard, &self.shard.resources.pending, replaced.unzip());
        loop {
            let keys = IndexKeys::of(shard, &change.key, after).await?;
            let bytes = memory_for(change.bytes_max()) + keys.bytes;
            if !pool.try_resize(&mut memory, bytes) {
                let mut meanwhile = shard.host.query_memory();
                meanwhile.resize(bytes.saturating_sub(UNCHARGED_BYTES_MAX), Activity::Running)?;
                drop(memory);
                memory = pool.take(bytes).await;
            }
            let _keys = match keys.lock_unique(shard, before, after).await? {
                Ok(locks) => locks,
                Err(blocked) => return Ok(Err(blocked)),
            };
            if keys.are_current(shard)? {
                return self.stage(change, entry, keys.into_keys(), memory).map(Ok);
            }
        }
    }

    /// Stages a change. One that the log would refuse fails here, where it harms no other write.
    fn stage(
        &mut self,
        mut change: Change,
        replaced: Option<&Entry>,
        index_keys: Vec<(IndexId, Bytes)>,
        memory: MemoryPermit,
    ) -> Result<()> {
        let shard = self.shard;
        shard.check_open()?;
        versions::check_writable(shard)?;
        check_not_late(self.write.not_after_ms, || shard.now().ms())?;
        if shard.life.ids.as_ref().is_some_and(|keys| !keys.contains(&change.key)) {
            let message = "an upsert in a split collection must not compute a random _id";
            return Err(Error::new(Code::SHARD_KEY_NOT_FOUND, message).into());
        }
        if change.document.is_some() && shard.directory.is_disk_low() {
            return Err(disk_full());
        }
        if HEADER_BYTES + change.bytes_max() > shard.partition.log.entry_bytes_max() {
            let message = "the document is too large for the journal files of this server";
            return Err(Error::new(Code::BSON_OBJECT_TOO_LARGE, message).into());
        }
        shard.directory.note_written(&change);
        shard.partition.usage.add_written(shard.life.is_by_id.then_some(&change.key[..]));
        change.origin = self.write.retry_id.map(|transaction| Origin {
            transaction,
            statement: self.statement,
            is_first: self.history.is_empty() && self.first_staged.is_none(),
        });
        if shard.membership.get().is_some() {
            if let Some(origin) = &mut change.origin {
                origin.is_first &= shard.workspace(|own| own.intents().len() == 0)?;
            }
            self.has_buffered = true;
            return isolation::buffer(shard, change, replaced, index_keys);
        }
        let now = shard.now();
        let offset = shard.leader.pending(|pending| {
            let offset = pending.stage(change, replaced, now, Some(memory));
            pending.stage_index_keys(index_keys);
            offset
        })?;
        self.first_staged.get_or_insert(offset);
        append::start(&shard.partition, &shard.leader);
        Ok(())
    }

    fn next_time(&self) -> Result<CommitTime> {
        self.shard.leader.pending(|pending| pending.next_time(self.shard.now()))
    }

    fn duplicate_key(&self, insert: &Change) -> ErrorKind {
        let namespace = self.shard.host.namespace(self.shard.partition.group);
        evaluate::duplicate_key(&namespace, insert).into()
    }
}
