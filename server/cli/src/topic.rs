//! `millpond topic`: creates, lists, describes, alters, trims and deletes topics.

use crate::{
    fail::{Fail, Result},
    global::Global,
    out::Out,
    progress::thousands,
    remote::Remote,
    units::{POSITIONS, Point, Size},
};
use clap::{Args, Subcommand};
use millpond_client::Code;
use millpond_metadata::catalog::settings::{SPECS, Values};
use millpond_wire::messages::{
    AlterTopic, CreateTopic, Endpoint, Gap, PartitionInfo, Setting, TopicInfo,
};
use serde_json::{Value, json};
use std::io::{self, BufRead, IsTerminal, Write};

/// Create, list, describe, alter, trim and delete topics
#[derive(Subcommand)]
pub(crate) enum Topic {
    Create(Create),
    #[command(alias = "ls")]
    List(List),
    Describe(Describe),
    Alter(Alter),
    Trim(Trim),
    #[command(alias = "rm")]
    Delete(Delete),
    Settings(Settings),
}

/// Create a topic
#[derive(Args)]
#[command(after_help = "\
Examples:
  millpond topic create orders --partitions 6
  millpond topic create users --set cleanup.policy=compact
  millpond topic create flights --set retention.ms=-1
  millpond topic create order-placed --beside shop.orders")]
pub(crate) struct Create {
    /// Name: 1 to 249 characters of a-z, A-Z, 0-9, `.`, `_` and `-`
    name: String,
    /// Number of partitions [default: that of the server]
    #[arg(long, short = 'p', value_name = "N", default_value_t = 0, hide_default_value = true)]
    partitions: u32,
    /// Replicas of each partition, each on another node [default: 3, or as many as there are
    /// nodes until there are three]
    #[arg(
        long,
        short = 'r',
        alias = "replication-factor",
        value_name = "N",
        default_value_t = 0,
        hide_default_value = true
    )]
    replication: u32,
    /// Place the partitions with the shards of a collection, for transactions on both
    #[arg(long, value_name = "COLLECTION", conflicts_with = "replication")]
    beside: Option<String>,
    /// Setting of the topic, see `millpond topic settings`; repeat the option for several
    #[arg(long = "set", alias = "config", value_name = "NAME=VALUE", value_parser = assignment)]
    set: Vec<(String, String)>,
    /// Succeed if the topic exists already
    #[arg(long)]
    if_not_exists: bool,
    /// Only check whether the topic can be created
    #[arg(long)]
    dry_run: bool,
}

/// List all topics
#[derive(Args)]
pub(crate) struct List {
    /// Include internal topics
    #[arg(long)]
    internal: bool,
}

/// Show the partitions, offsets, sizes and settings of topics
#[derive(Args)]
pub(crate) struct Describe {
    /// Topics [default: all]
    #[arg(value_name = "TOPIC")]
    names: Vec<String>,
}

/// Change the settings, partitions or replicas of a topic
#[derive(Args)]
#[command(after_help = "\
Examples:
  millpond topic alter orders --set retention.ms=86400000 --unset segment.bytes
  millpond topic alter orders --replication 3")]
pub(crate) struct Alter {
    /// Topic
    #[arg(value_name = "TOPIC")]
    name: String,
    /// New number of partitions, at least the present one; new records of a key may go to another
    /// partition
    #[arg(long, short = 'p', value_name = "N", default_value_t = 0, hide_default_value = true)]
    partitions: u32,
    /// New number of replicas of each partition; the topic stays available
    #[arg(
        long,
        short = 'r',
        alias = "replication-factor",
        value_name = "N",
        default_value_t = 0,
        hide_default_value = true
    )]
    replication: u32,
    /// Change a setting; repeat the option for several
    #[arg(
        long = "set",
        alias = "config",
        alias = "add-config",
        value_name = "NAME=VALUE",
        value_parser = assignment
    )]
    set: Vec<(String, String)>,
    /// Reset a setting to its default; repeat the option for several
    #[arg(long = "unset", alias = "delete-config", value_name = "NAME")]
    unset: Vec<String>,
}

