//! Immediate process exit after a fatal error.
//!
//! A node halts after a failed sync, for example, because further work could contradict the data on
//! disk. The exit must not depend on anything that can block or fail, such as a closed stderr or a
//! full pipe.
#![expect(clippy::disallowed_methods, reason = "the thread ends with the process")]

use crate::{CoreId, cores::EXIT_HALTED, sys};
use std::{
    io::{self, Write},
    sync::{OnceLock, mpsc},
    thread,
    time::Duration,
};

/// How long the process waits until the reason is written.
const REPORT_WAIT: Duration = Duration::from_secs(1);

static FLUSH_LOG: OnceLock<Box<dyn Fn() + Send + Sync>> = OnceLock::new();

/// Registers `flush` to write queued log lines before a halt. It may block; the process waits at
/// most one second. Only the first call has an effect.
pub fn flush_log_with(flush: impl Fn() + Send + Sync + 'static) {
    let _ = FLUSH_LOG.set(Box::new(flush));
}

/// Writes `why` to the log and to stderr, and ends the process with [`EXIT_HALTED`], at the latest
/// after [`REPORT_WAIT`].
pub(crate) fn halt(core: CoreId, why: &str) -> ! {
    let (written, wait) = mpsc::channel();
    let why = why.to_owned();
    let report = move || {
        // The reason comes first: the log's writer may panic or block where stderr does.
        let _ = writeln!(io::stderr(), "millpond: the node halts: {why}");
        tracing::error!(core = core.0, why, "the node halts");
        if let Some(flush) = FLUSH_LOG.get() {
            flush();
        }
        let _ = written.send(());
    };
    // Without a thread there is no report, since writing here could block for ever.
    if thread::Builder::new().name("halt".into()).spawn(report).is_ok() {
        let _ = wait.recv_timeout(REPORT_WAIT);
    }
    sys::exit_now(EXIT_HALTED)
}
