//! Results of a comparison: each Millpond metric against those of the other systems, and whether
//! its target is met.
//!
//! A *ratio* is normalized so that a value above 1 means Millpond is better. It is computed within
//! a round, whose runs are consecutive. Reports show the median, minimum and maximum over the
//! rounds.

use crate::{
    measure::median,
    units::{show_bytes, show_count, show_ns, show_number, show_rate},
};
use serde::Serialize;

/// The whole comparison.
#[derive(Clone, Debug, Default, PartialEq, Serialize)]
pub(crate) struct Comparison {
    /// Settings common to all systems.
    pub on: Vec<(String, String)>,
    /// The systems, ours first.
    pub systems: Vec<SystemInfo>,
    /// One row per metric.
    pub rows: Vec<Row>,
    /// Caveats for interpreting the results.
    pub remarks: Vec<String>,
}

/// A system of the comparison.
#[derive(Clone, Debug, Default, PartialEq, Serialize)]
pub(crate) struct SystemInfo {
    /// The system's name.
    pub name: String,
    /// Settings specific to this system.
    pub on: Vec<(String, String)>,
}

/// The unit of a metric.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize)]
#[serde(rename_all = "snake_case")]
pub(crate) enum Unit {
    /// Bytes per second.
    BytesPerS,
    /// Records per second.
    RecordsPerS,
    /// Nanoseconds.
    Ns,
    /// Seconds.
    S,
    /// Bytes.
    Bytes,
}

impl Unit {
    /// Formats `value` in this unit.
    #[must_use]
    pub(crate) fn show(self, value: f64) -> String {
        match self {
            Self::BytesPerS => show_rate(value),
            Self::RecordsPerS => format!("{}/s", show_count(value)),
            Self::Ns => show_ns(value),
            Self::S => show_ns(value * 1e9),
            Self::Bytes => show_bytes(value as u64),
        }
    }

    /// Returns whether higher values are better.
    #[must_use]
    pub(crate) fn more_is_better(self) -> bool {
        matches!(self, Self::BytesPerS | Self::RecordsPerS)
    }
}

/// One metric for all systems.
#[derive(Clone, Debug, PartialEq, Serialize)]
pub(crate) struct Row {
    /// The metric's name.
    pub name: String,
    /// The metric's unit.
    pub unit: Unit,
    /// One per system, in their order.
    pub figures: Vec<Figure>,
}

/// One metric for one system.
#[derive(Clone, Debug, Default, PartialEq, Serialize)]
pub(crate) struct Figure {
    /// The value in each round.
    pub turns: Vec<f64>,
    /// Factor by which Millpond should beat this system; `None` without a target and for Millpond
    /// itself.
    pub wanted: Option<f64>,
}

/// The median, minimum and maximum of a set of values.
#[derive(Clone, Copy, Debug, PartialEq)]
pub(crate) struct Spread {
    /// The median.
    pub median: f64,
    /// The lowest.
    pub low: f64,
    /// The highest.
    pub high: f64,
}

impl Spread {
    /// Summarizes `values`, or returns `None` if there are none.
    #[must_use]
    pub(crate) fn of(values: &[f64]) -> Option<Self> {
        let low = values.iter().copied().min_by(f64::total_cmp)?;
        let high = values.iter().copied().max_by(f64::total_cmp)?;
        Some(Self { median: median(values), low, high })
    }

    /// Formats the median, followed by the range if its ends differ.
    #[must_use]
    pub(crate) fn show(&self, show: impl Fn(f64) -> String) -> String {
        let [median, low, high] = [self.median, self.low, self.high].map(show);
        if low == high { median } else { format!("{median} ({low} to {high})") }
    }
}

impl Row {
    /// Returns the values of `system`; index 0 is Millpond.
    #[must_use]
    pub(crate) fn figure(&self, system: usize) -> Option<Spread> {
        Spread::of(&self.figures.get(system)?.turns)
    }

    /// Returns the factor by which Millpond is better than `system`.
    #[must_use]
    pub(crate) fn ratio(&self, system: usize) -> Option<Spread> {
        let (ours, theirs) = (&self.figures.first()?.turns, &self.figures.get(system)?.turns);
        let better = |(ours, theirs): (&f64, &f64)| {
            let (above, below) =
                if self.unit.more_is_better() { (ours, theirs) } else { (theirs, ours) };
            above / below.max(f64::MIN_POSITIVE)
        };
        Spread::of(&ours.iter().zip(theirs).map(better).collect::<Vec<_>>())
    }

    /// Returns whether the target against `system` is met, or `None` without a target or data.
    #[must_use]
    pub(crate) fn is_met(&self, system: usize) -> Option<bool> {
        let wanted = self.figures.get(system)?.wanted?;
        let ratio = self.ratio(system)?.median;
        // A target of 1 means strictly better: a tie misses it.
        Some(if wanted > 1.0 { ratio >= wanted } else { ratio > wanted })
    }

    /// Formats the target against `system` and whether it is met; empty without a target.
    #[must_use]
    pub(crate) fn verdict(&self, system: usize) -> String {
        let Some((wanted, is_met)) =
            self.figures.get(system).and_then(|figure| figure.wanted).zip(self.is_met(system))
        else {
            return String::new();
        };
        let bound = if wanted > 1.0 {
            format!("≥ {}", show_number(wanted))
        } else {
            format!("> {}", show_number(wanted))
        };
        format!("{bound}: {}", if is_met { "met" } else { "missed" })
    }
}

impl Comparison {
    /// Returns the header and the rows of the table.
    #[must_use]
    pub(crate) fn table(&self) -> Vec<Vec<String>> {
        let mut heads = vec!["figure".to_owned()];
        for (n, side) in self.systems.iter().enumerate() {
            heads.push(side.name.clone());
            if n > 0 {
                heads.extend(["ratio", "wanted"].map(str::to_owned));
            }
        }
        let cells = |row: &Row| {
            let mut out = vec![row.name.clone()];
            for system in 0..self.systems.len() {
                out.push(
                    row.figure(system)
                        .map_or_else(String::new, |figure| figure.show(|v| row.unit.show(v))),
                );
                if system > 0 {
                    out.push(
                        row.ratio(system).map_or_else(String::new, |ratio| ratio.show(show_number)),
                    );
                    out.push(row.verdict(system));
                }
            }
            out
        };
        [heads].into_iter().chain(self.rows.iter().map(cells)).collect()
    }

    /// Returns the number of targets met and the total number of targets.
    #[must_use]
    pub(crate) fn met(&self) -> (usize, usize) {
        let verdicts = self
            .rows
            .iter()
            .flat_map(|row| (1..self.systems.len()).filter_map(|system| row.is_met(system)));
        verdicts.fold((0, 0), |(met, all), is_met| (met + usize::from(is_met), all + 1))
    }
}

#[cfg(test)]
mod tests;