/// Delete the oldest records of a topic
#[derive(Args)]
#[command(after_help = format!("\
With a time, the records before the first one with that timestamp or a later one
are deleted.

{POSITIONS}

Examples:
  millpond topic trim orders --before 30d
  millpond topic trim orders --before 1200 --partition 3"))]
pub(crate) struct Trim {
    /// Topic
    #[arg(value_name = "TOPIC")]
    name: String,
    /// Delete the records before this position
    #[arg(long, value_name = "POSITION", allow_hyphen_values = true)]
    before: Point,
    /// Trim only this partition
    #[arg(long, short = 'p', value_name = "N")]
    partition: Option<u32>,
    /// Do not ask for confirmation
    #[arg(long, short = 'y')]
    yes: bool,
}

/// Delete topics with all their records
#[derive(Args)]
pub(crate) struct Delete {
    /// Topics
    #[arg(required = true, value_name = "TOPIC")]
    names: Vec<String>,
    /// Succeed if a topic does not exist
    #[arg(long)]
    if_exists: bool,
    /// Do not ask for confirmation
    #[arg(long, short = 'y')]
    yes: bool,
}

/// List the settings of topics, with their defaults
#[derive(Args)]
pub(crate) struct Settings {}

impl Topic {
    pub(crate) async fn run(self, global: &Global, out: &mut Out) -> Result {
        match self {
            Self::Create(args) => args.run(global, out).await,
            Self::List(args) => args.run(global, out).await,
            Self::Describe(args) => args.run(global, out).await,
            Self::Alter(args) => args.run(global, out).await,
            Self::Trim(args) => args.run(global, out).await,
            Self::Delete(args) => args.run(global, out).await,
            Self::Settings(_) => settings(out),
        }
    }
}

impl Create {
    async fn run(self, global: &Global, out: &mut Out) -> Result {
        let remote = Remote::connect(global).await?;
        let request = CreateTopic {
            name: self.name.clone(),
            partitions: self.partitions,
            settings: to_settings(&self.set, &[]),
            if_not_exists: self.if_not_exists,
            dry_run: self.dry_run,
            replication: self.replication,
            beside: self.beside.clone().unwrap_or_default(),
            ..CreateTopic::default()
        };
        let (mut topic, changed) = remote.create_topic(request).await?;
        if changed && !self.dry_run {
            // Fetching the offsets waits for the partitions to have leaders. The topic exists even
            // if this times out.
            let _ = remote.fill_offsets(&mut topic).await;
        }
        let what = match (self.dry_run, changed) {
            (true, _) => "would be created",
            (false, true) => "created",
            (false, false) => "exists already",
        };
        let text = format!("{} {what}, {} partition(s)", topic.name, topic.partitions.len());
        out.either(&json!({ "topic": to_json(&topic, &[]), "changed": changed }), text)
    }
}

impl List {
    async fn run(self, global: &Global, out: &mut Out) -> Result {
        let remote = Remote::connect(global).await?;
        let reply = remote.metadata(self.internal).await?;
        if out.json {
            for topic in &reply.topics {
                match remote.describe_topic(&topic.name).await {
                    Ok((topic, endpoints)) => {
                        let topic = with_offsets(&remote, topic, out).await;
                        out.value(&to_json(&topic, &endpoints))?;
                    }
                    // It was deleted meanwhile.
                    Err(fail) if fail.code == Some(Code::UnknownTopic) => {}
                    Err(fail) => return Err(fail),
                }
            }
            return Ok(());
        }
        if reply.topics.is_empty() {
            out.note("there are no topics; create one with `millpond topic create NAME`");
            return Ok(());
        }
        let overrides = |t: &TopicInfo| -> Vec<String> {
            let own = t.settings.iter().filter(|s| !s.is_default);
            own.map(|s| format!("{}={}", s.name, s.value)).collect()
        };
        let rows: Vec<Vec<String>> = reply
            .topics
            .iter()
            .map(|t| vec![t.name.clone(), t.partitions.len().to_string(), overrides(t).join(" ")])
            .collect();
        out.table(&["TOPIC", "PARTITIONS", "SETTINGS"], &rows)
    }
}

