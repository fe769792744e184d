//! A temporary PostgreSQL server that keeps each record as JSONB under a primary key.

mod wire;

use super::{
    database::{Connection, Database},
    workload::{FIELDS, Record},
};
use crate::{
    ports,
    process::{Process, START_TIMEOUT, tail},
};
use anyhow::{Context, Result, ensure};
use std::{
    fmt::Write,
    fs::{self, DirBuilder, File},
    os::unix::fs::{DirBuilderExt, MetadataExt, chown},
    path::{Path, PathBuf},
    process::Stdio,
    time::{Duration, Instant},
};
use tokio::process::Command;
use wire::Client;

/// The user and group `nobody`. PostgreSQL refuses to run as root.
const NOBODY: u32 = 65_534;

/// The settings that make a commit as durable as Millpond's, and keep checkpoints rare.
pub(crate) const SETTINGS: [&str; 4] =
    ["fsync=on", "synchronous_commit=on", "wal_sync_method=fdatasync", "max_wal_size=4GB"];

const TABLE: &str = "CREATE TABLE ycsb (id text PRIMARY KEY, doc jsonb NOT NULL)";
const STATEMENTS: &str = "
    SET plan_cache_mode = force_generic_plan;
    PREPARE put (jsonb) AS INSERT INTO ycsb SELECT * FROM jsonb_each($1);
    PREPARE change (text, text, text) AS
        UPDATE ycsb SET doc = jsonb_set(doc, ARRAY[$2], to_jsonb($3)) WHERE id = $1;
    PREPARE get (text) AS SELECT * FROM ycsb WHERE id = $1;
    PREPARE scan (text, bigint) AS SELECT * FROM ycsb WHERE id >= $1 ORDER BY id LIMIT $2";

/// The location and the resources of the server.
pub(crate) struct Spec {
    /// The directory of the programs, if it was given.
    pub(crate) programs: Option<PathBuf>,
    /// A directory to create for the data and the log.
    pub(crate) dir: PathBuf,
    pub(crate) cpus: Vec<usize>,
    pub(crate) shared_buffers_bytes: u64,
    pub(crate) connections: usize,
}

/// The server, which is killed on drop.
pub(super) struct Postgres {
    spec: Spec,
    is_root: bool,
    port: u16,
    password: String,
    process: Option<Process>,
}

impl Postgres {
    /// Creates the data directory and the table, and leaves the server stopped.
    pub(super) async fn create(spec: Spec) -> Result<Self> {
        DirBuilder::new().mode(0o700).create(&spec.dir).context("creating a directory")?;
        let is_root = fs::metadata(&spec.dir)?.uid() == 0;
        let (password, file) = (bson::Uuid::new().to_string(), spec.dir.join("password"));
        fs::write(&file, &password)?;
        if is_root {
            chown(&file, Some(NOBODY), Some(NOBODY))?;
            chown(&spec.dir, Some(NOBODY), Some(NOBODY))?;
        }
        let mut server = Self { spec, is_root, port: ports::reserve(1)?, password, process: None };
        let mut initdb = server.command("initdb")?;
        initdb.args(["--username=postgres", "--auth=password", "--pwfile=password"]);
        initdb.args(["--locale=C", "--encoding=UTF8", "--data-checksums", "--no-sync"]);
        let status = initdb.status().await.context(
            "running initdb: install PostgreSQL or give --postgres-bin; as root, also give a --dir \
             that the user `nobody` can reach",
        )?;
        ensure!(status.success(), "initdb failed:\n{}", tail(&server.log()));
        server.start().await?;
        server.log_in().await?.run(TABLE).await?;
        server.stop().await?;
        Ok(server)
    }

    /// Returns the id of the main process, if the server is running.
    pub(super) fn pid(&self) -> Option<u32> {
        self.process.as_ref()?.pid().ok()
    }

    fn log(&self) -> PathBuf {
        self.spec.dir.join("log")
    }

