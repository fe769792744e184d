//! `millpond serve`: resolves the settings and starts the node.
//!
//! Precedence is command line, environment variable, `--config` file, default. The defaults
//! (loopback, `./data`, all cores) are enough to run a server.

use clap::{Args, ValueEnum};
use millpond_cli::{
    fail::{Fail, Result},
    units::{RegionDelay, Size},
};
use millpond_coordinator::Retention;
use millpond_metadata::{
    catalog::{PARTITIONS_PER_TOPIC_MAX, Release, cluster::REPLICATION_MAX},
    security::{PrincipalRules, Rule},
};
use millpond_node::config::{DocumentConfig, MongoConfig, Security, TopicDefaults};
use millpond_runtime::{RuntimeKind, tls::TlsFiles};
use serde::Deserialize;
use std::{
    fs,
    net::SocketAddr,
    num::NonZeroU32,
    ops::RangeInclusive,
    path::{Path, PathBuf},
    str::FromStr,
    time::Duration,
};

/// Run a node
#[derive(Args)]
#[command(after_help = "\
SIGTERM and SIGINT stop the node. Settings come from the command line,
environment variables and the file of --config, in this order. The file is TOML
with the names of the long options:
  data = \"/var/lib/millpond\"
  listen = \"0.0.0.0:7400\"
  advertise = \"node1.example.org\"
  memory = \"4GiB\"

Examples:
  millpond serve
  millpond serve --data /var/lib/millpond --listen 0.0.0.0:7400 --insecure
  millpond serve --data /var/lib/millpond --join node1:7400")]
