//! The time range of a replay.

/// A range of record timestamps, in milliseconds since 1970. The default contains all of them.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) struct TimeRange {
    /// First timestamp in the range.
    pub(crate) from_ms: Option<i64>,
    /// First timestamp after the range.
    pub(crate) to_ms: Option<i64>,
}

impl TimeRange {
    pub(crate) fn contains(self, timestamp_ms: i64) -> bool {
        self.from_ms.is_none_or(|from| timestamp_ms >= from)
            && self.to_ms.is_none_or(|to| timestamp_ms < to)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn range_includes_its_start_and_excludes_its_end() {
        let range = TimeRange { from_ms: Some(5), to_ms: Some(7) };
        let contained: Vec<i64> = (3..9).filter(|ms| range.contains(*ms)).collect();
        assert_eq!(contained, [5, 6]);
        assert!(TimeRange::default().contains(i64::MIN) && TimeRange::default().contains(i64::MAX));
    }
}
