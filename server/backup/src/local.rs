//! The state that each core keeps, and its way to a repository.

use crate::status::Progress;
use millpond_metadata::catalog::{BackupChange, Location};
use millpond_node::{Core, meta::Change};
use millpond_repository::{Error, Objects, Repository, Result, status::BackupStatus};
use millpond_runtime::{GroupId, Rt, Runtime};
use millpond_wire::messages::{Code, Failure};
use std::{
    cell::{Cell, OnceCell, RefCell},
    rc::Rc,
    sync::Arc,
};
use tokio::sync::Notify;

/// Returns the objects at a URL, for the core with this runtime.
pub type Opener = Arc<dyn Fn(&Runtime, &str) -> Rc<dyn Objects> + Send + Sync>;

/// The size up to which a frame is sealed or opened on the core.
const INLINE_BYTES_MAX: usize = 16 << 10;

/// What all parts of the crate share on one core.
#[derive(Default)]
pub(crate) struct Local {
    pub(crate) opener: OnceCell<Opener>,
    /// Wakes the duties after an operator's request.
    pub(crate) changed: Notify,
    /// Whether an operator has requested a drill that has not ended.
    pub(crate) wants_drill: Cell<bool>,
    pub(crate) backup: RefCell<Option<BackupStatus>>,
    pub(crate) restore: RefCell<Progress>,
}

pub(crate) fn local(core: &Core) -> Rc<Local> {
    core.extensions.get()
}

pub(crate) fn objects(core: &Core, url: &str) -> Result<Rc<dyn Objects>> {
    let open = local(core).opener.get().cloned();
    Ok(open.ok_or_else(|| unavailable("the node is starting"))?(&core.rt, url))
}

pub(crate) async fn open(core: &Core, location: &Location) -> Result<Repository> {
    Repository::open(objects(core, &location.url)?, &location.key).await
}

/// Runs work on so many bytes: on the core if they are few, and else on the thread pool.
pub(crate) async fn compute<T: Send + 'static>(
    rt: &Runtime,
    bytes: usize,
    work: impl FnOnce() -> T + Send + 'static,
) -> Result<T> {
    if bytes > INLINE_BYTES_MAX {
        return rt.offload("backup", work).await.map_err(unavailable);
    }
    rt.yield_if_needed().await;
    Ok(work())
}

pub(crate) fn unavailable(why: impl ToString) -> Error {
    Error::Unavailable(why.to_string())
}

/// Converts an error for an operator. None is retriable: the request would take as long again.
pub(crate) fn failure(error: Error) -> Failure {
    let code = match error {
        Error::Damaged { .. } | Error::Missing(_) => Code::Corrupt,
        _ => Code::BadRequest,
    };
    Failure::new(code, error.to_string(), "")
}

/// Converts the failure of a change of the catalog.
pub(crate) fn of_failure(failure: Failure) -> Error {
    match failure.code() {
        Code::TopicExists | Code::InvalidArgument | Code::BadRequest => {
            Error::Refused(failure.message)
        }
        _ => Error::Unavailable(failure.message),
    }
}

/// Changes the catalog, and lets the duties follow. Returns whether anything has changed.
pub(crate) async fn change(core: &Rc<Core>, change: BackupChange) -> Result<bool, Failure> {
    let changed = core.change(Change::Backup(Box::new(change))).await?.changed;
    local(core).changed.notify_one();
    Ok(changed)
}

/// Returns the topic and the number of a partition, for a message.
pub(crate) fn name_of(core: &Core, group: GroupId) -> String {
    let catalog = core.catalog.borrow();
    catalog
        .partition_of(group)
        .map(|(topic, n)| format!("{}-{n}", topic.label()))
        .unwrap_or_default()
}
