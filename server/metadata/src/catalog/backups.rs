//! The settings of the continuous backup, and the state of a restore.
//!
//! A restore creates its topics under their final names. They are *locked* while it runs, so that
//! clients can neither use them nor take their names. One record then opens all of them. They stay
//! *paused* until the restore is finished: retention, TTL indexes and projections would at once
//! change what was restored.

use super::{
    Catalog, CatalogError, ClusterVersion, Plan, Topic, cluster::NewReplicas, names, records,
};
use crate::{keyed::Record, security};
use serde::{Deserialize, Serialize};
use std::fmt;

/// Size at which the records of one change end. They must fit into a batch of 1 MiB.
const CHANGE_BYTES: usize = 256 << 10;

/// The place of a repository, and the key of its objects.
#[derive(Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Location {
    /// An absolute path, or `s3://bucket/prefix`.
    pub url: String,
    /// The encryption key.
    pub key: [u8; 32],
}

impl fmt::Debug for Location {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&self.url)
    }
}

/// The settings of the continuous backup.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Backup {
    /// The repository.
    pub location: Location,
    /// How long a time stays restorable, in milliseconds.
    pub keep_ms: i64,
    /// The interval between drills, in milliseconds; 0 for none.
    pub drill_every_ms: i64,
    /// Random. It stays for as long as the backup goes to this repository without a pause.
    pub session: u64,
}

/// What a restore is to do.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct RestoreRequest {
    /// The repository. Its key is forgotten when the restore ends.
    pub location: Location,
    /// The time to restore, in milliseconds since 1970; `None` for the latest.
    pub time_ms: Option<i64>,
    /// A database, a collection or a topic; `None` for the whole cluster.
    pub name: Option<String>,
    /// The name to restore it under.
    pub new_name: Option<String>,
    /// Whether to accept a time for which the repository lacks some records.
    pub allows_incomplete: bool,
    /// The offsets that a log under its old name leaves unused after all that the backup has.
    pub offset_gap: u64,
    /// Whether to write without reading all objects first.
    pub skips_verification: bool,
}

/// The latest restore.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Restore {
    /// Random, and not 0.
    pub id: u64,
    /// What it is to do.
    pub request: RestoreRequest,
    /// The time that it restores, in milliseconds since 1970.
    pub time_ms: i64,
    /// The number of the last cut that it reads.
    pub cut: u64,
    /// The logs from this group on had no records at that cut.
    pub groups_end: u64,
    /// When it began, in milliseconds since 1970.
    pub started_ms: i64,
    /// How far it has come.
    pub state: RestoreState,
    /// What the user should know about the result.
    pub warnings: Vec<String>,
}

/// How far a restore has come.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum RestoreState {
    /// It reserves the names of its topics, and reads the objects that it needs.
    #[default]
    Verifying,
    /// It fills its topics.
    Copying,
    /// Its topics are open.
    Done,
    /// It deletes its topics, for this reason.
    Aborting(String),
    /// It has ended without a result, for this reason.
    Failed(String),
}

impl Restore {
    /// Whether it has work left.
    #[must_use]
    pub fn is_running(&self) -> bool {
        !matches!(self.state, RestoreState::Done | RestoreState::Failed(_))
    }
}

/// How far a restore keeps a topic from being used.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum Hold {
    /// Not at all.
    #[default]
    None,
    /// Clients can use it, but nothing expires and no projection writes to it.
    Paused,
    /// Only the restore has access.
    Locked,
}

/// A change of the backup or of a restore. Those with many records do only a part of their work:
/// the caller repeats them until they change nothing.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum BackupChange {
    /// Sets or removes the settings.
    Configure(Option<Backup>),
    /// Begins a restore, unless another one runs.
    Begin(Restore),
    /// Moves the restore with this id from one state to another.
    Advance(u64, RestoreState, RestoreState),
    /// Creates those of these topics that the restore with this id has not created yet. Each has
    /// the name, the settings, the collection and as many partitions as the given one.
    Create(u64, Vec<Topic>),
    /// Adds the users, rights and quotas of another catalog that this one lacks.
    Grant(u64, Box<Catalog>),
    /// Deletes the topics of the restore with this id, which is aborting.
    Discard(u64),
    /// Ends the pause of the topics of all restores that are done.
    Finish,
}

