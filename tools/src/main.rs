//! `millpond-tools` runs the migrations that `millpond migrate` starts. It is a client of both systems.
//!
//! - [`runner`]: the record of a migration, its checkpoint, and the retries
//! - [`mongo`], [`kafka`]: the two kinds of migration
//! - [`terminal`]: what the user sees
//!
//! Every step can be repeated. So a kill and a lost connection have the same cure: the work begins
//! again from the last checkpoint. Decision 0056 gives the reasons for the design.

mod error;
mod kafka;
mod mongo;
mod runner;
mod terminal;

use error::{Error, Result};
use millpond_migration::{JOB_VARIABLE, Job, Source};
use std::process::ExitCode;

#[tokio::main(flavor = "current_thread")]
async fn main() -> ExitCode {
    let job = std::env::var(JOB_VARIABLE).ok().and_then(|it| serde_json::from_str::<Job>(&it).ok());
    let Some(job) = job else {
        let advice = "run `millpond migrate`, of the same version";
        return terminal::fail(
            &Error::fatal("this program is not started directly", advice),
            false,
        );
    };
    match migrate(&job).await {
        Ok(()) => ExitCode::SUCCESS,
        Err(error) => terminal::fail(&error, job.json),
    }
}

async fn migrate(job: &Job) -> Result {
    let client = runner::connect(&job.cluster).await?;
    match &job.source {
        Source::MongoDb { uri, is_reverse, restarts } => {
            let migration = mongo::Mongo::new(job, uri, *is_reverse, *restarts).await?;
            runner::run(job, client, &migration).await
        }
        Source::Kafka { brokers, config } => {
            let migration = kafka::Kafka::new(client.clone(), brokers, config.as_deref()).await?;
            runner::run(job, client, &migration).await
        }
    }
}
