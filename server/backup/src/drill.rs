//! A drill: plans a restore of the whole cluster, restores some of its logs piece by piece, and
//! compares each piece with the original. It writes nothing, so it needs no free disk.

use crate::{
    messages::{Fill, Job},
    plan::Planner,
    restore::fill,
    status::Progress,
};
use millpond_metadata::catalog::RestoreRequest;
use millpond_node::Core;
use millpond_repository::{Drill, Error, Repository, Result};
use millpond_runtime::{GroupId, Rt, rt::timeout};
use std::{cell::RefCell, rc::Rc, time::Duration};

/// The size in the repository from which a drill takes no further log.
const SAMPLE_BYTES: u64 = 1 << 30;
/// The time after which it has failed.
const TIMEOUT: Duration = Duration::from_secs(3600);
/// The pause after a failure that may pass.
const RETRY: Duration = Duration::from_secs(1);

pub(crate) async fn run(core: &Rc<Core>, repository: &Repository) -> Drill {
    let progress = RefCell::new(Progress::default());
    let persist = async {
        loop {
            match attempt(core, repository, &progress).await {
                Err(Error::Unavailable(why)) => progress.borrow_mut().problem = Some(why),
                result => return result.map_err(|error| error.to_string()),
            }
            core.rt.sleep(RETRY).await;
        }
    };
    let result = timeout(&core.rt, TIMEOUT, Box::pin(persist)).await.unwrap_or_else(|_| {
        Err(format!(
            "it did not end within an hour: {}",
            progress.take().problem.unwrap_or_default()
        ))
    });
    if let Err(error) = &result {
        tracing::error!(error, "the drill of the backup has failed");
    }
    let (partitions, records) = *result.as_ref().unwrap_or(&(0, 0));
    Drill { time_ms: core.cluster_time().ms(), partitions, records, error: result.err() }
}

async fn attempt(
    core: &Rc<Core>,
    repository: &Repository,
    progress: &RefCell<Progress>,
) -> Result<(u64, u64)> {
    let (manifest, request) = (repository.load().await?, RestoreRequest::default());
    let moment = manifest.moment(None, false)?;
    let plan =
        Planner { core, repository, manifest: &manifest, request: &request }.plan(&moment).await?;
    let mut sources =
        Vec::from_iter(plan.topics.iter().flat_map(|it| it.logs.iter().flatten().copied()));
    sources.sort_by_cached_key(|_| core.rt.rand());
    let mut bytes = 0;
    let fits = |&(group, number): &(u64, u64)| {
        let before = bytes;
        bytes += manifest.generation(group, number).map_or(0, |it| it.stored_bytes());
        before < SAMPLE_BYTES
    };
    let log = |source: (u64, u64)| Fill {
        group: GroupId(source.0),
        source: Some(source),
        consumed: 0,
        next_offset: None,
    };
    let job = Job {
        id: core.rt.rand(),
        is_drill: true,
        time_ms: moment.time_ms,
        cut: moment.cut,
        ..Job::default()
    };
    fill(core, job, sources.into_iter().take_while(fits).map(log).collect(), progress).await
}
