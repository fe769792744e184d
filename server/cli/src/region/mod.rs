//! `millpond region`: replication between clusters.
//!
//! - this file: the commands that change the regions
//! - `status`: the reports
//! - `conflicts`: the writes that have lost
//! - `transaction`: applies a transaction that a failover has left behind
//! - `upgrade`: upgrades one region after the other
//! - `request`: the commands on the server

mod conflicts;
mod request;
mod status;
mod transaction;
mod upgrade;

pub(crate) use request::{add, connect, stalled};

use crate::{
    documents::metadata,
    fail::{Fail, Result},
    global::Global,
    out::Out,
    remote::Remote,
    topic::confirm,
};
use clap::{Args, Subcommand, ValueEnum};
use millpond_client::{
    Client,
    bson::{Document, doc},
};
use serde_json::json;
use std::time::Duration;

/// Replicate topics and collections between clusters
#[derive(Subcommand)]
pub(crate) enum Region {
    Add(Add),
    /// List the regions, with their round trips and lag
    List,
    /// Show a region, and what it lacks of each topic
    Describe {
        /// Name of the region
        name: String,
    },
    Remove(Remove),
    Status(status::Status),
    Replicate(Replicate),
    /// Stop replicating something; each region keeps its copy
    Unreplicate {
        /// The database, topic, collection or pattern that was replicated
        #[arg(value_name = "NAME")]
        topic: String,
    },
    Switchover(Switchover),
    Upgrade(upgrade::Upgrade),
    #[command(subcommand)]
    Conflicts(conflicts::Conflicts),
}

/// Make a cluster a region, or change the addresses of one
#[derive(Args)]
#[command(after_help = "\
The first region must be the cluster that receives the command. The nodes of all
regions look host names up by themselves; a name may stand for several nodes.
The regions then share their users and ACLs.

Examples:
  millpond region add eu --at eu1:7400,eu2:7400,eu3:7400 --server eu1:7400
  millpond region add us --at us1:7400,us2:7400,us3:7400 --server eu1:7400")]
pub(crate) struct Add {
    /// Name of the region
    name: String,
    /// Nodes of the region, as the other regions reach them; separate several with commas
    #[arg(long, required = true, value_name = "HOST:PORT", value_delimiter = ',')]
    at: Vec<String>,
}

/// Remove a region; it keeps its copies, as local topics
#[derive(Args)]
pub(crate) struct Remove {
    /// Name of the region
    name: String,
    /// The region is gone for good: move its homes without it, and lose its unreplicated writes
    #[arg(long)]
    force: bool,
    /// Do not ask for confirmation
    #[arg(long, short = 'y')]
    yes: bool,
}

/// Give all regions a database, a topic or a collection, or change its mode
#[derive(Args)]
#[command(after_help = "\
A database or a pattern also covers what is created later. All that it covers
shares one home, as do the projections of a topic or a collection. The database
bank stands for the pattern 'bank.*', which includes the topic bank.ledger.

Examples:
  millpond region replicate bank --mode quorum
  millpond region replicate 'orders-*' --mode home
  millpond region replicate app.ads --mode active --conflicts fields --set tags")]
pub(crate) struct Replicate {
    /// A database, a topic, database.collection, or a pattern with *
    #[arg(value_name = "NAME")]
    topic: String,
    /// Which regions write, and when a write is acknowledged
    #[arg(long)]
    mode: Mode,
    /// How an active collection merges concurrent changes of a document [default: lww]
    #[arg(long, value_name = "POLICY")]
    conflicts: Option<Policy>,
    /// With --conflicts fields: a number whose increments add up; may be repeated
    #[arg(long, value_name = "FIELD", requires = "conflicts")]
    counter: Vec<String>,
    /// With --conflicts fields: an array whose additions and removals merge; may be repeated
    #[arg(long, value_name = "FIELD", requires = "conflicts")]
    set: Vec<String>,
    /// With --conflicts rule: an aggregation expression over $$older and $$newer, as JSON
    #[arg(long, value_name = "JSON", requires = "conflicts", required_if_eq("conflicts", "rule"))]
    rule: Option<String>,
    /// How long to wait until another region has the history; the copy continues afterwards
    #[arg(long, default_value = "1h", value_name = "TIME")]
    wait: humantime::Duration,
}

