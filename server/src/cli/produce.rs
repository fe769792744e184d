//! `millpond produce`: writes lines of standard input or a file as records.

use super::{
    Global,
    fail::{Fail, Result},
    fields::{Fields, Found},
    input::{self, Input},
    out::Out,
    progress::{Progress, thousands},
    remote::{Outgoing, Producer, ProducerOptions, Remote},
    units::{self, show_time},
};
use bytes::Bytes;
use clap::{Args, ValueEnum};
use millpond_client::messages::TopicInfo;
use serde_json::json;
use std::{path::PathBuf, time::Duration};

/// Write records to a topic, one per line
#[derive(Args)]
#[command(after_help = "\
The command ends when all records are acknowledged, which means synced to disk.
Records with the same key go to the same partition and keep their order.

Examples:
  echo hello | millpond produce events
  echo 'user1:login' | millpond produce events -K :
  millpond produce events lines.txt.gz --key user1 -H source=web
  millpond produce flights flights.ndjson.zst --key-field key --time-field ts")]
pub(super) struct Produce {
    /// Topic
    topic: String,
    /// File to read, plain or compressed with gzip or zstd; `-` is standard input [default: -]
    file: Option<PathBuf>,
    /// Key of all records
    #[arg(
        long,
        short = 'k',
        value_name = "KEY",
        conflicts_with_all = ["key_delimiter", "key_field"]
    )]
    key: Option<String>,
    /// Split each line at the first TEXT into key and value; `\t` is a tab
    #[arg(
        long,
        short = 'K',
        value_name = "TEXT",
        value_parser = units::delimiter,
        conflicts_with = "key_field"
    )]
    key_delimiter: Option<String>,
    /// Take the key from this field of the value, a JSON object
    #[arg(long, value_name = "FIELD")]
    key_field: Option<String>,
    /// Take the timestamp from this field of the value: ms since 1970, or text such as
    /// 2026-01-31T12:00:00Z
    #[arg(long, value_name = "FIELD")]
    time_field: Option<String>,
    /// Header of all records; repeat the option for several
    #[arg(long, short = 'H', value_name = "NAME=VALUE", value_parser = header)]
    header: Vec<(String, Option<Bytes>)>,
    /// Write empty values as null, which deletes the key in a compacted topic
    #[arg(long, short = 'Z')]
    empty_as_null: bool,
    /// Partition of all records [default: by key, or rotating]
    #[arg(long, short = 'p', value_name = "N")]
    partition: Option<u32>,
    /// Compression of batches
    #[arg(long, short = 'z', value_enum, default_value_t = Compression::Zstd, value_name = "CODEC")]
    compression: Compression,
    /// Longest wait for a batch to fill
    #[arg(
        long,
        default_value = "5ms",
        value_name = "TIME",
        value_parser = humantime::parse_duration
    )]
    linger: Duration,
    /// Bytes at which a batch is sent without waiting
    #[arg(long, default_value = "256KiB", value_name = "SIZE")]
    batch_size: units::Size,
    /// Skip lines that lack a required key, field or timestamp, instead of stopping
    #[arg(long)]
    skip_bad: bool,
}

/// Parses `NAME=VALUE`. A bare name gives a header with a null value, as in kcat.
fn header(text: &str) -> Result<(String, Option<Bytes>), String> {
    let (name, value) =
        text.split_once('=').map_or((text, None), |(name, value)| (name, Some(value)));
    if name.is_empty() {
        return Err("expected NAME=VALUE, for example source=web".into());
    }
    Ok((name.to_owned(), value.map(|value| Bytes::copy_from_slice(value.as_bytes()))))
}

/// Compression of batches.
#[derive(Clone, Copy, Debug, PartialEq, Eq, ValueEnum)]
pub(super) enum Compression {
    None,
    Gzip,
    Snappy,
    Lz4,
    Zstd,
}

impl Produce {
    pub(super) async fn run(self, global: &Global, out: &mut Out) -> Result {
        let source = self.file.as_deref();
        let mut input = Input::open(source)
            .map_err(|e| Fail::io(format_args!("read {}", input::name_of(source)), &e))?;
        let remote = Remote::connect(global).await?;
        let (topic, _) = remote.describe_topic(&self.topic).await?;
        if let Some(p) = self.partition.filter(|p| *p as usize >= topic.partitions.len()) {
            let last = topic.partitions.len().saturating_sub(1);
            return Err(Fail::new(
                format!("{} has no partition {p}", self.topic),
                format!("one of 0 to {last}"),
            ));
        }
        let mut producer = remote
            .producer(&ProducerOptions {
                compression: self.compression,
                linger: self.linger,
                batch_bytes: self.batch_size.0,
            })
            .await?;
        let mut progress = Progress::new(out, input.bytes_total);
        let mut stats = InputStats::default();
        let sent = self.send_all(&mut input, &mut producer, &mut progress, &mut stats).await;
        // Wait for the sent records even after an error, so that the summary is accurate.
        let acked = producer.finish().await;
        progress.finish();
        let reported = self.summary(out, &progress, stats.bad, producer.acknowledged());
        if let Some(warning) = stats.oldest_ms.and_then(|ms| too_old(&topic, ms)) {
            out.note(warning);
        }
        match (sent, acked) {
            (Ok(()), Ok(())) => reported,
            (Err(fail), _) | (_, Err(fail)) => Err(fail),
        }
    }

