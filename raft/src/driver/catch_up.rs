//! Catch-up of lagging or new replicas.
//!
//! Entries are read from segments, or from memory if more than one chunk is missing. They are
//! throttled to protect write latency ([`crate::throttle`]). The last chunk is exempt, as are
//! followers that would never catch up at the throttled rate ([`crate::catch_up`]).

use super::Driver;
use crate::{catch_up::CATCH_UP_BYTES_MAX, storage::CatchUpRead};
use millpond_runtime::{GroupId, Rt};

impl Driver {
    /// Sets the rate at which replicas catch up, in bytes per second. With 0 it adapts to the latency
    /// of writes. A follower that would never catch up is still exempt.
    pub fn set_catch_up_rate(&self, bytes_per_second: u64) {
        self.0.throttle.fix_rate(bytes_per_second);
    }

    /// Reads the entries a follower is missing and passes them to Raft for sending.
    pub(super) async fn fetch(&self, group: GroupId, wanted: CatchUpRead) {
        let CatchUpRead { low, bytes_max, context } = wanted;
        let read = self.0.log.read_entries(group, low, bytes_max.min(CATCH_UP_BYTES_MAX)).await;
        if let Ok(Some(entries)) = &read {
            let bytes: usize = entries.iter().map(|entry| entry.payload.len()).sum();
            let last = self.0.log.end_of(group).map_or(low, |(last, _)| last);
            let now = self.0.rt.mono();
            let chunk = (low, entries.len() as u64);
            let gains = self
                .with(group, |replica| {
                    replica.storage().gains(now, chunk, bytes as u64, replica.appended_bytes())
                })
                .unwrap_or(true);
            // The last chunk is not throttled: the follower is or may soon be a voter, so writes
            // may wait for it.
            let is_last = low.0 + entries.len() as u64 > last.0;
            if gains && !is_last {
                self.0.throttle.admit_entries(&self.0.rt, &self.0.config, bytes).await;
            }
        }
        self.count(|c| {
            c.catch_up_reads += 1;
            c.catch_up_misses += u64::from(matches!(read, Ok(None)));
        });
        self.with(group, |replica| {
            match read {
                Ok(entries) => {
                    replica.storage().fetched(low, entries);
                    replica.with_raft(|raw| raw.on_entries_fetched(context));
                }
                // Raft retries the read as long as the follower lags.
                Err(error) => {
                    let term = replica.term().0;
                    tracing::warn!(
                        group = group.0,
                        term,
                        entry = low.0,
                        %error,
                        "failed to read entries for a lagging follower"
                    );
                }
            }
            replica.storage().finish_read(low);
        });
    }
}
