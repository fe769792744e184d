//! `millpond cluster balance`: what the balancer does, and its settings.

use crate::{
    admin_command,
    documents::metadata::to_json,
    fail::Result,
    out::Out,
    projection::{documents_in, number},
    units::{Size, show_time},
};
use clap::{Args, Subcommand};
use humantime::Duration as Span;
use millpond_client::{
    Client,
    bson::{Document, doc},
};
use std::time::Duration;

/// Show, pause and configure the balancer, which repairs, moves and splits by itself
#[derive(Subcommand)]
pub(crate) enum Balance {
    /// Show the loads, the next steps and refusals with their reasons, and the last steps
    Plan,
    /// Begin no further steps; those under way are completed
    Pause,
    /// Begin steps again
    Resume,
    Set(Set),
}

/// Change settings of the balancer, for the whole cluster
#[derive(Args)]
#[command(arg_required_else_help = true)]
pub(crate) struct Set {
    /// Whether busy and large shards are split, and cold ones merged [default: true]
    #[arg(long, value_name = "BOOL")]
    splits: Option<bool>,
    /// Load from which a core that has more than the others is relieved [default: 50]
    #[arg(long, value_name = "PERCENT")]
    busy: Option<f64>,
    /// Size of its documents at which a shard is split [default: 4GiB]
    #[arg(long, value_name = "SIZE")]
    split_size: Option<Size>,
    /// Time after which other nodes get the replicas of a silent one [default: 10m]
    #[arg(long, value_name = "DURATION")]
    repair_after: Option<Span>,
    /// Bytes per second that each core copies; 0 adapts to the latency of writes [default: 0]
    #[arg(long, value_name = "SIZE")]
    copy_rate: Option<Size>,
}

impl Balance {
    pub(crate) async fn run(self, client: &Client, out: &mut Out) -> Result {
        let bytes = |size: Option<Size>| size.map(|it| i64::try_from(it.0).unwrap_or(i64::MAX));
        let command = match &self {
            Self::Plan => doc! {"balancerStatus": 1},
            Self::Pause => doc! {"balancerStop": 1},
            Self::Resume => doc! {"balancerStart": 1},
            Self::Set(set) => doc! {
                "configureBalancer": 1,
                "splits": set.splits,
                "busyPercent": set.busy,
                "splitBytes": bytes(set.split_size),
                "repairAfterMs": set.repair_after.map(|it| admin_command::millis(*it)),
                "copyBytesPerSecond": bytes(set.copy_rate),
            },
        };
        let status = admin_command::plain(client, command).await?;
        if out.json {
            return out.line(to_json(&status));
        }
        out.line(summary(&status))?;
        if matches!(self, Self::Plan) { details(&status, out) } else { Ok(()) }
    }
}

fn size(of: &Document, field: &str) -> Size {
    Size(number(of, field) as u64)
}

fn span(of: &Document, field: &str) -> Span {
    Duration::from_secs(number(of, field) as u64 / 1000).into()
}

fn summary(status: &Document) -> String {
    let state = match (status.get_str("mode").ok(), status.get_bool("isObserving").ok()) {
        (Some("off"), _) => "paused",
        (_, Some(true)) => "observing, and acts within a minute",
        _ => "running",
    };
    let splits = match status.get_bool("splits") {
        Ok(true) => {
            format!("shards split when they are busy, or at {}", size(status, "splitBytes"))
        }
        _ => "automatic splits are off".into(),
    };
    let rate = match size(status, "copyBytesPerSecond") {
        Size(0) => "adapts".into(),
        rate => format!("is {rate}/s"),
    };
    let (busy, repair) =
        (status.get_f64("busyPercent").unwrap_or_default(), span(status, "repairAfterMs"));
    format!(
        "the balancer is {state}; {splits}\n\
         a core is busy from {busy} %, a silent node is replaced after {repair}, and the rate of copies {rate}"
    )
}

fn details(status: &Document, out: &mut Out) -> Result {
    let text = |of: &Document, field| of.get_str(field).unwrap_or_default().to_owned();
    let mut table = |field, columns: &[&str], row: &dyn Fn(&Document) -> Vec<String>| {
        let rows = Vec::from_iter(documents_in(status.clone(), field).iter().map(row));
        if rows.is_empty() { Ok(()) } else { out.line("").and_then(|()| out.table(columns, &rows)) }
    };
    table("nodes", &["NODE", "LOAD OF EACH CORE", "FREE DISK"], &|it| {
        let cores = it.get_array("cores").into_iter().flatten().filter_map(|load| load.as_f64());
        let loads = match number(it, "silentMs") {
            0 => Vec::from_iter(cores.map(|load| format!("{:.0} %", load * 100.0))).join(", "),
            _ => format!("silent for {}", span(it, "silentMs")),
        };
        vec![number(it, "node").to_string(), loads, size(it, "freeBytes").to_string()]
    })?;
    table("copies", &["COPYING", "TO NODE", "LEFT", "TIME LEFT"], &|it| {
        let time =
            if it.get_i64("msLeft").is_ok() { span(it, "msLeft").to_string() } else { "?".into() };
        vec![
            text(it, "name"),
            number(it, "to").to_string(),
            size(it, "bytesLeft").to_string(),
            time,
        ]
    })?;
    table("plan", &["PLANNED FOR", "STEP", "REASON"], &|it| {
        ["name", "action", "reason"].map(|field| text(it, field)).into()
    })?;
    table("history", &["BEGUN", "FOR", "STEP", "REASON"], &|it| {
        let time =
            it.get_datetime("time").map(|it| show_time(it.timestamp_millis())).unwrap_or_default();
        vec![time, text(it, "name"), text(it, "action"), text(it, "reason")]
    })
}