pub(super) struct Serve {
    /// Data directory [default: ./data]
    #[arg(long, short = 'd', env = "MILLPOND_DATA", hide_env_values = true, value_name = "DIR")]
    data: Option<PathBuf>,
    /// Address and port for clients; core N also listens on PORT + 1 + N [default: 127.0.0.1:7400]
    #[arg(
        long,
        short = 'l',
        env = "MILLPOND_LISTEN",
        hide_env_values = true,
        value_name = "ADDR:PORT"
    )]
    listen: Option<SocketAddr>,
    /// Further address and port for MongoDB clients, such as 127.0.0.1:27017; they can also use
    /// that of --listen
    #[arg(long, env = "MILLPOND_MONGO_LISTEN", hide_env_values = true, value_name = "ADDR:PORT")]
    mongo_listen: Option<SocketAddr>,
    /// Appear to MongoDB clients as the replica set of this name, so that they discover all nodes;
    /// give it to every node
    #[arg(long, env = "MILLPOND_REPLICA_SET", hide_env_values = true, value_name = "NAME")]
    replica_set: Option<String>,
    /// Let MongoDB clients inject failures with configureFailPoint; only for tests
    #[arg(long, env = "MILLPOND_ENABLE_TEST_COMMANDS", hide_env_values = true)]
    enable_test_commands: bool,
    /// Delay the calls to other regions by this round trip, times the difference of their numbers;
    /// only for tests
    #[arg(
        long,
        env = "MILLPOND_SIMULATE_REGION_DELAY",
        hide_env_values = true,
        value_name = "TIME"
    )]
    simulate_region_delay: Option<RegionDelay>,
    /// Know only the cluster versions of the previous release; only for tests
    #[arg(long, hide = true)]
    simulate_previous_release: bool,
    /// Host name or address that clients use to connect [default: the address of --listen]
    #[arg(long, env = "MILLPOND_ADVERTISE", hide_env_values = true, value_name = "HOST")]
    advertise: Option<String>,
    /// Join the cluster of these nodes; separate several with commas. Later starts check that the
    /// data directory belongs to it
    #[arg(
        long,
        short = 'j',
        env = "MILLPOND_JOIN",
        hide_env_values = true,
        value_name = "HOST:PORT",
        value_delimiter = ','
    )]
    join: Vec<String>,
    /// Replace this lost node: its replicas are rebuilt here. Used at the first start only, with
    /// --join
    #[arg(long, env = "MILLPOND_REPLACE", hide_env_values = true, value_name = "NODE")]
    replace: Option<u64>,
    /// Create a cluster without `millpond init`, even if nodes of another one expect a member at
    /// this address. Do not leave this in a start script
    #[arg(long, conflicts_with = "join")]
    new_cluster: bool,
    /// Rack of this node; the replicas of a partition are distributed over racks
    #[arg(long, env = "MILLPOND_RACK", hide_env_values = true, value_name = "NAME")]
    rack: Option<String>,
    /// Default number of partitions of new topics (Kafka: num.partitions) [default: 1]
    #[arg(long, env = "MILLPOND_NUM_PARTITIONS", hide_env_values = true, value_name = "N")]
    num_partitions: Option<u32>,
    /// Default replication factor of new topics (Kafka: default.replication.factor) [default: up to
    /// 3]
    #[arg(
        long,
        env = "MILLPOND_DEFAULT_REPLICATION_FACTOR",
        hide_env_values = true,
        value_name = "N"
    )]
    default_replication_factor: Option<u32>,
    /// Create topics when Kafka clients use them (Kafka: auto.create.topics.enable) [default: true]
    #[arg(
        long,
        env = "MILLPOND_AUTO_CREATE_TOPICS_ENABLE",
        hide_env_values = true,
        value_name = "true|false"
    )]
    auto_create_topics_enable: Option<bool>,
    /// Address and port for the console, metrics and health, or `off` [default: 127.0.0.1:7480]
    #[arg(long, env = "MILLPOND_HTTP", hide_env_values = true, value_name = "ADDR:PORT")]
    http: Option<Http>,
    /// Number of cores, `all`, or a list of CPUs such as `0,2-5` [default: all]
    #[arg(
        long,
        short = 'c',
        env = "MILLPOND_CORES",
        hide_env_values = true,
        value_name = "N|CPUS"
    )]
    cores: Option<CoreChoice>,
    /// Event loop of the cores; glommio is slower and ignores --idle-poll [default: io-uring]
    #[arg(long, env = "MILLPOND_RUNTIME", hide_env_values = true, value_name = "io-uring|glommio")]
    runtime: Option<RuntimeKind>,
    /// Do not pin cores to CPUs
    #[arg(long, env = "MILLPOND_NO_PIN", hide_env_values = true)]
    no_pin: bool,
    /// Time for which an idle core polls before it sleeps, at most 10ms; lowers latency and uses
    /// CPU [default: 200us, 0s with --no-pin]
    #[arg(long, env = "MILLPOND_IDLE_POLL", hide_env_values = true, value_name = "TIME")]
    idle_poll: Option<IdlePoll>,
    /// Confirm leadership by a lease instead of messages; all nodes need this setting, and clock
    /// rates that differ by less than 10 %
    #[arg(long, env = "MILLPOND_LEASE_READS", hide_env_values = true)]
    lease_reads: bool,
    /// Let data expire at once on a single node that was down for more than an hour; by default it
    /// waits an hour, in case its clock is wrong
    #[arg(long, env = "MILLPOND_TRUST_CLOCK", hide_env_values = true)]
    trust_clock: bool,
    /// Certificate chain of this node, PEM; enables TLS for all connections, see
    /// `millpond certificate`
    #[arg(long, env = "MILLPOND_TLS_CERT", hide_env_values = true, value_name = "FILE")]
    tls_cert: Option<PathBuf>,
    /// Private key of --tls-cert, PEM
    #[arg(long, env = "MILLPOND_TLS_KEY", hide_env_values = true, value_name = "FILE")]
    tls_key: Option<PathBuf>,
    /// Authority of the nodes, PEM; it must sign node certificates only
    #[arg(long, env = "MILLPOND_TLS_NODE_CA", hide_env_values = true, value_name = "FILE")]
    tls_node_ca: Option<PathBuf>,
    /// Authority of client certificates, PEM; the subject of a certificate, such as
    /// `CN=ann,O=Example`, is the user name
    #[arg(long, env = "MILLPOND_TLS_CLIENT_CA", hide_env_values = true, value_name = "FILE")]
    tls_client_ca: Option<PathBuf>,
    /// Rule that maps certificate subjects to user names, as in Kafka's
    /// ssl.principal.mapping.rules; the first match counts
    #[arg(long, env = "MILLPOND_TLS_PRINCIPAL", hide_env_values = true, value_name = "RULE")]
    tls_principal: Vec<Rule>,
    /// Also accept clients without TLS
    #[arg(long, env = "MILLPOND_TLS_OPTIONAL", hide_env_values = true)]
    tls_optional: bool,
    /// Require clients to log in with SASL, see `millpond user`; turns on --authorize
    #[arg(long, env = "MILLPOND_AUTHENTICATE", hide_env_values = true)]
    authenticate: bool,
    /// Allow --listen on a public address without TLS or --authenticate
    #[arg(long, env = "MILLPOND_INSECURE", hide_env_values = true)]
    insecure: bool,
    /// Enforce roles and ACLs; otherwise every client may do everything [default: true with
    /// --authenticate]
    #[arg(
        long,
        env = "MILLPOND_AUTHORIZE",
        hide_env_values = true,
        value_name = "true|false",
        hide_possible_values = true,
        num_args = 0..=1,
        default_missing_value = "true"
    )]
    authorize: Option<bool>,
    /// User who is exempt from ACLs; separate several with semicolons
    #[arg(
        long,
        env = "MILLPOND_SUPER_USER",
        hide_env_values = true,
        value_name = "NAME",
        value_delimiter = ';'
    )]
    super_user: Vec<String>,
    /// Memory for recent records, caches and requests, of all cores together [default: a quarter of
    /// the machine's]
    #[arg(long, short = 'm', env = "MILLPOND_MEMORY", hide_env_values = true, value_name = "SIZE")]
    memory: Option<Size>,
    /// Free disk space below which writes are refused [default: 256MiB]
    #[arg(long, env = "MILLPOND_DISK_RESERVE", hide_env_values = true, value_name = "SIZE")]
    disk_reserve: Option<Size>,
    /// Disk space for bulk writes in the journal, beyond 1GiB per core [default: 25% of the disk]
    #[arg(long, env = "MILLPOND_JOURNAL_BACKLOG", hide_env_values = true, value_name = "SIZE")]
    journal_backlog: Option<Size>,
    /// How long a dropped collection can be brought back, if the disk has space [default: 24h]
    #[arg(long, env = "MILLPOND_DROP_GRACE", hide_env_values = true, value_name = "TIME")]
    drop_grace: Option<humantime::Duration>,
    /// Split each shard as soon as it has so many documents. For tests
    #[arg(long, hide = true, env = "MILLPOND_SPLIT_EVERY", value_name = "COUNT")]
    split_every: Option<u64>,
    /// How long indexes and transactions can read replaced documents, in place of a minute. For tests
    #[arg(long, hide = true, requires = "enable_test_commands", value_name = "TIME")]
    snapshot_window: Option<humantime::Duration>,
    /// Interval at which all stored data is read to find damage, or `off` [default: 7d]
    #[arg(long, env = "MILLPOND_VERIFY_EVERY", hide_env_values = true, value_name = "TIME")]
    verify_every: Option<VerifyEvery>,
    /// Retention of committed offsets after their group has lost its last member, in minutes
    /// [default: 10080, a week]
    #[arg(
        long,
        env = "MILLPOND_OFFSETS_RETENTION_MINUTES",
        hide_env_values = true,
        value_name = "MINUTES"
    )]
    offsets_retention_minutes: Option<NonZeroU32>,
    /// Time after which an unused transactional id expires, in ms [default: 604800000, a week]
    #[arg(
        long,
        env = "MILLPOND_TRANSACTIONAL_ID_EXPIRATION_MS",
        hide_env_values = true,
        value_name = "MS"
    )]
    transactional_id_expiration_ms: Option<NonZeroU32>,
    /// Log level (error, warn, info, debug, trace) or filter such as `millpond=debug` [default:
    /// info]
    #[arg(long, env = "MILLPOND_LOG", hide_env_values = true, value_name = "FILTER")]
    log: Option<String>,
    /// Log format; the log is written to standard error [default: text]
    #[arg(long, env = "MILLPOND_LOG_FORMAT", hide_env_values = true, value_name = "FORMAT")]
    log_format: Option<LogFormat>,
    /// File with settings, see below
    #[arg(long, env = "MILLPOND_CONFIG", hide_env_values = true, value_name = "FILE")]
    config: Option<PathBuf>,
}

