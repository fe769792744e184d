//! Commands on MongoDB or Millpond. The driver repeats none of them; the runner does.

use crate::{
    error::{Error, Result, unless_refused},
    runner::Runner,
};
use bson::{Bson, Document, RawDocument, RawDocumentBuf, Timestamp, doc, rawdoc};
use millpond_migration::Cluster;
use mongodb::{
    Client, Cursor,
    error::ErrorKind,
    options::{
        AuthMechanism, ClientOptions, ConnectionString, Credential, HostInfo, ReadConcern,
        ReadPreference, ServerAddress, Tls, TlsOptions,
    },
};
use std::{
    cell::Cell,
    time::{Duration, Instant},
};

/// Codes of MongoDB's errors.
pub(super) mod code {
    pub(crate) const UNAUTHORIZED: i32 = 13;
    pub(crate) const NAMESPACE_NOT_FOUND: i32 = 26;
    pub(crate) const INDEX_CONFLICTS: [i32; 2] = [85, 86];
    pub(crate) const HISTORY_LOST: [i32; 3] = [136, 280, 286];
    pub(super) const WRITES_BLOCKED: i32 = 371;
    pub(crate) const DUPLICATE_KEY: i32 = 11_000;
    pub(crate) const USER_EXISTS: i32 = 51_003;
    /// Elections, shutdowns, timeouts, moves of chunks, full disks, and cursors that have ended.
    pub(super) const TRANSIENT: [i32; 32] = [
        6, 7, 24, 43, 46, 50, 63, 64, 89, 91, 112, 117, 133, 134, 146, 150, 175, 189, 202, 234,
        237, 239, 249, 262, 9001, 10_107, 11_600, 11_602, 13_388, 13_435, 13_436, 14_031,
    ];
}

const SELECTION_TIMEOUT: Duration = Duration::from_secs(10);
/// How long after it was sent a write may take effect at Millpond, and how far its clocks may differ.
const WRITE_TIME_MAX: Duration = Duration::from_secs(5);
const CLOCK_MARGIN: Duration = Duration::from_secs(1);
/// That of MongoDB 8.0.
const WIRE_VERSION_8: i64 = 25;

#[derive(Clone, Copy, PartialEq, Eq)]
pub(crate) enum Direction {
    /// From MongoDB to Millpond.
    Forward,
    Reverse,
}

/// A replica set, a sharded cluster, or Millpond.
pub(super) struct Server {
    pub(super) name: &'static str,
    pub(super) client: Client,
    pub(super) has_login: bool,
    /// The arguments of an insert or an update.
    pub(super) store_arguments: RawDocumentBuf,
    pub(super) is_millpond: bool,
    /// When the last write was sent, if this process knows that.
    last_write: Cell<Option<Instant>>,
}

/// Splits the full name of a collection.
pub(super) fn split(namespace: &str) -> (&str, &str) {
    namespace.split_once('.').unwrap_or((namespace, ""))
}

pub(super) fn extend(command: &mut RawDocumentBuf, fields: &RawDocument) {
    fields.iter().flatten().for_each(|(name, value)| command.append(name, value));
}

pub(super) fn integer(document: &Document, field: &str) -> Option<i64> {
    match document.get(field)? {
        Bson::Int32(value) => Some((*value).into()),
        Bson::Int64(value) => Some(*value),
        Bson::Double(value) => Some(*value as i64),
        _ => None,
    }
}

impl Server {
    /// Connects to MongoDB. Also returns its address without credentials and options.
    pub(super) async fn mongodb(uri: &str) -> Result<(Self, String)> {
        let parsed = ConnectionString::parse(uri).map_err(|error| failure("MongoDB", error))?;
        let address = match &parsed.host_info {
            HostInfo::HostIdentifiers(hosts) => {
                let mut hosts = Vec::from_iter(hosts.iter().map(ServerAddress::to_string));
                hosts.sort();
                format!("mongodb://{}", hosts.join(","))
            }
            HostInfo::DnsRecord(name) => format!("mongodb+srv://{name}"),
            _ => "mongodb://".into(),
        };
        let options = ClientOptions::parse(parsed).await.map_err(|it| failure("MongoDB", it))?;
        let server = Self::connect("MongoDB", options).await?;
        Ok((server, address))
    }

    pub(super) async fn millpond(cluster: &Cluster) -> Result<Self> {
        let hosts = cluster.servers.iter().map(ServerAddress::parse).collect::<Result<Vec<_>, _>>();
        let mut options = ClientOptions::default();
        options.hosts = hosts.map_err(|error| failure("Millpond", error))?;
        if cluster.tls_identity.as_ref().is_some_and(|(cert, key)| cert != key) {
            let advice = "put both into one file, and name it twice in --tls-identity";
            return Err(Error::fatal(
                "the driver needs the certificate together with its key",
                advice,
            ));
        }
        options.tls = cluster.tls_ca.clone().map(|ca| {
            let identity = cluster.tls_identity.clone().map(|(both, _)| both);
            Tls::Enabled(
                TlsOptions::builder().ca_file_path(ca).cert_key_file_path(identity).build(),
            )
        });
        options.credential = cluster.login.clone().map(|(user, password)| {
            let login = Credential::builder().username(user).password(password);
            login.mechanism(AuthMechanism::ScramSha256).build()
        });
        Ok(Self { is_millpond: true, ..Self::connect("Millpond", options).await? })
    }

