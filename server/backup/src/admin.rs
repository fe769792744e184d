//! The requests of operators. Any core accepts them, and the leader of the catalog decides.

use crate::{
    calls,
    local::{change, failure, local, objects, open},
    messages::{Call, Reply},
    plan, status,
};
use bytes::Bytes;
use millpond_metadata::catalog::{
    Backup, BackupChange, Location, Restore, RestoreRequest, RestoreState,
};
use millpond_node::Core;
use millpond_partition::failure::internal;
use millpond_repository::{
    Error, Repository, show_time,
    status::{BackupStatus, Status},
};
use millpond_runtime::{CoreId, LocalBoxFuture, NodeId, Rt};
use millpond_wire::messages::{Code, Failure};
use serde::{Deserialize, Serialize};
use std::{rc::Rc, time::Duration};

/// The attempts to reach the leader of the catalog, and the pause between them.
const ATTEMPTS: usize = 50;
const RETRY: Duration = Duration::from_millis(200);

const DAY_MS: i64 = 86_400_000;
const DEFAULT_KEEP_MS: i64 = 14 * DAY_MS;

/// The status after an operation.
pub type Outcome<'a> = LocalBoxFuture<'a, Result<Status, Failure>>;

/// A request to the leader of the catalog. Each can be repeated.
#[derive(Debug, Serialize, Deserialize)]
enum Request {
    Status,
    Configure(Option<Backup>),
    Cut,
    Drill,
    Begin(Box<Restore>),
    Cancel,
    Finish,
}

/// The backup and the restores of the cluster. Each operation returns the status after it.
#[derive(Clone, Copy)]
pub struct Backups<'a>(pub &'a Rc<Core>);

impl<'a> Backups<'a> {
    /// Changes nothing.
    pub fn status(self) -> Outcome<'a> {
        self.send(Request::Status)
    }

    /// Turns the backup on, or changes its settings. Creates the repository if there is none.
    ///
    /// A setting that is `None` stays as it is, or as the repository last had it.
    pub fn enable(
        self,
        location: Location,
        keep_ms: Option<i64>,
        drill_every_ms: Option<i64>,
    ) -> Outcome<'a> {
        Box::pin(async move {
            let (core, Location { url, key }) = (self.0, &location);
            let objects = objects(core, url).map_err(failure)?;
            let repository = Repository::create(objects, key, core.identity.cluster_id).await;
            let manifest = repository.map_err(failure)?.load().await.map_err(failure)?;
            core.catch_up().await?;
            let present = core.catalog.borrow().backup().cloned();
            let last_keep_ms = Some(manifest.keep_ms).filter(|ms| *ms > 0);
            let kept = |of: fn(&Backup) -> i64| present.as_ref().map(of);
            let settings = Backup {
                keep_ms: (keep_ms.or(kept(|it| it.keep_ms).max(last_keep_ms)))
                    .unwrap_or(DEFAULT_KEEP_MS),
                drill_every_ms: drill_every_ms.or(kept(|it| it.drill_every_ms)).unwrap_or(DAY_MS),
                session: core.rt.rand(),
                location,
            };
            self.send(Request::Configure(Some(settings))).await
        })
    }

    /// Turns the backup off. The repository stays as it is.
    pub fn disable(self) -> Outcome<'a> {
        self.send(Request::Configure(None))
    }

    /// Makes a cut now, and waits for it for a few seconds.
    pub fn cut(self) -> Outcome<'a> {
        self.send(Request::Cut)
    }

    /// Requests a drill. The status shows when it has ended.
    pub fn drill(self) -> Outcome<'a> {
        self.send(Request::Drill)
    }

    /// Checks a request against its repository and this cluster, and begins the restore. Without a
    /// URL, it reads the repository of this cluster.
    pub fn restore(self, mut request: RestoreRequest) -> Outcome<'a> {
        Box::pin(async move {
            let core = self.0;
            core.catch_up().await?;
            let own = core.catalog.borrow().backup().map(|it| it.location.clone());
            if request.location.url.is_empty() {
                let why = "this cluster has no backup: name the repository and its key";
                request.location =
                    own.clone().ok_or_else(|| failure(Error::Refused(why.into())))?;
            }
            if own.as_ref() == Some(&request.location) {
                // The time to restore may be later than the last cut.
                let asked_ms = self.status().await?.now_ms;
                let BackupStatus { last_ms, problem, .. } =
                    self.cut().await?.backup.unwrap_or_default();
                let wants_latest = request.time_ms.is_none() && !request.allows_incomplete;
                if let Some(last_ms) = last_ms.filter(|ms| wants_latest && *ms < asked_ms) {
                    let problem = problem.unwrap_or_else(|| "it is still uploading".into());
                    return Err(failure(Error::Refused(format!(
                        "the backup reaches only to {} ({problem}): name that time, try again later, or accept an incomplete restore",
                        show_time(last_ms)
                    ))));
                }
            }
            let repository = open(core, &request.location).await.map_err(failure)?;
            let restore = plan::prepare(core, &repository, request).await.map_err(failure)?;
            self.send(Request::Begin(Box::new(restore))).await
        })
    }

    /// Aborts the running restore, which deletes what it has written.
    pub fn cancel_restore(self) -> Outcome<'a> {
        self.send(Request::Cancel)
    }

    /// Resumes retention, TTL indexes and projections in all that was restored.
    pub fn finish_restore(self) -> Outcome<'a> {
        self.send(Request::Finish)
    }

    fn send(self, request: Request) -> Outcome<'a> {
        Box::pin(async move {
            let (core, mut attempts) = (self.0, 0);
            let request = Bytes::from(serde_json::to_vec(&request).map_err(internal)?);
            loop {
                let reply = match execute_here(core, request.clone()).await {
                    Err(refused) if refused.code() == Code::NotOwner && refused.node_id != 0 => {
                        calls::send(core, NodeId(refused.node_id), &Call::Admin(request.clone()))
                            .await
                    }
                    here => here,
                };
                attempts += 1;
                match reply {
                    Ok(reply) => return serde_json::from_slice(&reply.status).map_err(internal),
                    Err(it) if it.retry_after_ms == 0 && it.code() != Code::NotOwner => {
                        return Err(it);
                    }
                    Err(failure) if attempts == ATTEMPTS => return Err(failure),
                    Err(_) => core.rt.sleep(RETRY).await,
                }
            }
        })
    }
}

