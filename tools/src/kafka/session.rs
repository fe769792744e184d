//! The work between two failures: surveys the source, copies records, and commits positions.

use super::{
    acls::{self, Acl},
    groups::{self, Groups, Ledger},
    records::{self, Chunk, Cursor},
    source::{Offsets, Partition, Source, Topics, by_leader},
    topics::{IMPORT_ONLY, Settings},
};
use crate::{
    error::{Error, Result},
    runner::{Runner, finding, now_ms},
};
use futures_util::future::{try_join, try_join_all};
use millpond_client::{Client, Code, OffsetSpec, messages::Import};
use millpond_migration::{Cutover, Phase};
use serde::{Deserialize, Serialize};
use std::{
    collections::{BTreeMap, BTreeSet},
    time::{Duration, Instant},
};

/// How long records are copied between two surveys.
const TURN: Duration = Duration::from_secs(1);
/// The interval between two comparisons of settings and ACLs.
const RECONCILE_INTERVAL: Duration = Duration::from_secs(30);
/// How long the source must stay the same before the cut-over, and how long that is waited for.
const SILENCE: Duration = Duration::from_secs(2);
const SILENCE_WAIT: Duration = Duration::from_secs(15);
/// How often the checkpoint notes that a compacted topic is whole.
const WHOLE_INTERVAL_MS: i64 = 5_000;

#[derive(Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct Checkpoint {
    /// The topics that the migration owns, each with its id at the source.
    pub(super) topics: BTreeMap<String, String>,
    /// For each topic, the leader epochs in which the source has had all that is copied.
    epochs: BTreeMap<String, Vec<i32>>,
    /// For each compacted topic, a time at which the copy had all that the source had.
    whole_ms: BTreeMap<String, i64>,
    ledger: Ledger,
    acls: BTreeSet<Acl>,
    has_caught_up: bool,
    /// Whether the copy is complete, and some topics may take producers.
    is_opening: bool,
}

/// The source at one time.
struct Survey {
    time_ms: i64,
    topics: Topics,
    groups: Groups,
    offsets: BTreeMap<Partition, Offsets>,
}

pub(super) struct Session<'a> {
    source: &'a Source,
    client: &'a Client,
    runner: &'a Runner,
    checkpoint: Checkpoint,
    saved: Checkpoint,
    /// The end of each partition at Millpond, and its start as far as this session has moved it.
    copied: BTreeMap<Partition, i64>,
    trimmed: BTreeMap<Partition, i64>,
    /// The settings at the source that each topic is known to have.
    imposed: BTreeMap<String, Settings>,
    next_reconcile: Instant,
    fetches: usize,
    is_cutting_over: bool,
    /// A group that would read records again, and their number.
    repeating: Option<(String, i64)>,
}

impl<'a> Session<'a> {
    pub(super) fn new(
        source: &'a Source,
        client: &'a Client,
        runner: &'a Runner,
        checkpoint: Checkpoint,
    ) -> Self {
        let (copied, trimmed, imposed) = Default::default();
        let (saved, next_reconcile) = (checkpoint.clone(), Instant::now());
        Self {
            source,
            client,
            runner,
            checkpoint,
            saved,
            copied,
            trimmed,
            imposed,
            next_reconcile,
            fetches: 0,
            is_cutting_over: false,
            repeating: None,
        }
    }

    /// Runs until the topics take producers.
    pub(super) async fn run(mut self) -> Result {
        let mut began = Instant::now();
        while !self.checkpoint.is_opening {
            let request = self.runner.request();
            if request.is_some() {
                self.next_reconcile = Instant::now();
            }
            self.catch_up(request.is_some()).await?;
            let Some(request) = request else { continue };
            (began, self.is_cutting_over) = (Instant::now(), request.cutover.is_some());
            match request.cutover {
                _ if self.repeating.is_some() => {
                    self.runner.serve(request, self.repetition()).await?
                }
                None => self.runner.serve(request, None).await?,
                Some(options) => match self.await_silence(options).await? {
                    Some(refusal) => self.runner.serve(request, Some(refusal)).await?,
                    None => self.checkpoint.is_opening = true,
                },
            }
            self.is_cutting_over = false;
        }
        self.save().await?;
        self.open_topics().await?;
        self.runner.update(|it| it.cutover_ms = Some(began.elapsed().as_millis() as i64));
        Ok(())
    }

