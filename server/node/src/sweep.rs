//! The periodic work of leaders on indexes: deletes the documents that TTL indexes have expired, and
//! completes the indexes whose `createIndexes` was interrupted. Also aborts expired transactions,
//! and finds the overdue ones.

use crate::core::Core;
use millpond_metadata::catalog::Hold;
use millpond_query::index::Index;
use millpond_runtime::{GroupId, Rt, SchedulingClass};
use millpond_shard::{
    Action, Error, ErrorKind, Modify, Operation, Request, Response, Write, indexes::IndexCommand,
};
use millpond_shard_engine::{Host, Stage};
use std::{rc::Rc, time::Duration};

/// The pause between two sweeps.
const INTERVAL: Duration = Duration::from_secs(10);
/// The time for one request, so that a backlog in one shard does not hold up the others for long.
const EXPIRE_MS_MAX: u32 = 5_000;
/// The same for completing an index, whose search for duplicates starts again with each request.
const RESUME_MS_MAX: u32 = 600_000;

impl Core {
    /// Starts the task that sweeps the shards which this core leads.
    pub(crate) fn start_sweeps(self: &Rc<Self>) {
        let (rt, core) = (self.rt.clone(), Rc::downgrade(self));
        self.rt.spawn("sweep indexes", SchedulingClass::Background, async move {
            loop {
                rt.sleep(INTERVAL).await;
                let Some(core) = core.upgrade() else { return };
                core.router.abort_expired_transactions();
                for group in core.shards.to_sweep() {
                    rt.yield_if_needed().await;
                    let leads = core.partition(group).is_some_and(|shard| shard.serves().is_ok());
                    if leads
                        && core.tenure(group).is_some()
                        && core.life(group).stage == Stage::Serving
                        && let Err(error) = core.sweep(group).await
                    {
                        tracing::debug!(group = group.0, %error, "failed to sweep the indexes");
                    }
                }
            }
        });
    }

    /// Starts the tasks that look after the overdue transactions of the shards which this core leads.
    pub(crate) fn start_transaction_recovery(self: &Rc<Self>) {
        for directory in self.shards.directories() {
            let (directory, core) = (Rc::clone(directory), Rc::downgrade(self));
            self.rt.spawn("watch transactions", SchedulingClass::Serve, async move {
                loop {
                    let group = directory.next_with_transactions().await;
                    let Some(core) = core.upgrade() else { return };
                    if core.partition(group).is_some_and(|shard| shard.serves().is_ok()) {
                        core.rt.clone().spawn(
                            "find transactions",
                            SchedulingClass::Serve,
                            async move {
                                let overdue = core.shards.overdue(&*core, group).await;
                                core.router.recover_overdue(group, overdue.unwrap_or_default());
                            },
                        );
                    }
                }
            });
        }
    }

    async fn sweep(&self, group: GroupId) -> Result<(), Error> {
        let execute = |operation, timeout_ms| {
            let cluster_time = self.cluster_time();
            self.execute_on_shard(
                group,
                Request {
                    operation,
                    timeout_ms,
                    cluster_time,
                    membership: None,
                    knows_seal: false,
                    stale_ms_max: None,
                },
            )
        };
        let listed = execute(Operation::Indexes(IndexCommand::List), EXPIRE_MS_MAX).await?;
        let Response::Indexes(list) = listed else { return Ok(()) };
        let mut statements = Vec::new();
        let expires = self.partition(group).is_some_and(|it| it.hold.get() == Hold::None);
        for status in list.indexes.iter().filter(|status| status.is_ready && expires) {
            let index = Index::parse(&status.spec, None).map_err(ErrorKind::from)?;
            let collation = index.option("collation").and_then(|spec| spec.as_document());
            let collation = collation.map(|spec| spec.to_document());
            statements.extend(self.clock.expiry_ms().and_then(|now_ms| index.expired(now_ms)).map(
                |filter| {
                    Modify { multi: true, collation, ..Modify::new(filter, Action::Delete) }.into()
                },
            ));
        }
        if !statements.is_empty() {
            let write = Write { statements, ..Write::default() };
            execute(Operation::Write(write), EXPIRE_MS_MAX).await?;
        }
        if list.indexes.iter().any(|status| !status.is_ready) {
            execute(Operation::Indexes(IndexCommand::Resume), RESUME_MS_MAX).await?;
        }
        Ok(())
    }
}