#[derive(Clone, Copy, ValueEnum)]
enum Mode {
    /// One region writes, and the others follow
    Home,
    /// Every region writes
    Active,
    /// Like home, but a write waits for a majority of the regions
    Quorum,
}

#[derive(Clone, Copy, ValueEnum)]
enum Policy {
    /// The last write of the document wins
    Lww,
    /// The last write of each field wins; counters and sets merge
    Fields,
    /// The expression of --rule decides
    Rule,
}

/// Move one home, or all, without losing a write
#[derive(Args)]
pub(crate) struct Switchover {
    /// A database, topic, collection or pattern; all that shares its home moves [default: all]
    #[arg(value_name = "NAME")]
    topic: Option<String>,
    /// The new home
    #[arg(long, value_name = "REGION")]
    to: String,
    /// How long to wait for the new home to catch up; the move continues afterwards
    #[arg(long, default_value = "2m", value_name = "TIME")]
    wait: humantime::Duration,
}

impl Region {
    pub(crate) async fn run(self, global: &Global, out: &mut Out) -> Result {
        let remote = Remote::connect(global).await?;
        let client = &remote.client;
        match self {
            Self::Add(args) => args.run(client, out).await,
            Self::List => status::list(client, out).await,
            Self::Describe { name } => status::describe(client, &name, out).await,
            Self::Remove(Remove { name, force, yes }) => {
                confirm(yes, &format!("remove the region {name}?"))?;
                request::run(client, doc! {"removeRegion": &name, "force": force}).await?;
                out.either(&json!({"removed": name}), format!("removed the region {name}"))
            }
            Self::Status(args) => args.run(client, out).await,
            Self::Replicate(args) => args.run(client, out).await,
            Self::Unreplicate { topic } => {
                request::run(client, doc! {"unreplicateTopic": &topic}).await?;
                let text = format!("{topic} is local in each region");
                out.either(&json!({"unreplicated": topic}), text)
            }
            Self::Switchover(Switchover { topic, to, wait }) => {
                let command = doc! {"switchover": &to, "topic": &topic};
                request::run_within(client, command, Duration::from(wait)).await?;
                let text = format!("{to} is the home of {}", topic.as_deref().unwrap_or("all"));
                out.either(&json!({"topic": topic, "home": to}), text)
            }
            Self::Upgrade(args) => args.run(client, global, out).await,
            Self::Conflicts(args) => args.run(&remote, out).await,
        }
    }
}

impl Add {
    async fn run(self, client: &Client, out: &mut Out) -> Result {
        add(client, &self.name, &self.at).await?;
        let text = format!("{} is a region; see `millpond region status`", self.name);
        out.either(&json!({"name": self.name, "addresses": self.at}), text)
    }
}

impl Replicate {
    async fn run(self, client: &Client, out: &mut Out) -> Result {
        let (topic, mode) = (&self.topic, name_of(&self.mode));
        let command = doc! {"replicateTopic": topic, "mode": &mode, "conflicts": self.policy()?};
        request::run(client, command).await?;
        status::await_copies(client, *self.wait, out).await?;
        let text = format!("{topic} is replicated in {mode} mode");
        out.either(&json!({"topic": topic, "mode": mode}), text)
    }

    /// Returns the conflict policy. The server refuses options that do not belong to it.
    fn policy(&self) -> Result<Document> {
        let mut policy = doc! {};
        if let Some(name) = &self.conflicts {
            policy.insert("policy", name_of(name));
        }
        for (option, fields) in [("counters", &self.counter), ("sets", &self.set)] {
            if !fields.is_empty() {
                policy.insert(option, fields);
            }
        }
        if let Some(rule) = &self.rule {
            let invalid = |why| Fail::usage(format!("--rule: {why}"), "correct the JSON");
            policy.extend(metadata::parse(&format!("{{\"rule\": {rule}}}")).map_err(invalid)?);
        }
        Ok(policy)
    }
}

fn name_of(value: &impl ValueEnum) -> String {
    value.to_possible_value().map(|it| it.get_name().to_owned()).unwrap_or_default()
}
