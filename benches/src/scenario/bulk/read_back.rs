//! Reads all records back and checks their number against the acks.

use crate::{
    args::WorkArgs,
    results::Run,
    scenario::{
        bench::{Bench, wait},
        load::replay_run,
        suite,
    },
    system::{Topic, native::RecordCounts},
};
use anyhow::{Result, bail, ensure};

/// Maximum number of passes. A pass is repeated if retention removes records during it.
const PASSES_MAX: usize = 5;

/// The records that the topics must hold.
#[derive(Clone, Copy)]
pub(super) struct Expected {
    pub(super) acknowledged: u64,
    /// Whether retention may have removed the oldest records.
    pub(super) has_retention: bool,
}

/// Reads `topics` from their start to their end, and checks the CRCs and the number of records.
pub(super) fn run(bench: &Bench, topics: &[Topic], expected: Expected) -> Result<Run> {
    // A connection reads from one core only.
    let cores = bench.placement.as_ref().map_or(1, |placement| placement.server.len());
    let work =
        WorkArgs { connections: 4 * cores, fetch_bytes: 4 << 20, verify: true, ..suite::work() };
    for _ in 0..PASSES_MAX {
        let counts = wait(bench.system.record_counts(topics))?;
        let pass = replay_run(bench, &work, topics, "read back");
        if expected.has_retention && counts != wait(bench.system.record_counts(topics))? {
            continue;
        }
        let (run, _) = pass?;
        check(expected, counts, run.totals.records)?;
        return Ok(run);
    }
    bail!("retention removed records during each of {PASSES_MAX} attempts to read them back")
}

fn check(expected: Expected, counts: RecordCounts, read: u64) -> Result<()> {
    let Expected { acknowledged, has_retention } = expected;
    let RecordCounts { appended, retained } = counts;
    ensure!(
        appended == acknowledged,
        "{acknowledged} records were acknowledged, but the end offsets add up to {appended}"
    );
    let wanted = if has_retention { retained } else { acknowledged };
    ensure!(read == wanted, "{read} records were read back, expected {wanted}");
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_retention_excuses_missing_records() {
        let passes = |has_retention, appended, retained, read| {
            let expected = Expected { acknowledged: 10, has_retention };
            check(expected, RecordCounts { appended, retained }, read).is_ok()
        };
        assert!(passes(false, 10, 10, 10) && passes(true, 10, 4, 4));
        assert!(!passes(false, 10, 4, 4) && !passes(false, 10, 10, 9));
        assert!(!passes(true, 9, 4, 4) && !passes(true, 10, 4, 3));
    }
}
