//! Statistics that outliers do not disturb.

/// Returns the value below which the part `share` of some values lies; 0 if there are none.
pub(crate) fn quantile(values: &mut [f64], share: f64) -> f64 {
    let Some(last) = values.len().checked_sub(1) else { return 0.0 };
    let rank = ((last as f64 * share).round() as usize).min(last);
    *values.select_nth_unstable_by(rank, f64::total_cmp).1
}

/// A straight line through points, by the median of the slopes between all pairs (Sen, "Estimates
/// of the regression coefficient based on Kendall's tau", 1968).
#[derive(Clone, Copy, Debug, Default)]
pub(crate) struct Trend {
    /// The value at time 0.
    pub(crate) level: f64,
    pub(crate) slope: f64,
    /// The slope that the true one is below, with a confidence of 95 %.
    pub(crate) steep_slope: f64,
}

impl Trend {
    /// Fits points of time and value, so that the part `share` of them is below the line. Takes
    /// quadratic time.
    pub(crate) fn fit(points: &[(f64, f64)], share: f64) -> Self {
        let pairs = points.iter().enumerate().flat_map(|(at, one)| {
            points[..at].iter().map(move |other| (one.1 - other.1) / (one.0 - other.0))
        });
        let mut slopes = Vec::from_iter(pairs.filter(|slope| slope.is_finite()));
        let count = points.len() as f64;
        let deviation = (count * (count - 1.0) * (2.0 * count + 5.0) / 18.0).sqrt();
        let steep_share = 0.5 + 1.645 * deviation / (2.0 * slopes.len().max(1) as f64);
        let slope = quantile(&mut slopes, 0.5);
        let mut levels = Vec::from_iter(points.iter().map(|(time, value)| value - slope * time));
        Self {
            level: quantile(&mut levels, share),
            slope,
            steep_slope: quantile(&mut slopes, steep_share),
        }
    }

    /// Returns a trend that keeps its value.
    pub(crate) const fn flat(level: f64) -> Self {
        Self { level, slope: 0.0, steep_slope: 0.0 }
    }
}
