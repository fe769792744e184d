//! Produce and fetch quotas of one core: a token bucket per direction and per user, client ID, or
//! both.
//!
//! As in Kafka, a request is always served and charged afterwards, and the response carries the
//! throttle time (`throttle_ms`). The frontend stops reading from the connection for that time. A
//! bucket allows a burst of one second at the configured rate. Any excess is throttled, for at most
//! [`THROTTLE_MS_MAX`] at a time.
//!
//! Quota precedence follows Kafka ([`Quotas::rate`]) and is resolved per direction. Each quota
//! entity has one bucket: all clients of a user share the user's bucket, and all connections of a
//! client ID share that ID's bucket.
//!
//! The table is bounded. Clients without a quota have no bucket. At [`CLIENTS_MAX`] buckets, those
//! without debt are evicted, which loses no state. If all have debt, new clients share one bucket
//! until there is space.

use crate::catalog::{Quota, QuotaEntity};
use std::collections::BTreeMap;

/// Maximum throttle time per response, in ms.
pub const THROTTLE_MS_MAX: u32 = 30_000;
/// Maximum number of buckets.
pub const CLIENTS_MAX: usize = 10_000;

/// Direction of the traffic that a quota limits.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Direction {
    /// Bytes that the client sent.
    Produce,
    /// Bytes that the client was sent.
    Fetch,
}

/// Quotas and token buckets of one core. Both are indexed by [`key`], so lookups do not allocate.
#[derive(Debug, Default)]
pub struct Quotas {
    limits: BTreeMap<String, Quota>,
    buckets: BTreeMap<String, Buckets>,
    shared: Buckets,
    /// Reusable buffer for the lookup key.
    key: String,
    /// Time of the last eviction scan. The scan covers a full table, so it runs at most once a
    /// second.
    last_eviction_ns: Option<u64>,
}

/// Writes the lookup key of a quota entity. Keys are unique because user names contain no NUL.
fn key(out: &mut String, user: Option<&str>, client: Option<&str>) {
    out.clear();
    for (name, end) in [(user, "\0"), (client, "")] {
        if let Some(name) = name {
            out.push('=');
            out.push_str(name);
        }
        out.push_str(end);
    }
}

#[derive(Clone, Copy, Debug, Default)]
struct Buckets {
    produce: Bucket,
    fetch: Bucket,
}

/// A token bucket, stored as debt in bytes × 10⁹ to avoid rounding. The debt falls by `rate` per
/// ns.
#[derive(Clone, Copy, Debug, Default)]
struct Bucket {
    owed: u128,
    at_ns: u64,
    /// The rate of the last charge, in bytes per second.
    rate: u64,
}

const SECOND: u128 = 1_000_000_000;

impl Bucket {
    fn owed_at(&self, now_ns: u64, rate: u64) -> u128 {
        let paid = u128::from(now_ns.saturating_sub(self.at_ns)) * u128::from(rate);
        self.owed.saturating_sub(paid)
    }

    fn charge(&mut self, now_ns: u64, rate: u64, bytes: u64) -> u32 {
        self.owed = self.owed_at(now_ns, rate) + u128::from(bytes) * SECOND;
        self.at_ns = now_ns.max(self.at_ns);
        self.rate = rate;
        // The burst allowance is one second at the configured rate.
        let over = self.owed.saturating_sub(u128::from(rate) * SECOND);
        let wait_ms = over.div_ceil(u128::from(rate) * (SECOND / 1000));
        wait_ms.min(u128::from(THROTTLE_MS_MAX)) as u32
    }

    fn owes(&self, now_ns: u64) -> bool {
        self.owed_at(now_ns, self.rate) > 0
    }
}

impl Quotas {
    /// No limits.
    #[must_use]
    pub fn new() -> Self {
        Self::default()
    }

    /// Sets a quota and keeps accumulated debt. Called for every [`crate::catalog::Effect::Quota`].
    pub fn set(&mut self, entity: &QuotaEntity, quota: Quota) {
        key(&mut self.key, entity.user.as_deref(), entity.client.as_deref());
        if quota.is_unlimited() {
            self.limits.remove(&self.key);
        } else {
            self.limits.insert(self.key.clone(), quota);
        }
    }

    /// Replaces all quotas and keeps accumulated debt.
    pub fn set_all<'a>(&mut self, all: impl Iterator<Item = (&'a QuotaEntity, Quota)>) {
        self.limits.clear();
        all.for_each(|(entity, quota)| self.set(entity, quota));
    }

    /// Charges `bytes` to a user's client at `now_ns` (monotonic) and returns the throttle time in
    /// ms, or 0.
    pub fn charge(
        &mut self,
        now_ns: u64,
        (user, client): (&str, &str),
        direction: Direction,
        bytes: u64,
    ) -> u32 {
        if self.limits.is_empty() {
            return 0;
        }
        let Some((rate, by_user, by_client)) = self.rate(user, client, direction) else { return 0 };
        key(&mut self.key, by_user.then_some(user), by_client.then_some(client));
        if !self.buckets.contains_key(&self.key) && self.buckets.len() >= CLIENTS_MAX {
            self.evict_idle(now_ns);
        }
        let has_capacity = self.buckets.len() < CLIENTS_MAX;
        let buckets = match self.buckets.get_mut(&self.key) {
            Some(buckets) => buckets,
            None if has_capacity => self.buckets.entry(self.key.clone()).or_default(),
            None => &mut self.shared,
        };
        let bucket = match direction {
            Direction::Produce => &mut buckets.produce,
            Direction::Fetch => &mut buckets.fetch,
        };
        bucket.charge(now_ns, rate, bytes)
    }

    /// Returns the number of buckets.
    #[must_use]
    pub fn clients(&self) -> usize {
        self.buckets.len()
    }

    /// Returns the limit in bytes per second and whether it applies per user and per client ID, or
    /// `None` if there is no limit.
    ///
    /// The first match wins, as in Kafka (KIP-55):
    ///
    /// - the user: with this client ID, with the default client ID, without a client ID
    /// - the default user, in the same order
    /// - this client ID, then the default client ID
    fn rate(
        &mut self,
        user: &str,
        client: &str,
        direction: Direction,
    ) -> Option<(u64, bool, bool)> {
        let order = [
            (Some(user), Some(client)),
            (Some(user), Some("")),
            (Some(user), None),
            (Some(""), Some(client)),
            (Some(""), Some("")),
            (Some(""), None),
            (None, Some(client)),
            (None, Some("")),
        ];
        order.into_iter().find_map(|(user, client)| {
            key(&mut self.key, user, client);
            let quota = self.limits.get(&self.key)?;
            let rate = match direction {
                Direction::Produce => quota.produce_bytes_per_s,
                Direction::Fetch => quota.fetch_bytes_per_s,
            };
            (rate > 0).then_some((rate, user.is_some(), client.is_some()))
        })
    }

    fn evict_idle(&mut self, now_ns: u64) {
        if self.last_eviction_ns.is_some_and(|then| now_ns < then.saturating_add(SECOND as u64)) {
            return;
        }
        self.last_eviction_ns = Some(now_ns);
        self.buckets.retain(|_, b| b.produce.owes(now_ns) || b.fetch.owes(now_ns));
    }
}

#[cfg(test)]
mod tests;
