//! `millpond consume`: prints records as they arrive.

use crate::{
    fail::Result,
    global::Global,
    out::Out,
    remote::Remote,
    show::Format,
    source::{ReadSpec, Source, Transactions},
    units::{POSITIONS, Point},
};
use clap::Args;
use millpond_client::Position;
use std::io::{self, IsTerminal};

/// Print records of topics, and new ones as they arrive
#[derive(Args)]
#[command(after_help = format!("\
Without --group all partitions are read, and no offsets are committed. With
--group the consumers of a group share the partitions, reading starts at the
committed offsets, and offsets are committed after the records were printed.

{POSITIONS}

Examples:
  millpond consume events --from-beginning
  millpond consume events --from -10 --until-end
  millpond consume events --group billing --json"))]
pub(crate) struct Consume {
    /// Topics
    #[arg(required = true, value_name = "TOPIC")]
    topics: Vec<String>,
    /// Read as a member of this consumer group
    #[arg(long, short = 'g', value_name = "GROUP")]
    group: Option<String>,
    /// Start at the first record; with --group, only in partitions without a committed offset
    #[arg(long, conflicts_with = "from")]
    from_beginning: bool,
    /// Start at this position; with a time, print only records with that timestamp or a later one
    /// [default: latest]
    #[arg(
        long,
        short_alias = 'o',
        alias = "offset",
        value_name = "POSITION",
        conflicts_with = "group",
        allow_hyphen_values = true
    )]
    from: Option<Point>,
    /// Read only this partition; repeat the option for several
    #[arg(long, short = 'p', value_name = "N", conflicts_with = "group")]
    partition: Vec<u32>,
    /// Stop after N records
    #[arg(long, short = 'n', short_alias = 'c', alias = "max-messages", value_name = "N")]
    max: Option<u64>,
    /// Stop at the end of the log as of the start of the command
    #[arg(long, short = 'e')]
    until_end: bool,
    #[command(flatten)]
    of: Transactions,
    #[command(flatten)]
    format: Format,
}

async fn commit(source: &mut Source, out: &mut Out) -> Result {
    if !source.commit().await? {
        out.note(
            "offset commit rejected: the session expired or the coordinator restarted; the \
             last records will be redelivered",
        );
    }
    Ok(())
}

impl Consume {
    pub(crate) async fn run(self, global: &Global, out: &mut Out) -> Result {
        let remote = Remote::connect(global).await?;
        let begin = self.from.map_or(
            if self.from_beginning { Position::Earliest } else { Position::Latest },
            |from| from.0,
        );
        let mut source = match &self.group {
            Some(group) => {
                Source::join(
                    &remote,
                    group,
                    &self.topics,
                    self.from_beginning,
                    self.until_end,
                    self.of,
                )
                .await?
            }
            None if self.until_end => {
                let what = ReadSpec {
                    topics: &self.topics,
                    partitions: &self.partition,
                    from: begin,
                    to: Position::Latest,
                    transactions: self.of,
                };
                Source::replay(&remote, &what, false).await?
            }
            None => Source::live(&remote, &self.topics, &self.partition, begin, self.of).await?,
        };
        if io::stdout().is_terminal()
            && !self.until_end
            && !self.from_beginning
            && self.from.is_none()
        {
            out.note("waiting for new records; --from-beginning prints the existing ones as well");
        }
        let mut left = self.max.unwrap_or(u64::MAX);
        let mut interrupted = std::pin::pin!(tokio::signal::ctrl_c());
        let mut text = Vec::new();
        while left > 0 {
            let records = tokio::select! {
                records = source.next(left) => records?,
                _ = &mut interrupted => break,
            };
            let Some(mut records) = records else { break };
            if let Position::Time(ms) = begin {
                // Later records may have timestamps before the start time.
                records.retain(|record| record.timestamp_ms() >= ms);
            }
            for record in &records {
                text.clear();
                self.format.write(out.json, record, &mut text).expect("memory can be written");
                out.formatted(&text)?;
            }
            left = left.saturating_sub(records.len() as u64);
            // Flush the output before committing, so that records may be printed twice but are
            // never skipped.
            out.flush()?;
            commit(&mut source, out).await?;
        }
        commit(&mut source, out).await?;
        source.close().await
    }
}
