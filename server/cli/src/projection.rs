//! `millpond projection`: collections that the server derives from topics and collections.

use crate::{
    documents::{
        Namespace,
        metadata::{self, to_json},
    },
    fail::{Fail, Result},
    global::Global,
    out::Out,
    remote::Remote,
    topic::confirm,
    units::{POSITIONS, Point},
};
use clap::{Args, Subcommand};
use millpond_client::{
    Client, Error, Position,
    bson::{self, Bson, Document, doc},
};
use serde_json::json;
use std::{path::PathBuf, time::Duration};

/// How long a command waits for a version to catch up.
const CATCH_UP_TIMEOUT: Duration = Duration::from_secs(24 * 3600);

/// Keep collections up to date from topics and other collections
#[derive(Subcommand)]
pub(crate) enum Projection {
    Create(Create),
    /// List the versions of all projections, with their lag and errors
    List,
    /// Show the state and the definition of each version
    Describe(Named),
    /// Stop processing records
    Pause(Versions),
    /// Continue processing records
    Resume(Versions),
    /// Process the quarantined records again
    Retry(Versions),
    /// Wait until all records so far are processed
    Wait(Versions),
    Replay(Replay),
    Swap(Swap),
    /// Make the version before the active one active again, once it has caught up
    Rollback(Named),
    Delete(Delete),
}

/// Delete a projection or one version, with its documents and its quarantine topic
#[derive(Args)]
pub(crate) struct Delete {
    #[command(flatten)]
    versions: Versions,
    /// Do not ask for confirmation
    #[arg(long, short = 'y')]
    yes: bool,
}

/// Create a projection, or a new version beside the active one
#[derive(Args)]
#[command(after_help = "\
The file holds the definition as JSON:
  {
    \"source\": {\"topic\": \"flights\"},
    \"pipeline\": [{\"$group\": {\"_id\": \"$carrier\", \"flights\": {\"$sum\": 1}}}]
  }

Example:
  millpond projection create stats.carriers carriers.json")]
pub(crate) struct Create {
    #[command(flatten)]
    named: Named,
    /// File with the definition
    file: PathBuf,
}

#[derive(Args)]
pub(crate) struct Named {
    /// Database and name, such as stats.carriers
    name: Namespace,
}

#[derive(Args)]
pub(crate) struct Versions {
    #[command(flatten)]
    named: Named,
    /// Only this version [default: all]
    version: Option<u32>,
}

/// Build a new version with the newest definition, from a position in the source
#[derive(Args)]
#[command(after_help = POSITIONS)]
pub(crate) struct Replay {
    #[command(flatten)]
    named: Named,
    /// Start in each partition
    #[arg(long, value_name = "POSITION", default_value = "earliest")]
    from: Point,
}

/// Make a version the one that queries read, once it has caught up
#[derive(Args)]
pub(crate) struct Swap {
    #[command(flatten)]
    named: Named,
    /// The version [default: the newest]
    version: Option<u32>,
    /// Do not wait until it has caught up
    #[arg(long)]
    force: bool,
}

impl Projection {
    pub(crate) async fn run(self, global: &Global, out: &mut Out) -> Result {
        let remote = match self {
            Self::Wait(_) | Self::Swap(_) | Self::Rollback(_) => {
                Remote::connect_with_timeout(global, CATCH_UP_TIMEOUT).await?
            }
            _ => Remote::connect(global).await?,
        };
        let client = &remote.client;
        match self {
            Self::Create(Create { named, file }) => {
                let text = std::fs::read_to_string(&file);
                let text =
                    text.map_err(|error| Fail::io(format!("read {}", file.display()), &error))?;
                let invalid =
                    |why| Fail::usage(format!("{}: {why}", file.display()), "correct the JSON");
                named.create(client, metadata::parse(&text).map_err(invalid)?, out).await
            }
            Self::List => list(client, out).await,
            Self::Describe(named) => named.describe(client, out).await,
            Self::Pause(it) => it.named.alter(client, "pause", it.version, out).await,
            Self::Resume(it) => it.named.alter(client, "resume", it.version, out).await,
            Self::Retry(it) => it.named.alter(client, "retry", it.version, out).await,
            Self::Wait(it) => it.named.alter(client, "wait", it.version, out).await,
            Self::Replay(args) => args.run(client, out).await,
            Self::Swap(Swap { named, version, force }) => {
                named.alter(client, if force { "forceSwap" } else { "swap" }, version, out).await
            }
            Self::Rollback(named) => named.roll_back(client, out).await,
            Self::Delete(Delete { versions: Versions { named, version }, yes }) => {
                let what =
                    version.map_or(named.name.to_string(), |it| format!("{}.v{it}", named.name));
                confirm(yes, &format!("delete {what} with all documents?"))?;
                named.command(client, "dropProjection", doc! {"version": version}).await?;
                out.either(&json!({"deleted": what}), format!("deleted {what}"))
            }
        }
    }
}

impl Named {
    async fn command(&self, client: &Client, name: &str, fields: Document) -> Result<Document> {
        let mut command = doc! {name: &self.name.collection};
        command.extend(fields);
        client.run_command(&self.name.database, command).await.map_err(|error| match &error {
            Error::Command { message, .. } if !error.is_retryable() => {
                Fail::new(message.clone(), "see `millpond projection list`")
            }
            _ => error.into(),
        })
    }

    /// Returns the descriptions of the versions, the oldest first. There is at least one.
    async fn versions(&self, client: &Client) -> Result<Vec<Document>> {
        let all =
            documents_in(self.command(client, "listProjections", doc! {}).await?, "projections");
        if all.is_empty() {
            let message = format!("the projection {} does not exist", self.name);
            return Err(Fail::new(message, "see `millpond projection list`"));
        }
        Ok(all)
    }

