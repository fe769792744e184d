//! `millpond migrate`: starts the runner of a migration, shows its record, and sends it requests.

use crate::{
    fail::{Fail, Result},
    global::Global,
    out::Out,
    remote::{Remote, password_of},
    sibling::Sibling,
    topic::confirm,
};
use clap::{Args, Subcommand};
use millpond_client::{
    Client, Collection, PORT_DEFAULT, ReturnDocument,
    bson::{Document, doc},
};
use millpond_migration::{
    CHECKPOINTS, Cluster, JOB_VARIABLE, Job, MIGRATIONS, Migration, Phase, Selection, Source,
};
use serde_json::json;
use std::{
    path::PathBuf,
    time::{Duration, Instant},
};

const TOOLS: Sibling = Sibling { name: "millpond-tools", build: "make build" };
const POLL: Duration = Duration::from_millis(100);
/// How long a command waits for a runner that has stopped to be started again.
const RESTART_WAIT: Duration = Duration::from_secs(30);
const START_AGAIN: &str = "repeat the command that has started it";
const CORRECT: &str = "the migration goes on; correct that, and try again";

/// Move live data from MongoDB or Kafka
#[derive(Subcommand)]
pub(crate) enum Migrate {
    Mongodb(MongoDb),
    Kafka(Kafka),
    /// Show the phase, the progress and the lag of migrations
    Status(Named),
    /// Wait until the copy is verified, and has all that the source has now
    Wait(Named),
    #[command(visible_alias = "promote")]
    Cutover(Cutover),
    Forget(Forget),
}

/// Check a MongoDB cluster, copy it, and follow its changes until the cut-over
#[derive(Args)]
#[command(after_help = "\
The command runs until the cut-over. After a stop, repeat it to continue.

Examples:
  millpond migrate mongodb 'mongodb://db1,db2/?replicaSet=rs0' --include shop
  millpond migrate cutover    # in another terminal")]
pub(crate) struct MongoDb {
    /// Connection string of a replica set or a sharded cluster
    #[arg(env = "MILLPOND_SOURCE_URI", hide_env_values = true)]
    uri: String,
    #[command(flatten)]
    start: Start,
    /// Do not copy the users
    #[arg(long)]
    skip_users: bool,
    /// After a cut-over: send Millpond's changes to MongoDB, to keep the way back open
    #[arg(long, conflicts_with_all = ["include", "exclude", "check"])]
    reverse: bool,
    /// Copy everything again, as is needed once the source has lost changes that were not read
    #[arg(long)]
    restart: bool,
}

/// Check a Kafka cluster, and copy its records, offsets and ACLs until the cut-over
#[derive(Args)]
#[command(after_help = "\
The command runs until the cut-over. After a stop, repeat it to continue.

The file of --config has librdkafka's properties:
  security.protocol=SASL_SSL
  sasl.mechanism=SCRAM-SHA-512
  sasl.username=admin
  sasl.password=secret
  ssl.ca.location=ca.pem")]
pub(crate) struct Kafka {
    /// Address of any broker; separate several with commas
    #[arg(required = true, value_name = "HOST:PORT", value_delimiter = ',')]
    brokers: Vec<String>,
    #[command(flatten)]
    start: Start,
    /// File with the properties for TLS and SASL
    #[arg(long, value_name = "FILE")]
    config: Option<PathBuf>,
    /// Do not copy the ACLs
    #[arg(long)]
    skip_acls: bool,
}

#[derive(Args)]
struct Start {
    /// Name of the migration [default: mongodb or kafka]
    #[arg(long)]
    name: Option<String>,
    /// Only these databases, collections or topics; * stands for any text
    #[arg(long, value_name = "PATTERN", value_delimiter = ',')]
    include: Vec<String>,
    /// Leave these out
    #[arg(long, value_name = "PATTERN", value_delimiter = ',')]
    exclude: Vec<String>,
    /// Only list what cannot move
    #[arg(long, visible_alias = "dry-run")]
    check: bool,
}

#[derive(Args)]
pub(crate) struct Named {
    /// Name of the migration, if there are several
    name: Option<String>,
}

/// End the writes at the source, copy the rest, and open the copy for writes
#[derive(Args)]
pub(crate) struct Cutover {
    #[command(flatten)]
    named: Named,
    /// You have stopped the source's clients: do not block MongoDB's writes, or wait for Kafka's
    /// groups to be empty
    #[arg(long)]
    clients_stopped: bool,
    /// Block the writes of MongoDB, although that also hits the collections that stay there
    #[arg(long, conflicts_with = "clients_stopped")]
    block_all: bool,
    /// Compare all documents again while the writes are paused
    #[arg(long)]
    verify_all: bool,
}

/// Delete the record of a migration, and keep what it has copied
#[derive(Args)]
pub(crate) struct Forget {
    /// Name of the migration
    name: String,
    /// Do not ask for confirmation
    #[arg(long, short = 'y')]
    yes: bool,
}

