//! Decides whether an idle core busy-polls before it sleeps. Does no I/O.
//!
//! Sleeping and waking up costs tens of microseconds, mostly CPU wake-up latency. A disk operation takes about as long, and a client often sends its next request as quickly. So a core polls first, like Seastar's reactors (`--idle-poll-time-us`). Unsuccessful polls cause exponential backoff, so a core without load rarely polls.

use std::time::Duration;

/// Maximum number of consecutive skipped polls (powers of two): when waiting for the disk, which is certain to respond, and otherwise.
const SKIP_MAX: [u32; 2] = [4, 64];

/// The event that an idle core waits for.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum For {
    /// Completion of in-flight disk I/O.
    Disk,
    /// Any other event.
    Anything,
}

/// Busy-poll policy with exponential backoff per kind of wait.
#[derive(Debug)]
pub(super) struct Patience {
    look_ns: u64,
    habits: [Habit; 2],
}

#[derive(Debug, Default)]
struct Habit {
    skip: u32,
    skip_next: u32,
}

impl Patience {
    /// Creates a policy that polls for `duration`. Zero disables polling.
    pub(super) fn new(look: Duration) -> Self {
        Self { look_ns: look.as_nanos() as u64, habits: Default::default() }
    }

    /// Returns how long to poll now, in ns, or `None` to sleep. Disk waits get twice the time, because disk latency is predictable and often close to that.
    pub(super) fn look(&mut self, what: For) -> Option<u64> {
        let habit = &mut self.habits[what as usize];
        if self.look_ns == 0 {
            return None;
        }
        if habit.skip > 0 {
            habit.skip -= 1;
            return None;
        }
        Some(if what == For::Disk { 2 * self.look_ns } else { self.look_ns })
    }

    /// Records whether a poll found an event.
    pub(super) fn looked(&mut self, what: For, found: bool) {
        let habit = &mut self.habits[what as usize];
        habit.skip_next = if found { 0 } else { (2 * habit.skip_next).clamp(1, SKIP_MAX[what as usize]) };
        habit.skip = habit.skip_next;
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn unsuccessful_polls_back_off() {
        let mut patience = Patience::new(Duration::from_micros(200));
        let looks = |patience: &mut Patience, what, found: bool| {
            let times = (0..1_000).filter(|_| {
                let looks = patience.look(what).is_some();
                if looks {
                    patience.looked(what, found);
                }
                looks
            });
            times.count()
        };
        assert_eq!(looks(&mut patience, For::Disk, true), 1_000);
        assert!(looks(&mut patience, For::Anything, false) < 25);
        assert_eq!(looks(&mut patience, For::Disk, true), 1_000, "backoffs are independent");
        assert!(looks(&mut patience, For::Anything, true) > 900, "success resets the backoff");
        assert!(Patience::new(Duration::ZERO).look(For::Disk).is_none());
    }
}