/// How long an idle pinned core polls before it sleeps. This is Seastar's default.
const IDLE_POLL: Duration = Duration::from_micros(200);
/// Maximum value of `--idle-poll`.
const IDLE_POLL_MAX: Duration = Duration::from_millis(10);

/// A duration of at most [`IDLE_POLL_MAX`].
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct IdlePoll(Duration);

impl FromStr for IdlePoll {
    type Err = String;
    fn from_str(text: &str) -> Result<Self, String> {
        let bad = || {
            format!(
                "give a time such as 200us or 1ms, at most {}",
                humantime::format_duration(IDLE_POLL_MAX)
            )
        };
        humantime::parse_duration(text)
            .ok()
            .filter(|time| *time <= IDLE_POLL_MAX)
            .map(Self)
            .ok_or_else(bad)
    }
}

/// The interval of the verification of all files; `None` for never.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
struct VerifyEvery(Option<Duration>);

impl VerifyEvery {
    const DEFAULT: Self = Self(Some(Duration::from_secs(7 * 24 * 3_600)));
    /// From a second to a year.
    const SECONDS: RangeInclusive<u64> = 1..=366 * 24 * 3_600;
}

impl FromStr for VerifyEvery {
    type Err = String;
    fn from_str(text: &str) -> Result<Self, String> {
        match humantime::parse_duration(text) {
            Ok(time) if Self::SECONDS.contains(&time.as_secs()) => Ok(Self(Some(time))),
            _ if text == "off" => Ok(Self(None)),
            _ => Err("give a time from 1s to 1y, such as 24h, or `off`".into()),
        }
    }
}

