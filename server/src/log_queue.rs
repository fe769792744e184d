//! Non-blocking logging to stderr through a bounded queue and a writer thread.
//!
//! A full stderr pipe blocks its writer, and a core must never block. Lines are dropped if the
//! queue is full or if one call site logs too often, for example when a client reconnects in a
//! loop. Dropped lines are counted ([`lines_dropped`]) and the count is logged.
#![expect(
    clippy::disallowed_methods,
    reason = "this thread blocks so that the cores do not have to"
)]

use millpond_runtime::FxHashMap;
use millpond_telemetry::logging;
use std::{
    io::{self, Write},
    sync::{
        Mutex, PoisonError,
        atomic::{AtomicU64, Ordering},
        mpsc::{self, SyncSender, TrySendError},
    },
    thread,
    time::{Duration, Instant},
};
use tracing::{Level, Metadata, callsite::Identifier};
use tracing_subscriber::fmt::MakeWriter;

/// Maximum number of queued lines.
const QUEUED_MAX: usize = 4096;
/// Rate limit per call site. Errors are exempt.
const LINES_PER_SECOND: u32 = 100;
/// Retry interval of [`Flusher::flush`] while the queue is full.
const FULL_WAIT: Duration = Duration::from_millis(5);

static DROPPED: AtomicU64 = AtomicU64::new(0);

/// Log lines that were dropped since the process started.
#[must_use]
pub fn lines_dropped() -> u64 {
    DROPPED.load(Ordering::Relaxed)
}

enum Item {
    Line(Vec<u8>),
    /// Acknowledged once all earlier lines are written.
    Flush(SyncSender<()>),
}

/// A `tracing` writer that sends lines through the queue.
pub struct LogQueue {
    items: SyncSender<Item>,
    /// Start and line count of the current one-second window, per call site.
    rates: Mutex<FxHashMap<Identifier, (Instant, u32)>>,
}

/// Waits until the lines that were logged so far are written.
#[derive(Clone)]
pub struct Flusher(SyncSender<Item>);

impl Flusher {
    /// Waits up to `wait` for the queued lines to be written.
    pub fn flush(&self, wait: Duration) {
        let until = Instant::now() + wait;
        let (done, written) = mpsc::sync_channel(1);
        while Instant::now() < until {
            if self.0.try_send(Item::Flush(done.clone())).is_ok() {
                let _ = written.recv_timeout(until.saturating_duration_since(Instant::now()));
                return;
            }
            thread::sleep(FULL_WAIT);
        }
    }
}

impl LogQueue {
    /// Starts the thread that writes to `out`.
    pub fn start(mut out: impl Write + Send + 'static) -> io::Result<(Self, Flusher)> {
        let (items, queued) = mpsc::sync_channel(QUEUED_MAX);
        thread::Builder::new().name("log".into()).spawn(move || {
            let mut reported = 0;
            for item in queued {
                // There is nowhere to log a write error.
                let _ = match item {
                    Item::Line(line) => {
                        logging::keep_line(&line);
                        out.write_all(&line)
                    }
                    Item::Flush(done) => out.flush().map(|()| _ = done.try_send(())),
                };
                let dropped = lines_dropped();
                if dropped > reported {
                    let _ = writeln!(
                        out,
                        "millpond: {} log lines were dropped: they came faster than \
                         they can be written",
                        dropped - reported
                    );
                    reported = dropped;
                }
            }
        })?;
        Ok((Self { items: items.clone(), rates: Mutex::default() }, Flusher(items)))
    }

    fn is_rate_limited(&self, callsite: Identifier) -> bool {
        let mut rates = self.rates.lock().unwrap_or_else(PoisonError::into_inner);
        let now = Instant::now();
        let (since, lines) = rates.entry(callsite).or_insert((now, 0));
        if now.duration_since(*since) >= Duration::from_secs(1) {
            (*since, *lines) = (now, 0);
        }
        *lines += 1;
        *lines > LINES_PER_SECOND
    }
}

impl<'a> MakeWriter<'a> for LogQueue {
    type Writer = Line<'a>;

    fn make_writer(&'a self) -> Line<'a> {
        Line { items: Some(&self.items), text: Vec::new() }
    }

    fn make_writer_for(&'a self, meta: &Metadata<'_>) -> Line<'a> {
        let is_dropped = *meta.level() != Level::ERROR && self.is_rate_limited(meta.callsite());
        Line { items: Some(&self.items).filter(|_| !is_dropped), text: Vec::new() }
    }
}

/// One line, queued when it is dropped.
pub struct Line<'a> {
    /// `None` if the line is to be dropped.
    items: Option<&'a SyncSender<Item>>,
    text: Vec<u8>,
}

impl Write for Line<'_> {
    fn write(&mut self, text: &[u8]) -> io::Result<usize> {
        self.text.extend_from_slice(text);
        Ok(text.len())
    }

    fn flush(&mut self) -> io::Result<()> {
        Ok(())
    }
}

impl Drop for Line<'_> {
    fn drop(&mut self) {
        let text = std::mem::take(&mut self.text);
        let is_queued = match self.items.map(|items| items.try_send(Item::Line(text))) {
            Some(Ok(())) => true,
            None | Some(Err(TrySendError::Full(_) | TrySendError::Disconnected(_))) => false,
        };
        if !is_queued {
            DROPPED.fetch_add(1, Ordering::Relaxed);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::sync::{Arc, Condvar};
    use tracing_subscriber::fmt;

    #[derive(Default)]
    struct Written {
        is_read: bool,
        text: Vec<u8>,
    }

    /// Blocks until it is read, as a pipe does.
    #[derive(Clone, Default)]
    struct Pipe(Arc<(Mutex<Written>, Condvar)>);

    impl Write for Pipe {
        fn write(&mut self, text: &[u8]) -> io::Result<usize> {
            let (state, opened) = &*self.0;
            let mut state = opened
                .wait_while(state.lock().expect("no panic"), |written| !written.is_read)
                .expect("no panic");
            state.text.extend_from_slice(text);
            Ok(text.len())
        }

        fn flush(&mut self) -> io::Result<()> {
            Ok(())
        }
    }

    #[test]
    fn blocked_reader_of_the_log_stops_no_thread_and_frequent_lines_are_dropped() {
        let pipe = Pipe::default();
        let (queue, flusher) = LogQueue::start(pipe.clone()).expect("a thread");
        let subscriber = fmt().with_writer(queue).with_ansi(false).finish();
        let began = Instant::now();
        tracing::subscriber::with_default(subscriber, || {
            for n in 0..2 * QUEUED_MAX {
                tracing::info!(n, "a connection is closed");
                tracing::error!(n, "an error");
            }
        });
        // The limit applies per second, however slowly this thread ran.
        let seconds = began.elapsed().as_secs() as usize + 1;
        pipe.0.0.lock().expect("no panic").is_read = true;
        pipe.0.1.notify_all();
        flusher.flush(Duration::from_secs(60));
        let written =
            String::from_utf8(pipe.0.0.lock().expect("no panic").text.clone()).expect("text");
        let lines = |what: &str| written.lines().filter(|line| line.contains(what)).count();
        assert!(
            (1..=seconds * LINES_PER_SECOND as usize).contains(&lines("a connection is closed")),
            "{written}"
        );
        assert!(
            lines("an error") > LINES_PER_SECOND as usize && lines("an error") <= QUEUED_MAX + 1
        );
        assert!(written.contains("log lines were dropped"));
    }
}
