//! Per-request limits on decoded elements and response size.
//!
//! The frame size bounds neither: decoded elements are much larger than their encoding, and a few
//! bytes can request the same large item repeatedly. Both are bounded by the core's request memory
//! instead.

use crate::{
    Frontend,
    limits::{DECODE_FACTOR, REQUEST_BYTES},
};
use millpond_kafka::{Request, WireError, guard};

/// Memory to decode and process one element, in bytes, excluding the data it requests.
const ELEMENT_BYTES: usize = 512;
/// Elements allowed per KiB of the core's request memory. One request may thus use twice that
/// memory while others wait.
const ELEMENTS_PER_KIB: usize = 4;

/// The most elements that a request to this core may have.
fn elements_max(frontend: &Frontend) -> usize {
    (frontend.core.memory.plan().requests / 1024 * ELEMENTS_PER_KIB).min(guard::ELEMENTS_MAX)
}

/// Rejects a request with invalid lengths or too many elements.
pub(super) fn check(frontend: &Frontend, request: &Request) -> Result<(), WireError> {
    let limit = elements_max(frontend);
    let elements = guard::check(request.api.key, request.header.version, &request.body)?;
    if elements > limit {
        Err(WireError::Elements { what: request.api.name, limit })
    } else {
        Ok(())
    }
}

/// Estimates the memory to execute a request, in bytes, excluding the data it requests. Malformed
/// requests are rejected elsewhere.
pub(super) fn estimate_memory(request: &Request) -> usize {
    let elements =
        guard::check(request.api.key, request.header.version, &request.body).unwrap_or(0);
    REQUEST_BYTES + (request.body.len() * DECODE_FACTOR).max(elements * ELEMENT_BYTES)
}

/// Remaining memory budget of one response.
#[derive(Debug)]
pub(super) struct ResponseBudget {
    left: usize,
    first: bool,
}

impl ResponseBudget {
    /// Creates a budget equal to the core's request memory.
    pub(super) fn of(frontend: &Frontend) -> Self {
        Self::new(frontend.core.memory.plan().requests)
    }

    fn new(bytes: usize) -> Self {
        Self { left: bytes, first: true }
    }

    /// Charges an item of `bytes` bytes and returns whether it fits. The first item always fits;
    /// otherwise it could never be retrieved.
    #[must_use]
    pub(super) fn take(&mut self, bytes: usize) -> bool {
        let fits = bytes <= self.left || std::mem::take(&mut self.first);
        if fits {
            self.first = false;
            self.left = self.left.saturating_sub(bytes);
        }
        fits
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn first_item_always_fits_and_later_ones_need_budget() {
        let mut budget = ResponseBudget::new(10);
        assert!(budget.take(11) && !budget.take(1) && budget.take(0));
        let mut budget = ResponseBudget::new(10);
        assert!(budget.take(4) && budget.take(6) && !budget.take(7) && !budget.take(1));
    }
}
