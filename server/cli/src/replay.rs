//! `millpond replay`: reads a range of a topic's history, at full speed or at a rate, to standard
//! output, a backup or another topic.

use crate::{
    fail::{Fail, Result},
    global::Global,
    out::Out,
    progress::Progress,
    rate_limiter::RateLimiter,
    remote::{Outgoing, Producer, ProducerOptions, Remote},
    show::Format,
    source::{ReadSpec, Source, Transactions},
    topic_file::{self, Header},
    units::{POSITIONS, Point, Rate},
};
use bytes::Bytes;
use clap::Args;
use millpond_client::{ConsumerRecord, OffsetSpec};
use serde_json::json;
use std::{path::PathBuf, time::Duration};

const TRANSACTION_POLL: Duration = Duration::from_millis(100);

/// Read a range of a topic's history to standard output, a backup or another topic
#[derive(Args)]
#[command(after_help = format!("\
With a time as --from or --to, the records are selected by their timestamps,
whatever the order in which they were written. Records of a partition keep their
order; partitions are read at the same time.

{POSITIONS}

Examples:
  millpond replay flights --from 2013-06-01 --to 2013-07-01 > june.ndjson
  millpond replay orders --output orders.backup.zst
  millpond replay orders --from 15m --into orders-copy --rate 1000/s"))]
pub(crate) struct Replay {
    /// Topic
    topic: String,
    /// Start of the range, inclusive
    #[arg(long, value_name = "POSITION", default_value = "earliest", allow_hyphen_values = true)]
    from: Point,
    /// End of the range, exclusive; `latest` is the end of the log as of the start of the command
    #[arg(long, value_name = "POSITION", default_value = "latest", allow_hyphen_values = true)]
    to: Point,
    /// Read only these partitions; separate several with commas
    #[arg(long, short = 'p', value_name = "N", value_delimiter = ',')]
    partition: Vec<u32>,
    /// Merge the partitions by timestamp
    #[arg(long)]
    merge: bool,
    /// Maximum records (1000/s) or bytes (5MB/s) per second [default: no limit]
    #[arg(long, value_name = "RATE")]
    rate: Option<Rate>,
    /// Rack of this client: replicas in it are read instead of leaders elsewhere
    #[arg(
        long,
        value_name = "NAME",
        env = "MILLPOND_RACK",
        hide_env_values = true,
        default_value = "",
        hide_default_value = true
    )]
    rack: String,
    /// Write to this topic, with keys, headers and timestamps; it is created like the source if it
    /// does not exist
    #[arg(long, value_name = "TOPIC", conflicts_with = "output")]
    into: Option<String>,
    /// Write a backup, which `millpond produce` restores without loss; compressed if the name ends
    /// with .gz or .zst
    #[arg(
        long,
        short = 'o',
        value_name = "FILE",
        conflicts_with_all = ["with_key", "key_delimiter", "with_place"]
    )]
    output: Option<PathBuf>,
    #[command(flatten)]
    of: Transactions,
    #[command(flatten)]
    format: Format,
}

impl Replay {
    pub(crate) async fn run(self, global: &Global, out: &mut Out) -> Result {
        if self.from.0.is_after(self.to.0) {
            return Err(Fail::usage(
                "the range ends before it starts",
                "give --from the earlier position, and --to the later one",
            ));
        }
        let remote = Remote::connect_from(global, &self.rack).await?;
        if self.output.is_some() {
            self.await_open_transactions(&remote, out).await?;
        }
        let topics = std::slice::from_ref(&self.topic);
        let reading = ReadSpec {
            topics,
            partitions: &self.partition,
            from: self.from.0,
            to: self.to.0,
            transactions: self.of,
        };
        let mut source = Source::replay(&remote, &reading, self.merge).await?;
        let mut target = self.target(&remote, out).await?;
        let mut progress = Progress::new(out, Some(source.total()));
        let mut limiter = self.rate.map(RateLimiter::new);
        let mut interrupted = std::pin::pin!(tokio::signal::ctrl_c());
        loop {
            let records = tokio::select! {
                records = source.next(u64::MAX) => records?,
                _ = &mut interrupted => match target {
                    Target::Backup(_) => return Err(Fail::new("the backup was interrupted", "")),
                    _ => break,
                },
            };
            let Some(records) = records else { break };
            for record in &records {
                let bytes = target.put(&self, record, out).await?;
                progress.add(1, bytes);
                let wait = limiter
                    .as_mut()
                    .map_or(Duration::ZERO, |p| p.wait(progress.elapsed(), 1, bytes));
                if wait > Duration::from_millis(1) {
                    out.flush()?;
                    tokio::time::sleep(wait).await;
                }
            }
            progress.at(source.passed());
        }
        target.finish(out).await?;
        progress.finish();
        self.summary(out, &progress)
    }

