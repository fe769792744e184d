//! `millpond inspect`: prints data files in readable form. Read-only, and needs no running server.

mod contents;
mod stores;

use clap::Args;
use contents::Contents;
use millpond_cli::{
    fail::{Fail, Result},
    out::Out,
};
use millpond_node::startup::{disk_generation, identity};
use serde_json::json;
use std::{
    fs,
    path::{Path, PathBuf},
};

/// Prefix of the output lines that report corruption.
const DAMAGED: &str = "DAMAGED";

/// Print journal, segment and store files, and find corruption
#[derive(Args)]
#[command(after_help = "\
The exit code is 1 if a file is corrupt. Files of a running server may look
corrupt where it is writing.

Examples:
  millpond inspect /var/lib/millpond
  millpond inspect --entries core-00/journal/00000001.jnl")]
pub(super) struct Inspect {
    /// Files or directories
    #[arg(required = true, value_name = "FILE")]
    paths: Vec<PathBuf>,
    /// Print every entry
    #[arg(long, short = 'e')]
    entries: bool,
}

impl Inspect {
    pub(super) fn run(self, out: &mut Out) -> Result {
        let mut files = Vec::new();
        for path in &self.paths {
            collect_files(path, &mut files)?;
        }
        let (mut damaged, mut stores) = (0, stores::Stores::default());
        for path in &files {
            let bytes = Contents::read(path).map_err(|e| reading(path, &e))?;
            let report = stores
                .describe(path, &bytes, self.entries)
                .unwrap_or_else(|| describe(path, &bytes, self.entries));
            let len = bytes.len();
            // Output can block, for example in a pager, and must not hold the lock meanwhile.
            drop(bytes);
            let is_corrupt = report.lines().any(|line| line.trim_start().starts_with(DAMAGED));
            damaged += u64::from(is_corrupt);
            if out.json {
                let lines: Vec<_> = report.lines().collect();
                out.value(&json!({
                    "file": path, "bytes": len, "damaged": is_corrupt, "lines": lines,
                }))?;
                continue;
            }
            if files.len() > 1 {
                out.line(format!("{}:", path.display()))?;
            }
            out.bytes(report.as_bytes())?;
        }
        out.flush()?;
        if damaged > 0 {
            let what = if damaged == 1 {
                "one file is damaged".into()
            } else {
                format!("{damaged} files are damaged")
            };
            return Err(Fail::new(
                what,
                "keep a copy of the files as they are, and check the disk (`smartctl`, `dmesg`)",
            ));
        }
        Ok(())
    }
}

fn reading(path: &Path, error: &std::io::Error) -> Fail {
    Fail::io(format_args!("read {}", path.display()), error)
}

/// Collects all files at or below a path, sorted by name.
fn collect_files(path: &Path, files: &mut Vec<PathBuf>) -> Result {
    if !path.is_dir() {
        files.push(path.to_owned());
        return Ok(());
    }
    let entries = fs::read_dir(path).and_then(|entries| {
        entries.map(|e| Ok(e?.path())).collect::<Result<Vec<_>, std::io::Error>>()
    });
    let mut entries = entries.map_err(|e| reading(path, &e))?;
    entries.sort();
    entries.iter().try_for_each(|entry| collect_files(entry, files))
}

fn describe(path: &Path, bytes: &[u8], entries: bool) -> String {
    if identity::has_magic(bytes) {
        return match identity::decode(bytes) {
            Ok((node, version)) => format!(
                "node {:016x} of cluster {:016x}, {} {}, cluster version {version}\n",
                node.node_id,
                node.cluster_id,
                node.log_dirs,
                if node.log_dirs == 1 { "log directory" } else { "log directories" }
            ),
            Err(why) => format!("{DAMAGED} at byte 0: {why}\n"),
        };
    }
    if disk_generation::has_magic(bytes) {
        return "disk generation of the node: see docs/format.md\n".into();
    }
    if path.file_name().is_some_and(|name| name == ".probe") {
        return "leftover of a disk probe\n".into();
    }
    if bytes.is_empty() {
        let lock = path.file_name().is_some_and(|name| name == crate::serve::LOCK_NAME);
        return if lock { "held by a running server\n".into() } else { "empty\n".into() };
    }
    millpond_log::inspect::describe(bytes, entries)
}
