//! `millpond produce`: writes lines of standard input or a file as records, or restores a backup.

use crate::{
    fail::{Fail, Result},
    fields::{Fields, Found},
    global::Global,
    input::{self, Input},
    out::Out,
    progress::{Progress, thousands},
    remote::{Codec, Outgoing, Producer, ProducerOptions, Remote},
    topic_file::{self, Header},
    units::{self, show_time},
};
use bytes::Bytes;
use clap::Args;
use millpond_client::messages::{AlterTopic, Setting, TopicInfo};
use serde_json::json;
use std::{
    io::{self, IsTerminal},
    path::PathBuf,
    time::Duration,
};

/// Write records to a topic, one per line, or restore a backup
#[derive(Args)]
#[command(after_help = "\
The command ends when all records are acknowledged, which means synced to disk.
Records with the same key go to the same partition and keep their order.

A file from `millpond replay --output` is recognised as a backup. Its records
get their partitions, keys, headers and timestamps back, and the topic is
created if it does not exist.

Examples:
  echo hello | millpond produce events
  echo 'user1:login' | millpond produce events -K :
  millpond produce events lines.txt.gz --key user1 -H source=web
  millpond produce flights flights.ndjson.zst --key-field key --time-field ts
  millpond produce orders orders.backup.zst")]
pub(crate) struct Produce {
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
    header: Vec<(Bytes, Option<Bytes>)>,
    /// Write empty values as null, which deletes the key in a compacted topic
    #[arg(long, short = 'Z')]
    empty_as_null: bool,
    /// Partition of all records [default: by key, or rotating]
    #[arg(long, short = 'p', value_name = "N")]
    partition: Option<u32>,
    /// Compression of batches
    #[arg(long, short = 'z', value_enum, default_value_t = Codec::Zstd, value_name = "CODEC")]
    compression: Codec,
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
fn header(text: &str) -> Result<(Bytes, Option<Bytes>), String> {
    let (name, value) =
        text.split_once('=').map_or((text, None), |(name, value)| (name, Some(value)));
    if name.is_empty() {
        return Err("expected NAME=VALUE, for example source=web".into());
    }
    Ok((name.to_owned().into(), value.map(|value| Bytes::copy_from_slice(value.as_bytes()))))
}

impl Produce {
    pub(crate) async fn run(self, global: &Global, out: &mut Out) -> Result {
        let source = self.file.as_deref();
        let mut input = Input::open(source)
            .map_err(|e| Fail::io(format_args!("read {}", input::name_of(source)), &e))?;
        let remote = Remote::connect(global).await?;
        let header = self.read_header(&mut input).await?;
        let (topic, postponed) = match &header {
            Some(header) => self.prepare_restore(&remote, header, out).await?,
            None => (remote.describe_topic(&self.topic).await?.0, Vec::new()),
        };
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
        let mut backup = header.map(|_| topic_file::Reader::default());
        let sent = self
            .send_all(&mut input, backup.as_mut(), &mut producer, &mut progress, &mut stats)
            .await;
        // Wait for the sent records even after an error, so that the summary is accurate.
        let acked = producer.finish().await;
        progress.finish();
        let reported = self.summary(out, &progress, stats.bad, producer.acknowledged());
        if let Some(warning) = stats.oldest_ms.and_then(|ms| too_old(&topic, ms)) {
            out.note(warning);
        }
        sent.and(acked)?;
        if !postponed.is_empty() {
            let request = AlterTopic { name: topic.name, settings: postponed, ..<_>::default() };
            remote.alter_topic(request).await?;
        }
        backup.map_or(Ok(()), |backup| backup.finish()).and(reported)
    }

    /// Returns the header of the input if that is a backup. Does not wait for a terminal.
    async fn read_header(&self, input: &mut Input) -> Result<Option<Header>> {
        if self.file.is_none() && io::stdin().is_terminal() {
            return Ok(None);
        }
        let doing = format!("read {}", input.name);
        let line = input.peek().await.map_err(|e| Fail::io(doing, &e))?;
        line.filter(|line| line.starts_with(topic_file::MAGIC)).map(Header::parse).transpose()
    }

    /// Finds or creates the topic for a backup. Also returns the settings that a new topic gets
    /// only after its records, because they would refuse or replace their timestamps.
    async fn prepare_restore(
        &self,
        remote: &Remote,
        header: &Header,
        out: &Out,
    ) -> Result<(TopicInfo, Vec<Setting>)> {
        let of_lines = [&self.key, &self.key_delimiter, &self.key_field, &self.time_field];
        if of_lines.iter().any(|option| option.is_some())
            || !self.header.is_empty()
            || self.empty_as_null
            || self.partition.is_some()
        {
            return Err(Fail::usage(
                "the input is a backup, whose records are restored as they were",
                "give no options for keys, timestamps, headers, nulls or the partition",
            ));
        }
        let (name, mut request) = (&self.topic, header.to_request(&self.topic));
        let is_on_timestamps = |it: &mut Setting| it.name.starts_with("message.timestamp.");
        let postponed = request.settings.extract_if(.., is_on_timestamps).collect();
        let (topic, is_new) = remote.find_or_create(request).await?;
        if is_new {
            let source = &header.topic;
            out.note(format!("created topic {name} with the partitions and settings of {source}"));
            return Ok((topic, postponed));
        }
        let (has, needs) = (topic.partitions.len(), header.partitions);
        if has < needs as usize {
            return Err(Fail::new(
                format!("the backup has {needs} partitions, and {name} only {has}"),
                format!("millpond topic alter {name} --partitions {needs}"),
            ));
        }
        if setting(&topic, "message.timestamp.type") == Some("LogAppendTime") {
            return Err(Fail::new(
                format!("{name} would replace the timestamps of the backup"),
                format!("millpond topic alter {name} --unset message.timestamp.type"),
            ));
        }
        Ok((topic, Vec::new()))
    }

    async fn send_all(
        &self,
        input: &mut Input,
        mut backup: Option<&mut topic_file::Reader>,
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
                let record = match &mut backup {
                    Some(_) if number == 1 => continue,
                    Some(backup) => backup.read(&self.topic, line),
                    None => self.record(&fields, line).map(Some),
                };
                let record = match record {
                    Ok(Some(record)) => record,
                    Ok(None) => continue,
                    Err(_) if self.skip_bad => {
                        stats.bad += 1;
                        continue;
                    }
                    Err(why) => {
                        let message = format!("line {number} of {}: {why}", input.name);
                        let advice = match number {
                            _ if backup.is_some() => "the records before it were written: restore \
                                into an empty topic, from an intact backup or with --skip-bad"
                                .to_owned(),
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

fn setting<'a>(topic: &'a TopicInfo, name: &str) -> Option<&'a str> {
    topic.settings.iter().find(|setting| setting.name == name).map(|it| it.value.as_str())
}

/// Returns a warning if `oldest_ms` is already past the topic's retention.
fn too_old(topic: &TopicInfo, oldest_ms: i64) -> Option<String> {
    let retention_ms = setting(topic, "retention.ms")?.parse().ok().filter(|ms| *ms >= 0)?;
    let age_ms = jiff::Timestamp::now().as_millisecond().saturating_sub(oldest_ms);
    let deletes = setting(topic, "cleanup.policy").is_none_or(|policy| policy.contains("delete"));
    (deletes && age_ms > retention_ms).then(|| {
        format!(
            "note: {} is older than retention.ms={retention_ms} of this topic: such records are \
             deleted soon\n  try: millpond topic alter {} --set retention.ms=-1",
            show_time(oldest_ms),
            topic.name
        )
    })
}
