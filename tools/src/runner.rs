//! What both kinds of migration share: the check comes first, one process runs a migration at a time,
//! its status is reported, and after a transient failure it begins again from its checkpoint.

use crate::{
    error::{Error, Result},
    terminal::Terminal,
};
use bson::{Document, doc, oid::ObjectId};
use millpond_client::{Client, Collection, Tls};
use millpond_migration::{
    CHECKPOINTS, Cluster, Cutover, Finding, Job, MIGRATIONS, Migration, Phase, Requests, Selection,
    Status,
};
use serde::{Serialize, de::DeserializeOwned};
use std::{
    cell::{Cell, RefCell},
    time::{Duration, Instant},
};
use tokio::time::sleep;

const REPORT_INTERVAL: Duration = Duration::from_millis(500);
/// How long a runner may write after it has sent a report that was accepted.
const LEASE: Duration = Duration::from_secs(2);
/// How long a status must stay the same before another runner takes over.
const TAKEOVER: Duration = Duration::from_secs(3);
const RETRY: Duration = Duration::from_secs(1);
/// How long the check outlasts an election or the start of a server.
const CHECK_WAIT: Duration = Duration::from_secs(30);

/// A kind of migration.
pub(crate) trait Kind {
    /// Returns the record with which it begins, apart from its runner.
    fn describe(&self, job: &Job) -> Migration;

    /// Finds what cannot move, and changes nothing that remains.
    async fn check(&self, runner: &Runner) -> Result<Findings>;

    /// Works from the checkpoint until the cut-over is complete.
    async fn run(&self, runner: &Runner) -> Result;
}

/// The result of a check.
#[derive(Default)]
pub(crate) struct Findings {
    /// What keeps the migration from starting.
    pub(crate) errors: Vec<Finding>,
    pub(crate) warnings: Vec<Finding>,
    /// What would move, such as `3 topics`.
    pub(crate) summary: String,
}

pub(crate) fn finding(subject: impl Into<String>, text: impl Into<String>) -> Finding {
    Finding { subject: subject.into(), text: text.into() }
}

/// A request of an operator that is not served yet.
#[derive(Clone, Copy)]
pub(crate) struct Request {
    pub(crate) number: i64,
    pub(crate) cutover: Option<Cutover>,
}

/// This process as the runner of a migration.
pub(crate) struct Runner {
    pub(crate) selection: Selection,
    pub(crate) terminal: Terminal,
    name: String,
    id: String,
    client: Client,
    status: RefCell<Status>,
    requests: Cell<Requests>,
    lease_end: Cell<Instant>,
    /// When this process began with the phase, and how much was done then.
    phase_start: Cell<Option<(Phase, Instant, i64)>>,
    /// That of the last checkpoint that was loaded or sent.
    version: Cell<i64>,
}

pub(crate) async fn connect(cluster: &Cluster) -> Result<Client> {
    let mut builder =
        Client::builder().bootstrap(&cluster.servers.join(",")).client_id("migration");
    if let Some(ca) = &cluster.tls_ca {
        let tls = match &cluster.tls_identity {
            Some((cert, key)) => Tls::as_node(ca, cert, key),
            None => Tls::with_authority(ca),
        };
        builder =
            builder.tls(tls.map_err(|why| Error::fatal(why.to_string(), "").about(ca.display()))?);
    }
    if let Some((user, password)) = &cluster.login {
        builder = builder.user(user, password);
    }
    // A request soon tries another node if one is paused.
    Ok(builder
        .request_timeout(Duration::from_secs(8))
        .api_timeout(Duration::from_secs(30))
        .connect()
        .await?)
}

pub(crate) fn now_ms() -> i64 {
    bson::DateTime::now().timestamp_millis()
}

/// Starts or continues a migration, and returns once it has cut over.
pub(crate) async fn run(job: &Job, client: Client, kind: &impl Kind) -> Result {
    let wanted = kind.describe(job);
    let mut runner = Runner::new(job, client, &wanted);
    let found = runner.record_of(&wanted.name).await?;
    if let Some(found) = &found {
        if found.source != wanted.source {
            let message = format!("the migration {} is with {}", found.name, found.source);
            return Err(Error::fatal(message, "give that address, or choose another --name"));
        }
        let is_done = found.status.phase == Phase::Done;
        let continued = found.selection.continued(&runner.selection);
        runner.selection =
            continued.filter(|it| !is_done || *it == found.selection).ok_or_else(|| {
                let message = format!("the migration {} has another selection", found.name);
                Error::fatal(message, "repeat its --include, or choose another --name")
            })?;
        if is_done {
            let name = &found.name;
            runner.terminal.note(&format!("{name} has already cut over; for another move, `millpond migrate forget {name}` first"));
            return Ok(());
        }
    }
    if found.as_ref().is_none_or(|it| it.selection != runner.selection) || job.only_checks {
        runner.check(kind).await?;
    }
    match found {
        _ if job.only_checks => return Ok(()),
        Some(found) => runner.take_over(found).await?,
        None => runner.create(wanted).await?,
    }
    let result = tokio::select! {
        result = runner.retry(kind) => result,
        error = runner.keep_reporting() => return Err(error),
    };
    runner.finish(result).await
}