    fn command(&self, program: &str) -> Result<Command> {
        let programs = self.spec.programs.as_ref().map(std::path::absolute).transpose()?;
        let mut command = Command::new(programs.or_else(debian).unwrap_or_default().join(program));
        let log = File::options().create(true).append(true).open(self.log())?;
        command.current_dir(&self.spec.dir).args(["-D", "data"]).kill_on_drop(true);
        command.stdin(Stdio::null()).stdout(Stdio::null()).stderr(log);
        if self.is_root {
            command.uid(NOBODY).gid(NOBODY);
        }
        Ok(command)
    }

    async fn log_in(&self) -> Result<Client> {
        Client::connect(self.port, &self.password).await
    }
}

/// Returns the programs of the newest server from Debian's packages, which are not in `PATH`.
fn debian() -> Option<PathBuf> {
    let version = |dir: &Path| dir.file_name()?.to_str()?.parse::<u32>().ok();
    let all = fs::read_dir("/usr/lib/postgresql").ok()?.flatten().map(|entry| entry.path());
    let newest = all.filter(|dir| dir.join("bin/initdb").exists()).max_by_key(|dir| version(dir));
    Some(newest?.join("bin"))
}

impl Database for Postgres {
    type Connection = Client;

    fn name(&self) -> String {
        let version = fs::read_to_string(self.spec.dir.join("data/PG_VERSION")).unwrap_or_default();
        format!("PostgreSQL {}", version.trim())
    }

    async fn connect(&self) -> Result<Client> {
        let mut client = self.log_in().await?;
        client.run(STATEMENTS).await?;
        Ok(client)
    }

    async fn stop(&mut self) -> Result<()> {
        let status = self.process.take().context("PostgreSQL is not running")?.stop().await?;
        ensure!(status.success(), "PostgreSQL ended with {status}:\n{}", tail(&self.log()));
        Ok(())
    }

    async fn start(&mut self) -> Result<()> {
        let mut command = self.command("postgres")?;
        command.args(SETTINGS.map(|setting| format!("--{setting}")));
        command.args(["--listen_addresses=127.0.0.1", "--unix_socket_directories=", "--jit=off"]);
        command.arg(format!("--port={}", self.port));
        command.arg(format!("--shared_buffers={}kB", self.spec.shared_buffers_bytes / 1024));
        command.arg(format!("--max_connections={}", self.spec.connections + 10));
        let mut process = Process::spawn(command, &self.spec.cpus).context("starting postgres")?;
        let deadline = Instant::now() + START_TIMEOUT;
        while let Err(error) = self.log_in().await {
            let is_starting = process.exit_status()?.is_none() && Instant::now() < deadline;
            ensure!(is_starting, "PostgreSQL did not start: {error}\n{}", tail(&self.log()));
            tokio::time::sleep(Duration::from_millis(50)).await;
        }
        self.process = Some(process);
        // Gives the planner its statistics after the load.
        self.log_in().await?.run("VACUUM ANALYZE").await
    }
}

impl Connection for Client {
    async fn insert(&mut self, records: &[Record]) -> Result<()> {
        let separator = |position| if position == 0 { '{' } else { ',' };
        let mut json = String::new();
        for (position, record) in records.iter().enumerate() {
            write!(json, r#"{}"{}":"#, separator(position), record.key)?;
            for (position, (field, value)) in FIELDS.iter().zip(&record.values).enumerate() {
                write!(json, r#"{}"{field}":"{value}""#, separator(position))?;
            }
            json.push('}');
        }
        json.push('}');
        ensure!(self.execute("put", &[&json]).await? == records.len(), "an insert is incomplete");
        Ok(())
    }

    async fn update(&mut self, key: &str, field: &str, value: &str) -> Result<()> {
        ensure!(self.execute("change", &[key, field, value]).await? == 1, "{key} is missing");
        Ok(())
    }

    async fn read(&mut self, key: &str) -> Result<usize> {
        self.execute("get", &[key]).await
    }

    async fn scan(&mut self, from: &str, limit: usize) -> Result<usize> {
        self.execute("scan", &[from, &limit.to_string()]).await
    }
}