    /// Waits for the transactions that are open now. They hide all later records from a backup.
    async fn await_open_transactions(&self, remote: &Remote, out: &Out) -> Result {
        let count = remote.describe_topic(&self.topic).await?.0.partitions.len() as u32;
        let chosen =
            (0..count).filter(|it| self.partition.is_empty() || self.partition.contains(it));
        let ends = Vec::from_iter(chosen.map(|partition| (partition, OffsetSpec::Latest)));
        let (admin, mut has_noted) = (remote.client.admin(), false);
        let written = admin.list_offsets(&self.topic, &ends).await?;
        loop {
            let stable = admin.list_offsets_by(self.of.isolation(), &self.topic, &ends).await?;
            if stable.iter().zip(&written).all(|(stable, written)| stable.offset >= written.offset)
            {
                return Ok(());
            }
            if !std::mem::replace(&mut has_noted, true) {
                out.note(format!("waiting until the open transactions of {} end", self.topic));
            }
            tokio::time::sleep(TRANSACTION_POLL).await;
        }
    }

    async fn target(&self, remote: &Remote, out: &Out) -> Result<Target> {
        let header =
            async || Ok::<_, Fail>(Header::of(&remote.describe_topic(&self.topic).await?.0));
        if let Some(path) = &self.output {
            return Ok(Target::Backup(Box::new(topic_file::Writer::create(
                path,
                &header().await?,
            )?)));
        }
        let Some(into) = &self.into else { return Ok(Target::Out(Vec::new())) };
        let source = header().await?;
        let (topic, is_new) = remote.find_or_create(source.to_request(into)).await?;
        if is_new {
            out.note(format!(
                "created topic {into} with the partitions and settings of {}",
                self.topic
            ));
        }
        Ok(Target::Topic {
            producer: Box::new(remote.producer(&ProducerOptions::default()).await?),
            keeps_partitions: topic.partitions.len() == source.partitions as usize,
        })
    }

    fn summary(&self, out: &mut Out, progress: &Progress) -> Result {
        // If the records go to standard output, the summary goes to stderr.
        if out.json && (self.into.is_some() || self.output.is_some()) {
            return out.value(&json!({
                "topic": self.topic,
                "records": progress.records,
                "bytes": progress.bytes,
                "seconds": progress.elapsed().as_secs_f64(),
                "records_per_s": progress.records_per_s(),
                "bytes_per_s": progress.bytes_per_s(),
            }));
        }
        out.note(progress.summary());
        Ok(())
    }
}

/// The destination of replayed records.
enum Target {
    Out(Vec<u8>),
    Backup(Box<topic_file::Writer>),
    /// With another number of partitions than the source, the keys determine the partitions.
    Topic {
        producer: Box<Producer>,
        keeps_partitions: bool,
    },
}

impl Target {
    /// Writes one record and returns the size of its key and value in bytes.
    async fn put(&mut self, args: &Replay, record: &ConsumerRecord, out: &mut Out) -> Result<u64> {
        let bytes = record.key().map_or(0, Bytes::len) + record.value().map_or(0, Bytes::len);
        match self {
            Self::Out(text) => {
                text.clear();
                args.format.write(out.json, record, text).expect("memory can be written");
                out.formatted(text)?;
            }
            Self::Backup(backup) => backup.write(record)?,
            Self::Topic { producer, keeps_partitions } => {
                let copy = Outgoing {
                    topic: args.into.as_deref().unwrap_or(&args.topic),
                    partition: keeps_partitions.then_some(record.partition),
                    time_ms: Some(record.timestamp_ms()),
                    key: record.key().cloned(),
                    value: record.value().cloned(),
                    headers: record.headers().map(|header| (header.key, header.value)).collect(),
                };
                producer.send(copy).await?;
            }
        }
        Ok(bytes as u64)
    }

    async fn finish(self, out: &mut Out) -> Result {
        match self {
            Self::Out(_) => out.flush(),
            Self::Backup(backup) => backup.finish(),
            Self::Topic { producer, .. } => producer.finish().await,
        }
    }
}