fn taken(name: &str) -> Error {
    Error::fatal(
        format!("another process runs the migration {name}"),
        "see `millpond migrate status`",
    )
}

impl Runner {
    fn new(job: &Job, client: Client, migration: &Migration) -> Self {
        Self {
            selection: migration.selection.clone(),
            terminal: Terminal::new(job),
            name: migration.name.clone(),
            id: ObjectId::new().to_hex(),
            client,
            status: RefCell::default(),
            requests: Cell::default(),
            lease_end: Cell::new(Instant::now()),
            phase_start: Cell::default(),
            version: Cell::default(),
        }
    }

    fn records(&self) -> Collection<Migration> {
        self.client.collection(MIGRATIONS)
    }

    pub(crate) async fn record_of(&self, name: &str) -> Result<Option<Migration>> {
        Ok(self.records().find_one(doc! {"_id": name}).await?)
    }

    /// Returns the names of the topics of the cluster that belong to no collection.
    pub(crate) async fn plain_topics(&self) -> Result<Vec<String>> {
        let all = self.client.admin().placement(false).await?.topics.into_iter();
        Ok(all.filter(|it| it.collection.is_empty()).map(|it| it.name).collect())
    }

    async fn check(&self, kind: &impl Kind) -> Result {
        let began = Instant::now();
        let Findings { errors, warnings, summary } = loop {
            match kind.check(self).await {
                // The server has responded, so the address is right.
                Err(Error { is_transient: true, code: Some(_), .. })
                    if began.elapsed() < CHECK_WAIT =>
                {
                    sleep(RETRY).await
                }
                result => break result?,
            }
        };
        warnings.iter().for_each(|it| self.terminal.finding("warning", it));
        errors.iter().for_each(|it| self.terminal.finding("error", it));
        if !errors.is_empty() {
            let advice = "correct the errors above, or leave their subjects out with --exclude";
            return Err(Error::fatal("the check has failed, and nothing was copied", advice));
        }
        self.terminal.note(&format!("the check has passed: {summary}"));
        self.status.borrow_mut().warnings = warnings;
        Ok(())
    }

    async fn create(&self, migration: Migration) -> Result {
        // A `forget` may have been overtaken by the last checkpoint of its runner.
        self.checkpoints().delete_one(doc! {"_id": &self.name}).await?;
        let status = Status { time_ms: now_ms(), ..self.status.borrow().clone() };
        let (runner, selection) = (self.id.clone(), self.selection.clone());
        let new = Migration { runner, status, selection, ..migration };
        match self.records().insert_one(new).await {
            Err(_) if self.record_of(&self.name).await?.is_some() => Err(taken(&self.name)),
            inserted => Ok(inserted.map(drop)?),
        }
    }

    /// Deletes another migration, if that is done.
    pub(crate) async fn forget(&self, name: &str) -> Result {
        if self.record_of(name).await?.is_some_and(|it| it.status.phase == Phase::Done) {
            self.checkpoints().delete_one(doc! {"_id": name}).await?;
            self.records().delete_one(doc! {"_id": name}).await?;
        }
        Ok(())
    }

    /// Becomes the runner, once the lease of the last one has ended.
    async fn take_over(&self, found: Migration) -> Result {
        let Migration { name, status, .. } = found;
        if !found.runner.is_empty() {
            sleep(TAKEOVER).await;
        }
        let unchanged =
            doc! {"_id": &name, "runner": found.runner, "status.timeMs": status.time_ms};
        let fields =
            doc! {"runner": &self.id, "selection": bson::serialize_to_bson(&self.selection)?};
        if self.records().find_one_and_update(unchanged, doc! {"$set": fields}).await?.is_none() {
            return Err(taken(&name));
        }
        self.terminal.note(&format!("continuing the migration {name}"));
        self.status.replace(Status { problem: None, ..status });
        self.report().await
    }

    async fn retry(&self, kind: &impl Kind) -> Result {
        loop {
            match kind.run(self).await {
                Err(error) if error.is_transient => {
                    self.status.borrow_mut().problem = Some(format!("retrying: {}", error.message));
                    sleep(RETRY).await;
                }
                result => return result,
            }
        }
    }

    /// Returns once this process is no longer the runner.
    async fn keep_reporting(&self) -> Error {
        loop {
            if let Err(error) = self.report().await
                && !error.is_transient
            {
                return error;
            }
            self.terminal.progress(&self.status.borrow());
            sleep(REPORT_INTERVAL).await;
        }
    }

    /// Writes the status, reads the requests, and renews the lease.
    async fn report(&self) -> Result {
        self.report_as(&self.id, now_ms()).await
    }

