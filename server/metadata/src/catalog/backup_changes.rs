//! Plans the changes of the backup's settings, and those of a restore.

use super::{
    Backup, Catalog, CatalogError, ClusterVersion, Hold, Plan, Restore, RestoreState, Topic,
    cluster::NewReplicas, names, records,
};
use crate::{keyed::Record, security};

/// Size at which the records of one change end. They must fit into a batch of 1 MiB.
const CHANGE_BYTES: usize = 256 << 10;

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
