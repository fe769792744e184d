//! Standard output as text, tables, JSON or templates. Never panics on a closed pipe.

use crate::{
    fail::{Fail, Result},
    template::Template,
    text::{printable, printable_name},
};
use serde::Serialize;
use serde_json::Value;
use std::{
    io::{self, BufWriter, StdoutLock, Write},
    str::FromStr,
};

/// The value of `--output-format`.
#[derive(Clone, Debug)]
pub(crate) enum OutputFormat {
    /// Text and tables.
    Table,
    /// One JSON value per line.
    Json,
    /// A template, filled in for each JSON value.
    Template(Template),
}

impl FromStr for OutputFormat {
    type Err = String;

    fn from_str(text: &str) -> Result<Self, String> {
        match (text, text.strip_prefix("template=")) {
            ("table", _) => Ok(Self::Table),
            ("json", _) => Ok(Self::Json),
            (_, Some(template)) => template.parse().map(Self::Template),
            _ => Err("give table, json or template=TEXT, such as 'template={{topic}}'".into()),
        }
    }
}

/// Buffered writer for command results.
pub struct Out {
    /// Whether results are JSON values, which are printed as they are or through a template.
    pub json: bool,
    /// Whether `--quiet` was given: no progress, no summaries.
    pub(crate) quiet: bool,
    template: Option<Template>,
    to: BufWriter<StdoutLock<'static>>,
}

impl Out {
    pub(crate) fn new(format: OutputFormat, quiet: bool) -> Self {
        let (json, template) = match format {
            OutputFormat::Table => (false, None),
            OutputFormat::Json => (true, None),
            OutputFormat::Template(template) => (true, Some(template)),
        };
        let to = BufWriter::with_capacity(256 * 1024, io::stdout().lock());
        Self { json, quiet, template, to }
    }

    /// Whether JSON values are printed through a template.
    pub(crate) fn has_template(&self) -> bool {
        self.template.is_some()
    }

    /// Writes a result that is already formatted, with its newline. With a template, the result is
    /// JSON, and the template is applied to it.
    pub(crate) fn formatted(&mut self, result: &[u8]) -> Result {
        if !self.has_template() {
            return self.bytes(result);
        }
        self.value(&serde_json::from_slice::<Value>(result).map_err(template_failed)?)
    }

    /// Writes bytes as they are.
    pub fn bytes(&mut self, bytes: &[u8]) -> Result {
        self.to.write_all(bytes).map_err(write_failed)
    }

    /// Writes a line of text without control characters, since it may contain names chosen by
    /// clients.
    pub fn line(&mut self, text: impl AsRef<str>) -> Result {
        self.bytes(printable(text.as_ref()).as_bytes())?;
        self.bytes(b"\n")
    }

    /// Writes one JSON value on a line of its own, through the template if there is one.
    pub fn value(&mut self, value: &impl Serialize) -> Result {
        if let Some(template) = &self.template {
            let line = template.render(&serde_json::to_value(value).map_err(template_failed)?)?;
            return self.line(line);
        }
        serde_json::to_writer(&mut self.to, value).map_err(|e| write_failed(e.into()))?;
        self.bytes(b"\n")
    }

    /// Writes `value` with `--json`, else `text`.
    pub fn either(&mut self, value: &impl Serialize, text: impl AsRef<str>) -> Result {
        if self.json { self.value(value) } else { self.line(text) }
    }

    /// Writes a table with columns sized to fit. Numeric columns are right-aligned.
    pub fn table(&mut self, heading: &[&str], rows: &[Vec<String>]) -> Result {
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
    pub fn flush(&mut self) -> Result {
        self.to.flush().map_err(write_failed)
    }

    /// Prints an informational message to stderr, unless `--quiet` is set.
    pub fn note(&self, text: impl AsRef<str>) {
        if !self.quiet {
            // Losing a note is no reason to fail.
            let _ = writeln!(io::stderr(), "{}", printable(text.as_ref()));
        }
    }
}

fn template_failed(e: serde_json::Error) -> Fail {
    Fail::new(format!("cannot apply the template: {e}"), "use --json")
}

fn write_failed(e: io::Error) -> Fail {
    Fail::io("write to standard output", &e)
}
