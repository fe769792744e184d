//! Runs the backup and a restore while this core leads the catalog.

use crate::{
    cutter::Cutter,
    local::{Opener, local},
    restore, status,
};
use futures_lite::future::or;
use millpond_metadata::catalog::{Backup, META_GROUP, Restore};
use millpond_node::Core;
use millpond_runtime::{CoreId, Rt, SchedulingClass, Term, rt::to_next};
use std::{rc::Rc, time::Duration};
use tokio::sync::oneshot;

/// Interval between checks whether this core has become the leader.
const POLL: Duration = Duration::from_secs(1);

/// A task for one value of the catalog, in one term. Dropping it stops the task.
type Duty<T> = Option<((Term, T), oneshot::Sender<()>)>;

/// Gives a core its way to repositories, and starts the duties if it is core 0.
pub fn start(core: &Rc<Core>, opener: Opener) {
    let (rt, local, weak) = (core.rt.clone(), local(core), Rc::downgrade(core));
    local.opener.get_or_init(|| opener);
    if core.id() != CoreId(0) {
        return;
    }
    core.rt.spawn("supervise backups", SchedulingClass::Serve, async move {
        let (mut backup, mut restore, mut known) = (None, None, None);
        while let Some(core) = weak.upgrade().filter(|it| !it.lifecycle.is_stopping()) {
            let term = core.partition(META_GROUP).and_then(|meta| meta.serves().ok());
            if known.replace((term, core.catalog.version())) != Some((term, core.catalog.version()))
            {
                follow(&core, term, &mut backup, &mut restore);
            }
            drop(core);
            or(rt.sleep(to_next(&rt, POLL)), local.changed.notified()).await;
        }
    });
}

fn follow(
    core: &Rc<Core>,
    term: Option<Term>,
    backup: &mut Duty<Backup>,
    running: &mut Duty<Restore>,
) {
    let catalog = core.catalog.borrow();
    let wanted = term.zip(catalog.backup().cloned());
    if wanted.is_none() || backup.as_ref().map(|(known, _)| known) != wanted.as_ref() {
        // A deletion also waits on a new leader that has not begun its cuts yet.
        core.backup.set_served(catalog.backup().map(|_| 0));
        core.counters.borrow_mut().backup = None;
        local(core).backup.take();
    }
    assign(core, backup, wanted, async |core, settings| Cutter::new(&core, &settings).run().await);
    let wanted = term.zip(catalog.restore().filter(|it| it.is_running()).cloned());
    assign(core, running, wanted, async |core, it| restore::run(&core, &it).await);
    core.counters.borrow_mut().restored_paused =
        term.map_or(0, |_| status::paused(&catalog).len() as u64);
}

/// Replaces the task of a duty if its value or the term has changed.
fn assign<T: Clone + PartialEq, F: Future<Output = ()> + 'static>(
    core: &Rc<Core>,
    duty: &mut Duty<T>,
    wanted: Option<(Term, T)>,
    run: impl FnOnce(Rc<Core>, T) -> F,
) {
    if duty.as_ref().map(|(known, _)| known) == wanted.as_ref() {
        return;
    }
    *duty = wanted.map(|wanted| {
        let ((stop, stopped), work) =
            (oneshot::channel(), Box::pin(run(Rc::clone(core), wanted.1.clone())));
        core.rt.spawn(
            "back up or restore",
            SchedulingClass::Serve,
            or(async { drop(stopped.await) }, work),
        );
        (wanted, stop)
    });
}
