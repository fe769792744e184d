//! Progress reporting: a bar on stderr if it is a terminal, and a final summary.

use crate::{out::Out, units::Size};
use indicatif::{ProgressBar, ProgressDrawTarget, ProgressStyle};
use std::{
    io::{IsTerminal, stderr},
    time::{Duration, Instant},
};

/// Counts records and bytes.
pub(crate) struct Progress {
    bar: ProgressBar,
    begun: Instant,
    /// What is counted, in the plural.
    unit: &'static str,
    pub(crate) records: u64,
    pub(crate) bytes: u64,
}

impl Progress {
    /// Creates a progress tracker. `total` uses the same unit as [`Self::at`], and is `None` if
    /// unknown.
    pub(crate) fn new(out: &Out, total: Option<u64>) -> Self {
        let show = !out.quiet && !out.json && stderr().is_terminal();
        let target =
            if show { ProgressDrawTarget::stderr_with_hz(5) } else { ProgressDrawTarget::hidden() };
        let bar = ProgressBar::with_draw_target(total, target);
        let template = match total {
            Some(_) => "{bar:30} {percent:>3} %  {msg}  ETA {eta}",
            None => "{spinner}  {msg}",
        };
        bar.set_style(
            ProgressStyle::with_template(template).unwrap_or_else(|_| ProgressStyle::default_bar()),
        );
        Self { bar, begun: Instant::now(), unit: "records", records: 0, bytes: 0 }
    }

    /// Names what is counted, if it is not records.
    pub(crate) fn of(self, unit: &'static str) -> Self {
        Self { unit, ..self }
    }

    /// Hides the bar while `print` writes to stderr.
    pub(crate) fn suspend(&self, print: impl FnOnce()) {
        self.bar.suspend(print);
    }

    /// Adds to the record and byte counts.
    pub(crate) fn add(&mut self, records: u64, bytes: u64) {
        self.records += records;
        self.bytes += bytes;
    }

    /// Sets the bar's position.
    pub(crate) fn at(&self, position: u64) {
        if !self.bar.is_hidden() {
            self.bar.set_position(position);
            self.bar.set_message(self.rates());
        }
    }

    /// Clears the bar, so that other output can follow.
    pub(crate) fn finish(&self) {
        self.bar.finish_and_clear();
    }

    pub(crate) fn elapsed(&self) -> Duration {
        self.begun.elapsed()
    }

    pub(crate) fn records_per_s(&self) -> f64 {
        self.records as f64 / self.elapsed().as_secs_f64().max(1e-9)
    }

    pub(crate) fn bytes_per_s(&self) -> f64 {
        self.bytes as f64 / self.elapsed().as_secs_f64().max(1e-9)
    }

    /// `1,000 records, 2.0 MiB, in 1.2 s: 833 records/s, 1.7 MiB/s`
    pub(crate) fn summary(&self) -> String {
        let seconds = self.elapsed().as_secs_f64();
        format!("{} in {seconds:.1} s: {}", self.moved(), self.speed())
    }

    fn rates(&self) -> String {
        format!("{}, {}", self.moved(), self.speed())
    }

    fn moved(&self) -> String {
        format!("{} {}, {}", thousands(self.records), self.unit, Size(self.bytes))
    }

    fn speed(&self) -> String {
        format!(
            "{} {}/s, {}/s",
            thousands(self.records_per_s() as u64),
            self.unit,
            Size(self.bytes_per_s() as u64)
        )
    }
}

/// `1234567` as `1,234,567`.
pub(crate) fn thousands(n: u64) -> String {
    let digits = n.to_string();
    let mut out = String::new();
    for (i, c) in digits.chars().enumerate() {
        if i > 0 && (digits.len() - i).is_multiple_of(3) {
            out.push(',');
        }
        out.push(c);
    }
    out
}