    async fn send_all(
        &self,
        input: &mut Input,
        producer: &mut Producer,
        progress: &mut Progress,
        stats: &mut InputStats,
    ) -> Result {
        let fields = Fields { key: self.key_field.clone(), time: self.time_field.clone() };
        let mut number = 0u64;
        let mut interrupted = std::pin::pin!(tokio::signal::ctrl_c());
        loop {
            let chunk = tokio::select! {
                chunk = input.next() => chunk,
                _ = &mut interrupted => return Ok(()),
            };
            let Some(chunk) =
                chunk.map_err(|e| Fail::io(format_args!("read {}", input.name), &e))?
            else {
                return Ok(());
            };
            for line in chunk.lines() {
                number += 1;
                let record = match self.record(&fields, line) {
                    Ok(record) => record,
                    Err(_) if self.skip_bad => {
                        stats.bad += 1;
                        continue;
                    }
                    Err(why) => {
                        let message = format!("line {number} of {}: {why}", input.name);
                        let advice = match number {
                            1 => "correct the line, or skip such lines with --skip-bad".to_owned(),
                            _ => format!(
                                "the lines before it were written: correct it and continue from \
                                 line {number}, or skip such lines with --skip-bad"
                            ),
                        };
                        return Err(Fail::new(message, advice));
                    }
                };
                stats.oldest_ms = stats.oldest_ms.into_iter().chain(record.time_ms).min();
                producer.send(record).await?;
                progress.add(1, line.len() as u64);
            }
            progress.at(input.bytes_read());
        }
    }

    /// Builds the record for one input line.
    fn record(&self, fields: &Fields, line: &[u8]) -> Result<Outgoing<'_>, String> {
        let (mut key, mut value) =
            (self.key.as_ref().map(|key| Bytes::copy_from_slice(key.as_bytes())), line);
        if let Some(delimiter) = &self.key_delimiter {
            let at = line.windows(delimiter.len()).position(|bytes| bytes == delimiter.as_bytes());
            let at = at.ok_or_else(|| format!("there is no key delimiter {delimiter:?}"))?;
            (key, value) =
                (Some(Bytes::copy_from_slice(&line[..at])), &line[at + delimiter.len()..]);
        }
        let found = if fields.is_empty() { Found::default() } else { fields.find(value)? };
        Ok(Outgoing {
            topic: &self.topic,
            partition: self.partition,
            time_ms: found.time_ms,
            key: key.or(found.key.map(Bytes::from)),
            value: (!value.is_empty() || !self.empty_as_null)
                .then(|| Bytes::copy_from_slice(value)),
            headers: self.header.clone(),
        })
    }

    fn summary(&self, out: &mut Out, progress: &Progress, bad: u64, acked: u64) -> Result {
        let all_acked = acked == progress.records;
        if out.json {
            return out.value(&json!({
                "topic": self.topic,
                "records": progress.records,
                "acknowledged": acked,
                "all_acknowledged": all_acked,
                "bytes": progress.bytes,
                "skipped": bad,
                "seconds": progress.elapsed().as_secs_f64(),
                "records_per_s": progress.records_per_s(),
                "bytes_per_s": progress.bytes_per_s(),
            }));
        }
        let skipped = if bad > 0 { format!(", {bad} bad lines skipped") } else { String::new() };
        let written = match all_acked {
            true => progress.summary(),
            false => {
                let (acked, sent) = (thousands(acked), thousands(progress.records));
                format!("{acked} of {sent} records were acknowledged")
            }
        };
        out.note(format!("{written}{skipped}"));
        Ok(())
    }
}

/// Statistics about the input lines.
#[derive(Default)]
struct InputStats {
    /// Number of skipped lines.
    bad: u64,
    oldest_ms: Option<i64>,
}

/// Returns a warning if `oldest_ms` is already past the topic's retention.
fn too_old(topic: &TopicInfo, oldest_ms: i64) -> Option<String> {
    let setting = |name| topic.settings.iter().find(|s| s.name == name).map(|s| s.value.as_str());
    let retention_ms = setting("retention.ms")?.parse().ok().filter(|ms| *ms >= 0)?;
    let age_ms = jiff::Timestamp::now().as_millisecond().saturating_sub(oldest_ms);
    let deletes = setting("cleanup.policy").is_none_or(|policy| policy.contains("delete"));
    (deletes && age_ms > retention_ms).then(|| {
        format!(
            "note: {} is older than retention.ms={retention_ms} of this topic: such records are \
             deleted soon\n  try: millpond topic alter {} --set retention.ms=-1",
            show_time(oldest_ms),
            topic.name
        )
    })
}