    async fn save(&mut self) -> Result {
        if self.checkpoint != self.saved {
            self.runner.save(&self.checkpoint).await?;
            self.saved = self.checkpoint.clone();
        }
        Ok(())
    }

    /// Works until Millpond has the records and the positions that the source has now. With
    /// `is_exact`, also waits for open transactions that hide such records or positions.
    async fn catch_up(&mut self, is_exact: bool) -> Result<Survey> {
        let mut survey = self.survey().await?;
        let mut goals =
            BTreeMap::from_iter(survey.offsets.iter().map(|(it, at)| (it.clone(), at.stable)));
        for (partition, (offset, _)) in
            survey.groups.values().flat_map(|it| &it.positions).filter(|_| is_exact)
        {
            let end = survey.offsets.get(partition).map_or(0, |it| it.end);
            goals.entry(partition.clone()).and_modify(|goal| *goal = end.min(*offset).max(*goal));
        }
        let unstable = survey
            .groups
            .iter()
            .flat_map(|(name, it)| it.unstable.iter().map(|at| (name.clone(), at.clone())));
        let (time_ms, mut unknown) =
            (survey.time_ms, Vec::from_iter(unstable.filter(|_| is_exact)));
        loop {
            self.copy(&survey, is_exact.then_some(&goals)).await?;
            self.trim(&survey).await?;
            self.note_whole_topics(&survey);
            self.commit_positions(&survey, false).await?;
            unknown.retain(|(group, partition)| !self.has_position(&survey, group, partition));
            goals.retain(|partition, goal| {
                survey.offsets.contains_key(partition) && self.end_of(partition) < *goal
            });
            self.checkpoint.has_caught_up |= goals.is_empty();
            self.report(&survey);
            if goals.is_empty() && unknown.is_empty() {
                self.runner.update(|it| it.current_ms = Some(time_ms));
                return self.save().await.map(|()| survey);
            }
            survey = self.survey().await?;
        }
    }

    fn end_of(&self, partition: &Partition) -> i64 {
        self.copied.get(partition).copied().unwrap_or(0)
    }

    /// Whether a survey has the position of a group, and the copy reaches it.
    fn has_position(&self, survey: &Survey, group: &str, partition: &Partition) -> bool {
        let Some(group) = survey.groups.get(group) else { return true };
        let end = survey.offsets.get(partition).map_or(0, |it| it.end);
        let is_copied = |(offset, _): &(i64, _)| end.min(*offset) <= self.end_of(partition);
        !group.unstable.contains(partition) && group.positions.get(partition).is_none_or(is_copied)
    }

    fn note_whole_topics(&mut self, survey: &Survey) {
        let behind = survey.offsets.iter().filter(|(it, at)| self.end_of(it) < at.stable);
        let behind = BTreeSet::from_iter(behind.map(|((topic, _), _)| topic));
        for (_, ms) in self.checkpoint.whole_ms.iter_mut().filter(|it| !behind.contains(it.0)) {
            *ms = survey.time_ms - survey.time_ms % WHOLE_INTERVAL_MS;
        }
    }

    /// Fails if the source no longer has all that is copied, or may have lost a tombstone that is not.
    async fn check_history(&mut self, survey: &Survey) -> Result {
        for (name, topic) in &survey.topics {
            let (epochs, mut is_behind) = (self.checkpoint.epochs.get(name), false);
            for number in 0..topic.leaders.len() {
                let partition = (name.clone(), number as i32);
                let (copied, at) = (
                    self.end_of(&partition),
                    survey.offsets.get(&partition).copied().unwrap_or_default(),
                );
                let end = match epochs
                    .and_then(|it| it.get(number))
                    .filter(|it| **it != topic.epochs[number])
                {
                    Some(former) => self.source.end_of_epoch(name, topic, number, *former).await?,
                    None => None,
                };
                let end = end.unwrap_or(at.end).min(at.end);
                if end < copied {
                    let message = format!(
                        "the source has lost the records {end} to {} of {name}-{number}",
                        copied - 1
                    );
                    return Err(Error::fatal(message, start_again(name)));
                }
                is_behind |= (1..at.stable).contains(&copied);
            }
            if let Some(limit_ms) = self.imposed.get(name).and_then(Settings::tombstone_ms) {
                let whole_ms =
                    *self.checkpoint.whole_ms.entry(name.clone()).or_insert(survey.time_ms);
                if is_behind && survey.time_ms - whole_ms > limit_ms {
                    let message = format!(
                        "the copy of {name} is behind by more than delete.retention.ms, so it may keep deleted keys"
                    );
                    return Err(Error::fatal(message, start_again(name)));
                }
            }
            self.checkpoint.epochs.insert(name.clone(), topic.epochs.clone());
        }
        self.save().await
    }

