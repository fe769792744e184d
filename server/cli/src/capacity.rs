//! `millpond capacity`: the first limit of a cluster, and the nodes for the months ahead.

use crate::{
    admin_command::{self, millis},
    fail::Result,
    global::Global,
    out::Out,
    projection::{documents_in, number},
    remote::Remote,
    units::{Size, show_time},
};
use clap::Args;
use millpond_client::{
    Client,
    bson::{Document, doc},
};

/// Name the first limit of the cluster and its date, also under other assumptions
#[derive(Args)]
#[command(after_help = "\
Extends the last 90 days of load. A limit leaves headroom: the target of
`millpond cluster scale` for CPU and network while one node is down, and 70 % of
the disks.

Examples:
  millpond capacity
  millpond capacity --growth 15 --retention 30d
  millpond capacity --lose-region us --server eu1:7400")]
pub(crate) struct Capacity {
    /// Growth of the load in each month, in place of its trend
    #[arg(long, value_name = "PERCENT", allow_negative_numbers = true)]
    growth: Option<f64>,
    /// Retention of all topics that have one, in place of theirs
    #[arg(long, value_name = "TIME")]
    retention: Option<humantime::Duration>,
    /// The largest zone (`serve --rack`) is down, and not just one node
    #[arg(long)]
    lose_zone: bool,
    /// This region also gets the peak load of that one
    #[arg(long, value_name = "REGION")]
    lose_region: Option<String>,
    /// Bytes per second that a node can send or receive [default: 1250MB, 10 Gbit/s]
    #[arg(long, value_name = "SIZE")]
    network: Option<Size>,
    /// Time that the twelve rows cover [default: 360d]
    #[arg(long, value_name = "TIME")]
    until: Option<humantime::Duration>,
}

impl Capacity {
    pub(crate) async fn run(self, global: &Global, out: &mut Out) -> Result {
        let client = &Remote::connect(global).await?.client;
        let further_load = match &self.lose_region {
            Some(name) => {
                peak_load(&crate::region::connect(client, name, global).await?.client).await?
            }
            None => 0.0,
        };
        let command = doc! {
            "capacityPlan": 1,
            "growthPercent": self.growth,
            "retentionMs": self.retention.map(|it| millis(*it)),
            "loseZone": self.lose_zone,
            "furtherLoad": further_load,
            "networkBytesPerSecond": self.network.map(|it| i64::try_from(it.0).unwrap_or(i64::MAX)),
            "horizonMs": self.until.map(|it| millis(*it)),
        };
        let plan = admin_command::plain(client, command).await?;
        if out.json {
            out.value(&admin_command::parse::<serde_json::Value>(&plan)?)
        } else {
            print(&plan, out)
        }
    }
}

async fn peak_load(client: &Client) -> Result<f64> {
    let periods =
        documents_in(admin_command::plain(client, doc! {"capacityPlan": 1}).await?, "periods");
    Ok(periods.first().map_or(0.0, |now| real(now, "load")))
}

fn real(of: &Document, field: &str) -> f64 {
    of.get_f64(field).unwrap_or_default()
}

fn amount(resource: &str, value: f64) -> String {
    match resource {
        "cpu" => format!("{value:.2} cores"),
        "disk" => Size(value as u64).to_string(),
        "network" => format!("{}/s", Size(value as u64)),
        _ => format!("{value:.0}"),
    }
}

fn print(plan: &Document, out: &mut Out) -> Result {
    let (limits, now) = (documents_in(plan.clone(), "limits"), plan.get_datetime("time").ok());
    let date = |of: &Document, field| match of.get_datetime(field).ok() {
        None => "not in two years".to_owned(),
        time if time == now => "now".to_owned(),
        Some(time) => {
            show_time(time.timestamp_millis()).replace('T', " ").chars().take(16).collect()
        }
    };
    let name = |limit: &Document| limit.get_str("resource").unwrap_or_default().to_owned();
    out.line(match limits.first().filter(|it| it.get_datetime("likely").is_ok()) {
        Some(it) if date(it, "likely") == "now" => {
            format!("the first limit is {}, and it is reached", name(it))
        }
        Some(it) => format!(
            "the first limit is {}: likely {}, at the earliest {} UTC",
            name(it),
            date(it, "likely"),
            date(it, "earliest")
        ),
        None => "no limit is likely within two years".into(),
    })?;
    let (nodes, lost, days) =
        (number(plan, "nodes"), number(plan, "nodesLost"), real(plan, "historyDays"));
    let caveat = if days < 7.0 { "; before 7 days only the disks have a trend" } else { "" };
    out.line(format!(
        "{nodes} node(s), of which {lost} may be down; {days:.1} days of history{caveat}\n"
    ))?;
    let limit = |it: &Document| {
        let [used, max] = ["used", "max"].map(|field| amount(&name(it), real(it, field)));
        vec![name(it), used, max, date(it, "likely"), date(it, "earliest")]
    };
    out.table(
        &["RESOURCE", "PEAK", "LIMIT", "LIKELY", "EARLIEST"],
        &Vec::from_iter(limits.iter().map(limit)),
    )?;
    out.line("")?;
    let period = |it: &Document| {
        let (load, stored) =
            (amount("cpu", real(it, "load")), amount("disk", real(it, "storedBytes")));
        vec![date(it, "time"), number(it, "nodes").to_string(), load, stored]
    };
    out.table(
        &["TIME", "NODES", "LOAD", "DISK"],
        &Vec::from_iter(documents_in(plan.clone(), "periods").iter().map(period)),
    )
}
