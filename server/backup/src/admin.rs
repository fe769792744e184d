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
    Error, Repository,
    status::{BackupStatus, Status},
};
use millpond_runtime::{CoreId, LocalBoxFuture, NodeId, Rt};
use millpond_wire::messages::{Code, Failure};
use serde::{Deserialize, Serialize};
use std::{rc::Rc, time::Duration};

/// The attempts to reach the leader of the catalog, and the pause between them.
const ATTEMPTS: usize = 50;
const RETRY: Duration = Duration::from_millis(200);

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
    pub fn enable(self, settings: Backup) -> Outcome<'a> {
        Box::pin(async move {
            let (core, Location { url, key }) = (self.0, &settings.location);
            let objects = objects(core, url).map_err(failure)?;
            Repository::create(objects, key, core.identity.cluster_id).await.map_err(failure)?;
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
                self.cut().await?;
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
        (Request::Configure(settings), _) => {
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