impl Catalog {
    /// Returns the settings of the continuous backup, if it is on.
    #[must_use]
    pub fn backup(&self) -> Option<&Backup> {
        self.backup.as_ref()
    }

    /// Returns the latest restore.
    #[must_use]
    pub fn restore(&self) -> Option<&Restore> {
        self.restore.as_ref()
    }

    /// Returns how far a restore keeps a topic from being used.
    #[must_use]
    pub fn hold_of(&self, topic: &Topic) -> Hold {
        match self.restore() {
            _ if topic.restored_by == 0 => Hold::None,
            Some(restore) if restore.id == topic.restored_by && restore.is_running() => {
                Hold::Locked
            }
            _ => Hold::Paused,
        }
    }

    /// Fails if a restore still fills a topic.
    pub(super) fn check_unlocked(&self, topic: &Topic) -> Result<(), CatalogError> {
        if self.hold_of(topic) == Hold::Locked {
            return Err(refuse(&format!("{} is being restored: cancel that instead", topic.name)));
        }
        Ok(())
    }

    /// Returns the group after all that have ever existed.
    #[must_use]
    pub fn groups_end(&self) -> u64 {
        self.ids.group
    }

    /// Plans a change. New topics have `replication` replicas (0 for the default), unless a user
    /// chose a number that this cluster can provide.
    pub fn plan_backup(
        &self,
        change: &BackupChange,
        replication: u32,
        log_dirs: u16,
    ) -> Result<Plan, CatalogError> {
        if self.version < ClusterVersion::BACKUPS {
            return Err(refuse("backups need `millpond cluster upgrade finalize` first"));
        }
        let records = match change {
            BackupChange::Configure(backup) => vec![records::backup(backup.as_ref())],
            BackupChange::Begin(restore) => match self.restore().filter(|it| it.is_running()) {
                Some(running) if running.id == restore.id => Vec::new(),
                Some(_) => return Err(refuse("another restore is running")),
                None => vec![records::restore(restore)],
            },
            BackupChange::Advance(id, from, to) => {
                let mut restore = Restore { state: to.clone(), ..self.running(*id, from)?.clone() };
                if !restore.is_running() {
                    restore.request.location.key = [0; 32];
                }
                vec![records::restore(&restore)]
            }
            BackupChange::Create(id, topics) => {
                self.running(*id, &RestoreState::Verifying)
                    .or_else(|_| self.running(*id, &RestoreState::Copying))?;
                return self.plan_restored_topics(*id, topics, replication, log_dirs);
            }
            BackupChange::Grant(id, source) => {
                self.running(*id, &RestoreState::Copying)?;
                one_change(self.missing_rights(source))
            }
            BackupChange::Discard(id) => {
                let locked = self.topics().filter(|it| self.hold_of(it) == Hold::Locked);
                let own = locked.filter(|it| it.restored_by == *id);
                let mut records =
                    one_change(own.map(|it| vec![records::topic_tombstone(&it.name)]));
                if !records.is_empty() {
                    records.push(records::ids(self.ids.after_deletion()));
                }
                records
            }
            BackupChange::Finish => {
                let paused = self.topics().filter(|it| self.hold_of(it) == Hold::Paused);
                let resumed = paused.map(|it| Topic { restored_by: 0, ..it.clone() });
                one_change(resumed.map(|it| vec![records::topic(&it, self.version)]))
            }
        };
        Ok(Plan { records, topic: None })
    }

    fn running(&self, id: u64, state: &RestoreState) -> Result<&Restore, CatalogError> {
        let found = self.restore().filter(|it| it.id == id && it.state == *state);
        found.ok_or_else(|| refuse("the restore has ended or moved on meanwhile"))
    }

