//! `millpond collection shards`, `split`, `merge` and `move`.

use crate::{
    documents::{
        Namespace,
        metadata::{parse, to_json},
    },
    fail::{Fail, Result},
    out::Out,
    projection::{documents_in, number},
    units::Size,
};
use clap::Args;
use millpond_client::{
    Client, Error,
    bson::{Document, doc},
};
use serde_json::{Value, json};

/// List the shards of a collection, with their keys, nodes and sizes
#[derive(Args)]
pub(crate) struct Shards {
    /// Database and name, such as shop.orders
    name: Namespace,
}

/// Split a shard in two while it is in use
#[derive(Args)]
#[command(after_help = "\
The upper half goes to the node and the core with the fewest shards of the
collection. The split goes on if this command is interrupted.

Examples:
  millpond collection split shop.orders
  millpond collection split shop.orders --at '{\"_id\": 5000}'")]
pub(crate) struct Split {
    /// Database and name, such as shop.orders
    name: Namespace,
    /// Number of the shard, from `collection shards` [default: the largest]
    #[arg(long, value_name = "NUMBER")]
    shard: Option<u32>,
    /// Document with the first key of the upper half, as JSON [default: the median]
    #[arg(long, value_name = "JSON", conflicts_with = "shard", value_parser = parse)]
    at: Option<Document>,
}

/// Merge neighbouring shards while they are in use
#[derive(Args)]
pub(crate) struct Merge {
    /// Database and name, such as shop.orders
    name: Namespace,
    /// Number of the shard with the lowest keys [default: the first of all]
    #[arg(long, value_name = "NUMBER")]
    from: Option<u32>,
    /// Number of the shard with the highest keys [default: the last of all]
    #[arg(long, value_name = "NUMBER")]
    to: Option<u32>,
}

/// Move a shard to another node or core while it is in use
#[derive(Args)]
pub(crate) struct Move {
    /// Database and name, such as shop.orders
    name: Namespace,
    /// Number of the shard, from `collection shards`
    #[arg(long, value_name = "NUMBER")]
    shard: u32,
    /// Node that is to lead it; without --core, this happens in the background
    #[arg(long, value_name = "ID", required_unless_present = "core")]
    node: Option<u64>,
    /// Core that is to own it, from 0; the shard is copied, and gets a new number
    #[arg(long, value_name = "NUMBER")]
    core: Option<u16>,
}

impl Shards {
    pub(crate) async fn run(self, client: &Client, out: &mut Out) -> Result {
        show(client, &self.name, Listing::All, out).await
    }
}

impl Split {
    pub(crate) async fn run(self, client: &Client, out: &mut Out) -> Result {
        let mut split = doc! {"split": self.name.to_string()};
        match (self.at, self.shard) {
            (Some(at), _) => split.insert("middle", at),
            (None, Some(shard)) => split.insert("chunk", shard),
            (None, None) => {
                let all = serving(client, &self.name).await?;
                let largest = all.iter().max_by_key(|it| number(it, "size"));
                split.insert("chunk", largest.map(|it| number(it, "number")))
            }
        };
        change(client, &self.name, split, out).await
    }
}

impl Merge {
    pub(crate) async fn run(self, client: &Client, out: &mut Out) -> Result {
        let all = serving(client, &self.name).await?;
        let ends = [(self.from, all.first()), (self.to, all.last())];
        let chunks =
            ends.map(|(chosen, end)| chosen.map(i64::from).or(end.map(|it| number(it, "number"))));
        let merge = doc! {"mergeChunks": self.name.to_string(), "chunks": chunks.to_vec()};
        change(client, &self.name, merge, out).await
    }
}

impl Move {
    pub(crate) async fn run(self, client: &Client, out: &mut Out) -> Result {
        let mut command = doc! {"moveChunk": self.name.to_string(), "chunk": self.shard};
        command.extend(self.node.map(|id| ("to".to_owned(), format!("node{id}").into())));
        command.extend(self.core.map(|core| ("core".to_owned(), i32::from(core).into())));
        change(client, &self.name, command, out).await?;
        if self.core.is_none() {
            out.note("the move goes on in the background: see `millpond cluster balance plan`");
        }
        Ok(())
    }
}

pub(crate) async fn command(client: &Client, command: Document) -> Result<Document> {
    client.run_command("admin", command).await.map_err(|error| match &error {
        Error::Command { message, .. } if !error.is_retryable() => {
            Fail::new(message.clone(), "see the command's --help")
        }
        _ => error.into(),
    })
}

async fn list(client: &Client, name: &Namespace) -> Result<Document> {
    command(client, doc! {"listChunks": name.to_string()}).await
}

fn is_serving(shard: &Document) -> bool {
    shard.get_str("state").is_ok_and(|state| state == "serving")
}

async fn serving(client: &Client, name: &Namespace) -> Result<Vec<Document>> {
    Ok(documents_in(list(client, name).await?, "chunks").into_iter().filter(is_serving).collect())
}

async fn change(client: &Client, name: &Namespace, request: Document, out: &mut Out) -> Result {
    command(client, request).await?;
    show(client, name, Listing::Serving, out).await
}

#[derive(Clone, Copy, PartialEq, Eq)]
enum Listing {
    Serving,
    All,
}

async fn show(client: &Client, name: &Namespace, listing: Listing, out: &mut Out) -> Result {
    let (listed, mut rows) = (list(client, name).await?, Vec::new());
    let key = listed.get_document("key").map(to_json).unwrap_or_default();
    let last = documents_in(listed.clone(), "handovers").into_iter().last();
    for shard in documents_in(listed, "chunks") {
        if listing == Listing::Serving && !is_serving(&shard) {
            continue;
        }
        let json = serde_json::from_str::<Value>(&to_json(&shard)).unwrap_or_default();
        if out.json {
            out.value(&json)?;
        }
        let text = |value: &Value| value.as_str().map_or_else(|| value.to_string(), str::to_owned);
        let part = |it: &Value| match it {
            _ if *it == json!({"$minKey": 1}) => "min".into(),
            _ if *it == json!({"$maxKey": 1}) => "max".into(),
            _ => it.get("$oid").map_or_else(|| it.to_string(), text),
        };
        let bound = |name| {
            Vec::from_iter(json[name].as_object().iter().flat_map(|it| it.values()).map(part))
                .join(", ")
        };
        let [number, state, leader, core] =
            ["number", "state", "leader", "core"].map(|it| text(&json[it]));
        let count = json["count"].as_u64().map_or_else(|| "?".into(), |it| it.to_string());
        let size = json["size"].as_u64().map_or_else(|| "?".into(), |it| Size(it).to_string());
        let zone = json["zone"].as_str().unwrap_or_default().to_owned();
        rows.push(vec![number, state, bound("min"), bound("max"), leader, core, count, size, zone]);
    }
    if out.json {
        return Ok(());
    }
    out.table(
        &["SHARD", "STATE", "FROM", "TO", "NODE", "CORE", "DOCUMENTS", "SIZE", "ZONE"],
        &rows,
    )?;
    out.note(format!("the shards are divided by {key}"));
    if let Some(why) = last.as_ref().and_then(|it| it.get_str("failure").ok()) {
        out.note(format!("the last change was undone: {why}"));
    }
    Ok(())
}