/// The log output format.
#[derive(Clone, Copy, Debug, PartialEq, Eq, ValueEnum, Deserialize)]
#[serde(rename_all = "lowercase")]
pub(super) enum LogFormat {
    /// A line per event, for people.
    Text,
    /// A JSON object per line, for programs.
    Json,
}

/// The HTTP listen address, or off.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Http {
    At(SocketAddr),
    Off,
}

impl FromStr for Http {
    type Err = String;
    fn from_str(text: &str) -> Result<Self, String> {
        if text == "off" {
            return Ok(Self::Off);
        }
        text.parse()
            .map(Self::At)
            .map_err(|_| "give an address and a port such as 127.0.0.1:7480, or `off`".into())
    }
}

/// The CPUs to run on.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) enum CoreChoice {
    /// All CPUs available to the process.
    All,
    /// The first N CPUs.
    Count(usize),
    /// These CPUs.
    Cpus(Vec<usize>),
}

impl FromStr for CoreChoice {
    type Err = String;

    fn from_str(text: &str) -> Result<Self, String> {
        const MAX: usize = 1024;
        let bad = || format!("give a number of cores, `all`, or CPUs such as 0,2-5 (below {MAX})");
        if text == "all" {
            return Ok(Self::All);
        }
        if let Ok(count) = text.parse::<usize>() {
            return if (1..=MAX).contains(&count) { Ok(Self::Count(count)) } else { Err(bad()) };
        }
        let mut cpus = Vec::new();
        for part in text.split(',') {
            let (first, last) = part.split_once('-').unwrap_or((part, part));
            let (first, last) = (first.trim().parse::<usize>(), last.trim().parse::<usize>());
            match (first, last) {
                (Ok(first), Ok(last)) if first <= last && last < MAX => cpus.extend(first..=last),
                _ => return Err(bad()),
            }
        }
        let all = cpus.len();
        cpus.sort_unstable();
        cpus.dedup();
        if cpus.len() < all {
            Err(format!("`{text}` names a CPU twice"))
        } else {
            Ok(Self::Cpus(cpus))
        }
    }
}

