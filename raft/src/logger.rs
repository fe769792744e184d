//! Forwards the `raft` crate's log records to `tracing`, with group, replica and term.

use millpond_runtime::GroupId;
use slog::{Drain, KV, Key, Level, Logger, OwnedKVList, Record, Serializer, o};
use std::fmt;

struct ToTracing;

impl Drain for ToTracing {
    type Ok = ();
    type Err = slog::Never;

    fn log(&self, record: &Record<'_>, replica: &OwnedKVList) -> Result<(), slog::Never> {
        // The `tracing` macros evaluate these fields only if the event is enabled.
        let of = |name| numeric_field(replica, record, name);
        let term = || numeric_field(&record.kv(), record, "term");
        match record.level() {
            Level::Critical | Level::Error => {
                tracing::error!(
                    target: "raft",
                    group = of("group"),
                    replica = of("raft_id"),
                    term = term(),
                    "{}",
                    record.msg()
                );
            }
            Level::Warning => {
                tracing::warn!(
                    target: "raft",
                    group = of("group"),
                    replica = of("raft_id"),
                    term = term(),
                    "{}",
                    record.msg()
                );
            }
            // Elections in thousands of groups are too noisy for a higher level.
            _ => {
                tracing::trace!(
                    target: "raft",
                    group = of("group"),
                    replica = of("raft_id"),
                    term = term(),
                    "{}",
                    record.msg()
                )
            }
        }
        Ok(())
    }
}

/// Returns the numeric field `name` of a log record.
fn numeric_field(all: &impl KV, record: &Record<'_>, name: &'static str) -> Option<u64> {
    let mut wanted = FieldFinder { name, found: None };
    // This serializer never fails.
    let _ = all.serialize(record, &mut wanted);
    wanted.found
}

struct FieldFinder {
    name: &'static str,
    found: Option<u64>,
}

impl Serializer for FieldFinder {
    fn emit_arguments(&mut self, _: Key, _: &fmt::Arguments<'_>) -> slog::Result {
        Ok(())
    }

    fn emit_u64(&mut self, key: Key, value: u64) -> slog::Result {
        if key == self.name {
            self.found = Some(value);
        }
        Ok(())
    }
}

/// Returns the root logger for all replicas.
pub(crate) fn logger() -> Logger {
    Logger::root(ToTracing.fuse(), o!())
}

/// The logger of a replica of this group.
pub(crate) fn of_group(logger: &Logger, group: GroupId) -> Logger {
    logger.new(o!("group" => group.0))
}

#[cfg(test)]
mod tests;