    async fn report_as(&self, runner: &str, time_ms: i64) -> Result {
        self.status.borrow_mut().time_ms = time_ms;
        let (sent, status) = (Instant::now(), bson::serialize_to_bson(&*self.status.borrow())?);
        let (mine, records) = (doc! {"_id": &self.name, "runner": &self.id}, self.records());
        let update = doc! {"$set": {"status": status, "runner": runner}};
        let found = records.find_one_and_update(mine, update).await?.ok_or_else(|| {
            let message = "the migration was forgotten, or another process has taken it over";
            Error::fatal(message, "see `millpond migrate status`")
        })?;
        self.requests.set(found.requests);
        self.lease_end.set(sent + LEASE);
        Ok(())
    }

    /// Reports the result, and gives the migration up.
    async fn finish(&self, result: Result) -> Result {
        match &result {
            Ok(()) => {
                self.update(|it| (it.phase, it.refusal, it.problem) = (Phase::Done, None, None))
            }
            Err(error) => self.update(|it| it.problem = Some(error.to_string())),
        }
        let reported = self.report_as("", if result.is_ok() { now_ms() } else { 0 }).await;
        result.and(reported).inspect(|()| self.terminal.progress(&self.status.borrow()))
    }

    /// Makes sure that no other runner has taken over. Call it before each write.
    pub(crate) async fn hold_lease(&self) -> Result {
        if Instant::now() < self.lease_end.get() { Ok(()) } else { self.report().await }
    }

    pub(crate) fn update(&self, change: impl FnOnce(&mut Status)) {
        change(&mut self.status.borrow_mut());
    }

    /// Adds a warning, unless the status has it.
    pub(crate) fn warn(&self, warning: Finding) {
        let warnings = &mut self.status.borrow_mut().warnings;
        if !warnings.contains(&warning) {
            self.terminal.finding("warning", &warning);
            warnings.push(warning);
        }
    }

    /// Notes a round of work that has succeeded.
    pub(crate) fn progress(&self, phase: Phase, done: i64, total: i64) {
        let start = self.phase_start.get().filter(|it| it.0 == phase && it.2 <= done);
        let start @ (_, began, before) = start.unwrap_or((phase, Instant::now(), done));
        self.phase_start.set(Some(start));
        let seconds =
            |it: i64| began.elapsed().as_secs_f64() * (total - done).max(0) as f64 / it as f64;
        let seconds_left = (done > before).then(|| seconds(done - before).ceil() as i64);
        self.update(|it| {
            (it.phase, it.done, it.total, it.seconds_left) = (phase, done, total, seconds_left);
            it.problem = None;
        });
    }

    pub(crate) fn request(&self) -> Option<Request> {
        let (requests, served) = (self.requests.get(), self.status.borrow().served);
        let cutover = requests.cutover.filter(|_| requests.cutover_number > served);
        (requests.last > served).then_some(Request { number: requests.last, cutover })
    }

    /// Ends a request. `refusal` is the reason why it has failed.
    pub(crate) async fn serve(&self, request: Request, refusal: Option<Error>) -> Result {
        self.update(|it| (it.served, it.refusal) = (request.number, None));
        if let Some(refusal) = refusal {
            self.terminal.note(&format!("a request is refused: {refusal}"));
            self.update(|it| {
                (it.phase, it.refusal) = (Phase::Following, Some(refusal.to_string()))
            });
        }
        self.report().await
    }

    fn checkpoints(&self) -> Collection<Document> {
        self.client.collection(CHECKPOINTS)
    }

    pub(crate) async fn load<T: DeserializeOwned>(&self) -> Result<Option<T>> {
        self.load_of(&self.name).await
    }

    /// Returns the checkpoint of a migration.
    pub(crate) async fn load_of<T: DeserializeOwned>(&self, name: &str) -> Result<Option<T>> {
        let found = self.checkpoints().find_one(doc! {"_id": name}).await?;
        let version = found.as_ref().and_then(|it| it.get_i64("version").ok());
        self.version.update(|known| known.max(version.unwrap_or(0)));
        let parse = |it: Document| bson::deserialize_from_slice(it.get_binary_generic("state")?);
        Ok(found.map(parse).transpose()?)
    }

    /// Saves the checkpoint, and returns its size in bytes.
    pub(crate) async fn save(&self, checkpoint: &impl Serialize) -> Result<usize> {
        let bytes = bson::serialize_to_vec(checkpoint)?;
        let (len, subtype) = (bytes.len(), bson::spec::BinarySubtype::Generic);
        self.hold_lease().await?;
        // A save that has timed out may still arrive, also one of the former runner.
        let version = now_ms().max(self.version.get() + 1);
        self.version.set(version);
        let older = doc! {"_id": &self.name, "version": {"$lt": version}};
        let update = doc! {"$set": {"version": version, "state": bson::Binary { subtype, bytes }}};
        self.checkpoints().update_one(older, update).upsert(true).await?;
        Ok(len)
    }
}
