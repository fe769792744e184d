//! Predicts the load from its last weeks.
//!
//! The history is a series of *steps*: the highest load of each half hour. A ridge regression
//! (Hoerl and Kennard, 1970) predicts the change of its logarithm from the last two changes, and
//! from what followed at this time on earlier days. It is fitted again for each day of the last
//! week, on the two weeks before that day. So the errors of that week are those of real
//! predictions. They give the headroom, and decide whether the forecast is used.

use crate::trend::quantile;

/// The steps of a day.
pub const DAY: usize = 48;
const WEEK: usize = 7 * DAY;
/// The fewest steps that give a forecast, and the most that it uses.
pub const STEPS_MIN: usize = 2 * WEEK;
/// See [`STEPS_MIN`].
pub const STEPS_MAX: usize = 4 * WEEK;
/// The most steps that it looks ahead.
pub const HORIZON_MAX: usize = DAY / 4;

const INPUTS: usize = 8;
/// The penalty for large weights.
const RIDGE: f64 = 0.1;
/// The part of last week's errors that the headroom covers. The target of the cores covers more.
const HEADROOM_SHARE: f64 = 0.8;
/// The capacity, as a multiple of the load, at which the forecast is compared with reactive
/// scaling. It is tight, so that a week has enough overloads to compare.
const COMPARED_COST: f64 = 1.25;

type Row = [f64; INPUTS];

/// The prediction of one step.
#[derive(Clone, Copy, Debug, PartialEq)]
pub struct Forecast {
    /// The likely load.
    pub load: f64,
    /// The load to provide for.
    pub with_headroom: f64,
    /// Whether it has beaten reactive scaling in the last week.
    pub is_trusted: bool,
}

/// Returns the steps that end at `now_ms`, from the times and loads of samples in any order. A step
/// without a sample repeats the day before, or else the step before. Such copies are easy to
/// predict, so the steps are too few for a forecast if they fill a quarter of the last two weeks.
#[must_use]
pub fn steps_of(samples: &[(i64, f64)], now_ms: i64, day_ms: i64) -> Vec<f64> {
    let mut peaks = vec![None::<f64>; STEPS_MAX];
    for (time_ms, load) in samples.iter().filter(|(time_ms, _)| *time_ms <= now_ms) {
        let ago = now_ms.saturating_sub(*time_ms) / (day_ms / DAY as i64).max(1);
        if let Some(peak) = peaks.get_mut(ago as usize) {
            *peak = Some(peak.map_or(*load, |peak| peak.max(*load)));
        }
    }
    if let Some(too_far) = (0..STEPS_MIN).filter(|ago| peaks[*ago].is_none()).nth(STEPS_MIN / 4) {
        peaks.truncate(too_far);
    }
    let mut steps = Vec::<f64>::new();
    for peak in peaks.into_iter().rev() {
        let earlier = steps.len().checked_sub(DAY).map(|at| steps[at]).or(steps.last().copied());
        steps.extend(peak.or(earlier));
    }
    steps
}

/// Predicts the step that is `horizon` after the last. Returns `None` for fewer than [`STEPS_MIN`].
/// Loads must be finite, and not negative.
#[must_use]
pub fn forecast(steps: &[f64], horizon: usize) -> Option<Forecast> {
    let steps = Some(&steps[steps.len().saturating_sub(STEPS_MAX)..]);
    let (steps, horizon) =
        (steps.filter(|it| it.len() >= STEPS_MIN)?, horizon.clamp(1, HORIZON_MAX));
    // Keeps the logarithm of an idle half hour from dominating the fit.
    let floor = (0.05 * quantile(&mut steps.to_vec(), 0.5)).max(1e-3);
    let logs = Vec::from_iter(steps.iter().map(|load| (load + floor).ln()));
    let rows = Vec::from_iter((WEEK..logs.len()).map(|at| inputs(&logs, at, horizon)));
    let (last, first) = (logs.len() - 1, logs.len() - WEEK);
    let (mut predicted, mut weights) = (Vec::new(), Row::default());
    for at in first..=last {
        if (at - first).is_multiple_of(DAY) || at == last {
            let known = at.saturating_sub(2 * WEEK).max(WEEK)..=at - horizon;
            weights = fit(known.map(|at| (&rows[at - WEEK], logs[at + horizon] - logs[at])));
        }
        predicted.push(logs[at] + dot(&weights, &rows[at - WEEK]));
    }
    let errors = logs[first + horizon..].iter().zip(&predicted).map(|(real, guess)| real - guess);
    let headroom = quantile(&mut Vec::from_iter(errors), HEADROOM_SHARE).max(0.0);
    let load = |log: f64| (log.exp() - floor).max(0.0);
    let (latest, real) = (predicted[WEEK - 1], &steps[first + horizon..]);
    let predicted = Vec::from_iter(predicted.into_iter().map(load));
    Some(Forecast {
        load: load(latest),
        with_headroom: load(latest + headroom),
        is_trusted: shortfall(&predicted, real) < shortfall(&steps[first..], real),
    })
}

