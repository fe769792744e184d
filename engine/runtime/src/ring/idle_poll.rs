//! Decides whether an idle core busy-polls before it sleeps. Does no I/O.
//!
//! Sleeping and waking up costs tens of microseconds, mostly CPU wake-up latency. A disk operation
//! takes about as long, and a client often sends its next request as quickly. So a core polls
//! first, like Seastar's reactors (`--idle-poll-time-us`). Unsuccessful polls cause exponential
//! backoff, so a core without load rarely polls.

use std::time::Duration;

/// Maximum number of consecutive skipped polls (powers of two): when waiting for the disk, which is
/// certain to respond, and otherwise.
const SKIP_MAX: [u32; 2] = [4, 64];

/// The event that an idle core waits for.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum WaitKind {
    /// Completion of in-flight disk I/O.
    Disk,
    /// Any other event.
    Anything,
}

/// Busy-poll policy with exponential backoff per kind of wait.
#[derive(Debug)]
pub(super) struct IdlePoll {
    poll_ns: u64,
    backoffs: [Backoff; 2],
}

#[derive(Debug, Default)]
struct Backoff {
    skip: u32,
    skip_next: u32,
}

impl IdlePoll {
    /// Creates a policy that polls for `duration`. Zero disables polling.
    pub(super) fn new(duration: Duration) -> Self {
        Self { poll_ns: duration.as_nanos() as u64, backoffs: Default::default() }
    }

    /// Returns how long to poll now, in ns, or `None` to sleep. Disk waits get twice the time,
    /// because disk latency is predictable and often close to that.
    pub(super) fn next_poll(&mut self, what: WaitKind) -> Option<u64> {
        let backoff = &mut self.backoffs[what as usize];
        if self.poll_ns == 0 {
            return None;
        }
        if backoff.skip > 0 {
            backoff.skip -= 1;
            return None;
        }
        Some(if what == WaitKind::Disk { 2 * self.poll_ns } else { self.poll_ns })
    }

    /// Records whether a poll found an event.
    pub(super) fn record_poll(&mut self, what: WaitKind, found: bool) {
        let backoff = &mut self.backoffs[what as usize];
        backoff.skip_next =
            if found { 0 } else { (2 * backoff.skip_next).clamp(1, SKIP_MAX[what as usize]) };
        backoff.skip = backoff.skip_next;
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn unsuccessful_polls_back_off() {
        let mut policy = IdlePoll::new(Duration::from_micros(200));
        let polls = |policy: &mut IdlePoll, what, found: bool| {
            let times = (0..1_000).filter(|_| {
                let polls = policy.next_poll(what).is_some();
                if polls {
                    policy.record_poll(what, found);
                }
                polls
            });
            times.count()
        };
        assert_eq!(polls(&mut policy, WaitKind::Disk, true), 1_000);
        assert!(polls(&mut policy, WaitKind::Anything, false) < 25);
        assert_eq!(polls(&mut policy, WaitKind::Disk, true), 1_000, "backoffs are independent");
        assert!(polls(&mut policy, WaitKind::Anything, true) > 900, "success resets the backoff");
        assert!(IdlePoll::new(Duration::ZERO).next_poll(WaitKind::Disk).is_none());
    }
}
