//! Exponential retry backoff, with jitter so that clients do not all retry at the same time.

use rand::{Rng, SeedableRng, rngs::SmallRng};
use std::{sync::Mutex, time::Duration};

/// Exponential backoff with jitter.
#[derive(Debug)]
pub(crate) struct Backoff {
    first: Duration,
    max: Duration,
    rng: Mutex<SmallRng>,
}

impl Backoff {
    /// Creates a backoff that starts at `first` and doubles with each retry, up to `max`.
    pub(crate) fn new(first: Duration, max: Duration) -> Self {
        Self { first, max, rng: Mutex::new(SmallRng::from_os_rng()) }
    }

    /// Returns the delay after `failures` failed attempts: 50% to 100% of the nominal delay.
    pub(crate) fn after(&self, failures: u32) -> Duration {
        if failures == 0 {
            return Duration::ZERO;
        }
        let nominal = self.first.saturating_mul(1 << (failures - 1).min(16)).min(self.max);
        let jitter = self
            .rng
            .lock()
            .expect("no code panics while it holds this lock")
            .random_range(0.5..=1.0);
        nominal.mul_f64(jitter)
    }

    /// A random number, never 0.
    pub(crate) fn random_number(&self) -> u64 {
        self.rng.lock().expect("no code panics while it holds this lock").random_range(1..=u64::MAX)
    }

    /// Returns a random 128-bit id in hexadecimal.
    pub(crate) fn random_id(&self) -> String {
        format!(
            "{:032x}",
            self.rng.lock().expect("no code panics while it holds this lock").random::<u128>()
        )
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn delays_grow_within_bounds() {
        let backoff = Backoff::new(Duration::from_millis(100), Duration::from_secs(1));
        assert_eq!(backoff.after(0), Duration::ZERO);
        for (failures, nominal) in [(1, 100), (2, 200), (3, 400), (4, 800), (5, 1000), (60, 1000)] {
            for _ in 0..50 {
                let wait = backoff.after(failures);
                let nominal = Duration::from_millis(nominal);
                assert!(
                    nominal / 2 <= wait && wait <= nominal,
                    "{wait:?} after {failures} failures"
                );
            }
        }
    }
}
