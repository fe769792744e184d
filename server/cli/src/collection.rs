//! `millpond collection`: shards, and dropped collections, which the server keeps for a grace period.

use crate::{
    documents::Namespace,
    fail::{Fail, Result},
    global::Global,
    out::Out,
    projection::{documents_in, number},
    remote::Remote,
    shards::{Merge, Move, Shards, Split},
    topic::confirm,
    units::show_time,
};
use clap::{Args, Subcommand};
use millpond_client::{
    Client, Error,
    bson::{Document, doc},
};
use serde_json::json;

/// Split, merge and move shards; bring dropped collections back, or delete them for good
#[derive(Subcommand)]
pub(crate) enum Collection {
    Shards(Shards),
    Split(Split),
    Merge(Merge),
    Move(Move),
    /// List the dropped collections that can still be brought back
    Dropped,
    Undrop(Undrop),
    Purge(Purge),
}

/// Bring a dropped collection back, with its indexes and its history
#[derive(Args)]
#[command(after_help = "\
A collection that `$out`, a rename or `import --drop` has replaced counts as
dropped.

Examples:
  millpond collection undrop shop.orders
  millpond collection undrop shop.orders --to shop.orders_before")]
pub(crate) struct Undrop {
    /// Database and name that it had, such as shop.orders
    name: Namespace,
    /// Which of several with that name, from `collection dropped` [default: the last]
    #[arg(long)]
    id: Option<i64>,
    /// Another name for it, if a new collection has the old one
    #[arg(long, value_name = "NAME")]
    to: Option<Namespace>,
}

/// Delete dropped collections before their grace period ends
#[derive(Args)]
pub(crate) struct Purge {
    /// Database and name that they had, such as shop.orders
    name: Namespace,
    /// Only this one, from `collection dropped` [default: all with that name]
    #[arg(long)]
    id: Option<i64>,
    /// Go on although a shard is lost, or the collection has just been replaced; a running commit may then be applied in part, or a retry twice
    #[arg(long)]
    force: bool,
    /// Do not ask for confirmation
    #[arg(long, short = 'y')]
    yes: bool,
}

impl Collection {
    pub(crate) async fn run(self, global: &Global, out: &mut Out) -> Result {
        let remote = Remote::connect(global).await?;
        match self {
            Self::Shards(it) => it.run(&remote.client, out).await,
            Self::Split(it) => it.run(&remote.client, out).await,
            Self::Merge(it) => it.run(&remote.client, out).await,
            Self::Move(it) => it.run(&remote.client, out).await,
            Self::Dropped => list(&remote.client, out).await,
            Self::Undrop(Undrop { name, id, to }) => {
                let to = to.as_ref().unwrap_or(&name).to_string();
                let undrop = doc! {"undropCollection": &name.collection, "id": id, "to": &to};
                let at = time(&command(&remote.client, &name, undrop).await?, "droppedAt");
                out.either(
                    &json!({"name": to, "dropped_at": at}),
                    format!("{to} is back as of {at}"),
                )
            }
            Self::Purge(Purge { name, id, force, yes }) => {
                confirm(yes, &format!("delete the dropped {name} for good?"))?;
                let purge = doc! {"purgeCollection": &name.collection, "id": id, "force": force};
                let count = number(&command(&remote.client, &name, purge).await?, "n");
                out.either(&json!({"purged": count}), format!("purged {count} dropped {name}"))
            }
        }
    }
}

async fn command(client: &Client, name: &Namespace, command: Document) -> Result<Document> {
    client.run_command(&name.database, command).await.map_err(|error| match &error {
        Error::Command { message, .. } if !error.is_retryable() => Fail::new(
            message.clone(),
            "see `millpond collection dropped`, and the command's --help",
        ),
        _ => error.into(),
    })
}

async fn list(client: &Client, out: &mut Out) -> Result {
    let listed = client.run_command("admin", doc! {"listDroppedCollections": 1}).await?;
    let mut rows = Vec::new();
    for it in documents_in(listed, "collections") {
        let (name, id) = (it.get_str("ns").unwrap_or_default(), number(&it, "id"));
        let (at, until) = (time(&it, "droppedAt"), time(&it, "keptUntil"));
        if out.json {
            out.value(&json!({"name": name, "id": id, "dropped_at": at, "kept_until": until}))?;
        }
        rows.push(vec![name.to_owned(), id.to_string(), at, until]);
    }
    if out.json {
        return Ok(());
    } else if rows.is_empty() {
        out.note("no dropped collection is kept");
        return Ok(());
    }
    out.table(&["NAME", "ID", "DROPPED", "KEPT UNTIL"], &rows)
}

fn time(document: &Document, field: &str) -> String {
    document.get_datetime(field).map(|it| show_time(it.timestamp_millis())).unwrap_or_default()
}
