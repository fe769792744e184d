//! Compares predictive with reactive scaling on traces: `backtest FILE...`.
//!
//! A file has one number on each line: the peak of a half hour, in any unit. Each is scaled to
//! three sizes of cluster. `docs/results/forecast.md` has the results for four public traces.

use millpond_capacity::backtest::{Comparison, compare};
use std::error::Error;

#[expect(clippy::disallowed_methods, reason = "it runs outside a server")]
fn main() -> Result<(), Box<dyn Error>> {
    println!(
        "| trace | mean load | trusted | overloads | reactive | ratio |\n|---|---|---|---|---|---|"
    );
    for path in std::env::args().skip(1) {
        let text = std::fs::read_to_string(&path)?;
        let peaks = text.split_whitespace().map(str::parse).collect::<Result<Vec<f64>, _>>()?;
        let mean = peaks.iter().sum::<f64>() / peaks.len() as f64;
        for nodes in [10.0, 30.0, 100.0] {
            let steps = Vec::from_iter(peaks.iter().map(|peak| peak / mean * nodes));
            let Comparison { predictive, reactive, trusted } = compare(&steps, 0.75);
            let (ours, theirs) = (predictive.overloads, reactive.overloads);
            let (percent, ratio) = (100.0 * trusted, f64::from(ours) / f64::from(theirs));
            println!(
                "| {path} | {nodes} nodes | {percent:.0} % | {ours} | {theirs} | {ratio:.2} |"
            );
        }
    }
    Ok(())
}
