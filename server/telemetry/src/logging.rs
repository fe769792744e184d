//! The process's log, as far as clients can read and change it: its latest lines, its verbosity and
//! the threshold for slow commands. The binary connects this to the subscriber of `tracing`.

use std::{
    collections::VecDeque,
    sync::{
        Mutex, MutexGuard, OnceLock, PoisonError,
        atomic::{AtomicI32, AtomicU64, Ordering::Relaxed},
    },
};

/// Maximum number of lines that are kept.
const LINES_MAX: usize = 1024;
/// Length at which a kept line is cut, in bytes.
const LINE_BYTES_MAX: usize = 512;
/// Maximum size of [`latest_lines`], in bytes.
pub const LATEST_BYTES_MAX: usize = LINES_MAX * LINE_BYTES_MAX;

/// How much more or less is logged than the command line specifies.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Verbosity {
    /// 1 adds Millpond's debug messages, and 2 or more its trace messages.
    pub level: i32,
    /// Whether only warnings and errors are logged, unless `level` is positive.
    pub is_quiet: bool,
}

/// Which commands are logged as slow.
#[derive(Clone, Copy, Debug, PartialEq)]
pub struct SlowCommands {
    /// The duration from which a command is slow.
    pub threshold_ms: i32,
    /// The fraction of them that is logged.
    pub sample_rate: f64,
}

type SetFilter = Box<dyn Fn(Verbosity) + Send + Sync>;

static LATEST: Mutex<(u64, VecDeque<String>)> = Mutex::new((0, VecDeque::new()));
static VERBOSITY: Mutex<Verbosity> = Mutex::new(Verbosity { level: 0, is_quiet: false });
static SET_FILTER: OnceLock<SetFilter> = OnceLock::new();
static SLOW_MS: AtomicI32 = AtomicI32::new(100);
static SLOW_SAMPLE_RATE: AtomicU64 = AtomicU64::new(1_f64.to_bits());

fn lock<T>(mutex: &Mutex<T>) -> MutexGuard<'_, T> {
    mutex.lock().unwrap_or_else(PoisonError::into_inner)
}

/// Keeps a line that was written, in place of the oldest one.
pub fn keep_line(line: &[u8]) {
    let mut line = String::from_utf8_lossy(line.trim_ascii_end()).into_owned();
    line.truncate(line.floor_char_boundary(LINE_BYTES_MAX));
    line.shrink_to_fit();
    let (written, lines) = &mut *lock(&LATEST);
    if lines.len() == LINES_MAX {
        lines.pop_front();
    }
    lines.push_back(line);
    *written += 1;
}

/// Returns the number of lines that were ever written, and the latest of them.
#[must_use]
pub fn latest_lines() -> (u64, VecDeque<String>) {
    lock(&LATEST).clone()
}

/// Sets the function that puts a verbosity into effect. Only the first call has an effect.
pub fn on_verbosity(set_filter: impl Fn(Verbosity) + Send + Sync + 'static) {
    SET_FILTER.get_or_init(|| Box::new(set_filter));
}

/// Returns the verbosity.
#[must_use]
pub fn verbosity() -> Verbosity {
    *lock(&VERBOSITY)
}

/// Changes the verbosity, and returns the previous one.
pub fn change_verbosity(change: impl FnOnce(&mut Verbosity)) -> Verbosity {
    let mut current = lock(&VERBOSITY);
    let previous = *current;
    change(&mut current);
    if let Some(set_filter) = SET_FILTER.get().filter(|_| *current != previous) {
        set_filter(*current);
    }
    previous
}

impl SlowCommands {
    /// Returns the setting of the process.
    #[must_use]
    pub fn get() -> Self {
        let sample_rate = f64::from_bits(SLOW_SAMPLE_RATE.load(Relaxed));
        Self { threshold_ms: SLOW_MS.load(Relaxed), sample_rate }
    }

    /// Makes this the setting of the process.
    pub fn set(self) {
        SLOW_MS.store(self.threshold_ms, Relaxed);
        SLOW_SAMPLE_RATE.store(self.sample_rate.to_bits(), Relaxed);
    }
}
