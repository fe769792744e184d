//! `millpond changes`: counts the changes of a collection over time, to find the time of a mistake.

use crate::{
    documents::Namespace,
    fail::{Fail, Result},
    global::Global,
    out::Out,
    remote::Remote,
    source::{ReadSpec, Source, Transactions},
    units::{Instant, show_time},
};
use clap::Args;
use humantime::Duration as Age;
use millpond_client::Position;
use millpond_metadata::catalog;
use serde_json::json;
use std::{cmp::Reverse, collections::BTreeMap};

/// The length of the longest bar.
const BAR_CHARS: u64 = 30;

/// List the seconds in which a collection has changed most, to find the time of a mistake
#[derive(Args)]
#[command(after_help = "\
FROM and TO of a line are what `millpond undo` takes. The command reads the
collection's topic, which reaches as far back as its history.

Examples:
  millpond changes shop.orders
  millpond changes shop.orders --from 2d --to 1d --every 1m --top 100")]
pub(crate) struct Changes {
    /// Database and collection, such as shop.orders
    namespace: Namespace,
    /// The start
    #[arg(long, value_name = "TIME", default_value = "1h", allow_hyphen_values = true)]
    from: Instant,
    /// The end [default: now]
    #[arg(long, value_name = "TIME", allow_hyphen_values = true)]
    to: Option<Instant>,
    /// The length of an interval
    #[arg(long, value_name = "DURATION", default_value = "1s")]
    every: Age,
    /// Show only the N intervals with the most changes
    #[arg(long, value_name = "N", default_value_t = 20)]
    top: usize,
}

impl Changes {
    pub(crate) async fn run(self, global: &Global, out: &mut Out) -> Result {
        let remote = Remote::connect(global).await?;
        let to = self.to.map_or(Position::Latest, |it| Position::Time(it.0));
        let mut source =
            read_changes(&remote, &self.namespace.to_string(), self.from.0, to).await?;
        let step_ms = self.every.as_millis().clamp(1, u32::MAX.into()) as i64;
        // By the start of each interval: its inserts and updates, and its deletes.
        let mut counts = BTreeMap::<i64, [u64; 2]>::new();
        while let Some(records) = source.next(u64::MAX).await? {
            for record in records.iter() {
                let start_ms = record.timestamp_ms() - record.timestamp_ms().rem_euclid(step_ms);
                counts.entry(start_ms).or_default()[usize::from(record.value().is_none())] += 1;
            }
        }
        let mut shown = Vec::from_iter(counts);
        shown.sort_by_key(|(_, [writes, deletes])| Reverse(writes + deletes));
        shown.truncate(self.top);
        let most = shown.first().map_or(1, |(_, [writes, deletes])| writes + deletes);
        shown.sort_unstable();
        let mut rows = Vec::new();
        for (start_ms, [writes, deletes]) in shown {
            let [from, to] = [start_ms, start_ms + step_ms - 1].map(show_time);
            if out.json {
                out.value(&json!({"from": from, "to": to, "writes": writes, "deletes": deletes}))?;
            }
            let bar = "#".repeat(((writes + deletes) * BAR_CHARS).div_ceil(most) as usize);
            rows.push(vec![from, to, writes.to_string(), deletes.to_string(), bar]);
        }
        if out.json { Ok(()) } else { out.table(&["FROM", "TO", "WRITES", "DELETES", ""], &rows) }
    }
}

/// Reads the topic of a collection from a time on. A record without a value is a delete.
pub(crate) async fn read_changes(
    remote: &Remote,
    collection: &str,
    from_ms: i64,
    to: Position,
) -> Result<Source> {
    let namespace =
        catalog::Namespace::parse(collection).map_err(|why| Fail::usage(why.to_string(), ""))?;
    let (topics, from) = (&[namespace.topic().into_owned()], Position::Time(from_ms));
    let reading =
        ReadSpec { topics, partitions: &[], from, to, transactions: Transactions::default() };
    Source::replay(remote, &reading, false).await
}
