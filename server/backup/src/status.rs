//! Describes the backup and a restore for operators and for the metrics.

use millpond_metadata::catalog::{Backup, Catalog, Hold, Restore, RestoreState};
use millpond_node::Core;
use millpond_repository::{
    Generation, Manifest,
    status::{BackupStatus, DrillStatus, Gap, RestoreStatus},
};
use millpond_runtime::{GroupId, Nanos};
use millpond_telemetry::metrics::BackupSnapshot;
use std::cell::RefCell;

/// The gaps and the paused topics that a status lists.
const LISTED_MAX: usize = 100;
/// With a working backup, a cut notices a deletion within this time after the cut before it.
const DELETION_NOTICED_MS: i64 = 10_000;

/// How far the present state of a restore has come.
#[derive(Clone, Debug, Default)]
pub(crate) struct Progress {
    pub(crate) began: Nanos,
    pub(crate) done_bytes: u64,
    pub(crate) total_bytes: u64,
    pub(crate) problem: Option<String>,
}

/// Returns the status of a backup whose repository is not read yet.
pub(crate) fn of_settings(settings: &Backup) -> BackupStatus {
    BackupStatus { url: settings.location.url.clone(), keep_ms: settings.keep_ms, ..<_>::default() }
}

/// Adds what the repository holds.
pub(crate) fn describe(status: &mut BackupStatus, manifest: &Manifest, catalog: &Catalog) {
    status.last_ms = manifest.last_point().map(|point| point.time_ms);
    (status.first_ms, status.cut) = (status.last_ms.map(|_| manifest.first_ms), manifest.cut);
    status.stored_bytes = manifest.objects().keys().map(|object| object.bytes).sum();
    status.drill = manifest.drill.clone().map(|it| DrillStatus {
        time_ms: it.time_ms,
        partitions: it.partitions,
        records: it.records,
        error: it.error,
    });
    let gap_after = |ended: &Generation| {
        let after_ms = ended.until_ms?;
        let Some((topic, number)) = catalog.partition_of(GroupId(ended.group)) else {
            let (partition, before_ms) = ("a deleted partition".into(), Some(ended.ended_ms));
            let gap = Gap { partition, after_ms, before_ms };
            return (ended.ended_ms > after_ms + DELETION_NOTICED_MS).then_some(gap);
        };
        let next = manifest.generations_of(ended.group).find(|it| it.number > ended.number);
        let before_ms = next.filter(|it| it.first_point > 0).map(|it| it.since_ms);
        let partition = format!("{}-{number}", topic.label());
        before_ms.is_none_or(|ms| ms > after_ms + 1).then_some(Gap {
            partition,
            after_ms,
            before_ms,
        })
    };
    let pause = |(after_ms, before_ms)| Gap {
        partition: "all partitions".into(),
        after_ms,
        before_ms: Some(before_ms),
    };
    status.gaps =
        manifest.generations().filter_map(gap_after).chain(manifest.pauses().map(pause)).collect();
    status.gaps.dedup();
    status.gaps.sort_by_key(|gap| -gap.after_ms);
    status.gaps.truncate(LISTED_MAX);
}

/// Shows a status to operators and in the metrics.
pub(crate) fn publish(status: &BackupStatus, core: &Core, shown: &RefCell<Option<BackupStatus>>) {
    core.counters.borrow_mut().backup = Some(BackupSnapshot {
        restorable_ms: status.last_ms.unwrap_or(0),
        is_failing: status.is_failing || status.damage.is_some(),
        stored_bytes: status.stored_bytes,
        gaps: status.gaps.len() as u64,
        drill: status.drill.as_ref().map(|it| (it.time_ms, it.error.is_some())),
    });
    shown.replace(Some(status.clone()));
}

pub(crate) fn of_restore(restore: &Restore, progress: &Progress, now: Nanos) -> RestoreStatus {
    let Progress { began, done_bytes, total_bytes, problem } = progress.clone();
    let (state, problem, passes) = match &restore.state {
        RestoreState::Verifying => ("verifying", problem, 2),
        RestoreState::Copying => ("copying", problem, 1),
        RestoreState::Done => ("done", None, 0),
        RestoreState::Aborting(why) => ("aborting", Some(why.clone()), 0),
        RestoreState::Failed(why) => ("failed", Some(why.clone()), 0),
    };
    let left = u128::from((passes * total_bytes).saturating_sub(done_bytes));
    let left_ns = (left * u128::from(now.saturating_sub(began))).checked_div(done_bytes.into());
    RestoreStatus {
        id: format!("{:016x}", restore.id),
        state: state.into(),
        url: restore.request.location.url.clone(),
        name: restore.request.name.clone(),
        new_name: restore.request.new_name.clone(),
        time_ms: restore.time_ms,
        done_bytes,
        total_bytes,
        seconds_left: left_ns.filter(|_| passes > 0).map(|ns| (ns / 1_000_000_000) as u64),
        problem,
        warnings: restore.warnings.clone(),
    }
}

/// Returns the names of the first topics that a restore has left paused.
pub(crate) fn paused(catalog: &Catalog) -> Vec<String> {
    let all = catalog.topics().filter(|it| catalog.hold_of(it) == Hold::Paused && !it.is_hidden());
    all.take(LISTED_MAX).map(|topic| topic.name.clone()).collect()
}