    async fn connect(name: &'static str, mut options: ClientOptions) -> Result<Self> {
        options.app_name = Some("millpond migrate".into());
        options.server_selection_timeout.get_or_insert(SELECTION_TIMEOUT);
        options.selection_criteria = Some(ReadPreference::Primary.into());
        options.read_concern = Some(ReadConcern::majority());
        let mut server = Self {
            name,
            has_login: options.credential.is_some(),
            client: Client::with_options(options).map_err(|error| failure(name, error))?,
            store_arguments: rawdoc! {"bypassDocumentValidation": true},
            is_millpond: false,
            last_write: Cell::default(),
        };
        if integer(&server.hello().await?, "maxWireVersion") >= Some(WIRE_VERSION_8) {
            extend(&mut server.store_arguments, &rawdoc! {"bypassEmptyTsReplacement": true});
        }
        Ok(server)
    }

    async fn hello(&self) -> Result<Document> {
        self.run("admin", doc! {"hello": 1}).await
    }

    /// Returns the `notAfterMS` of a write that is about to be sent.
    async fn write_limit_ms(&self) -> Result<i64> {
        let now_ms = self.hello().await?.get_datetime("localTime")?.timestamp_millis();
        self.last_write.set(Some(Instant::now()));
        Ok(now_ms + WRITE_TIME_MAX.as_millis() as i64)
    }

    /// Waits until no earlier write can take effect. One may wait in a node that is paused, and would
    /// replace a newer document.
    pub(super) async fn await_late_writes(&self) {
        let sent = self.last_write.get().unwrap_or_else(Instant::now);
        self.last_write.set(Some(sent));
        tokio::time::sleep_until((sent + WRITE_TIME_MAX + CLOCK_MARGIN).into()).await;
    }

    /// Returns the time of an entry that stays in the oplog of a replica set, whatever fails.
    pub(super) async fn anchor(&self) -> Result<Option<Timestamp>> {
        let hello = self.hello().await?;
        let time = hello.get_document("lastWrite").and_then(|it| it.get_document("majorityOpTime"));
        Ok(time.and_then(|it| it.get_timestamp("ts")).ok())
    }

    /// Whether the oplog has no entry of this time, as far as this user may know.
    pub(super) async fn has_lost(&self, anchor: Timestamp) -> Result<bool> {
        let filter = rawdoc! {"ts": {"$gte": anchor, "$lte": anchor}};
        let find = rawdoc! {"find": "oplog.rs", "filter": filter, "projection": {"ts": 1}};
        Ok(unless_refused(self.list("local", find).await)?.is_some_and(|it| it.is_empty()))
    }

    /// Whether MongoDB blocks writes, as far as this user may know.
    pub(super) async fn is_blocked(&self) -> Result<bool> {
        let blocks = self.list("config", rawdoc! {"find": "user_writes_critical_sections"}).await;
        Ok(unless_refused(blocks)?.is_some_and(|it| !it.is_empty()))
    }

    /// Whether the user has a right on any resource.
    pub(super) async fn may(&self, action: &str) -> Result<bool> {
        let status =
            self.run("admin", doc! {"connectionStatus": 1, "showPrivileges": true}).await?;
        let privileges =
            status.get_document("authInfo")?.get_array("authenticatedUserPrivileges")?;
        let mut actions = privileges
            .iter()
            .filter_map(|it| it.as_document()?.get_array("actions").ok())
            .flatten();
        Ok(!self.has_login
            || actions.any(|it| it.as_str().is_some_and(|it| it == action || it == "anyAction")))
    }

    pub(super) fn failure(&self, error: mongodb::error::Error) -> Error {
        failure(self.name, error)
    }

    pub(super) async fn run(&self, database: &str, command: Document) -> Result<Document> {
        self.client.database(database).run_command(command).await.map_err(|it| self.failure(it))
    }

    pub(super) async fn open(
        &self,
        database: &str,
        command: RawDocumentBuf,
    ) -> Result<Cursor<Document>> {
        let database = self.client.database(database);
        database.run_raw_cursor_command(command).await.map_err(|it| self.failure(it))
    }

    /// Returns all results of a command that has few.
    pub(super) async fn list(
        &self,
        database: &str,
        command: RawDocumentBuf,
    ) -> Result<Vec<Document>> {
        let (mut cursor, mut all) = (self.open(database, command).await?, Vec::new());
        while cursor.advance().await.map_err(|it| self.failure(it))? {
            all.push(Document::try_from(cursor.current())?);
        }
        Ok(all)
    }

    /// Returns the number of documents that the server keeps of a collection; 0 if it is missing.
    pub(super) async fn count(&self, namespace: &str) -> Result<i64> {
        let (database, collection) = split(namespace);
        Ok(integer(&self.run(database, doc! {"count": collection}).await?, "n").unwrap_or(0))
    }