    fn plan_restored_topics(
        &self,
        id: u64,
        topics: &[Topic],
        replication: u32,
        log_dirs: u16,
    ) -> Result<Plan, CatalogError> {
        // Each topic is placed in view of those before it.
        let (mut next, mut plan, mut bytes) =
            (self.clone(), Plan { records: vec![], topic: None }, 0);
        for like in topics {
            names::check(&like.name)?;
            match next.topic(&like.name) {
                Some(own) if own.restored_by == id => continue,
                Some(other) if !other.provisional => {
                    return Err(CatalogError::TopicExists { name: like.name.clone() });
                }
                _ if bytes >= CHANGE_BYTES => break,
                _ => {}
            }
            let one = next.plan_restored_topic(id, like, replication, log_dirs)?;
            for Record { key, value } in &one.records {
                bytes += key.len() + value.as_ref().map_or(0, |value| value.len());
                next.apply(key, value.as_deref()).map_err(|bad| refuse(&bad.to_string()))?;
            }
            plan.records.extend(one.records);
            plan.topic = one.topic;
        }
        Ok(plan)
    }

    fn plan_restored_topic(
        &self,
        id: u64,
        like: &Topic,
        replication: u32,
        log_dirs: u16,
    ) -> Result<Plan, CatalogError> {
        let partitions = like.partitions.len() as u32;
        self.check_count(&like.name, partitions, like.partitions.len())?;
        if let Some(collection) = &like.collection {
            self.check_options(&collection.options, &[])?;
        }
        let chosen = like.partitions.first().filter(|_| like.has_chosen_replication);
        let chosen = chosen.and_then(|it| self.check_replication("", it.replication() as u32).ok());
        let replication =
            chosen.map_or_else(|| self.check_replication(&like.name, replication), Ok)?;
        let mut settings = like.settings.clone();
        // A topic with fewer replicas than before must still accept writes.
        let needed = settings.insync_min;
        if needed > replication / 2 + 1
            && needed <= like.partitions.first().map_or(0, |it| it.replication())
        {
            let majority = (replication / 2 + 1).to_string();
            settings = settings.with([("min.insync.replicas", &*majority)])?;
        }
        let topic = Topic {
            restored_by: id,
            has_chosen_replication: chosen.is_some(),
            collection: like.collection.clone(),
            ..Topic::new(&like.name, false, settings)
        };
        Ok(self.planned_topic(topic, &NewReplicas::Chosen { partitions, replication }, log_dirs))
    }

    /// Returns the records of each user, ACL and quota that only `source` has.
    fn missing_rights<'a>(&'a self, source: &'a Self) -> impl Iterator<Item = Vec<Record>> {
        let known = self.users_of(None);
        let users = source.users_of(None).into_iter().filter(move |name| !known.contains(name));
        let users = users.map(|name| {
            let credentials = source.user(name).into_iter().flatten();
            let keys = credentials.map(|(how, it)| records::user(name, *how, Some(it)));
            let account = source.accounts.get(name).map(|it| records::account(name, Some(it)));
            keys.chain(account).collect()
        });
        let lacks_secret = source.fake_credentials.is_some() && self.fake_credentials.is_none();
        let secret = lacks_secret.then(|| vec![records::login_secret(&security::random())]);
        let acls = source.acls.iter().filter(|acl| !self.acls.contains(acl));
        let quotas = source.quotas().filter(|(entity, _)| !self.quotas.contains_key(entity));
        (secret.into_iter().chain(users))
            .chain(acls.map(|acl| vec![records::acl(acl, true)]))
            .chain(quotas.map(|(entity, quota)| vec![records::quota(entity, quota)]))
    }
}

/// Returns as many whole groups of records as fit into one change.
fn one_change(groups: impl Iterator<Item = Vec<Record>>) -> Vec<Record> {
    let mut bytes = 0;
    let fits = |group: &Vec<Record>| {
        let before = bytes;
        let size = |it: &Record| it.key.len() + it.value.as_ref().map_or(0, |value| value.len());
        bytes += group.iter().map(size).sum::<usize>();
        before < CHANGE_BYTES
    };
    groups.take_while(fits).flatten().collect()
}

fn refuse(why: &str) -> CatalogError {
    CatalogError::Backup { why: why.into() }
}