    async fn create(&self, client: &Client, definition: Document, out: &mut Out) -> Result {
        let version =
            number(&self.command(client, "createProjection", definition).await?, "version");
        let name = self.name.to_string();
        out.either(
            &json!({"name": name, "version": version}),
            format!("{name} has version {version}"),
        )?;
        if version > 1 {
            out.note(format!("make it the active one with `millpond projection swap {name}`"));
        }
        Ok(())
    }

    async fn alter(
        &self,
        client: &Client,
        action: &str,
        version: Option<u32>,
        out: &mut Out,
    ) -> Result {
        let reply =
            self.command(client, "alterProjection", doc! {"action": action, "version": version});
        let (name, last) = (self.name.to_string(), number(&reply.await?, "version"));
        let text = match action {
            "pause" => format!("paused {name}"),
            "resume" => format!("resumed {name}"),
            "wait" => format!("{name} has caught up"),
            "retry" => format!("{name} is processing its quarantined records again"),
            _ => format!("version {last} of {name} is active"),
        };
        out.either(&json!({"name": name, "action": action, "version": last}), text)
    }

    async fn roll_back(&self, client: &Client, out: &mut Out) -> Result {
        let all = self.versions(client).await?;
        let earlier = all.iter().take_while(|it| !is_set(it, "active")).last();
        let none =
            || Fail::new(format!("{} has no earlier version", self.name), "create one, and swap");
        self.alter(client, "swap", Some(number(earlier.ok_or_else(none)?, "version") as u32), out)
            .await
    }

    async fn describe(&self, client: &Client, out: &mut Out) -> Result {
        let all = self.versions(client).await?;
        show(&Vec::from_iter(all.iter().map(|it| (self.name.database.clone(), it.clone()))), out)?;
        for version in if out.json { &[] } else { &all[..] } {
            let (definition, quarantine) =
                (version.get_document("definition"), version.get_str("quarantine"));
            out.line(format!("\nversion {}", number(version, "version")))?;
            out.line(format!("  definition  {}", definition.map(to_json).unwrap_or_default()))?;
            out.line(format!("  quarantine  {}", quarantine.unwrap_or_default()))?;
            out.line(format!("  late        {} records", number(version, "late")))?;
            out.line(format!(
                "  missed      {} offsets that retention deleted first",
                number(version, "missed")
            ))?;
        }
        Ok(())
    }
}

impl Replay {
    async fn run(self, client: &Client, out: &mut Out) -> Result {
        let from = match self.from.0 {
            Position::Earliest => Bson::Int64(0),
            Position::Offset(offset) => Bson::Int64(i64::try_from(offset).unwrap_or(i64::MAX)),
            Position::Time(ms) => bson::DateTime::from_millis(ms).into(),
            Position::Latest => bson::DateTime::now().into(),
            Position::Last(_) => {
                return Err(Fail::usage(
                    "a projection cannot start at -N",
                    "give an offset or a time",
                ));
            }
        };
        let newest = self.named.versions(client).await?.pop().unwrap_or_default();
        let mut definition = newest.get_document("definition").cloned().unwrap_or_default();
        definition.insert("from", from);
        self.named.create(client, definition, out).await
    }
}

async fn list(client: &Client, out: &mut Out) -> Result {
    let databases =
        client.run_command("admin", doc! {"listDatabases": 1, "nameOnly": true}).await?;
    let mut all = Vec::new();
    for database in documents_in(databases, "databases") {
        let name = database.get_str("name").unwrap_or_default();
        let listed = client.run_command(name, doc! {"listProjections": 1}).await?;
        all.extend(documents_in(listed, "projections").into_iter().map(|it| (name.to_owned(), it)));
    }
    if all.is_empty() && !out.json {
        out.note("there are no projections; see `millpond projection create --help`");
        return Ok(());
    }
    show(&all, out)
}

/// Prints versions, each of which comes with its database.
fn show(all: &[(String, Document)], out: &mut Out) -> Result {
    let name = |database: &str, version: &Document| {
        format!("{database}.{}", version.get_str("name").unwrap_or_default())
    };
    if out.json {
        return all.iter().try_for_each(|(database, version)| {
            let mut version = version.clone();
            version.insert("name", name(database, &version));
            out.line(to_json(&version))
        });
    }
    let row = |(database, version): &(String, Document)| {
        let count = |field: &str| number(version, field).to_string();
        let state = match version.get_str("error") {
            _ if is_set(version, "paused") => "paused".into(),
            Ok(error) => format!("failing: {error}"),
            Err(_) => "running".into(),
        };
        let active = if is_set(version, "active") { " (active)" } else { "" };
        let counts = ["lag", "recordsPerSecond", "records", "quarantined"].map(count);
        [&[name(database, version), count("version") + active][..], &counts, &[state]].concat()
    };
    let heading = ["NAME", "VERSION", "LAG", "RECORDS/S", "RECORDS", "QUARANTINED", "STATE"];
    out.table(&heading, &Vec::from_iter(all.iter().map(row)))
}

pub(crate) fn documents_in(mut reply: Document, field: &str) -> Vec<Document> {
    let items = reply.get_array_mut(field).map(std::mem::take).unwrap_or_default();
    items.into_iter().filter_map(|item| item.as_document().cloned()).collect()
}

pub(crate) fn number(document: &Document, field: &str) -> i64 {
    document.get_i64(field).or(document.get_i32(field).map(i64::from)).unwrap_or_default()
}

fn is_set(document: &Document, field: &str) -> bool {
    document.get_bool(field).unwrap_or_default()
}
