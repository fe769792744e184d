//! Replays a history through the forecast and the scaler, and compares that with reactive scaling.
//!
//! Nodes that are wanted after one step serve the step after the next. Reactive scaling is the same
//! scaler without a forecast. It gets the lowest target at which it costs no less, which only
//! hindsight can choose. The forecast has nothing but the past.

use crate::{
    forecast::{Forecast, STEPS_MIN, forecast},
    scaler::{Inputs, Policy, Scaler},
};

const HORIZON: usize = 2;

/// What a way of scaling has done in the steps after the first [`STEPS_MIN`].
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Outcome {
    /// The sum of the nodes of all steps.
    pub cost: u64,
    /// The steps whose load exceeded all cores.
    pub overloads: u32,
}

/// The result of a backtest.
#[derive(Clone, Copy, Debug, PartialEq)]
pub struct Comparison {
    /// With the forecast.
    pub predictive: Outcome,
    /// Without it.
    pub reactive: Outcome,
    /// The part of the steps in which the forecast was trusted.
    pub trusted: f64,
}

/// Replays the loads of half hours on nodes with one core each, which are to be busy for the part
/// `target` of their time.
#[must_use]
pub fn compare(steps: &[f64], target: f64) -> Comparison {
    let forecasts = Vec::from_iter((1..=steps.len()).map(|end| forecast(&steps[..end], HORIZON)));
    let predictive = replay(steps, &forecasts, target);
    let (mut enough, mut too_high) = (0.001, 2.0);
    for _ in 0..30 {
        let middle = (enough + too_high) / 2.0;
        let costs_no_less = replay(steps, &[], middle).cost >= predictive.cost;
        *if costs_no_less { &mut enough } else { &mut too_high } = middle;
    }
    let made = || forecasts.iter().flatten();
    let trusted = made().filter(|it| it.is_trusted).count() as f64 / made().count().max(1) as f64;
    Comparison { predictive, reactive: replay(steps, &[], enough), trusted }
}

fn replay(steps: &[f64], forecasts: &[Option<Forecast>], target: f64) -> Outcome {
    // The unit of time is a step.
    let policy = Policy { target, nodes_min: 3, nodes_max: u32::MAX, hold_ms: 2 };
    let (mut scaler, mut nodes, mut outcome) = (Scaler::default(), 3, Outcome::default());
    for (at, (&load, &served)) in steps.iter().zip(steps.iter().skip(HORIZON)).enumerate() {
        let (time_ms, forecast) = (at as i64, forecasts.get(at).copied().flatten());
        let inputs = Inputs {
            time_ms,
            cores_per_node: 1.0,
            load_now: load,
            load,
            forecast,
            ..<_>::default()
        };
        // Nodes leave one after the other.
        loop {
            let wanted = scaler.decide(&policy, &Inputs { nodes, ..inputs }).wanted;
            if std::mem::replace(&mut nodes, wanted) == wanted {
                break;
            }
        }
        if at >= STEPS_MIN {
            outcome.cost += u64::from(nodes);
            outcome.overloads += u32::from(served > f64::from(nodes));
        }
    }
    outcome
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::forecast::DAY;

    /// Returns five weeks with noise of up to a fifth.
    fn weeks(mut load: impl FnMut(usize, f64) -> f64) -> Vec<f64> {
        let mut state = 1_u64;
        let step = |at| {
            state = state
                .wrapping_mul(6_364_136_223_846_793_005)
                .wrapping_add(1_442_695_040_888_963_407);
            load(at, 1.0 + 0.4 * ((state >> 40) as f64 / f64::from(1 << 24) - 0.5))
        };
        (0..35 * DAY).map(step).collect()
    }

    #[test]
    fn forecast_beats_reactive_scaling_on_a_daily_load() {
        let daily =
            weeks(|at, noise| noise * if (16..36).contains(&(at % DAY)) { 40.0 } else { 10.0 });
        let result = compare(&daily, 0.75);
        assert!(4 * result.predictive.overloads < result.reactive.overloads, "{result:?}");
    }

    #[test]
    fn load_without_a_pattern_is_scaled_about_as_reactive_scaling_would() {
        let mut level = 30.0_f64;
        let walk = weeks(|_, noise| {
            level = (level * noise * noise).clamp(10.0, 300.0);
            level
        });
        let result = compare(&walk, 0.75);
        assert!(10 * result.predictive.overloads <= 12 * result.reactive.overloads, "{result:?}");
    }
}
