//! `millpond quota`: sets and lists produce and fetch quotas.

use crate::{
    fail::{Fail, Result},
    global::Global,
    out::Out,
    remote::Remote,
    units::Size,
};
use clap::{Args, Subcommand};
use millpond_metadata::catalog::QuotaEntity;
use millpond_wire::messages::AlterQuota;
use serde_json::json;

/// Limit the rates at which clients produce and fetch
#[derive(Subcommand)]
pub(crate) enum Quota {
    Set(Set),
    List(List),
}

/// Set or remove the quota of a client id, a user, or both
#[derive(Args)]
#[command(after_help = "\
The most specific quota applies: that of the user and client id, of the user, of
all users, of the client id, of all client ids. Rates are per second and core.

Examples:
  millpond quota set billing --produce 10MB --fetch 50MB
  millpond quota set --user ann --produce 0")]
pub(crate) struct Set {
    /// Client id [default: all clients of the user, or all client ids without a quota]
    #[arg(value_name = "CLIENT_ID")]
    client: Option<String>,
    /// User
    #[arg(long, value_name = "NAME", conflicts_with = "all_users")]
    user: Option<String>,
    /// All users without a quota
    #[arg(long)]
    all_users: bool,
    /// Bytes to produce per second; 0 removes the limit
    #[arg(long, value_name = "SIZE")]
    produce: Option<Size>,
    /// Bytes to fetch per second; 0 removes the limit
    #[arg(long, value_name = "SIZE")]
    fetch: Option<Size>,
}

/// List all quotas
#[derive(Args)]
pub(crate) struct List {}

impl Quota {
    pub(crate) async fn run(self, global: &Global, out: &mut Out) -> Result {
        match self {
            Self::Set(args) => args.run(global, out).await,
            Self::List(_) => list(&Remote::connect(global).await?, out).await,
        }
    }
}

impl Set {
    async fn run(self, global: &Global, out: &mut Out) -> Result {
        if self.produce.is_none() && self.fetch.is_none() {
            return Err(Fail::usage("no change was requested", "give --produce, --fetch or both"));
        }
        let remote = Remote::connect(global).await?;
        let user = self.user.or(self.all_users.then(String::new));
        let wanted = AlterQuota {
            all_clients: user.is_some() && self.client.is_none(),
            client_id: self.client.unwrap_or_default(),
            user,
            ..AlterQuota::default()
        };
        let existing = remote
            .list_quotas()
            .await?
            .into_iter()
            .find(|quota| QuotaEntity::from(quota) == QuotaEntity::from(&wanted));
        let mut quota = existing.unwrap_or(wanted);
        quota.produce_bytes_per_s = self.produce.map_or(quota.produce_bytes_per_s, |s| s.0);
        quota.fetch_bytes_per_s = self.fetch.map_or(quota.fetch_bytes_per_s, |s| s.0);
        remote.alter_quota(quota.clone()).await?;
        let text = format!(
            "{}: produce {}, fetch {}",
            name(&quota),
            rate(quota.produce_bytes_per_s),
            rate(quota.fetch_bytes_per_s)
        );
        out.either(&to_json(&quota), text)
    }
}

async fn list(remote: &Remote, out: &mut Out) -> Result {
    let quotas = remote.list_quotas().await?;
    if out.json {
        return quotas.iter().try_for_each(|q| out.value(&to_json(q)));
    }
    if quotas.is_empty() {
        out.note("there are no quotas; set one with `millpond quota set CLIENT --produce 10MiB`");
        return Ok(());
    }
    let row =
        |q: &AlterQuota| vec![name(q), rate(q.produce_bytes_per_s), rate(q.fetch_bytes_per_s)];
    let rows: Vec<Vec<String>> = quotas.iter().map(row).collect();
    out.table(&["CLIENT", "PRODUCE", "FETCH"], &rows)
}

fn name(quota: &AlterQuota) -> String {
    let named = |name: &str, others: &str| {
        if name.is_empty() { others.to_owned() } else { name.to_owned() }
    };
    let user = quota.user.as_deref().map(|user| named(user, "(all other users)"));
    match (user, quota.all_clients) {
        (None, _) => named(&quota.client_id, "(all others)"),
        (Some(user), true) => format!("user {user}"),
        (Some(user), false) => format!("user {user}, {}", named(&quota.client_id, "(all others)")),
    }
}

fn rate(bytes: u64) -> String {
    if bytes == 0 { "no limit".into() } else { format!("{}/s", Size(bytes)) }
}

fn to_json(quota: &AlterQuota) -> serde_json::Value {
    json!({
        "user": quota.user,
        "client_id": QuotaEntity::from(quota).client,
        "produce_bytes_per_s": quota.produce_bytes_per_s,
        "fetch_bytes_per_s": quota.fetch_bytes_per_s,
    })
}
