//! `millpond group reset`: sets the committed offsets of a consumer group.

use crate::{
    fail::{Fail, Result},
    out::Out,
    remote::Remote,
    units::{POSITIONS, Point},
};
use clap::Args;
use millpond_client::Position;
use millpond_wire::messages::{Gap, PartitionInfo, Position as Committed};
use serde_json::json;
use std::{
    collections::{BTreeMap, BTreeSet, HashMap},
    str::FromStr,
};

/// Set the committed offsets of a consumer group that has no members
#[derive(Args)]
#[command(override_usage = "millpond group reset [OPTIONS] <GROUP> <TOPIC>... --to <POSITION>", after_help = format!("\
A time stands for the first record with that timestamp or a later one. The
options of kafka-consumer-groups work, too: --to-earliest, --to-latest,
--to-offset, --to-datetime and --by-duration.

{POSITIONS}

Examples:
  millpond group reset billing orders --to earliest
  millpond group reset billing orders:0,1 --to 2026-01-31T12:00:00Z --dry-run
  millpond group reset billing --all-topics --shift-by -100"))]
pub(crate) struct Reset {
    /// Consumer group; it need not exist
    #[arg(value_name = "GROUP")]
    group: String,
    /// Topics, or some partitions of them
    #[arg(value_name = "TOPIC[:N,N]", required_unless_present_any = ["topic", "all_topics"])]
    topics: Vec<TopicSelection>,
    #[arg(
        long,
        hide = true,
        value_name = "TOPIC[:N,N]",
        help = "As kafka-consumer-groups takes topics"
    )]
    topic: Vec<TopicSelection>,
    /// All topics for which the group has committed offsets
    #[arg(long, conflicts_with_all = ["topics", "topic"])]
    all_topics: bool,
    #[command(flatten)]
    target: Target,
    /// Reset only this partition of each topic; repeat the option for several
    #[arg(long, short = 'p', value_name = "N")]
    partition: Vec<u32>,
    /// Only print what would change
    #[arg(long, conflicts_with = "execute")]
    dry_run: bool,
    #[arg(long, hide = true, help = "As kafka-consumer-groups takes it; this is the default")]
    execute: bool,
}

/// New offsets of the partitions.
#[derive(Args)]
#[group(required = true, multiple = false)]
struct Target {
    /// New position
    #[arg(long, value_name = "POSITION", allow_hyphen_values = true)]
    to: Option<Point>,
    /// Move by N offsets, back if N is negative
    #[arg(long, value_name = "N", allow_negative_numbers = true)]
    shift_by: Option<i64>,
    #[arg(long, hide = true, help = "As --to earliest")]
    to_earliest: bool,
    #[arg(long, hide = true, help = "As --to latest")]
    to_latest: bool,
    #[arg(long, hide = true, value_name = "OFFSET", help = "As --to OFFSET")]
    to_offset: Option<u64>,
    #[arg(long, hide = true, alias = "by-duration", value_name = "TIME", help = "As --to TIME")]
    to_datetime: Option<Point>,
}

impl Target {
    /// The new position; `None` if it is relative to the committed offset.
    fn position(&self) -> Option<Position> {
        let given = self.to.or(self.to_datetime).map(|point| point.0);
        let earliest = self.to_earliest.then_some(Position::Earliest);
        given
            .or(earliest)
            .or(self.to_latest.then_some(Position::Latest))
            .or(self.to_offset.map(Position::Offset))
    }
}

/// A topic and a set of its partitions. An empty set means all.
#[derive(Clone, Debug, PartialEq, Eq)]
struct TopicSelection {
    topic: String,
    partitions: BTreeSet<u32>,
}

impl FromStr for TopicSelection {
    type Err = String;

    fn from_str(text: &str) -> Result<Self, String> {
        let (topic, partitions) = text
            .split_once(':')
            .map_or((text, None), |(topic, partitions)| (topic, Some(partitions)));
        let numbers = partitions
            .into_iter()
            .flat_map(|partitions| partitions.split(','))
            .map(str::parse)
            .collect::<Result<_, _>>();
        let partitions =
            numbers.map_err(|_| "expected TOPIC, or TOPIC:N,N with numbers of partitions")?;
        Ok(Self { topic: topic.to_owned(), partitions })
    }
}

/// The offset change of one partition.
#[derive(Debug)]
struct OffsetChange {
    topic: String,
    partition: u32,
    /// The committed offset, if there was one.
    before: Option<u64>,
    after: u64,
    /// The lag afterwards.
    lag: u64,
}

impl Reset {
    pub(crate) async fn run(self, remote: &Remote, out: &mut Out) -> Result {
        let committed = remote.committed_offsets(&self.group).await?;
        let mut moved = Vec::new();
        for chosen in self.chosen(&committed)? {
            moved.extend(self.moves(remote, &chosen, &committed).await?);
        }
        if !self.dry_run {
            let position = |m: &OffsetChange| Committed {
                topic: m.topic.clone(),
                partition: m.partition,
                offset: m.after,
                ..Committed::default()
            };
            remote.commit(&self.group, moved.iter().map(position).collect()).await?;
        }
        self.print(&moved, out)
    }