    fn report(&self, survey: &Survey) {
        let phase = match (self.is_cutting_over, self.checkpoint.has_caught_up) {
            (true, _) => Phase::CuttingOver,
            (false, true) => Phase::Following,
            (false, false) => Phase::Copying,
        };
        let done = survey
            .offsets
            .iter()
            .map(|(it, at)| (self.end_of(it).min(at.stable) - at.start).max(0));
        let total = survey.offsets.values().map(|at| at.stable - at.start);
        self.runner.progress(phase, done.sum(), total.sum());
    }

    /// Reads the state of the source, and creates what Millpond lacks for it.
    async fn survey(&mut self) -> Result<Survey> {
        let (time_ms, topics) = (now_ms(), self.source.topics(&self.runner.selection).await?);
        let is_known = |(name, topic): (&String, &super::source::Topic)| {
            self.checkpoint.topics.get(name) == Some(&topic.id)
                && self.copied.contains_key(&(name.clone(), topic.leaders.len() as i32 - 1))
        };
        if Instant::now() >= self.next_reconcile || !topics.iter().all(is_known) {
            self.reconcile(&topics).await?;
        }
        // Positions come first, so that none is ahead of the offsets.
        let groups = groups::read(self.source, &topics).await?;
        let offsets = self.source.offsets(&topics).await?;
        let survey = Survey { time_ms, topics, groups, offsets };
        self.check_history(&survey).await.map(|()| survey)
    }

    async fn reconcile(&mut self, topics: &Topics) -> Result {
        let admin = self.client.admin();
        self.runner.hold_lease().await?;
        let existing = BTreeMap::from_iter(
            admin.list_topics(false).await?.into_iter().map(|it| (it.name.clone(), it)),
        );
        for (name, topic) in topics {
            let is_closed = |it: &millpond_client::messages::TopicInfo| {
                it.settings.iter().any(|it| it.name == IMPORT_ONLY && it.value == "true")
            };
            let why = match (existing.get(name), self.checkpoint.topics.get(name)) {
                (None, _) => {
                    self.checkpoint.topics.insert(name.clone(), topic.id.clone());
                    self.copied.retain(|(it, _), _| it != name);
                    self.trimmed.retain(|(it, _), _| it != name);
                    self.imposed.remove(name);
                    self.checkpoint.epochs.remove(name);
                    self.checkpoint.whole_ms.remove(name);
                    continue;
                }
                (Some(found), Some(id)) if is_closed(found) && *id == topic.id => continue,
                (Some(found), Some(_)) if is_closed(found) => {
                    "was deleted and created again at the source"
                }
                (Some(_), _) => "exists at Millpond, and is no copy of this migration",
            };
            return Err(Error::fatal(format!("the topic {name} {why}"), start_again(name)));
        }
        self.save().await?;
        let mut all =
            Settings::read(self.source, &Vec::from_iter(topics.keys().map(String::as_str))).await?;
        for (name, topic) in topics {
            let (wanted, count) = (all.remove(name).unwrap_or_default(), topic.leaders.len());
            wanted.check_tombstones().map_err(|it| it.about(name))?;
            let has_all = self.copied.contains_key(&(name.clone(), count as i32 - 1));
            if has_all && self.imposed.get(name) == Some(&wanted) {
                continue;
            }
            let settings = self.sifted(name, wanted.clone()).await?.closed();
            self.runner.hold_lease().await?;
            if existing.contains_key(name) {
                settings.impose(&admin, name, count).await?;
            } else {
                admin.create_topic(settings.new_topic(name, count)).await?;
            }
            let ends = Vec::from_iter((0..count as u32).map(|number| (number, OffsetSpec::Latest)));
            for (number, end) in
                (0..).zip(admin.list_offsets(name, &ends).await.map_err(while_new)?)
            {
                self.copied.insert((name.clone(), number), end.offset as i64);
            }
            self.imposed.insert(name.clone(), wanted);
        }
        for name in self
            .checkpoint
            .topics
            .keys()
            .filter(|it| !topics.contains_key(*it) && existing.contains_key(*it))
        {
            self.runner.warn(finding(
                name,
                "is no longer at the source, or selected; its copy stays as it is",
            ));
        }
        self.next_reconcile = Instant::now() + RECONCILE_INTERVAL;
        if self.runner.selection.skips_access { Ok(()) } else { self.copy_acls().await }
    }