/// The file of `--config`.
#[derive(Debug, Default, Deserialize, PartialEq)]
#[serde(deny_unknown_fields, rename_all = "kebab-case")]
struct File {
    data: Option<PathBuf>,
    listen: Option<SocketAddr>,
    mongo_listen: Option<SocketAddr>,
    replica_set: Option<String>,
    enable_test_commands: Option<bool>,
    simulate_region_delay: Option<Text<RegionDelay>>,
    advertise: Option<String>,
    join: Option<Vec<String>>,
    replace: Option<u64>,
    rack: Option<String>,
    num_partitions: Option<u32>,
    default_replication_factor: Option<u32>,
    auto_create_topics_enable: Option<bool>,
    http: Option<Text<Http>>,
    cores: Option<Text<CoreChoice>>,
    runtime: Option<Text<RuntimeKind>>,
    no_pin: Option<bool>,
    idle_poll: Option<Text<IdlePoll>>,
    lease_reads: Option<bool>,
    trust_clock: Option<bool>,
    tls_cert: Option<PathBuf>,
    tls_key: Option<PathBuf>,
    tls_node_ca: Option<PathBuf>,
    tls_client_ca: Option<PathBuf>,
    tls_principal: Option<Vec<Text<Rule>>>,
    tls_optional: Option<bool>,
    authenticate: Option<bool>,
    insecure: Option<bool>,
    authorize: Option<bool>,
    super_user: Option<Vec<String>>,
    memory: Option<Text<Size>>,
    disk_reserve: Option<Text<Size>>,
    journal_backlog: Option<Text<Size>>,
    drop_grace: Option<Text<humantime::Duration>>,
    verify_every: Option<Text<VerifyEvery>>,
    offsets_retention_minutes: Option<NonZeroU32>,
    transactional_id_expiration_ms: Option<NonZeroU32>,
    log: Option<String>,
    log_format: Option<LogFormat>,
}

/// A value that is written as on the command line: as text, or as a plain number.
#[derive(Clone, Debug, PartialEq)]
struct Text<T>(T);

impl<'de, T: FromStr<Err: std::fmt::Display>> Deserialize<'de> for Text<T> {
    fn deserialize<D: serde::Deserializer<'de>>(d: D) -> Result<Self, D::Error> {
        #[derive(Deserialize)]
        #[serde(untagged)]
        enum Raw {
            Number(u64),
            Text(String),
        }
        let text = match Raw::deserialize(d)? {
            Raw::Number(n) => n.to_string(),
            Raw::Text(text) => text,
        };
        text.parse().map(Self).map_err(serde::de::Error::custom)
    }
}

/// The resolved settings from all sources.
#[derive(Debug, PartialEq)]
pub(super) struct Settings {
    pub(super) data: PathBuf,
    pub(super) listen: SocketAddr,
    pub(super) mongo: MongoConfig,
    pub(super) region_delay: Duration,
    pub(super) release: Release,
    pub(super) advertise: Option<String>,
    pub(super) join: Vec<String>,
    pub(super) replace: Option<u64>,
    pub(super) new_cluster: bool,
    pub(super) rack: String,
    pub(super) topics: TopicDefaults,
    pub(super) http: Option<SocketAddr>,
    pub(super) cores: CoreChoice,
    pub(super) runtime: RuntimeKind,
    pub(super) pin: bool,
    pub(super) idle_poll: Duration,
    pub(super) lease_reads: bool,
    pub(super) trust_clock: bool,
    pub(super) tls: Option<TlsFiles>,
    pub(super) authenticate: bool,
    pub(super) memory: Option<u64>,
    pub(super) disk_reserve: Option<u64>,
    pub(super) journal_backlog: Option<u64>,
    pub(super) verify_every: Option<Duration>,
    pub(super) retention: Retention,
    pub(super) documents: DocumentConfig,
    pub(super) log: String,
    pub(super) log_format: LogFormat,
    pub(super) security: Security,
}

