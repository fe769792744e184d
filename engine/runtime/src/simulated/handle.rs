//! [`SimRt`]: what the files, sockets and tasks of a core hold of the simulation.

use super::{
    net::Net,
    world::{Event, Later, Slot, TimerKey, World},
};
use crate::{CoreId, Nanos, NodeId};
use std::{
    future::Future,
    pin::Pin,
    rc::Rc,
    task::{Context, Poll},
    time::Duration,
};

/// Runtime handle of one core in one incarnation of a node. After a crash, its operations have no
/// effect and never complete.
#[derive(Clone)]
pub struct SimRt {
    pub(crate) world: Rc<World<Net>>,
    pub(crate) node: NodeId,
    pub(crate) core: CoreId,
    pub(crate) incarnation: u64,
}

impl SimRt {
    /// Returns a future that resolves to `make()` after `delay`, if this incarnation is still
    /// running.
    pub(crate) fn later<T: 'static>(
        &self,
        delay: Nanos,
        make: impl FnOnce() -> T + 'static,
    ) -> Later<T> {
        let later = Later::new();
        let (slot, rt) = (later.0.clone(), self.clone());
        self.world.call_after(delay, move |world| {
            if world.alive(rt.node, rt.incarnation) {
                Slot::fill(&slot, make());
            }
        });
        later
    }

    /// Returns a future that resolves after `d` on the clock of this node.
    pub(crate) fn timer(&self, d: Duration) -> Sleep {
        Sleep { rt: self.clone(), wanted: d, timer: None }
    }

    /// Returns the simulated nanoseconds in which this node's drifting clock advances by `d`.
    fn true_delay(&self, d: Duration) -> Nanos {
        let drift =
            self.world.nodes.borrow().get(&self.node).map_or(0, |node| node.clock.drift_ppb);
        let exact = d.as_nanos() * 1_000_000_000 / (1_000_000_000 + i128::from(drift)) as u128;
        u64::try_from(exact).unwrap_or(u64::MAX / 2).saturating_add(2)
    }
}

/// A sleep that starts at the first poll and ends slightly late, like a real timer.
pub(crate) struct Sleep {
    rt: SimRt,
    wanted: Duration,
    timer: Option<TimerKey>,
}

impl Future for Sleep {
    type Output = ();

    fn poll(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<()> {
        let world = &self.rt.world;
        if !world.alive(self.rt.node, self.rt.incarnation) {
            return Poll::Pending;
        }
        let due = match self.timer {
            None => {
                let late = world.rng.borrow_mut().skewed(100..=50_000);
                world.now.get().saturating_add(self.rt.true_delay(self.wanted)).saturating_add(late)
            }
            Some(key) if world.now.get() >= key.0 => return Poll::Ready(()),
            Some(key) => {
                world.cancel(key);
                key.0
            }
        };
        let key = world.after(due - world.now.get(), Event::Wake(cx.waker().clone()));
        self.timer = Some(key);
        Poll::Pending
    }
}

impl Drop for Sleep {
    fn drop(&mut self) {
        if let Some(key) = self.timer {
            self.rt.world.cancel(key);
        }
    }
}