impl Migrate {
    pub(crate) async fn run(self, global: &Global, out: &mut Out) -> Result {
        let connect = async || Remote::connect(global).await.map(|it| Records(it.client));
        match self {
            Self::Mongodb(MongoDb { uri, start, skip_users, reverse, restart }) => {
                let source = Source::MongoDb { uri, is_reverse: reverse, restarts: restart };
                start.exec("mongodb", source, skip_users, global, out)
            }
            Self::Kafka(Kafka { brokers, start, config, skip_acls }) => {
                start.exec("kafka", Source::Kafka { brokers, config }, skip_acls, global, out)
            }
            Self::Status(named) => show(&connect().await?.select(&named).await?, out),
            Self::Wait(named) => {
                let served = connect().await?.request(&named, Document::new(), out).await?;
                if let Some(why) = &served.status.refusal {
                    return Err(Fail::new(format!("{} is behind: {why}", served.name), CORRECT));
                }
                out.either(&describe(&served), format!("{} has caught up", served.name))
            }
            Self::Cutover(cutover) => cutover.run(&connect().await?, out).await,
            Self::Forget(forget) => forget.run(&connect().await?, out).await,
        }
    }
}

impl Start {
    fn exec(self, kind: &str, source: Source, skips: bool, global: &Global, out: &Out) -> Result {
        let password = |user: &String| password_of(user, global.login_password_file.as_deref());
        let with_port = |server: &String| match server.rsplit_once(':') {
            Some((_, port)) if !port.ends_with(']') => server.clone(),
            _ => format!("{server}:{PORT_DEFAULT}"),
        };
        let cluster = Cluster {
            servers: global.server.iter().map(with_port).collect(),
            tls_ca: global.tls_ca.clone(),
            tls_identity: global.tls_identity.clone().map(|it| (it.cert, it.key)),
            login: global.username.clone().zip(global.username.as_ref().map(password).transpose()?),
        };
        let Self { name, include, exclude, check } = self;
        let job = Job {
            name: name.unwrap_or_else(|| kind.into()),
            source,
            cluster,
            selection: Selection { include, exclude, skips_access: skips },
            only_checks: check,
            json: out.json,
            quiet: out.quiet,
        };
        let job = serde_json::to_string(&job).map_err(|why| Fail::usage(why.to_string(), ""))?;
        TOOLS.exec(TOOLS.command()?.env(JOB_VARIABLE, job))
    }
}

impl Cutover {
    async fn run(self, records: &Records, out: &mut Out) -> Result {
        let options = doc! {"clientsStopped": self.clients_stopped, "blocksAll": self.block_all, "verifiesAll": self.verify_all};
        let fields = doc! {
            "requests.cutover": {"$literal": options},
            "requests.cutoverNumber": "$requests.last",
        };
        // The copy may take hours. If this command is interrupted meanwhile, no cut-over follows.
        let name = Some(records.request(&self.named, Document::new(), out).await?.name);
        out.note("requesting the cut-over; it goes on if this command is interrupted");
        let served = records.request(&Named { name }, fields, out).await?;
        let Migration { name, status, .. } = &served;
        if status.phase != Phase::Done {
            let why = status.refusal.as_deref().unwrap_or_default();
            let message = format!("{name} has not cut over: {why}");
            return Err(Fail::new(message, CORRECT));
        }
        status.warnings.iter().for_each(|it| out.note(format!("warning: {it}")));
        let seconds = status.cutover_ms.unwrap_or_default() as f64 / 1000.0;
        let target = if served.is_reverse { &served.source } else { "Millpond" };
        let text = format!("{name} has cut over in {seconds:.1} s: point the clients at {target}");
        out.either(&describe(&served), text)
    }
}

impl Forget {
    async fn run(self, records: &Records, out: &mut Out) -> Result {
        let Self { name, yes } = self;
        let all = records.select(&Named { name: Some(name.clone()) }).await?;
        if let Some(found) = all.iter().find(|it| it.status.phase == Phase::CuttingOver) {
            if !found.status.is_stopped(now_ms()) {
                return Err(Fail::new(
                    format!("{name} is cutting over"),
                    "wait until that has ended",
                ));
            }
            out.note("warning: it has stopped in its cut-over, so MongoDB may still block writes");
        }
        let is_done = all.iter().all(|it| it.status.phase == Phase::Done);
        let loss = if is_done { "it cannot be reversed then" } else { "its copy stays incomplete" };
        confirm(yes, &format!("forget the migration {name}? {loss}"))?;
        // The runner stops once the first is gone.
        for collection in [MIGRATIONS, CHECKPOINTS] {
            records.0.collection::<Document>(collection).delete_one(doc! {"_id": &name}).await?;
        }
        out.either(&json!({"forgotten": name}), format!("forgot {name}"))
    }
}