    /// Returns the number of documents that a scan finds.
    pub(super) async fn count_exactly(&self, namespace: &str) -> Result<i64> {
        let (database, collection) = split(namespace);
        let count = doc! {"count": collection, "query": {"no such field": {"$exists": false}}};
        Ok(integer(&self.run(database, count).await?, "n").unwrap_or(0))
    }

    /// Returns a time that no acknowledged write follows. The command reaches every shard.
    pub(super) async fn time(&self) -> Result<Timestamp> {
        let is_router = self.hello().await?.get_str("msg").is_ok();
        let command = doc! {"listDatabases": 1, "nameOnly": !is_router || self.is_millpond};
        self.run("admin", command).await?.get_timestamp("operationTime").map_err(|_| {
            let message =
                format!("{} is a standalone server, which has no change streams", self.name);
            Error::fatal(message, "restart it with --replSet, and run rs.initiate()")
        })
    }
}

fn failure(server: &str, error: mongodb::error::Error) -> Error {
    let failure = match *error.kind {
        ErrorKind::Command(refusal) => refused(refusal.code, refusal.message),
        // The driver's message is a dump of its state.
        ErrorKind::ServerSelection { message, .. } => {
            let cause =
                message.split("Error: Kind: ").nth(1).and_then(|it| it.split(", labels").next());
            let message = cause.map_or_else(
                || message.clone(),
                |cause| format!("no server can be reached: {cause}"),
            );
            Error {
                advice: "check the address with its replicaSet, and that the server runs".into(),
                ..Error::transient(message)
            }
        }
        kind @ (ErrorKind::Io(_)
        | ErrorKind::ConnectionPoolCleared { .. }
        | ErrorKind::DnsResolve { .. }) => Error {
            advice: "check the address, and that the server runs".into(),
            ..Error::transient(kind.to_string())
        },
        kind @ ErrorKind::Authentication { .. } => {
            Error::fatal(kind.to_string(), "check the user, the password and authSource")
        }
        kind => Error::fatal(kind.to_string(), ""),
    };
    failure.about(server)
}

fn refused(code: i32, message: String) -> Error {
    let advice = match code {
        code::UNAUTHORIZED | code::WRITES_BLOCKED => {
            "use a user with the roles that docs/move-from-mongodb.md lists"
        }
        _ if code::HISTORY_LOST.contains(&code) => {
            "changes were lost before they were read: repeat the command with --restart"
        }
        _ => "",
    };
    // The refusal of a command may quote all of it.
    let message = format!("{} (code {code})", message.chars().take(300).collect::<String>());
    let is_transient = code::TRANSIENT.contains(&code);
    Error { code: Some(code), is_transient, ..Error::fatal(message, advice) }
}

/// The two servers of a migration.
#[derive(Clone, Copy)]
pub(super) struct Sides<'a> {
    pub(super) source: &'a Server,
    pub(super) target: &'a Server,
    pub(super) direction: Direction,
    pub(super) runner: &'a Runner,
}

impl Sides<'_> {
    /// Runs a command that changes the target, and returns the failed statements by their indexes.
    pub(super) async fn write(
        self,
        database: &str,
        mut command: RawDocumentBuf,
    ) -> Result<Vec<(usize, Error)>> {
        if self.target.is_millpond {
            extend(&mut command, &rawdoc! {"notAfterMS": self.target.write_limit_ms().await?});
        }
        self.runner.hold_lease().await?;
        extend(&mut command, &rawdoc! {"writeConcern": {"w": "majority"}});
        let reply = self.target.client.database(database).run_raw_command(command).await;
        let reply = reply.map_err(|error| self.target.failure(error))?;
        let error = |it: &Document| {
            let code = integer(it, "code").unwrap_or_default() as i32;
            refused(code, it.get_str("errmsg").unwrap_or_default().into()).about(self.target.name)
        };
        if let Ok(unconfirmed) = reply.get_document("writeConcernError") {
            return Err(Error { is_transient: true, ..error(unconfirmed) });
        }
        let failed =
            reply.get_array("writeErrors").into_iter().flatten().filter_map(Bson::as_document);
        let with_index = |it| match error(it) {
            error if error.is_transient => Err(error),
            error => Ok((integer(it, "index").unwrap_or_default() as usize, error)),
        };
        failed.map(with_index).collect()
    }

    /// Runs a command that changes a collection of the target, and has no statements.
    pub(super) async fn alter(self, namespace: &str, name: &str, fields: Document) -> Result {
        let (database, collection) = split(namespace);
        let mut command = doc! {name: collection};
        command.extend(fields);
        let altered = self.write(database, RawDocumentBuf::try_from(&command)?).await;
        altered.map(drop).map_err(|error| error.about(namespace))
    }

    pub(super) async fn drop(self, namespace: &str) -> Result {
        match self.alter(namespace, "drop", Document::new()).await {
            Err(error) if error.is(code::NAMESPACE_NOT_FOUND) => Ok(()),
            dropped => dropped,
        }
    }
}