    async fn sifted(&self, topic: &str, mut settings: Settings) -> Result<Settings> {
        settings
            .sift(&self.client.admin(), topic)
            .await?
            .into_iter()
            .for_each(|it| self.runner.warn(it));
        Ok(settings)
    }

    async fn copy_acls(&mut self) -> Result {
        let wanted = acls::read(self.source).await?;
        self.checkpoint.acls.extend(wanted.iter().cloned());
        self.save().await?;
        acls::impose(&self.client.admin(), &self.checkpoint.acls, &wanted).await?;
        self.checkpoint.acls = wanted;
        self.save().await
    }

    /// Copies records for one turn, or until `goals` are reached. Each fetch overlaps the import of
    /// the one before.
    async fn copy(&mut self, survey: &Survey, goals: Option<&BTreeMap<Partition, i64>>) -> Result {
        let (began, mut fetched) = (Instant::now(), Vec::<Chunk>::new());
        loop {
            // A failure ends the session, and the next one asks Millpond how far it has come.
            self.copied.extend(fetched.iter().map(|it| (it.partition.clone(), it.to)));
            let is_done =
                goals.is_some_and(|all| all.iter().all(|(it, goal)| self.end_of(it) >= *goal));
            self.runner.hold_lease().await?;
            let import = records::import(self.client, &fetched);
            if is_done || began.elapsed() >= TURN {
                return import.await;
            } else if survey.topics.is_empty() {
                tokio::time::sleep(TURN).await;
            }
            self.fetches += 1;
            let fetches = by_leader(&survey.topics).into_iter().map(async |(broker, led)| {
                let partitions = led
                    .into_iter()
                    .flat_map(|(topic, all)| all.into_iter().map(move |it| (topic.to_owned(), it)));
                let mut cursors = Vec::from_iter(partitions.map(|partition| {
                    let start = survey.offsets.get(&partition).map_or(0, |it| it.start);
                    let epoch = survey.topics[&partition.0].epochs[partition.1 as usize];
                    Cursor { copied: self.end_of(&partition), partition, start, epoch }
                }));
                // Each partition is first in turn, since only the first is sure to get a batch.
                let first = self.fetches % cursors.len();
                cursors.rotate_left(first);
                records::fetch(self.source, broker, &cursors).await
            });
            fetched =
                try_join(try_join_all(fetches), import).await?.0.into_iter().flatten().collect();
        }
    }

    /// Deletes the records that the source has deleted.
    async fn trim(&mut self, survey: &Survey) -> Result {
        for (partition @ (topic, number), at) in &survey.offsets {
            let start = at.start.min(self.end_of(partition));
            if start > self.trimmed.get(partition).copied().unwrap_or(0) {
                match self.client.admin().delete_records(topic, *number as u32, start as u64).await
                {
                    // A compacted topic keeps its start, and has no records before this one anyway.
                    Err(error) if error.code() == Some(Code::InvalidArgument) => {}
                    deleted => drop(deleted?),
                }
                self.trimmed.insert(partition.clone(), start);
            }
        }
        Ok(())
    }

    async fn commit_positions(&mut self, survey: &Survey, renews: bool) -> Result {
        let (admin, mut plans) = (self.client.admin(), Vec::new());
        let moved = admin.list_groups().await?.into_iter().filter(|it| it.members > 0);
        let moved = BTreeSet::from_iter(moved.map(|it| it.group));
        self.repeating = None;
        for (name, group) in survey.groups.iter().filter(|it| !moved.contains(it.0)) {
            let plan =
                self.checkpoint.ledger.plan(&admin, name, group, &self.copied, renews).await?;
            if plan.repeated > 0 {
                self.repeating = Some((name.clone(), plan.repeated));
            }
            plans.push((name, plan.commits));
        }
        self.save().await?;
        for (name, commits) in plans.into_iter().filter(|(_, commits)| !commits.is_empty()) {
            self.runner.hold_lease().await?;
            // If a consumer has just joined the group, the next session sees it.
            let retry = |error| Error { is_transient: true, ..Error::from(error) };
            admin.commit_offsets(name, commits).await.map_err(retry)?;
        }
        Ok(())
    }

