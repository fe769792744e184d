//! Cluster time, so that time-based deletion does not depend on the clock of a single node.
//!
//! Every [`COMPARE_INTERVAL`] a node takes the median of its wall clock and those of the catalog's
//! voters. Between comparisons, and while no majority responds, cluster time advances with the
//! monotonic clock, so wall clock jumps have no effect. Retention and compaction use cluster time
//! and wait after startup until it is known.
//!
//! A single node has only its own clock. A forward jump is ignored for [`JUMP_GRACE`], so that an
//! operator can correct the clock before data is deleted. After a restart, a jump looks like a long
//! pause. The node then uses its clock, but lets nothing expire for as long.

use crate::Core;
use millpond_runtime::{Nanos, Rt, SchedulingClass, rt::timeout};
use millpond_wire::messages::{Kind, Ping, Pong};
use std::{rc::Rc, time::Duration};

/// How often clocks are compared.
const COMPARE_INTERVAL: Duration = Duration::from_secs(10);
/// The same while the cluster time is unknown. Writes of documents wait for it.
const FIRST_INTERVAL: Duration = Duration::from_millis(250);
/// A node that does not respond within this time is left out.
const PING_TIMEOUT: Duration = Duration::from_secs(2);
/// Clock skew above which a warning is logged, in milliseconds.
const SKEW_MS_MAX: i64 = 60 * 1000;
/// How long a single node ignores a forward jump of its wall clock.
const JUMP_GRACE: Duration = Duration::from_secs(3600);
/// The longest time since its last run that a single node believes at once, in milliseconds.
const PAUSE_MS_MAX: i64 = 3600 * 1000;

/// Returns the time that a starting node trusts: its clock, unless that is far ahead of `saved_ms`,
/// the last time that it has trusted.
#[must_use]
pub fn trusted_at_start(saved_ms: Option<i64>, wall_ms: i64) -> i64 {
    saved_ms.filter(|saved_ms| wall_ms.saturating_sub(*saved_ms) > PAUSE_MS_MAX).unwrap_or(wall_ms)
}

/// Returns the offset of the median clock from the local clock, in milliseconds.
///
/// `others` holds the offsets of the peers that responded, `nodes` is the total number of peers,
/// and `known` is the offset of the previous cluster time.
///
/// Returns `None` without a majority. An even number of clocks has two medians: the one closer to
/// `known` is used. Without `known`, the result is `None` if they differ by more than
/// [`SKEW_MS_MAX`].
fn median_ahead(mut others: Vec<i64>, nodes: usize, known: Option<i64>) -> Option<i64> {
    let clocks = others.len() + 1;
    if clocks * 2 <= nodes + 1 {
        return None;
    }
    others.push(0);
    others.sort_unstable();
    let (earlier, later) = (others[(clocks - 1) / 2], others[clocks / 2]);
    match known {
        Some(known) if later.abs_diff(known) < earlier.abs_diff(known) => Some(later),
        None if later - earlier > SKEW_MS_MAX => None,
        _ => Some(earlier),
    }
}

/// Returns the cluster time of a single node: its wall clock, unless that has jumped ahead of
/// `known_ms`. `adopt_at` tracks when such a jump will be accepted.
fn single_node_time(
    wall_ms: i64,
    known_ms: Option<i64>,
    mono: Nanos,
    adopt_at: &mut Option<Nanos>,
) -> i64 {
    let Some(known_ms) = known_ms.filter(|known_ms| wall_ms - known_ms > SKEW_MS_MAX) else {
        *adopt_at = None;
        return wall_ms;
    };
    let until = *adopt_at.get_or_insert(mono + JUMP_GRACE.as_nanos() as Nanos);
    if mono < until {
        return known_ms;
    }
    *adopt_at = None;
    wall_ms
}

