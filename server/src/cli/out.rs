//! Standard output as text, tables or JSON. Never panics on a closed pipe.

use super::fail::{Fail, Result};
use crate::text::{printable, printable_name};
use serde::Serialize;
use std::io::{self, BufWriter, StdoutLock, Write};

/// Buffered writer for command results.
pub(super) struct Out {
    /// Whether `--json` was given.
    pub(super) json: bool,
    /// Whether `--quiet` was given: no progress, no summaries.
    pub(super) quiet: bool,
    to: BufWriter<StdoutLock<'static>>,
}

impl Out {
    pub(super) fn new(json: bool, quiet: bool) -> Self {
        Self { json, quiet, to: BufWriter::with_capacity(256 * 1024, io::stdout().lock()) }
    }

    /// Writes bytes as they are.
    pub(super) fn bytes(&mut self, bytes: &[u8]) -> Result {
        self.to.write_all(bytes).map_err(write_failed)
    }

    /// Writes a line of text without control characters, since it may contain names chosen by
    /// clients.
    pub(super) fn line(&mut self, text: impl AsRef<str>) -> Result {
        self.bytes(printable(text.as_ref()).as_bytes())?;
        self.bytes(b"\n")
    }

    /// Writes one JSON value on a line of its own.
    pub(super) fn value(&mut self, value: &impl Serialize) -> Result {
        serde_json::to_writer(&mut self.to, value).map_err(|e| write_failed(e.into()))?;
        self.bytes(b"\n")
    }

    /// Writes `value` with `--json`, else `text`.
    pub(super) fn either(&mut self, value: &impl Serialize, text: impl AsRef<str>) -> Result {
        if self.json { self.value(value) } else { self.line(text) }
    }

    /// Writes a table with columns sized to fit. Numeric columns are right-aligned.
    pub(super) fn table(&mut self, heading: &[&str], rows: &[Vec<String>]) -> Result {
        let rows: Vec<Vec<String>> = rows
            .iter()
            .map(|row| row.iter().map(|cell| printable_name(cell).into_owned()).collect())
            .collect();
        let number = |text: &str| {
            !text.is_empty() && text.chars().all(|c| c.is_ascii_digit() || "-.,".contains(c))
        };
        let mut widths: Vec<usize> = heading.iter().map(|h| h.chars().count()).collect();
        let mut right: Vec<bool> = vec![!rows.is_empty(); heading.len()];
        for row in &rows {
            for (i, cell) in row.iter().enumerate() {
                widths[i] = widths[i].max(cell.chars().count());
                right[i] &= number(cell);
            }
        }
        let heading: Vec<String> = heading.iter().map(|h| (*h).to_owned()).collect();
        for row in std::iter::once(&heading).chain(&rows) {
            let mut line = String::new();
            for (i, cell) in row.iter().enumerate() {
                let pad = " ".repeat(widths[i] - cell.chars().count());
                line += if i > 0 { "  " } else { "" };
                line += &if right[i] { pad + cell } else { cell.clone() + &pad };
            }
            self.line(line.trim_end())?;
        }
        Ok(())
    }

    /// Flushes buffered output.
    pub(super) fn flush(&mut self) -> Result {
        self.to.flush().map_err(write_failed)
    }

    /// Prints an informational message to stderr, unless `--quiet` is set.
    pub(super) fn note(&self, text: impl AsRef<str>) {
        if !self.quiet {
            // Losing a note is no reason to fail.
            let _ = writeln!(io::stderr(), "{}", printable(text.as_ref()));
        }
    }
}

fn write_failed(e: io::Error) -> Fail {
    Fail::io("write to standard output", &e)
}
