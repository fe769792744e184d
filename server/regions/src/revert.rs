//! Undoes what a former home has committed after the cut at which its heir has continued.
//!
//! Each transaction becomes one conflict. Its documents then get their earlier states back, the
//! latest transaction first and each as a whole, so a snapshot never sees a part of one. The gaps
//! hide its records. Offsets and the progress of projections return to those of the cut.
//!
//! The region applies no journal meanwhile. After a crash all steps are repeated, and have no
//! further effect: conflicts have the same ids, and the reverting changes the same stamps.

use crate::{
    applier::Session,
    barrier::{Barrier, Passed},
    collect::{Positions, progress_in, progress_prefixes},
    conflicts::Unreplicated,
    journal::PART_BYTES,
    logs::{CALL_TIMEOUT, Covered, Kind, Member, is_copy},
    messages::{Address, Backlog, Call, LogCall, Result, unavailable, within},
    stored::upsert,
    worker::Worker,
};
use bytes::Bytes;
use millpond_batch::{Header, Marker};
use millpond_bson::doc;
use millpond_coordinator::CommittedOffset;
use millpond_metadata::catalog::{CONFLICTS, OFFSETS, OUTBOX, PROJECTIONS, Topic, regions::Edit};
use millpond_partition::regional::Role;
use millpond_runtime::{GroupId, Offset, Rt};
use millpond_shard::{
    Action, CommitTime, Modify, SessionId, TransactionId,
    record::{Change, ChangeKind, Copied, decode_prepared},
    shipping::Shipped,
    transaction::{GroupOffset, Outputs},
    version::{Conflict, Policy, Stamp, Version, Versioned},
};
use std::{
    collections::{BTreeMap, BTreeSet},
    ops::Range,
    time::Duration,
};

/// A commit that the failover has left behind.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
enum Commit {
    Documents(TransactionId),
    /// The id of a producer, and the number of its transaction.
    Producer(i64, i32),
    /// A change outside of a transaction: the index of its log, and its offset.
    Single(usize, Offset),
}

/// Where the effects of a commit are: each as the index of a log, and an offset.
#[derive(Default)]
struct Effects {
    time: CommitTime,
    changes: Vec<(usize, Offset)>,
    batches: Vec<(usize, Offset)>,
    offsets: Vec<GroupOffset>,
    /// Whether it has further ones, which are not reverted.
    is_partial: bool,
    /// The number of batches that its events were published in.
    event_batches: usize,
}

/// All that the logs have after the cut. It takes about 200 bytes for each commit.
struct Tail<'a> {
    worker: &'a Worker,
    positions: &'a Positions,
    passed: Passed,
    commits: BTreeMap<Commit, Effects>,
    /// The transactions that have events, by the id and the epoch of their publisher.
    publishers: BTreeMap<(i64, i16), TransactionId>,
    /// The highest stamp in each shard.
    stamps: BTreeMap<usize, Stamp>,
    /// The producers with a transaction that is open or void.
    producers: BTreeSet<u64>,
    /// For each log: the void transactions that began before the cut, with their first offsets.
    straddling: BTreeMap<usize, Vec<(u64, Offset)>>,
}

impl Worker {
    /// Reverts, and lets the map know.
    pub(crate) async fn run_revert(&self) {
        let positions = self.persist(async || self.load_positions().await).await;
        let mut barrier = Barrier::default();
        let count =
            self.persist(async || Box::pin(self.revert(&positions, &mut barrier)).await).await;
        tracing::warn!(
            commits = count,
            "this region has reverted what a failover has left behind; see `millpond region \
             conflicts list`"
        );
        // The status is healthy after the edit, so the other regions should list the conflicts by
        // then.
        let _ = within(&self.core.rt, 2 * CALL_TIMEOUT, self.await_conflicts()).await;
        let edit = [Edit::Reverted(self.role.me, self.core.catalog.borrow().tenure())];
        self.persist(async || {
            self.check_current()?;
            self.regions.agree(&edit, &[]).await
        })
        .await;
    }

    /// Waits until the regions within reach have the conflicts of this one.
    async fn await_conflicts(&self) -> Result<()> {
        let Self { core, regions, .. } = self;
        let stream =
            core.catalog.borrow().regions().map.streams.get(CONFLICTS).map_or(0, |it| it.id);
        let address = Address { topic: CONFLICTS.into(), stream, number: 0 };
        let is_behind = |it: &Backlog| {
            it.records > 0 && regions.contacts.get(it.region).is_reachable(core.rt.mono())
        };
        while regions.progress_at(address.clone()).await?.lags.iter().any(is_behind) {
            core.rt.sleep(Duration::from_millis(20)).await;
        }
        Ok(())
    }

