//! Topics and their settings.

use super::{
    connection::{self, text},
    source::{Source, Topic},
};
use crate::{
    error::{Error, Result},
    runner::finding,
};
use kafka_protocol::messages::{
    DescribeConfigsRequest, describe_configs_request::DescribeConfigsResource,
};
use millpond_client::{Admin, NewTopic, setting};
use millpond_migration::Finding;
use std::collections::BTreeMap;

pub(super) const IMPORT_ONLY: &str = "import.only";
const TOPIC_RESOURCE: i8 = 2;
const KAFKAS_DEFAULT: i8 = 5;
/// Kafka reports these as defaults even if the brokers set them in hours or minutes.
const IN_OTHER_UNITS: [&str; 2] = ["retention.ms", "segment.ms"];
/// Until the cut-over, only the source decides which records expire.
const WHILE_IMPORTING: [(&str, &str); 3] =
    [(IMPORT_ONLY, "true"), ("retention.bytes", "-1"), ("retention.ms", "-1")];
const TOMBSTONE_MS_DEFAULT: i64 = 86_400_000;
/// A running migration can be this far behind, so shorter lifetimes of tombstones are refused.
const TOMBSTONE_MS_MIN: i64 = 30_000;

/// The settings of a topic that differ from Kafka's defaults, also by a setting of the brokers.
#[derive(Clone, Default, PartialEq, Eq)]
pub(super) struct Settings(BTreeMap<String, String>);

impl Settings {
    pub(super) async fn read(source: &Source, names: &[&str]) -> Result<BTreeMap<String, Self>> {
        let resource = |name: &&str| {
            let resource = DescribeConfigsResource::default().with_resource_type(TOPIC_RESOURCE);
            resource.with_resource_name(text(name)).with_configuration_keys(None)
        };
        let request =
            DescribeConfigsRequest::default().with_resources(names.iter().map(resource).collect());
        let mut all = BTreeMap::new();
        for result in source.call_any(&request).await?.results {
            connection::check(result.error_code).map_err(|it| {
                it.about("reading its settings").about(result.resource_name.as_str())
            })?;
            let chosen = result.configs.into_iter().filter(|it| {
                let is_chosen = it.config_source != KAFKAS_DEFAULT
                    || IN_OTHER_UNITS.contains(&it.name.as_str());
                is_chosen && !it.name.ends_with(".throttled.replicas")
            });
            let pairs = chosen.filter_map(|it| Some((it.name.to_string(), it.value?.to_string())));
            all.insert(result.resource_name.to_string(), Self(pairs.collect()));
        }
        Ok(all)
    }

    /// Removes those that Millpond refuses, and returns a warning for each.
    pub(super) async fn sift(&mut self, admin: &Admin, topic: &str) -> Result<Vec<Finding>> {
        let is_accepted = async |settings: &Self| {
            let trial = settings.new_topic("migration-check", 1).dry_run();
            match admin.create_topic(trial).await.map_err(Error::from) {
                Err(error) if error.is_transient => Err(error),
                result => Ok(result.map(drop)),
            }
        };
        let mut warnings = Vec::new();
        if is_accepted(self).await?.is_err() {
            is_accepted(&Self::default()).await??;
            for (name, value) in self.0.clone() {
                if let Err(why) = is_accepted(&Self([(name.clone(), value.clone())].into())).await?
                {
                    warnings.push(finding(
                        topic,
                        format!("{name}={value} is left out: {}", why.message),
                    ));
                    self.0.remove(&name);
                }
            }
        }
        Ok(warnings)
    }

    /// Returns how far the copy of a compacted topic may be behind without missing a tombstone.
    pub(super) fn tombstone_ms(&self) -> Option<i64> {
        self.0.get("cleanup.policy").filter(|it| it.contains("compact"))?;
        let chosen = self.0.get("delete.retention.ms").and_then(|it| it.parse().ok());
        Some(chosen.unwrap_or(TOMBSTONE_MS_DEFAULT))
    }

    /// Fails if the source may remove a tombstone before it is copied.
    pub(super) fn check_tombstones(&self) -> Result {
        if self.tombstone_ms().is_some_and(|ms| ms < TOMBSTONE_MS_MIN) {
            let message = format!(
                "its copy may keep deleted keys: raise delete.retention.ms to {TOMBSTONE_MS_MIN} or more"
            );
            return Err(Error::fatal(message, ""));
        }
        Ok(())
    }

    /// Returns the settings that the topic has until the cut-over.
    pub(super) fn closed(&self) -> Self {
        let fixed = WHILE_IMPORTING.map(|(name, value)| (name.to_owned(), value.to_owned()));
        Self(self.0.clone().into_iter().chain(fixed).collect())
    }

    pub(super) fn new_topic(&self, name: &str, partitions: usize) -> NewTopic {
        let topic = NewTopic::new(name).partitions(partitions as u32);
        self.0.iter().fold(topic, |topic, (name, value)| topic.set(name, value))
    }

    /// Gives a topic exactly these settings, and this many partitions.
    pub(super) async fn impose(&self, admin: &Admin, name: &str, partitions: usize) -> Result {
        let (found, _) = admin.describe_topic(name).await?;
        let former =
            found.settings.iter().filter(|it| !it.is_default && !self.0.contains_key(&it.name));
        let resets = former.map(|it| setting(&it.name, ""));
        let changes = resets.chain(self.0.iter().map(|(name, value)| setting(name, value)));
        Ok(admin.alter_topic(name, changes.collect(), partitions as u32).await.map(drop)?)
    }
}

/// Fails unless a topic can be created, and returns what it would lose.
pub(super) async fn check(
    source: &Source,
    admin: &Admin,
    name: &str,
    topic: &Topic,
) -> Result<Vec<Finding>> {
    let mut settings = Settings::read(source, &[name]).await?.remove(name).unwrap_or_default();
    settings.check_tombstones()?;
    let warnings = settings.sift(admin, name).await?;
    admin.create_topic(settings.closed().new_topic(name, topic.leaders.len()).dry_run()).await?;
    Ok(warnings)
}
