//! `millpond node recover`: unclean recovery from one disk after a group has permanently lost its
//! majority.

use super::serve::run::machine_memory;
use crate::serve;
use clap::Args;
use millpond_cli::{
    fail::{Fail, Result},
    out::Out,
};
use millpond_log::LogConfig;
use millpond_node::{
    NodeConfig,
    config::{Security, TopicDefaults},
    startup::recover::SurvivingReplica,
};
use millpond_raft::RaftConfig;
use serde_json::json;
use std::{
    net::{Ipv4Addr, SocketAddr},
    path::PathBuf,
};

/// Recover partitions that lost the majority of their replicas; acknowledged records may be lost
#[derive(Args)]
#[command(after_help = "\
This is the last resort, for disks that are lost forever. The node must be
stopped. Without --unclean the replicas on this disk are listed and nothing is
changed. With it, each named partition continues with this replica alone:
records that only the lost replicas had are gone, and those replicas must never
return.

1. Stop the remaining nodes, and choose the one with the longest logs.
2. Recover there. If the metadata (__meta) lost its majority, use --all.
3. Start the node, remove the lost ones (`millpond node decommission ID ID`),
   and let new ones join.

Examples:
  millpond node recover --data /var/lib/millpond
  millpond node recover --data /var/lib/millpond --all --unclean
  millpond node recover --data /var/lib/millpond --partition orders/3 --unclean")]
pub(super) struct Recover {
    /// Data directory of the node
    #[arg(long, value_name = "DIR")]
    data: PathBuf,
    /// Partition to recover; repeat the option for several
    #[arg(
        long,
        short = 'p',
        value_name = "TOPIC/N",
        value_parser = partition,
        conflicts_with = "all"
    )]
    partition: Vec<(String, u32)>,
    /// Recover all partitions that have a replica on this disk
    #[arg(long)]
    all: bool,
    /// Recover, and accept the loss of records that only the lost replicas had
    #[arg(long)]
    unclean: bool,
}

fn partition(text: &str) -> std::result::Result<(String, u32), String> {
    let parts = text
        .rsplit_once('/')
        .and_then(|(topic, number)| Some((topic.to_owned(), number.parse().ok()?)));
    parts.ok_or_else(|| "a partition is written as TOPIC/N, such as orders/3".into())
}

impl Recover {
    pub(super) async fn run(self, out: &mut Out) -> Result {
        if self.unclean && !self.all && self.partition.is_empty() {
            return Err(Fail::usage(
                "no partitions were selected for recovery",
                "name them with --partition TOPIC/N, or give --all",
            ));
        }
        if !self.data.is_dir() {
            return Err(Fail::new(
                format!("{} is not a directory", self.data.display()),
                "give the data directory of a node",
            ));
        }
        let (all, named, act) = (self.all, self.partition.clone(), self.unclean);
        let chosen = move |topic: &str, number: u32| {
            act && (all || named.iter().any(|(t, n)| t == topic && *n == number))
        };
        let config = config(self.data.clone());
        let replicas = tokio::task::spawn_blocking(move || serve::recover(config, chosen));
        let replicas = replicas
            .await
            .map_err(|e| Fail::new(format!("recovery task failed: {e}"), "report this as a bug"))?;
        let replicas = replicas.map_err(super::start_failed)?;
        for (topic, number) in &self.partition {
            if !replicas.iter().any(|l| l.topic == *topic && l.partition == *number) {
                let message = format!("there is no replica of {topic}/{number} on this disk");
                return Err(Fail::new(message, "run without --partition to list the replicas"));
            }
        }
        print_replicas(&replicas, self.unclean, out)
    }
}

/// Returns the minimal node configuration needed to open the logs.
fn config(data: PathBuf) -> NodeConfig {
    let nowhere = SocketAddr::from((Ipv4Addr::LOCALHOST, 0));
    NodeConfig {
        data,
        listen: nowhere,
        advertise: String::new(),
        log: LogConfig::default(),
        raft: RaftConfig::default(),
        ip: nowhere.ip(),
        tls: false,
        authenticate: false,
        fake_credentials: millpond_metadata::security::FakeCredentials::new(&[0; 32]),
        rack: String::new(),
        join: Vec::new(),
        replace: None,
        new_cluster: false,
        trust_clock: false,
        // Use the node's default memory size, because uncommitted entries are kept in memory.
        memory_bytes: usize::try_from(machine_memory() / 4).unwrap_or(usize::MAX),
        retention: millpond_coordinator::Retention::default(),
        topics: TopicDefaults::default(),
        documents: millpond_node::config::DocumentConfig::default(),
        verify_every: None,
        region_delay: std::time::Duration::ZERO,
        region_journal_bytes_max: None,
        release: millpond_metadata::catalog::Release::current(),
        connections_max: 1,
        mongo: Default::default(),
        security: Security::default(),
    }
}

fn print_replicas(replicas: &[SurvivingReplica], acted: bool, out: &mut Out) -> Result {
    if out.json {
        let one = |l: &SurvivingReplica| {
            json!({
                "topic": l.topic,
                "partition": l.partition,
                "voters": l.voters,
                "end": l.end,
                "committed": l.committed,
                "newest_ms": l.newest_ms, "recovered": l.recovered,
            })
        };
        return out.value(
            &json!({ "unclean": acted, "replicas": replicas.iter().map(one).collect::<Vec<_>>() }),
        );
    }
    let newest = |ms: Option<i64>| match ms.and_then(|ms| u64::try_from(ms).ok()) {
        Some(ms) => humantime::format_rfc3339_millis(
            std::time::UNIX_EPOCH + std::time::Duration::from_millis(ms),
        )
        .to_string(),
        None => String::new(),
    };
    let row = |l: &SurvivingReplica| {
        let state = if l.recovered { "recovered" } else { "" };
        let (voters, end, committed) =
            (l.voters.to_string(), l.end.to_string(), l.committed.to_string());
        vec![
            l.topic.clone(),
            l.partition.to_string(),
            voters,
            end,
            committed,
            newest(l.newest_ms),
            state.to_owned(),
        ]
    };
    out.table(
        &["TOPIC", "PARTITION", "VOTERS", "END", "COMMITTED HERE", "NEWEST RECORD", ""],
        &replicas.iter().map(row).collect::<Vec<_>>(),
    )?;
    out.line("")?;
    let recovered = replicas.iter().filter(|l| l.recovered).count();
    if acted {
        return out.line(format!(
            "{recovered} replica(s) are now the only members of their groups. The lost replicas \
             must never return: remove their nodes (`millpond node decommission ID`) once this \
             node is running"
        ));
    }
    out.line(
        "nothing was changed. With --unclean a partition continues from the replica listed \
         here: records after its END, newer than its NEWEST RECORD, are lost if only the lost \
         replicas have them",
    )
}