    async fn revert(&self, positions: &Positions, barrier: &mut Barrier) -> Result<usize> {
        let passed = barrier.pass(&self.regions, || ()).await?;
        self.check_current()?;
        let mut tail = Tail {
            worker: self,
            positions,
            passed,
            commits: BTreeMap::new(),
            publishers: BTreeMap::new(),
            stamps: BTreeMap::new(),
            producers: BTreeSet::new(),
            straddling: BTreeMap::new(),
        };
        tail.scan().await?;
        tail.end_transactions().await?;
        tail.undo().await?;
        for log in &tail.passed.logs {
            match log.kind {
                Kind::Companion(OFFSETS) => tail.reset_offsets(log).await?,
                Kind::Companion(PROJECTIONS) => tail.reset_progress(log).await?,
                _ => {}
            }
        }
        Ok(tail.commits.len())
    }
}

impl Tail<'_> {
    fn range(&self, log: &Covered) -> Range<Offset> {
        let mark = &self.passed.marks[&log.group];
        self.positions.of(log, mark).next..mark.end
    }

    fn voided(&self) -> impl Iterator<Item = (&Covered, &Member)> {
        self.passed
            .logs
            .iter()
            .filter_map(|log| Some((log, log.member().filter(|it| it.is_voided)?)))
    }

    /// Returns the group, the address and the role of the member with this index.
    fn member(&self, index: usize) -> Result<(GroupId, &Address, Role)> {
        let (log, catalog) = (&self.passed.logs[index], self.worker.core.catalog.borrow());
        let role =
            catalog.partition_of(log.group).and_then(|(topic, n)| Role::of(&catalog, topic, n));
        let found = log.member().zip(role).map(|(member, role)| (log.group, &member.address, role));
        found.ok_or_else(|| unavailable("the replication of a topic has ended"))
    }

    async fn scan(&mut self) -> Result<()> {
        let logs = self.passed.logs.clone();
        // The shards know which events belong to a transaction.
        for (index, log) in logs.iter().enumerate() {
            if log.member().map_or(log.kind == Kind::Companion(OUTBOX), |it| it.is_shard) {
                self.scan_shard(index, log).await?;
            }
        }
        for (index, log) in logs.iter().enumerate() {
            if log.member().is_some_and(|it| it.is_voided && !it.is_shard) {
                self.scan_topic(index, log).await?;
            }
        }
        self.commits.retain(|_, it| !it.changes.is_empty() || !it.batches.is_empty());
        Ok(())
    }

    async fn scan_shard(&mut self, index: usize, log: &Covered) -> Result<()> {
        let (mut left, voided) = (self.range(log), log.member().filter(|it| it.is_voided));
        while !left.is_empty() {
            for (offset, change) in self.worker.regions.read_changes(log.group, &mut left).await? {
                if let (ChangeKind::Prepare, Some(value)) = (change.kind, &change.document) {
                    let prepared = decode_prepared(value.clone()).map_err(unavailable)?;
                    let outputs = prepared.manifest.outputs;
                    let publishers = outputs
                        .events
                        .iter()
                        .map(|it| (it.publisher.id, it.publisher.epoch as i16));
                    self.publishers.extend(publishers.map(|it| (it, prepared.id)));
                    let is_partial =
                        self.reaches_further(&prepared.manifest.participants, &outputs);
                    let effects = self.commits.entry(Commit::Documents(prepared.id)).or_default();
                    effects.event_batches += outputs.events.len();
                    effects.offsets.extend(outputs.offsets);
                    effects.is_partial |= is_partial;
                }
                let Some(stream) =
                    voided.map(|it| it.address.stream).filter(|it| !is_copy(&change, *it))
                else {
                    continue;
                };
                let commit = change
                    .committed
                    .map_or(Commit::Single(index, offset), |it| Commit::Documents(it.transaction));
                let time = change.commit_time();
                if let Some(shipped) = Shipped::of(change, stream, self.worker.role.me) {
                    let (effects, new) =
                        (self.commits.entry(commit).or_default(), shipped.state.version.stamp);
                    effects.time = time;
                    effects.changes.push((index, offset));
                    let known = self.stamps.entry(index).or_insert(new);
                    (known.epoch, known.time) =
                        (known.epoch.max(new.epoch), known.time.max(new.time));
                }
            }
        }
        Ok(())
    }

    /// Whether a transaction has written to anything that the failover has not taken.
    fn reaches_further(&self, participants: &[GroupId], outputs: &Outputs) -> bool {
        let catalog = self.worker.core.catalog.borrow();
        let is_voided = |topic: &Topic| {
            catalog
                .stream_of(topic)
                .is_some_and(|it| catalog.regions().map.is_voided(self.worker.role.me, it))
        };
        let shards = participants.iter().map(|group| Some(catalog.partition_of(*group)?.0));
        let mut all =
            shards.chain(outputs.events.iter().map(|it| catalog.topic_by_id(it.topic_id)));
        // The server's own collections only hold locks and states.
        !all.all(|topic| topic.is_some_and(|it| is_voided(it) || it.name.starts_with("config.")))
    }

    /// Whether records after the cut are gone, by retention or with their topic.
    fn lacks_records(&self) -> bool {
        let has_lost = |(log, _): (&Covered, _)| {
            let mark = &self.passed.marks[&log.group];
            mark.start > self.positions.of(log, mark).stable
        };
        let catalog = self.worker.core.catalog.borrow();
        let (map, me) = (&catalog.regions().map, self.worker.role.me);
        let left = map.topics().filter(|(_, it)| map.is_voided(me, it)).count();
        map.journals.get(&me).is_some_and(|it| it.voided.len() > left)
            || self.voided().any(has_lost)
    }

    /// Finds the batches of transactions, and makes conflicts of the others.
    async fn scan_topic(&mut self, index: usize, log: &Covered) -> Result<()> {
        let (mark, role) = (&self.passed.marks[&log.group], self.member(index)?.2);
        let position = self.positions.of(log, mark);
        let (mut left, mut open) = (position.stable..mark.end, BTreeMap::<i64, Vec<Offset>>::new());
        while !left.is_empty() {
            for batch in self.worker.regions.read_piece(log.group, &mut left).await?.batches {
                let header = Header::parse(&batch).map_err(unavailable)?;
                let (id, offset) = (header.producer_id, Offset(header.base_offset));
                let (commit, offsets) = if let Some(marker) = Marker::of(&batch, &header) {
                    let offsets =
                        open.remove(&id).filter(|_| marker.commit && offset >= position.next);
                    let Some(offsets) = offsets else { continue };
                    self.producers.insert(id as u64);
                    let first = offsets.first().filter(|first| **first < position.next);
                    self.straddling
                        .entry(index)
                        .or_default()
                        .extend(first.map(|it| (id as u64, *it)));
                    (Commit::Producer(id, marker.number), offsets)
                } else if header.is_transactional() {
                    open.entry(id).or_default().push(offset);
                    continue;
                } else if offset < position.next || header.count == 0 {
                    continue;
                } else if let Some(transaction) = self.publishers.get(&(id, header.producer_epoch))
                {
                    (Commit::Documents(*transaction), vec![offset])
                } else {
                    self.worker.regions.record_unreplicated(&role, &batch).await?;
                    continue;
                };
                let effects = self.commits.entry(commit).or_default();
                effects.batches.extend(offsets.into_iter().map(|offset| (index, offset)));
                if effects.changes.is_empty() {
                    effects.time = CommitTime::from_ms(header.base_timestamp);
                }
            }
        }
        self.producers.extend(open.into_keys().map(|id| id as u64));
        Ok(())
    }

    /// Makes sure that no producer commits a void transaction, or learns that it has committed.
    async fn end_transactions(&self) -> Result<()> {
        let regions = &self.worker.regions;
        let coordinators =
            self.passed.logs.iter().filter(|log| log.kind == Kind::Companion(OFFSETS));
        for log in coordinators.filter(|_| !self.producers.is_empty()) {
            regions
                .call_log::<bool>(
                    log.group,
                    LogCall::Fence(self.producers.iter().copied().collect()),
                )
                .await?;
        }
        let open =
            self.voided().find(|(log, _)| self.passed.marks[&log.group].has_open_transaction);
        if let Some((_, member)) = open {
            return Err(unavailable(format_args!(
                "a producer's transaction is still open in {}",
                member.address.topic
            )));
        }
        for (index, all) in self.straddling.iter().filter(|(_, all)| !all.is_empty()) {
            regions
                .call_log::<bool>(self.passed.logs[*index].group, LogCall::Revoke(all.clone()))
                .await?;
        }
        Ok(())
    }

    /// Records the conflicts and restores the documents, from the latest commit to the earliest.
    async fn undo(&self) -> Result<()> {
        let (regions, session) = (&self.worker.regions, Session::new(&self.worker.regions));
        let mut commits = Vec::from_iter(&self.commits);
        commits.sort_by_key(|(_, effects)| std::cmp::Reverse(effects.time));
        let (mut undone, mut bytes) = (BTreeMap::<Address, Vec<Shipped>>::new(), 0);
        for (commit, effects) in commits {
            let mut changes = Vec::new();
            for (index, offset) in &effects.changes {
                changes.push((*index, self.read_change(*index, *offset).await?));
            }
            self.record(*commit, effects, &changes).await?;
            let own_bytes = changes.iter().map(|(_, it)| it.restoring.bytes()).sum::<usize>();
            if bytes + own_bytes >= PART_BYTES {
                regions
                    .replay(&Vec::from_iter(std::mem::take(&mut undone)), Some(&session))
                    .await?;
                bytes = 0;
            }
            bytes += own_bytes;
            for (index, change) in changes.into_iter().rev() {
                undone.entry(self.member(index)?.1.clone()).or_default().push(change.restoring);
            }
        }
        regions.replay(&Vec::from_iter(undone), Some(&session)).await
    }

    async fn read_record(&self, group: GroupId, offset: Offset) -> Result<Change> {
        let found =
            self.worker.regions.read_changes(group, &mut (offset..offset.plus(1))).await?.pop();
        found
            .map(|(_, change)| change)
            .ok_or_else(|| unavailable("a version of a document is missing from its log"))
    }

    async fn read_change(&self, index: usize, offset: Offset) -> Result<VoidChange> {
        let ((group, address, _), me) = (self.member(index)?, self.worker.role.me);
        let shipped = |change| Shipped::of(change, address.stream, me);
        let change = self.read_record(group, offset).await?;
        let before = match change.previous {
            Some(previous) => shipped(self.read_record(group, previous).await?),
            None => None,
        };
        let after = shipped(change).ok_or_else(|| unavailable("a record is not a change"))?;
        let id = doc! {"_id": after.id()};
        // Later than all void stamps, earlier than the heir's, and rising as the offsets fall.
        let (highest, first) = (self.stamps[&index], self.range(&self.passed.logs[index]).start);
        let rank = u64::from(u32::MAX).saturating_sub(offset.0 - first.0);
        let stamp = Stamp { time: CommitTime(highest.time.0.saturating_add(rank)), ..highest };
        let version = Version::overriding(None, &after.state.version, stamp);
        let state = Versioned {
            version,
            document: before.as_ref().and_then(|it| it.state.document.clone()),
        };
        let winner = before.map_or_else(|| state.clone(), |it| it.state);
        let source = Copied { author: me, time: self.worker.core.cluster_time(), via: me };
        let deleted_id = state.document.is_none().then(|| id.clone());
        let restoring = Shipped { state, deleted_id, description: None, origin: None, source };
        Ok(VoidChange {
            id,
            conflict: Conflict { winner, loser: after.state, fields: Vec::new() },
            restoring,
        })
    }

    async fn record(
        &self,
        commit: Commit,
        effects: &Effects,
        changes: &[(usize, VoidChange)],
    ) -> Result<()> {
        let regions = &self.worker.regions;
        let mut transaction = Unreplicated::new(effects.time, &format!("{commit:?}"));
        // Retention may have deleted some of its records.
        transaction.is_partial =
            effects.is_partial || effects.batches.len() < effects.event_batches;
        match (commit, changes) {
            // The heir computes its results again.
            (Commit::Documents(id), _) if id.session.user == SessionId::PROJECTIONS => {
                return Ok(());
            }
            (Commit::Single(..), [(index, VoidChange { id, conflict, .. })]) => {
                return regions
                    .record_conflict(
                        &self.member(*index)?.2,
                        &Policy::default(),
                        id,
                        conflict.clone(),
                        None,
                    )
                    .await;
            }
            _ => {}
        }
        for (index, VoidChange { id, conflict, .. }) in changes {
            transaction.add_change(self.member(*index)?.1, id, conflict);
        }
        for (index, offset) in &effects.batches {
            let (group, address, _) = self.member(*index)?;
            let piece = regions.read_piece(group, &mut (*offset..offset.plus(1))).await?;
            if let Some(batch) = piece.batches.first() {
                transaction.add_batch(regions, address, batch).await?;
            }
        }
        transaction.groups.extend(effects.offsets.iter().map(|it| it.group.clone()));
        if let Commit::Producer(id, _) = commit {
            transaction.groups.extend(self.groups_of(id as u64).await?);
            transaction.is_partial = self.lacks_records();
        }
        regions.record_transaction(self.worker.role.me, transaction).await
    }

    /// Returns the groups whose offsets a producer has committed last, after the cut.
    async fn groups_of(&self, producer_id: u64) -> Result<Vec<String>> {
        let mut groups = Vec::new();
        for log in self.passed.logs.iter().filter(|log| log.kind == Kind::Companion(OFFSETS)) {
            let last = self.worker.regions.last_values(log.group, self.range(log)).await?;
            let offsets =
                last.iter().filter_map(|(key, value)| CommittedOffset::read(key, value.as_deref()));
            groups.extend(
                offsets
                    .filter(|(it, _)| it.producer_id == Some(producer_id))
                    .map(|(it, _)| it.group),
            );
        }
        Ok(groups)
    }

    /// Returns the keys of a log whose last values `is_void` accepts, with their values at the cut.
    async fn values_at_cut<T>(
        &self,
        log: &Covered,
        is_void: impl Fn(&Bytes, &Bytes) -> Option<T>,
    ) -> Result<Vec<(T, Bytes, Option<Bytes>)>> {
        let (regions, range) = (&self.worker.regions, self.range(log));
        let last = regions.last_values(log.group, range.clone()).await?;
        let void = Vec::from_iter(
            last.into_iter().filter_map(|(key, value)| Some((is_void(&key, &value?)?, key))),
        );
        let end = if void.is_empty() { Offset(0) } else { range.start };
        let mut earlier = regions.last_values(log.group, Offset(0)..end).await?;
        Ok(void
            .into_iter()
            .map(|(found, key)| (found, key.clone(), earlier.remove(&key).flatten()))
            .collect())
    }

    /// Resets the offsets of void transactions, and the other commits in voided topics. Those of a
    /// transaction that has changed only local data stay, as that data does.
    async fn reset_offsets(&self, log: &Covered) -> Result<()> {
        let of_documents = self.commits.values().flat_map(|it| &it.offsets);
        let of_documents =
            BTreeSet::from_iter(of_documents.map(|it| (&it.group, it.topic_id, it.partition)));
        let is_void = |key: &Bytes, value: &Bytes| {
            let (it, topic_id) =
                CommittedOffset::read(key, Some(value)).filter(|(it, _)| !it.is_imported)?;
            let is_void = match it.producer_id {
                None => self.voided().any(|(_, member)| member.address.topic == it.position.topic),
                Some(0) => of_documents.contains(&(&it.group, topic_id, it.position.partition)),
                Some(id) => self.producers.contains(&id),
            };
            is_void.then_some(it.group)
        };
        for (group, key, value) in self.values_at_cut(log, is_void).await? {
            let call = self.worker.regions.call_here(Call::ResetOffsets(group, vec![(key, value)]));
            within(&self.worker.core.rt, CALL_TIMEOUT, call).await?;
        }
        Ok(())
    }

    async fn reset_progress(&self, log: &Covered) -> Result<()> {
        let prefixes =
            progress_prefixes(&self.worker.core.catalog.borrow(), self.voided().map(|it| it.1));
        let id_of = |_: &Bytes, value: &Bytes| {
            Some(doc! {"_id": progress_in(value, &prefixes)?.get("_id")})
        };
        for (id, _, value) in self.values_at_cut(log, id_of).await? {
            let statement = match value.and_then(|value| progress_in(&value, &prefixes)) {
                Some(earlier) => upsert(id, earlier),
                None => Modify::new(id, Action::Delete).into(),
            };
            self.worker.regions.write_local(PROJECTIONS, vec![statement]).await?;
        }
        Ok(())
    }
}

/// A change of a document after the cut.
struct VoidChange {
    /// `{_id: ...}`.
    id: millpond_bson::Document,
    /// The state before it wins.
    conflict: Conflict,
    /// The change that undoes it.
    restoring: Shipped,
}