impl Serve {
    pub(super) fn settings(self) -> Result<Settings> {
        let file = self.config.as_deref().map(read).transpose()?.unwrap_or_default();
        let http = self.http.or(file.http.map(|t| t.0));
        let local = |port| SocketAddr::from(([127, 0, 0, 1], port));
        let insecure = self.insecure || file.insecure.unwrap_or(false);
        let optional = self.tls_optional || file.tls_optional.unwrap_or(false);
        let authorities =
            (self.tls_node_ca.or(file.tls_node_ca), self.tls_client_ca.or(file.tls_client_ca));
        let tls = tls(
            (self.tls_cert.or(file.tls_cert), self.tls_key.or(file.tls_key)),
            authorities,
            optional,
        )?;
        let rules = file.tls_principal.unwrap_or_default().into_iter().map(|rule| rule.0);
        let principals = PrincipalRules(if self.tls_principal.is_empty() {
            rules.collect()
        } else {
            self.tls_principal
        });
        let pin = !(self.no_pin || file.no_pin.unwrap_or(false));
        // Polling on an unpinned core would take CPU time from other threads.
        let idle_poll = if pin { IDLE_POLL } else { Duration::ZERO };
        let super_users = if self.super_user.is_empty() {
            file.super_user.unwrap_or_default()
        } else {
            self.super_user
        };
        let super_users = super_users.iter().map(|name| format!("User:{name}"));
        let authenticate = self.authenticate || file.authenticate.unwrap_or(false);
        let settings = Settings {
            data: self.data.or(file.data).unwrap_or_else(|| "./data".into()),
            listen: self.listen.or(file.listen).unwrap_or(local(7400)),
            mongo: MongoConfig {
                listen: self.mongo_listen.or(file.mongo_listen),
                replica_set: self.replica_set.or(file.replica_set).filter(|name| !name.is_empty()),
                test_commands: self.enable_test_commands
                    || file.enable_test_commands.unwrap_or(false),
            },
            release: if self.simulate_previous_release {
                Release::previous()
            } else {
                Release::current()
            },
            region_delay: self
                .simulate_region_delay
                .or(file.simulate_region_delay.map(|t| t.0))
                .map_or(Duration::ZERO, |delay| delay.0),
            advertise: self.advertise.or(file.advertise),
            join: if self.join.is_empty() { file.join.unwrap_or_default() } else { self.join },
            replace: self.replace.or(file.replace),
            new_cluster: self.new_cluster,
            rack: self.rack.or(file.rack).unwrap_or_default(),
            topics: TopicDefaults {
                partitions: self
                    .num_partitions
                    .or(file.num_partitions)
                    .unwrap_or(TopicDefaults::default().partitions),
                replication: self.default_replication_factor.or(file.default_replication_factor),
                auto_create: self
                    .auto_create_topics_enable
                    .or(file.auto_create_topics_enable)
                    .unwrap_or(true),
            },
            http: match http.unwrap_or(Http::At(local(7480))) {
                Http::At(at) => Some(at),
                Http::Off => None,
            },
            cores: self.cores.or(file.cores.map(|t| t.0)).unwrap_or(CoreChoice::All),
            runtime: self.runtime.or(file.runtime.map(|t| t.0)).unwrap_or_default(),
            pin,
            idle_poll: self
                .idle_poll
                .or(file.idle_poll.map(|t| t.0))
                .map_or(idle_poll, |poll| poll.0),
            lease_reads: self.lease_reads || file.lease_reads.unwrap_or(false),
            trust_clock: self.trust_clock || file.trust_clock.unwrap_or(false),
            tls,
            authenticate,
            memory: self.memory.or(file.memory.map(|t| t.0)).map(|size| size.0),
            disk_reserve: self.disk_reserve.or(file.disk_reserve.map(|t| t.0)).map(|size| size.0),
            journal_backlog: self
                .journal_backlog
                .or(file.journal_backlog.map(|t| t.0))
                .map(|size| size.0),
            documents: documents(
                self.drop_grace.or(file.drop_grace.map(|t| t.0)),
                self.snapshot_window,
                self.split_every,
            ),
            verify_every: self
                .verify_every
                .or(file.verify_every.map(|t| t.0))
                .unwrap_or(VerifyEvery::DEFAULT)
                .0,
            retention: retention(
                self.offsets_retention_minutes.or(file.offsets_retention_minutes),
                self.transactional_id_expiration_ms.or(file.transactional_id_expiration_ms),
            ),
            log: self.log.or(file.log).unwrap_or_else(|| "info".into()),
            log_format: self.log_format.or(file.log_format).unwrap_or(LogFormat::Text),
            security: Security {
                authorize: self.authorize.or(file.authorize).unwrap_or(authenticate),
                super_users: super_users.collect(),
                principals,
            },
        };
        check_range("num-partitions", settings.topics.partitions, PARTITIONS_PER_TOPIC_MAX)?;
        check_range(
            "default-replication-factor",
            settings.topics.replication.unwrap_or(1),
            REPLICATION_MAX,
        )?;
        if let Some(at) = settings.mongo.listen {
            check_range("the port of mongo-listen", at.port().into(), u16::MAX.into())?;
        }
        if settings.replace.is_some() && settings.join.is_empty() {
            return Err(Fail::usage(
                "--replace requires a cluster to join",
                "also give --join HOST:PORT with some of the cluster's nodes",
            ));
        }
        if settings.authenticate && settings.tls.is_none() && !settings.join.is_empty() {
            return Err(Fail::usage(
                "--authenticate in a cluster requires TLS: nodes authenticate with certificates",
                "also give --tls-cert, --tls-key and --tls-node-ca; `millpond certificate` \
                 creates the files",
            ));
        }
        if !settings.join.is_empty()
            && settings.tls.as_ref().is_some_and(|tls| tls.node_ca.is_none())
        {
            return Err(Fail::usage(
                "a cluster with TLS needs a node CA to verify the nodes' certificates",
                "also give --tls-node-ca FILE, the CA that signed all node certificates",
            ));
        }
        let open = [Some(settings.listen), settings.mongo.listen, settings.http]
            .into_iter()
            .flatten()
            .find(|at| !at.ip().is_loopback());
        let is_safe =
            settings.tls.as_ref().is_some_and(|tls| !tls.optional) && settings.authenticate;
        if let Some(at) = open.filter(|_| !insecure && !is_safe) {
            return Err(Fail::usage(
                format!(
                    "{at} is reachable from other machines, but TLS and authentication are not \
                     both enforced"
                ),
                "give --tls-cert, --tls-key and --authenticate, or --insecure if the network is \
                 trusted",
            ));
        }
        Ok(settings)
    }
}