/// The migrations of a cluster.
struct Records(Client);

impl Records {
    fn collection(&self) -> Collection<Migration> {
        self.0.collection(MIGRATIONS)
    }

    /// Returns the migration of that name, or all of them.
    async fn select(&self, Named { name }: &Named) -> Result<Vec<Migration>> {
        let filter = name.iter().map(|name| ("_id".to_owned(), name.into())).collect();
        let all: Vec<_> = self.collection().find(filter).await?.try_collect().await?;
        match name {
            Some(name) if all.is_empty() => Err(unknown(name)),
            _ => Ok(all),
        }
    }

    /// Returns the migration of that name, or the only one that is not done.
    async fn only(&self, named: &Named) -> Result<Migration> {
        let mut all = self.select(named).await?;
        if all.len() > 1 {
            all.retain(|it| it.status.phase != Phase::Done);
        }
        let advice = "give a name that `millpond migrate status` lists";
        let count = all.len();
        all.pop()
            .filter(|_| count == 1)
            .ok_or_else(|| Fail::new(format!("{count} migrations are under way"), advice))
    }

    /// Adds a request with these further fields, and waits until the runner has served it.
    async fn request(&self, named: &Named, fields: Document, out: &Out) -> Result<Migration> {
        let found = self.only(named).await?;
        let name = found.name.clone();
        if found.status.phase == Phase::Done {
            return Ok(found);
        } else if found.status.is_stopped(now_ms()) {
            return Err(stopped(&found));
        }
        let count = doc! {"requests.last": {"$add": ["$requests.last", 1]}};
        let stages = [count, fields].into_iter().filter(|it| !it.is_empty());
        let update = Vec::from_iter(stages.map(|fields| doc! {"$set": fields}));
        let (collection, id) = (self.collection(), doc! {"_id": &name});
        let request = collection.find_one_and_update(id.clone(), update);
        let mut last =
            request.return_document(ReturnDocument::After).await?.ok_or_else(|| unknown(&name))?;
        let (number, mut heard, mut shown) = (last.requests.last, Instant::now(), Instant::now());
        while last.status.served < number && last.status.phase != Phase::Done {
            tokio::time::sleep(POLL).await;
            let next = collection.find_one(id.clone()).await?.ok_or_else(|| unknown(&name))?;
            let has_failed = next.status.time_ms == 0;
            if next.status.time_ms != last.status.time_ms && !has_failed {
                heard = Instant::now();
            } else if has_failed || heard.elapsed() > RESTART_WAIT {
                let advice = format!("{START_AGAIN}; it then serves this request");
                return Err(Fail { advice, ..stopped(&next) });
            }
            if shown.elapsed() > Duration::from_secs(5) && !out.json {
                out.note(next.status.summary(now_ms()));
                shown = Instant::now();
            }
            last = next;
        }
        Ok(last)
    }
}

fn now_ms() -> i64 {
    jiff::Timestamp::now().as_millisecond()
}

fn unknown(name: &str) -> Fail {
    Fail::new(format!("there is no migration {name}"), "see `millpond migrate status`")
}

fn stopped(Migration { name, status, .. }: &Migration) -> Fail {
    let why = status.problem.as_ref().map(|it| format!(": {it}")).unwrap_or_default();
    Fail::new(format!("the migration {name} is not running{why}"), START_AGAIN)
}

fn describe(Migration { name, source, is_reverse, status, .. }: &Migration) -> serde_json::Value {
    json!({
        "name": name,
        "source": source,
        "reverse": is_reverse,
        "phase": status.phase,
        "stopped": status.is_stopped(now_ms()),
        "done": status.done,
        "total": status.total,
        "seconds_left": status.seconds_left,
        "lag_ms": status.lag_ms(now_ms()),
        "problem": status.problem,
        "warnings": status.warnings,
        "cutover_ms": status.cutover_ms,
    })
}

fn show(all: &[Migration], out: &mut Out) -> Result {
    if out.json {
        return all.iter().try_for_each(|it| out.value(&describe(it)));
    } else if all.is_empty() {
        out.note("there are no migrations; see `millpond migrate --help`");
        return Ok(());
    }
    let row = |Migration { name, source, is_reverse, status, .. }: &Migration| {
        let state = if status.is_stopped(now_ms()) { "NOT RUNNING; was " } else { "" };
        let direction = if *is_reverse { "to" } else { "from" };
        let state = state.to_owned() + &status.summary(now_ms());
        vec![name.clone(), format!("{direction} {source}"), state]
    };
    out.table(&["NAME", "DIRECTION", "STATE"], &Vec::from_iter(all.iter().map(row)))?;
    let mut warnings = all.iter().flat_map(|it| &it.status.warnings);
    warnings.try_for_each(|it| out.line(format!("warning: {it}")))
}