impl Describe {
    async fn run(self, global: &Global, out: &mut Out) -> Result {
        let remote = Remote::connect(global).await?;
        let mut names = self.names;
        if names.is_empty() {
            names =
                remote.metadata(false).await?.topics.into_iter().map(|topic| topic.name).collect();
        }
        for (n, name) in names.iter().enumerate() {
            let (topic, endpoints) = remote.describe_topic(name).await?;
            let mut topic = with_offsets(&remote, topic, out).await;
            if let Err(fail) = fill_sizes(global, &mut topic, &endpoints).await {
                out.note(format!(
                    "some sizes of {name} are unknown, and show as 0: {}",
                    fail.message
                ));
            }
            if out.json {
                out.value(&to_json(&topic, &endpoints))?;
                continue;
            }
            if n > 0 {
                out.line("")?;
            }
            describe(&topic, &endpoints, out)?;
        }
        Ok(())
    }
}

/// Fills in the topic's latest offsets. On failure (no leader), prints a note and keeps the other
/// metadata.
async fn with_offsets(remote: &Remote, mut topic: TopicInfo, out: &mut Out) -> TopicInfo {
    if let Err(fail) = remote.fill_offsets(&mut topic).await {
        out.note(format!("the offsets of {} may be outdated: {}", topic.name, fail.message));
    }
    topic
}

/// Asks the leaders for the sizes of partitions that the queried node has no replica of.
async fn fill_sizes(global: &Global, topic: &mut TopicInfo, endpoints: &[Endpoint]) -> Result {
    let is_unknown = |it: &PartitionInfo| it.bytes == 0 && it.end_offset > it.start_offset;
    let unknown = topic.partitions.iter().filter(|it| is_unknown(it));
    let leaders = unknown.filter_map(|it| endpoints.get(it.endpoint as usize));
    let address = |it: &Endpoint| (it.node_id, format!("{}:{}", it.host, it.port));
    for address in std::collections::BTreeMap::from_iter(leaders.map(address)).into_values() {
        let leader = Remote::connect(&global.at(vec![address])).await?;
        let (there, _) = leader.describe_topic(&topic.name).await?;
        for (partition, theirs) in topic.partitions.iter_mut().zip(there.partitions) {
            if is_unknown(partition) {
                partition.bytes = theirs.bytes;
            }
        }
    }
    Ok(())
}

/// Formats the node IDs of a partition's replicas.
fn nodes(p: &PartitionInfo) -> String {
    if p.replicas.is_empty() {
        return "-".into();
    }
    p.replicas.iter().map(|r| r.node_id.to_string()).collect::<Vec<_>>().join(",")
}

fn describe(topic: &TopicInfo, endpoints: &[Endpoint], out: &mut Out) -> Result {
    let records: u64 =
        topic.partitions.iter().map(|p| Gap::count(&p.gaps, p.start_offset..p.end_offset)).sum();
    let bytes: u64 = topic.partitions.iter().map(|p| p.bytes).sum();
    out.line(format!(
        "{}: {} partition(s), about {} records, {} on disk, id {}{}\n",
        topic.name,
        topic.partitions.len(),
        thousands(records),
        Size(bytes),
        topic.topic_id,
        if topic.internal { ", internal" } else { "" },
    ))?;
    let row = |p: &PartitionInfo| {
        let at = endpoints.get(p.endpoint as usize);
        vec![
            p.partition.to_string(),
            p.start_offset.to_string(),
            p.end_offset.to_string(),
            Size(p.bytes).to_string(),
            at.map_or_else(String::new, |e| e.node_id.to_string()),
            at.map_or_else(String::new, |e| e.core.to_string()),
            nodes(p),
            at.map_or_else(String::new, |e| format!("{}:{}", e.host, e.port)),
        ]
    };
    let rows: Vec<Vec<String>> = topic.partitions.iter().map(row).collect();
    out.table(
        &["PARTITION", "START", "END", "SIZE", "LEADER", "CORE", "REPLICAS", "ADDRESS"],
        &rows,
    )?;
    out.line("")?;
    let rows: Vec<Vec<String>> = topic
        .settings
        .iter()
        .map(|s| {
            vec![
                s.name.clone(),
                s.value.clone(),
                if s.is_default { "default" } else { "set" }.to_owned(),
            ]
        })
        .collect();
    out.table(&["SETTING", "VALUE", "FROM"], &rows)
}