/// Executes an encoded request, if this node leads the catalog.
pub(crate) async fn execute_here(core: &Rc<Core>, request: Bytes) -> Result<Reply, Failure> {
    let request = serde_json::from_slice(&request).map_err(internal)?;
    let status = core.at(CoreId(0), move |core| Box::pin(execute(core, request))).await??;
    Ok(Reply { status: status.to_json().into(), ..Reply::default() })
}

async fn execute(core: Rc<Core>, request: Request) -> Result<Status, Failure> {
    core.ensure_meta_leader().await?;
    let (local, refuse) = (local(&core), |why: &str| Err(failure(Error::Refused(why.into()))));
    let running = core.catalog.borrow().restore().filter(|it| it.is_running()).cloned();
    match (request, running) {
        (Request::Status, _) => {}
        (Request::Configure(mut settings), _) => {
            if let Some((new, old)) = settings.as_mut().zip(core.catalog.borrow().backup())
                && new.location == old.location
            {
                new.session = old.session;
            }
            change(&core, BackupChange::Configure(settings)).await.map(drop)?
        }
        (Request::Cut | Request::Drill, _) if !core.backup.is_on() => {
            return refuse("the backup is off");
        }
        (Request::Cut, _) => core.backup.await_cut(&core.rt).await,
        (Request::Drill, _) => local.wants_drill.set(true),
        (Request::Begin(new), _)
            if core.catalog.borrow().restore().is_some_and(|it| it.id == new.id) => {}
        (Request::Begin(new), _) => {
            change(&core, BackupChange::Begin(*new)).await?;
            local.restore.take();
        }
        (Request::Cancel, None) => return refuse("no restore is running"),
        (Request::Cancel, Some(Restore { id, state, .. })) => {
            let cancelled = RestoreState::Aborting("it was cancelled".into());
            change(&core, BackupChange::Advance(id, state, cancelled)).await?;
        }
        (Request::Finish, Some(_)) => return refuse("a restore is still running"),
        (Request::Finish, None) => while change(&core, BackupChange::Finish).await? {},
    }
    let (catalog, now_ms) = (core.catalog.borrow(), core.cluster_time().ms());
    let backup = catalog.backup().map(|settings| {
        let known = local.backup.borrow().clone().filter(|it| it.url == settings.location.url);
        let known = known.unwrap_or_else(|| status::of_settings(settings));
        BackupStatus { is_drilling: local.wants_drill.get(), ..known }
    });
    let restore =
        catalog.restore().map(|it| status::of_restore(it, &local.restore.borrow(), core.rt.mono()));
    Ok(Status { now_ms, backup, restore, paused: status::paused(&catalog) })
}