fn documents(
    drop_grace: Option<humantime::Duration>,
    snapshot_window: Option<humantime::Duration>,
    split_every: Option<u64>,
) -> DocumentConfig {
    let default = DocumentConfig::default();
    DocumentConfig {
        drop_grace: drop_grace.map_or(default.drop_grace, Into::into),
        snapshot_window: snapshot_window.map_or(default.snapshot_window, Into::into),
        split_every,
        ..default
    }
}

fn retention(
    offsets_minutes: Option<NonZeroU32>,
    transactional_ids_ms: Option<NonZeroU32>,
) -> Retention {
    const MINUTE_MS: i64 = 60_000;
    let default = Retention::default();
    Retention {
        offsets_ms: offsets_minutes
            .map_or(default.offsets_ms, |minutes| i64::from(minutes.get()) * MINUTE_MS),
        transactional_ids_ms: transactional_ids_ms
            .map_or(default.transactional_ids_ms, |ms| i64::from(ms.get())),
    }
}

fn check_range(option: &str, value: u32, max: u32) -> Result<()> {
    if (1..=max).contains(&value) {
        return Ok(());
    }
    Err(Fail::usage(
        format!("{option} cannot be {value}"),
        format!("give a number from 1 to {max}"),
    ))
}

/// Validates the TLS options and returns the files, or `None` if TLS is disabled.
fn tls(
    (cert, key): (Option<PathBuf>, Option<PathBuf>),
    (node_ca, client_ca): (Option<PathBuf>, Option<PathBuf>),
    optional: bool,
) -> Result<Option<TlsFiles>> {
    match (cert, key) {
        (Some(cert), Some(key)) => Ok(Some(TlsFiles { cert, key, node_ca, client_ca, optional })),
        (None, None) if node_ca.is_none() && client_ca.is_none() && !optional => Ok(None),
        _ => Err(Fail::usage(
            "TLS needs a certificate and its key",
            "give --tls-cert FILE and --tls-key FILE; `millpond certificate` creates them",
        )),
    }
}

fn read(path: &Path) -> Result<File> {
    let text = fs::read_to_string(path)
        .map_err(|e| Fail::io(format_args!("read {}", path.display()), &e))?;
    parse(&text).map_err(|e| {
        Fail::usage(
            format!("{}: {e}", path.display()),
            "correct it; the names are those of the long options of `millpond serve --help`",
        )
    })
}

fn parse(text: &str) -> Result<File, String> {
    toml::from_str(text).map_err(|e| e.to_string().trim_end().to_owned())
}

pub(super) mod run;
#[cfg(test)]
mod tests;
