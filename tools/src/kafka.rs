//! The migration from Kafka: the same records at the same offsets, and the same positions of groups.
//!
//! The end of each partition at Millpond shows how far it is copied. Kafka's checksum of a batch is
//! verified where the batch is appended. Nothing is ever written to the source.
//!
//! - [`config`], [`sasl`], [`connection`]: one broker; [`source`]: the cluster
//! - [`topics`], [`records`], [`groups`], [`acls`]: what moves
//! - [`session`]: the loop, and the cut-over

mod acls;
mod config;
mod connection;
mod groups;
mod records;
mod sasl;
mod session;
mod source;
mod topics;

use crate::{
    error::{Error, Result},
    runner::{Findings, Kind, Runner, finding},
};
use millpond_client::Client;
use millpond_migration::{Job, Migration};
use session::{Checkpoint, Session};
use source::Source;
use std::path::Path;

pub(crate) struct Kafka {
    source: Source,
    client: Client,
    /// The id of the source cluster. Its brokers may change.
    cluster_id: String,
}

impl Kafka {
    pub(crate) async fn new(
        client: Client,
        brokers: &[String],
        config: Option<&Path>,
    ) -> Result<Self> {
        let source = Source::new(brokers, config::Config::read(config)?);
        Ok(Self { cluster_id: source.cluster_id().await?, source, client })
    }
}

impl Kind for Kafka {
    fn describe(&self, job: &Job) -> Migration {
        let (name, selection) = (job.name.clone(), job.selection.clone());
        let source = format!("the Kafka cluster {}", self.cluster_id);
        Migration { name, source, selection, ..Migration::default() }
    }

    async fn check(&self, runner: &Runner) -> Result<Findings> {
        let (source, admin, mut found) = (&self.source, self.client.admin(), Findings::default());
        let (all, existing) =
            (source.topics(&runner.selection).await?, admin.placement(false).await?);
        if all.is_empty() {
            return Err(Error::fatal(
                "no topic is selected",
                "check --include, and the user's ACLs",
            ));
        }
        let owned = runner.load::<Checkpoint>().await?.unwrap_or_default().topics;
        for (name, topic) in all.iter().filter(|(name, _)| !owned.contains_key(*name)) {
            if existing.topics.iter().any(|it| it.name == *name) {
                found
                    .errors
                    .push(finding(name, "Millpond has a topic or a collection of this name"));
                continue;
            }
            match topics::check(source, &admin, name, topic).await {
                Ok(warnings) => found.warnings.extend(warnings),
                Err(error) if error.is_transient => return Err(error),
                Err(error) => found.errors.push(finding(name, error.message)),
            }
        }
        let (offsets, groups) = (source.offsets(&all).await?, groups::read(source, &all).await?);
        let records: i64 = offsets.values().map(|it| it.stable - it.start).sum();
        found.summary = format!(
            "{} topics with about {records} records, and {} groups",
            all.len(),
            groups.len()
        );
        if !runner.selection.skips_access {
            match acls::check(source, &admin).await {
                Ok(warnings) => found.warnings.extend(warnings),
                Err(error) if error.is_transient => return Err(error),
                Err(error) => {
                    found.errors.push(finding("ACLs", format!("{error}, or add --skip-acls")))
                }
            }
        }
        Ok(found)
    }

    async fn run(&self, runner: &Runner) -> Result {
        self.source.disconnect();
        Session::new(&self.source, &self.client, runner, runner.load().await?.unwrap_or_default())
            .run()
            .await
    }
}