impl Alter {
    async fn run(self, global: &Global, out: &mut Out) -> Result {
        if self.partitions == 0
            && self.replication == 0
            && self.set.is_empty()
            && self.unset.is_empty()
        {
            return Err(Fail::usage(
                "no change was requested",
                "give --partitions, --replication, --set or --unset",
            ));
        }
        let remote = Remote::connect(global).await?;
        let settings = to_settings(&self.set, &self.unset);
        let request = AlterTopic {
            name: self.name.clone(),
            settings,
            partitions: self.partitions,
            replication: self.replication,
            ..AlterTopic::default()
        };
        let (topic, changed) =
            remote.alter_topic(request).await.map_err(|fail| self.advise(fail))?;
        let text = format!(
            "{} {}",
            topic.name,
            if changed { "changed" } else { "is unchanged: it already has this configuration" }
        );
        out.either(&json!({ "topic": to_json(&topic, &[]), "changed": changed }), text)
    }

    /// Corrects the advice for a missing collection, which `topic create` cannot create.
    fn advise(&self, mut fail: Fail) -> Fail {
        if fail.code == Some(Code::UnknownTopic)
            && self.set.iter().any(|(name, _)| name.starts_with("documents."))
            && let Some((database, collection)) = self.name.split_once('.')
        {
            fail.advice = format!(
                "create the collection first, in mongosh with \
                 `db.getSiblingDB({database:?}).createCollection({collection:?})`"
            );
        }
        fail
    }
}

impl Trim {
    async fn run(self, global: &Global, out: &mut Out) -> Result {
        let remote = Remote::connect(global).await?;
        let (mut topic, _) = remote.describe_topic(&self.name).await?;
        remote.fill_offsets(&mut topic).await?;
        let wanted = |p: &&PartitionInfo| self.partition.is_none_or(|n| n == p.partition);
        let partitions: Vec<&PartitionInfo> = topic.partitions.iter().filter(wanted).collect();
        if partitions.is_empty() {
            let last = topic.partitions.len().saturating_sub(1);
            return Err(Fail::new(
                format!("{} has no such partition", self.name),
                format!("one of 0 to {last}"),
            ));
        }
        let positions: Vec<_> = partitions.iter().map(|p| (p.partition, self.before.0)).collect();
        let offsets = remote.offsets_at(&self.name, &positions).await?;
        let before = |(p, offset): (&&PartitionInfo, u64)| {
            (
                p.partition,
                p.start_offset,
                offset.clamp(p.start_offset, p.end_offset.max(p.start_offset)),
            )
        };
        let before: Vec<_> = partitions.iter().zip(offsets).map(before).collect();
        let records: u64 = before.iter().map(|(_, start, offset)| offset - start).sum();
        if records == 0 {
            return out.either(
                &json!({ "topic": self.name, "records": 0 }),
                "there are no records before that",
            );
        }
        let question =
            format!("delete the oldest {} records of {}?", thousands(records), self.name);
        confirm(self.yes, &question)?;
        for (partition, _, offset) in &before {
            remote.delete_records(&self.name, *partition, *offset).await?;
        }
        let text = format!("{} records of {} deleted", thousands(records), self.name);
        out.either(&json!({ "topic": self.name, "records": records }), text)
    }
}

impl Delete {
    async fn run(self, global: &Global, out: &mut Out) -> Result {
        confirm(self.yes, &format!("delete {} with all records?", self.names.join(", ")))?;
        let remote = Remote::connect(global).await?;
        for name in self.names {
            remote.delete_topic(&name, self.if_exists).await?;
            out.either(&json!({ "deleted": name }), format!("{name} deleted"))?;
        }
        Ok(())
    }
}

