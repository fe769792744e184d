//! Follows one page of a scan: finds the [`EmptyRanges`] that it can skip, and reports new ones.
//!
//! A *gap* is a sequence of dead keys that the page has read. It is reported if it is long, or if
//! it touches a range that the page skips. Each claim of a queue thus adds the job before it.

use crate::{
    empty_ranges::{Advice, Edge, EmptyRanges, Watch},
    types::{Direction, Time},
};
use std::cell::RefCell;

/// Dead keys from which a gap is reported although it touches no range.
const GAP_KEYS_MIN: usize = if cfg!(test) { 2 } else { 16 };

/// The state of a key that a page has read.
#[derive(Clone, Copy)]
pub(crate) enum KeyState {
    /// No read at or after `since` finds a row. That is at most the time of the page.
    Dead { since: Time },
    /// The key has a row at the time of the page, or may have one later.
    Live,
}

/// The dead keys since the last live key or skip. Its edges are in the scan's direction.
#[derive(Default)]
struct Gap {
    start: Vec<u8>,
    end: Vec<u8>,
    keys: usize,
    since: Time,
    follows_skip: bool,
}

pub(crate) struct Gaps<'a> {
    ranges: &'a RefCell<EmptyRanges>,
    watch: &'a Watch,
    direction: Direction,
    /// The time of the page.
    at: Time,
    /// The time of the incarnation.
    now: Time,
    /// The last advice to read. It spares most keys a search in the ranges.
    advice: Option<Advice>,
    gap: Gap,
}

impl<'a> Gaps<'a> {
    /// Starts a page. `watch` must be older than the page's cursors.
    pub(crate) fn new(
        ranges: &'a RefCell<EmptyRanges>,
        watch: &'a Watch,
        direction: Direction,
        at: Time,
        now: Time,
    ) -> Self {
        Self { ranges, watch, direction, at, now, advice: None, gap: Gap::default() }
    }

    /// Returns the edge at which the page continues, if it can skip its next key.
    #[inline]
    pub(crate) fn skip(&mut self, key: &[u8]) -> Option<Edge> {
        let is_ahead = |edge: &Edge| (*key < **edge) == (self.direction == Direction::Forward);
        if let Some(Advice::Read { until }) = &self.advice
            && until.as_ref().is_none_or(is_ahead)
        {
            return None;
        }
        let advice = self.ranges.borrow().advise(key, self.direction, self.at);
        let Advice::Skip { edges, since } = advice else {
            self.advice = Some(advice);
            return None;
        };
        if self.gap.keys > 0 || self.gap.follows_skip {
            edges.start[..].clone_into(&mut self.gap.end);
            self.report();
        }
        self.gap = Gap { start: edges.end.to_vec(), since, follows_skip: true, ..Gap::default() };
        Some(edges.end)
    }

    /// Notes a key that the page has read.
    #[inline]
    pub(crate) fn pass(&mut self, key: &[u8], state: KeyState) {
        let KeyState::Dead { since } = state else { return self.end_gap() };
        let gap = &mut self.gap;
        if gap.keys == 0 && !gap.follows_skip {
            set_edge_after(&mut gap.start, key, self.direction.reversed());
        }
        set_edge_after(&mut gap.end, key, self.direction);
        gap.keys += 1;
        gap.since = gap.since.max(since);
    }

    /// Ends the current gap, at a live key or at the end of the page.
    #[inline]
    pub(crate) fn end_gap(&mut self) {
        if self.gap.keys >= if self.gap.follows_skip { 1 } else { GAP_KEYS_MIN } {
            self.report();
        }
        (self.gap.keys, self.gap.since, self.gap.follows_skip) = (0, Time::ZERO, false);
    }

    fn report(&self) {
        let Gap { start, end, since, .. } = &self.gap;
        let keys = match self.direction {
            Direction::Forward => &start[..]..&end[..],
            Direction::Reverse => &end[..]..&start[..],
        };
        self.ranges.borrow_mut().report(self.watch, keys, *since, self.now);
    }
}

/// Sets `edge` to the position that follows `key` in `direction`, and reuses its memory.
fn set_edge_after(edge: &mut Vec<u8>, key: &[u8], direction: Direction) {
    key.clone_into(edge);
    edge.extend((direction == Direction::Forward).then_some(0));
}