    fn repetition(&self) -> Option<Error> {
        let (group, count) = self.repeating.as_ref()?;
        let message = format!(
            "the group {group} has committed offsets at Millpond, and would read {count} records again"
        );
        Some(Error::fatal(
            message,
            format!("`millpond group delete {group}` gives it those of Kafka"),
        ))
    }

    /// Waits until the source has not changed for a while, and all of it is copied. Returns the
    /// reason if that does not happen.
    async fn await_silence(&mut self, options: Cutover) -> Result<Option<Error>> {
        let (began, mut before) = (Instant::now(), self.catch_up(false).await?);
        let mut since_ms = before.time_ms;
        loop {
            let now = self.catch_up(false).await?;
            match activity(&before, &now, options) {
                Some(refusal) if began.elapsed() >= SILENCE_WAIT => return Ok(Some(refusal)),
                Some(_) => since_ms = now.time_ms,
                None if now.time_ms - since_ms >= SILENCE.as_millis() as i64 => {
                    return self.commit_positions(&now, true).await.map(|()| self.repetition());
                }
                None => {}
            }
            before = now;
        }
    }

    /// Gives the topics their own settings, and waits until each leader takes producers.
    async fn open_topics(&mut self) -> Result {
        self.runner.progress(Phase::CuttingOver, 0, 0);
        let admin = self.client.admin();
        let mut topics = self.source.topics(&self.runner.selection).await?;
        topics.retain(|name, _| self.checkpoint.topics.contains_key(name));
        let mut all =
            Settings::read(self.source, &Vec::from_iter(topics.keys().map(String::as_str))).await?;
        let mut existing = admin.list_topics(false).await?;
        existing.retain(|it| self.checkpoint.topics.contains_key(&it.name));
        for topic in &existing {
            if let Some(settings) = all.remove(&topic.name) {
                self.sifted(&topic.name, settings).await?.impose(&admin, &topic.name, 0).await?;
            } else {
                admin
                    .alter_topic(&topic.name, vec![millpond_client::setting(IMPORT_ONLY, "")], 0)
                    .await?;
            }
        }
        for topic in &existing {
            for partition in 0..topic.partitions.len() as u32 {
                let nothing = Import { topic: topic.name.clone(), partition, from: 0, to: 0 };
                while self.client.import(&nothing, &[]).await.is_ok() {
                    tokio::time::sleep(Duration::from_millis(10)).await;
                }
            }
        }
        Ok(())
    }
}

/// Returns what shows that a client still uses the source.
fn activity(before: &Survey, now: &Survey, options: Cutover) -> Option<Error> {
    let is_written = |(it, at): &(&Partition, &Offsets)| {
        before.offsets.get(*it).is_none_or(|old| old.end != at.end)
    };
    let is_used = |(name, group): &(&String, &groups::Group)| {
        before.groups.get(*name).map(|it| &it.positions) != Some(&group.positions)
            || !group.unstable.is_empty()
            || group.has_members && !options.clients_stopped
    };
    if let Some(((topic, _), _)) = now.offsets.iter().find(is_written) {
        Some(Error::fatal(format!("{topic} still grows at the source"), "stop its producers"))
    } else if let Some(((topic, _), _)) = now.offsets.iter().find(|(_, at)| at.stable < at.end) {
        Some(Error::fatal(
            format!("{topic} has an open transaction"),
            "wait until it ends or times out",
        ))
    } else {
        let (name, _) = now.groups.iter().find(is_used)?;
        Some(Error::fatal(
            format!("the group {name} still reads from the source"),
            "stop its consumers",
        ))
    }
}

fn start_again(topic: &str) -> String {
    format!("copy it again after `millpond topic delete {topic}`, or leave it out with --exclude")
}

/// A node may not know a new topic yet.
fn while_new(error: millpond_client::Error) -> Error {
    let is_unknown = error.code() == Some(Code::UnknownTopic);
    let error = Error::from(error);
    Error { is_transient: error.is_transient || is_unknown, ..error }
}