fn settings(out: &mut Out) -> Result {
    let values = |v: Values| match v {
        Values::Int { min, max: i64::MAX } => format!("{min} or more"),
        Values::Int { min, max } => format!("{min} to {max}"),
        Values::Ratio => "0 to 1".to_owned(),
        Values::Word(words) => words.join(" | "),
        Values::False(_) => "false".to_owned(),
        Values::Words(words) => format!("{} (or both, with a comma)", words.join(" | ")),
        Values::Replicas => "* | PARTITION:NODE,...".to_owned(),
    };
    for spec in SPECS {
        if out.json {
            let body = json!({
                "name": spec.name,
                "default": spec.default,
                "values": values(spec.values),
                "help": spec.help,
            });
            out.value(&body)?;
        } else {
            let text = format!(
                "{}\n    {}\n    values: {}, default: {}",
                spec.name,
                spec.help,
                values(spec.values),
                spec.default
            );
            out.line(text)?;
        }
    }
    Ok(())
}

/// Asks for confirmation if standard input is a terminal.
pub(crate) fn confirm(yes: bool, question: &str) -> Result {
    if yes || !io::stdin().is_terminal() {
        return Ok(());
    }
    let mut stderr = io::stderr();
    let prompted = write!(stderr, "{question} [y/N] ").and_then(|()| stderr.flush());
    prompted.map_err(|e| Fail::io("prompt for confirmation", &e))?;
    let mut answer = String::new();
    io::stdin().lock().read_line(&mut answer).map_err(|e| Fail::io("read the answer", &e))?;
    match answer.trim() {
        "y" | "Y" | "yes" => Ok(()),
        _ => Err(Fail::new("nothing was deleted", "answer y, or give --yes")),
    }
}

fn assignment(text: &str) -> Result<(String, String), String> {
    match text.split_once('=') {
        Some((name, value)) if !name.is_empty() && !value.is_empty() => {
            Ok((name.trim().into(), to_base_unit(name.trim(), value.trim())))
        }
        _ => Err("give NAME=VALUE, for example retention.ms=7d".into()),
    }
}

/// Converts a value with a unit (`7d`, `1GiB`) to the unit in the setting's name.
fn to_base_unit(name: &str, value: &str) -> String {
    let converted = match name.rsplit('.').next() {
        _ if value.parse::<i64>().is_ok() => None,
        Some("ms") => {
            humantime::parse_duration(value).ok().map(|time| time.as_millis().to_string())
        }
        Some("bytes") => value.parse::<Size>().ok().map(|size| size.0.to_string()),
        _ => None,
    };
    converted.unwrap_or_else(|| value.to_owned())
}

fn to_settings(set: &[(String, String)], unset: &[String]) -> Vec<Setting> {
    let setting = |name: &String, value: &str| Setting {
        name: name.clone(),
        value: value.into(),
        is_default: false,
    };
    let given = set.iter().map(|(name, value)| setting(name, value));
    given.chain(unset.iter().map(|name| setting(name, ""))).collect()
}

fn to_json(topic: &TopicInfo, endpoints: &[Endpoint]) -> Value {
    let partition = |p: &PartitionInfo| {
        let at = endpoints.get(p.endpoint as usize);
        json!({
            "partition": p.partition,
            "start_offset": p.start_offset,
            "end_offset": p.end_offset,
            "bytes": p.bytes,
            "group": p.group,
            "node": at.map(|e| e.node_id),
            "replicas": p.replicas.iter().map(|r| r.node_id).collect::<Vec<_>>(),
            "core": at.map(|e| e.core),
            "address": at.map(|e| format!("{}:{}", e.host, e.port)),
        })
    };
    let settings: serde_json::Map<String, Value> =
        topic.settings.iter().map(|s| (s.name.clone(), Value::String(s.value.clone()))).collect();
    json!({
        "topic": topic.name,
        "topic_id": topic.topic_id,
        "internal": topic.internal,
        "partitions": topic.partitions.iter().map(partition).collect::<Vec<_>>(),
        "settings": settings,
        "changed_settings": topic.settings.iter()
            .filter(|s| !s.is_default).map(|s| &s.name).collect::<Vec<_>>(),
    })
}