/// Spawns the task on core 0 that periodically compares node clocks and publishes the result to
/// all cores. `trusted_ms` is the result of [`trusted_at_start`].
pub fn start(core: &Rc<Core>, trusted_ms: i64) {
    let (rt, core) = (&core.rt, Rc::clone(core));
    rt.spawn("compare clocks", SchedulingClass::Background, async move {
        let (mut adopt_at, mut was_wrong) = (None, false);
        let (began, mut is_doubted) = (core.rt.mono(), true);
        while !core.lifecycle.is_stopping() {
            let running = Duration::from_nanos(core.rt.mono() - began);
            let pause_ms =
                core.rt.wall_ms().saturating_sub(trusted_ms) - running.as_millis() as i64;
            is_doubted &= core.peers.is_empty() && pause_ms > PAUSE_MS_MAX && running < JUMP_GRACE;
            if is_doubted && core.clock.cluster_ms().is_none() {
                tracing::warn!(
                    hours = pause_ms / 3_600_000,
                    "the system clock is far ahead of the last run, so nothing expires for an \
                     hour: correct the clock, or restart with --trust-clock if it is right"
                );
            }
            compare_once(&core, &mut adopt_at, is_doubted).await;
            let error_ms = core.clock.error_ms();
            let is_wrong = error_ms > SKEW_MS_MAX as u64;
            if is_wrong && !was_wrong {
                tracing::warn!(
                    seconds = error_ms / 1000,
                    "the system clock has jumped, or differs from those of the other nodes: \
                     is time synchronisation running?"
                );
            }
            was_wrong = is_wrong;
            let is_known = core.clock.cluster_ms().is_some();
            core.rt.sleep(if is_known { COMPARE_INTERVAL } else { FIRST_INTERVAL }).await;
        }
    });
}

async fn compare_once(core: &Rc<Core>, adopt_at: &mut Option<Nanos>, is_doubted: bool) {
    let others = core.peers.voters();
    let now_ms = if others.is_empty() {
        single_node_time(core.rt.wall_ms(), core.clock.cluster_ms(), core.rt.mono(), adopt_at)
    } else {
        // The wall clock may jump during the exchange, so times are compared as offsets from
        // the monotonic clock.
        let mono_ms = || (core.rt.mono() / 1_000_000) as i64;
        let mut there = Vec::with_capacity(others.len());
        for node in &others {
            let sent_ms = mono_ms();
            let response = timeout(
                &core.rt,
                PING_TIMEOUT,
                core.peers.call::<Pong>(*node, Kind::Ping, &Ping {}),
            )
            .await;
            // Older versions do not report their clock.
            if let Some(wall_ms) =
                response.ok().and_then(Result::ok).map(|pong| pong.wall_ms).filter(|ms| *ms != 0)
            {
                there.push(wall_ms - (sent_ms + mono_ms()) / 2);
            }
        }
        let here = core.rt.wall_ms() - mono_ms();
        let known = core.clock.cluster_ms().map(|cluster_ms| cluster_ms - mono_ms() - here);
        let ahead = there.into_iter().map(|there| there - here).collect();
        let Some(median) = median_ahead(ahead, others.len(), known) else { return };
        here + median + mono_ms()
    };
    let at = core.rt.mono();
    for id in core.core_ids() {
        // Ignore cores that have stopped.
        let _ =
            core.at(id, move |core| async move { core.clock.set(now_ms, at, is_doubted) }).await;
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn median_ignores_one_skewed_clock_of_three() {
        let day = 86_400_000;
        assert_eq!(median_ahead(vec![day, 5], 2, None), Some(5), "another node is ahead");
        assert_eq!(
            median_ahead(vec![-day, -day + 5], 2, Some(0)),
            Some(-day + 5),
            "this node is ahead"
        );
        assert_eq!(median_ahead(vec![], 2, None), None);
        assert_eq!(median_ahead(vec![0], 3, None), None);
    }

    #[test]
    fn two_disagreeing_clocks_need_a_previous_time() {
        let day = 86_400_000;
        assert_eq!(
            median_ahead(vec![-1_000], 1, None),
            Some(-1_000),
            "the earlier one deletes less"
        );
        assert_eq!(median_ahead(vec![-day], 2, None), None);
        assert_eq!(
            [20, -day + 20].map(|known| median_ahead(vec![-day], 2, Some(known))),
            [Some(0), Some(-day)]
        );
    }

    #[test]
    fn single_node_accepts_forward_jump_after_grace_period() {
        let (mut adopt_at, hour) = (None, JUMP_GRACE.as_nanos() as Nanos);
        assert_eq!(single_node_time(5_000, None, 0, &mut adopt_at), 5_000);
        assert_eq!(single_node_time(6_000, Some(5_900), 1, &mut adopt_at), 6_000);
        assert_eq!(single_node_time(900_000, Some(7_000), 2, &mut adopt_at), 7_000);
        assert_eq!(single_node_time(901_000, Some(8_000), 1 + hour, &mut adopt_at), 8_000);
        assert_eq!(single_node_time(902_000, Some(9_000), 2 + hour, &mut adopt_at), 902_000);
        assert_eq!(
            single_node_time(10, Some(900_000), 3, &mut adopt_at),
            10,
            "a backward jump is accepted: it deletes less"
        );
        assert_eq!(adopt_at, None);
    }
}