/// Returns the highest forecast from the step after the next up to `horizon`. Nodes that were
/// ordered early must stay until their load has come.
#[must_use]
pub fn highest_until(steps: &[f64], horizon: usize) -> Option<Forecast> {
    let all = (2..=horizon.clamp(2, HORIZON_MAX)).filter_map(|ahead| forecast(steps, ahead));
    all.max_by(|one, other| {
        one.is_trusted
            .cmp(&other.is_trusted)
            .then(one.with_headroom.total_cmp(&other.with_headroom))
    })
}

/// Returns what is known at step `at`, which is at least a week from the start.
fn inputs(logs: &[f64], at: usize, horizon: usize) -> Row {
    let level = |days: usize| logs[at - days * DAY];
    let change = |days: usize| logs[at - days * DAY + horizon] - level(days);
    let median = |of: &dyn Fn(usize) -> f64| quantile(&mut [1, 2, 3, 4, 5, 6, 7].map(of), 0.5);
    let now = logs[at];
    [
        now - logs[at - 1],
        now - logs[at - 2],
        change(1),
        change(7),
        median(&change),
        level(7) - now,
        median(&level) - now,
        1.0,
    ]
}

fn dot(one: &Row, other: &Row) -> f64 {
    one.iter().zip(other).map(|(one, other)| one * other).sum()
}

/// Returns the weights that predict the targets best. Solves the normal equations by Gauss-Jordan
/// elimination, which needs no pivots because their matrix is positive definite.
fn fit<'a>(examples: impl Iterator<Item = (&'a Row, f64)>) -> Row {
    let mut system = [[0.0; INPUTS + 1]; INPUTS];
    (0..INPUTS).for_each(|at| system[at][at] = RIDGE);
    for (row, target) in examples {
        for (equation, factor) in system.iter_mut().zip(row) {
            equation.iter_mut().zip(row).for_each(|(sum, value)| *sum += factor * value);
            equation[INPUTS] += factor * target;
        }
    }
    for at in 0..INPUTS {
        let pivot = system[at].map(|value| value / system[at][at]);
        for equation in &mut system {
            let factor = equation[at];
            equation.iter_mut().zip(pivot).for_each(|(value, pivot)| *value -= factor * pivot);
        }
        system[at] = pivot;
    }
    system.map(|equation| equation[INPUTS])
}

/// Returns the sum of the parts of the `real` loads that a capacity in proportion to `wanted`
/// misses. The capacity stays for two steps, as the scaler keeps it.
fn shortfall(wanted: &[f64], real: &[f64]) -> f64 {
    let kept = || wanted.windows(2).map(|pair| pair[0].max(pair[1])).zip(&real[1..]);
    let (bought, used) = kept().fold((0.0, 0.0), |sums, it| (sums.0 + it.0, sums.1 + it.1));
    let scale = COMPARED_COST * used / bought;
    kept().map(|(kept, real)| (1.0 - scale * kept / real).max(0.0)).sum()
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Returns days whose load is ten times as high from 8 to 18 o'clock.
    fn office(days: usize) -> Vec<f64> {
        (0..days * DAY).map(|at| if (16..36).contains(&(at % DAY)) { 10.0 } else { 1.0 }).collect()
    }

    #[test]
    fn daily_peak_is_predicted_before_it_begins() {
        let steps = office(21);
        let [night, morning] =
            [5, 15].map(|at| forecast(&steps[..20 * DAY + at], 2).expect("20 days"));
        assert!(night.is_trusted && night.with_headroom < 1.5, "{night:?}");
        assert!(morning.is_trusted && (8.0..12.0).contains(&morning.load), "{morning:?}");
        assert_eq!(forecast(&steps[..STEPS_MIN - 1], 2), None);
    }

    #[test]
    fn long_lead_time_does_not_look_past_a_peak() {
        let afternoon = highest_until(&office(21)[..20 * DAY + 30], HORIZON_MAX).expect("20 days");
        assert!(afternoon.is_trusted && afternoon.load > 8.0, "{afternoon:?}");
    }

    #[test]
    fn forecast_is_not_trusted_after_its_pattern_has_ended() {
        let mut steps = office(21);
        steps.extend([4.0; 7 * DAY]);
        assert!(!forecast(&steps, 2).expect("four weeks").is_trusted);
    }

    #[test]
    fn idle_and_extreme_histories_give_finite_forecasts() {
        for high in [0.0, 1e7] {
            let steps =
                Vec::from_iter((0..STEPS_MIN).map(|at| if at % 7 == 0 { high } else { 0.0 }));
            for horizon in [0, 2, 1000] {
                assert!(forecast(&steps, horizon).expect("two weeks").with_headroom.is_finite());
            }
        }
    }

    #[test]
    fn history_that_is_mostly_gaps_gives_no_forecast() {
        let of_days = |days| {
            let samples = Vec::from_iter((0..).zip(office(days)));
            forecast(&steps_of(&samples, 21 * DAY as i64, DAY as i64), 2)
        };
        assert!(of_days(1).is_none() && of_days(17).is_none() && of_days(18).is_some());
    }

    #[test]
    fn gap_repeats_the_day_before() {
        let samples = [(0, 1.0), (5, 2.0), (15, 3.0), (485, 4.0), (600, 9.0)];
        let steps = steps_of(&samples, 499, 480);
        assert_eq!(
            (steps.len(), &steps[..3], &steps[47..]),
            (50, &[2.0, 3.0, 3.0][..], &[3.0, 4.0, 3.0][..])
        );
    }
}