    /// The partitions to reset.
    fn chosen(&self, committed: &HashMap<(String, u32), u64>) -> Result<Vec<TopicSelection>> {
        let mut chosen: Vec<TopicSelection> =
            self.topics.iter().chain(&self.topic).cloned().collect();
        if self.all_topics {
            let mut topics = BTreeMap::<&String, BTreeSet<u32>>::new();
            for (topic, partition) in committed.keys() {
                topics.entry(topic).or_default().insert(*partition);
            }
            chosen = topics
                .into_iter()
                .map(|(topic, partitions)| TopicSelection { topic: topic.clone(), partitions })
                .collect();
            if chosen.is_empty() {
                return Err(Fail::new(
                    format!("group {} has no committed offsets", self.group),
                    "name the topics",
                ));
            }
        }
        if self.partition.is_empty() {
            return Ok(chosen);
        }
        let only = BTreeSet::from_iter(self.partition.iter().copied());
        for chosen in &mut chosen {
            if chosen.partitions.is_empty() {
                chosen.partitions.clone_from(&only);
                continue;
            }
            chosen.partitions.retain(|partition| only.contains(partition));
        }
        // No partitions would mean all of them.
        chosen.retain(|chosen| !chosen.partitions.is_empty());
        if chosen.is_empty() {
            return Err(Fail::new(
                "--partition leaves none of the chosen partitions",
                "name the partitions once",
            ));
        }
        Ok(chosen)
    }

    /// Computes the new offsets of one topic, clamped to each partition's offset range.
    async fn moves(
        &self,
        remote: &Remote,
        chosen: &TopicSelection,
        committed: &HashMap<(String, u32), u64>,
    ) -> Result<Vec<OffsetChange>> {
        let (mut topic, _) = remote.describe_topic(&chosen.topic).await?;
        remote.fill_offsets(&mut topic).await?;
        let count = topic.partitions.len();
        if let Some(missing) = chosen.partitions.iter().find(|n| **n as usize >= count) {
            return Err(Fail::new(
                format!("{} has no partition {missing}", topic.name),
                format!("one of 0 to {}", count.saturating_sub(1)),
            ));
        }
        let is_chosen = |p: &&PartitionInfo| {
            chosen.partitions.is_empty() || chosen.partitions.contains(&p.partition)
        };
        let partitions: Vec<&PartitionInfo> = topic.partitions.iter().filter(is_chosen).collect();
        let before = |p: &PartitionInfo| committed.get(&(topic.name.clone(), p.partition)).copied();
        let targets = match self.target.position() {
            Some(position) => {
                let positions: Vec<_> =
                    partitions.iter().map(|p| (p.partition, position)).collect();
                remote.offsets_at(&topic.name, &positions).await?
            }
            None => {
                let shift = self.target.shift_by.unwrap_or_default();
                let shifted = |p: &&PartitionInfo| {
                    let missing = || {
                        Fail::new(
                            format!(
                                "{} has no committed offset in {}-{}",
                                self.group, topic.name, p.partition
                            ),
                            "use --to",
                        )
                    };
                    before(p).map(|offset| offset.saturating_add_signed(shift)).ok_or_else(missing)
                };
                partitions.iter().map(shifted).collect::<Result<_>>()?
            }
        };
        let moved = |(p, target): (&PartitionInfo, u64)| {
            let after = target.clamp(p.start_offset, p.end_offset.max(p.start_offset));
            let (topic, lag) = (topic.name.clone(), Gap::count(&p.gaps, after..p.end_offset));
            OffsetChange { topic, partition: p.partition, before: before(p), after, lag }
        };
        Ok(partitions.into_iter().zip(targets).map(moved).collect())
    }

    fn print(&self, moved: &[OffsetChange], out: &mut Out) -> Result {
        if out.json {
            let value = |m: &OffsetChange| {
                json!({
                    "topic": m.topic,
                    "partition": m.partition,
                    "before": m.before,
                    "offset": m.after,
                    "lag": m.lag,
                })
            };
            let positions: Vec<_> = moved.iter().map(value).collect();
            return out.value(
                &json!({ "group": self.group, "positions": positions, "changed": !self.dry_run }),
            );
        }
        let row = |m: &OffsetChange| {
            let before = m.before.map_or_else(|| "-".to_owned(), |offset| offset.to_string());
            let lag = m.lag.to_string();
            vec![m.topic.clone(), m.partition.to_string(), before, m.after.to_string(), lag]
        };
        out.table(
            &["TOPIC", "PARTITION", "BEFORE", "AFTER", "LAG"],
            &moved.iter().map(row).collect::<Vec<_>>(),
        )?;
        let changed = moved.iter().filter(|m| m.before != Some(m.after)).count();
        let partitions =
            if changed == 1 { "1 partition".to_owned() } else { format!("{changed} partitions") };
        out.line("")?;
        out.line(match self.dry_run {
            true => format!(
                "nothing was changed; without --dry-run group {} moves in {partitions}",
                self.group
            ),
            false => format!("group {} moved in {partitions}", self.group),
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn topic_may_name_partitions() {
        let chosen = |topic: &str, partitions: &[u32]| TopicSelection {
            topic: topic.into(),
            partitions: partitions.iter().copied().collect(),
        };
        assert_eq!("orders".parse(), Ok(chosen("orders", &[])));
        assert_eq!("orders:3,0".parse(), Ok(chosen("orders", &[0, 3])));
        for wrong in ["orders:", "orders:x", "orders:1,"] {
            wrong.parse::<TopicSelection>().expect_err(wrong);
        }
    }
}
