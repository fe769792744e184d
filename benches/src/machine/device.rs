//! The block device under a directory: its name, and its counters (Documentation/block/stat.rst of
//! the kernel).
//!
//! Cache flushes per ack show the actual durability: a write acknowledged without a flush is not
//! durable. The counters cover the whole device, including I/O by other processes.

use serde::Serialize;
use std::{
    fs, io,
    os::unix::fs::MetadataExt,
    path::{Path, PathBuf},
};

/// A disk.
#[derive(Clone, Debug)]
pub(crate) struct Device {
    sys: PathBuf,
}

/// A sample of a device's I/O counters, or the difference of two samples.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize)]
pub(crate) struct Counters {
    /// Reads that reached the device.
    pub reads: u64,
    /// Bytes read.
    pub read_bytes: u64,
    /// Writes that reached the device.
    pub writes: u64,
    /// Bytes written.
    pub written_bytes: u64,
    /// Flushes of its write cache.
    pub flushes: u64,
}

impl Counters {
    fn parse(text: &str) -> Option<Self> {
        let fields: Vec<u64> =
            text.split_ascii_whitespace().map_while(|n| n.parse().ok()).collect();
        let at = |n: usize| fields.get(n).copied();
        // These files count 512-byte sectors regardless of the device's sector size.
        Some(Self {
            reads: at(0)?,
            read_bytes: at(2)? * 512,
            writes: at(4)?,
            written_bytes: at(6)? * 512,
            flushes: at(15)?,
        })
    }

    /// Returns the change since `before`.
    #[must_use]
    pub(crate) fn since(self, before: Self) -> Self {
        Self {
            reads: self.reads.saturating_sub(before.reads),
            read_bytes: self.read_bytes.saturating_sub(before.read_bytes),
            writes: self.writes.saturating_sub(before.writes),
            written_bytes: self.written_bytes.saturating_sub(before.written_bytes),
            flushes: self.flushes.saturating_sub(before.flushes),
        }
    }
}

impl Device {
    /// Returns the device that holds `path`, or `None` if the kernel shows none (tmpfs, overlays,
    /// network file systems).
    pub(crate) fn under(path: &Path) -> io::Result<Option<Self>> {
        let dev = fs::metadata(path)?.dev();
        let sys =
            PathBuf::from(format!("/sys/dev/block/{}:{}", libc::major(dev), libc::minor(dev)));
        let Ok(sys) = fs::canonicalize(sys) else { return Ok(None) };
        // Flushes are counted for the whole disk.
        let whole =
            if sys.join("partition").exists() { sys.parent().map(Path::to_owned) } else { None };
        let device = Self { sys: whole.unwrap_or(sys) };
        Ok(device.counters().is_some().then_some(device))
    }

    /// Reads the counters. Returns `None` on kernels before 5.5, which do not count flushes.
    #[must_use]
    pub(crate) fn counters(&self) -> Option<Counters> {
        Counters::parse(&fs::read_to_string(self.sys.join("stat")).ok()?)
    }

    /// Returns a human-readable description: name, model, scheduler and write cache.
    #[must_use]
    pub(crate) fn describe(&self) -> String {
        let read = |name: &str| {
            fs::read_to_string(self.sys.join(name)).ok().map(|text| text.trim().to_owned())
        };
        let name = self
            .sys
            .file_name()
            .map(|name| name.to_string_lossy().into_owned())
            .unwrap_or_default();
        let scheduler = read("queue/scheduler").map(|all| match (all.find('['), all.find(']')) {
            (Some(from), Some(to)) if from < to => all[from + 1..to].to_owned(),
            _ => all,
        });
        let facts = [
            Some(name),
            read("device/model").filter(|model| !model.is_empty()),
            read("queue/rotational")
                .map(|is| if is == "0" { "not rotating".into() } else { "rotating".into() }),
            read("queue/write_cache").map(|cache| format!("cache {cache}")),
            scheduler.map(|scheduler| format!("scheduler {scheduler}")),
        ];
        facts.into_iter().flatten().collect::<Vec<_>>().join(", ")
    }
}

#[cfg(test)]
mod tests;
