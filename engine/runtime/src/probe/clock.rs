//! Clock checks: cost of a read, drift and time synchronisation.

use super::{Check, Root};
use crate::sys::{self, ClockState};
use std::{
    io, thread,
    time::{Duration, Instant, SystemTime, UNIX_EPOCH},
};

/// Clock sources that are read without a system call.
const QUICK: [&str; 5] =
    ["tsc", "kvm-clock", "arch_sys_counter", "hyperv_clocksource_tsc_page", "riscv_clocksource"];
/// Duration over which the two clocks are compared.
const WATCH: Duration = Duration::from_millis(50);
/// Maximum drift between the clocks during the comparison.
const DRIFT_MAX: Duration = Duration::from_millis(5);
/// Number of clock reads to time.
const READINGS: u32 = 20_000;
/// Warning threshold for the duration of one clock read.
const READING_MAX: Duration = Duration::from_nanos(1_000);
/// Earliest plausible wall clock time (2024-01-01), in Unix seconds.
const WALL_CLOCK_S_MIN: u64 = 1_704_067_200;

pub(super) fn checks(root: &Root) -> Vec<Check> {
    let source = root.read("/sys/devices/system/clocksource/clocksource0/current_clocksource");
    vec![
        reading(source.as_deref(), time_reading()),
        drift(&watch()),
        synchronisation(&sys::clock_state()),
    ]
}

/// How long a reading takes, on average.
fn time_reading() -> Duration {
    let begun = Instant::now();
    for _ in 0..READINGS {
        std::hint::black_box(Instant::now());
    }
    begun.elapsed() / READINGS
}

pub(super) fn reading(source: Option<&str>, each: Duration) -> Check {
    const NAME: &str = "clock source";
    let found = format!("{}, {} ns a reading", source.unwrap_or("unknown"), each.as_nanos());
    let known_slow = source.is_some_and(|source| !QUICK.contains(&source));
    if each > READING_MAX {
        Check::warn(
            NAME,
            found,
            "use a quicker source if the machine has one: see \
             /sys/devices/system/clocksource/clocksource0/available_clocksource",
        )
    } else if known_slow {
        Check::hint(
            NAME,
            found,
            "tsc, kvm-clock and arch_sys_counter are read without a system call",
        )
    } else {
        Check::ok(NAME, found)
    }
}

/// Result of comparing the monotonic clock and the wall clock.
pub(super) struct ClockSample {
    /// Elapsed monotonic time.
    pub(super) mono: Duration,
    /// Elapsed wall clock time; `None` if the clock went backwards.
    pub(super) wall: Option<Duration>,
    /// Unix time at the end; `None` if before 1970.
    pub(super) now: Option<Duration>,
}

fn watch() -> ClockSample {
    let (mono, wall) = (Instant::now(), SystemTime::now());
    thread::sleep(WATCH);
    let now = SystemTime::now();
    ClockSample {
        mono: mono.elapsed(),
        wall: now.duration_since(wall).ok(),
        now: now.duration_since(UNIX_EPOCH).ok(),
    }
}

pub(super) fn drift(watched: &ClockSample) -> Check {
    const NAME: &str = "clock";
    const KEEP: &str = "run chrony or systemd-timesyncd, configured to slew rather than step";
    let ms = |d: Duration| d.as_secs_f64() * 1000.0;
    if watched.now.is_none_or(|now| now.as_secs() < WALL_CLOCK_S_MIN) {
        return Check::warn(
            NAME,
            "the wall clock is years behind",
            "set the clock: retention and timestamps depend on it",
        );
    }
    match watched.wall {
        None => Check::warn(NAME, "the wall clock went backwards during the check", KEEP),
        Some(wall) if wall.abs_diff(watched.mono) > DRIFT_MAX => Check::warn(
            NAME,
            format!("the wall clock went {:.1} ms in {:.1} ms", ms(wall), ms(watched.mono)),
            KEEP,
        ),
        Some(_) => Check::ok(NAME, "no drift against the monotonic clock"),
    }
}

pub(super) fn synchronisation(state: &io::Result<ClockState>) -> Check {
    const NAME: &str = "time synchronisation";
    match state {
        Ok(ClockState { synchronised: true, error_us_max }) => Check::ok(
            NAME,
            format!("synchronised, at most {:.1} ms off", *error_us_max as f64 / 1000.0),
        ),
        Ok(ClockState { synchronised: false, .. }) => Check::warn(
            NAME,
            "the wall clock is not synchronised",
            "run chrony or systemd-timesyncd on the host: timestamps, time-based retention and \
             offset lookup by time depend on this clock",
        ),
        Err(error) => Check::hint(
            NAME,
            format!("not visible from here: {error}"),
            "check that chrony or systemd-timesyncd runs on the host",
        ),
    }
}
