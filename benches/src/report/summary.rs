//! The top of the HTML report: the main result in one sentence, and as bar charts.

use super::{
    svg::escape,
    table::{show_result, show_target},
};
use crate::{
    limit::Limit,
    results::{
        Results, Row, Run, Value,
        compared::{self, Comparison},
    },
    units::{show_bytes, show_count, show_ns, show_rate},
};
use std::fmt::Write;

/// Returns the main result as a sentence of plain text.
pub(super) fn headline(results: &Results) -> String {
    (results.compared.as_ref().and_then(of_comparison))
        .or_else(|| of_suite(&results.rows))
        .or_else(|| of_runs(&results.runs))
        .or_else(|| of_limits(&results.limits))
        .unwrap_or_else(|| "Nothing was measured.".into())
}

/// States the first metric of each system, and the number of targets met.
fn of_comparison(compared: &Comparison) -> Option<String> {
    let row = compared.rows.first()?;
    let bars = comparison_bars(compared, row);
    let figures = Vec::from_iter(bars.iter().map(|bar| format!("{} {}", bar.name, bar.text)));
    let mut letters = row.name.chars();
    let name: String = letters.next()?.to_uppercase().chain(letters).collect();
    let targets = match compared.met() {
        (_, 0) => String::new(),
        (met, all) => format!("; {met} of {all} targets met"),
    };
    Some(format!("{name}: {}{targets}.", figures.join(", ")))
}

fn of_suite(rows: &[Row]) -> Option<String> {
    let names = |verdict| {
        let rows = rows.iter().filter(|row| row.verdict() == verdict);
        Vec::from_iter(rows.map(|row| row.name.as_str()))
    };
    let mut sentence = format!("{} of {} targets met", names("yes").len(), rows.len());
    for (label, names) in [("limited by a full core", names("core full")), ("missed", names("no"))]
    {
        if !names.is_empty() {
            let _ = write!(sentence, "; {label}: {}", names.join(", "));
        }
    }
    (!rows.is_empty()).then(|| sentence + ".")
}

/// States the throughput and the latency of the run with the most records per second.
fn of_runs(runs: &[Run]) -> Option<String> {
    let best = runs.iter().max_by(|a, b| a.records_per_s().total_cmp(&b.records_per_s()))?;
    let mut sentence = match runs.len() {
        1 => format!("The run “{}”", best.name),
        count => format!("The fastest of {count} runs, “{}”,", best.name),
    };
    let (records, bytes) = (show_count(best.records_per_s()), show_rate(best.bytes_per_s()));
    let _ = write!(sentence, " reached {records} records/s ({bytes})");
    if best.latency.count > 0 {
        let _ = write!(sentence, " with a p99 latency of {}", show_ns(best.latency.p99_ns as f64));
    }
    Some(sentence + ".")
}

fn of_limits(limits: &[Limit]) -> Option<String> {
    let bars = limit_bars(limits.first()?);
    let figures = Vec::from_iter(bars.iter().map(|bar| format!("{} with {}", bar.text, bar.name)));
    (!figures.is_empty()).then(|| format!("The disk reached {}.", figures.join(", ")))
}

/// One bar of a chart.
struct Bar {
    name: String,
    value: f64,
    /// The value with its unit.
    text: String,
    /// Whether the bar is what Millpond is compared with.
    is_baseline: bool,
}

/// Returns one chart for each compared metric and each row of the suite. The disk has charts only
/// if nothing else was measured.
pub(super) fn bar_charts(results: &Results) -> String {
    let mut out = String::new();
    if let Some(compared) = &results.compared {
        for row in &compared.rows {
            let better = if row.unit.more_is_better() { "higher" } else { "lower" };
            let title = format!("{} ({better} is better)", row.name);
            out += &titled(&title, &bars(&comparison_bars(compared, row)));
        }
    }
    out.extend(results.rows.iter().map(suite_chart));
    for limit in results.limits.iter().filter(|_| results.runs.is_empty()) {
        let title = format!("Disk, {} per write", show_bytes(limit.write_bytes as u64));
        out += &titled(&title, &bars(&limit_bars(limit)));
    }
    out
}

fn comparison_bars(compared: &Comparison, row: &compared::Row) -> Vec<Bar> {
    let systems = compared.systems.iter().enumerate();
    let bars = systems.filter_map(|(n, system)| {
        let value = row.figure(n)?.median;
        let text = row.unit.show(value);
        Some(Bar { name: system.name.clone(), value, text, is_baseline: n > 0 })
    });
    bars.collect()
}

fn suite_chart(row: &Row) -> String {
    let bar = |name: &str, value: Option<Value>, is_baseline| {
        let value = value.filter(|value| value.number().is_finite())?;
        Some(Bar { name: name.into(), value: value.number(), text: value.show(), is_baseline })
    };
    let (ours, other) = (row.side(|turn| turn.ours), row.side(|turn| turn.other));
    // Bars are comparable only if they have the same unit.
    let other = other.filter(|other| ours.is_some_and(|ours| ours.with(0.0) == other.with(0.0)));
    let sides = [bar(&row.what, ours, false), bar(&row.against, other, true)];
    let (class, verdict) = match row.verdict() {
        "yes" => ("yes", "met"),
        "no" => ("no", "missed"),
        other => ("yes", other),
    };
    let body = format!(
        "{}<p><b class=\"{class}\">{verdict}</b>: {} = {}, wanted {}</p>",
        bars(&Vec::from_iter(sides.into_iter().flatten())),
        escape(&row.how),
        show_result(row.result()),
        escape(&show_target(row))
    );
    titled(&row.name, &body)
}

fn limit_bars(limit: &Limit) -> Vec<Bar> {
    let figures = [
        ("one sync per write", &limit.one_by_one),
        ("gathered writes", &limit.gathered),
        ("concurrent writes", &limit.side_by_side),
        ("sequential reads", &limit.read),
    ];
    let measured = figures.into_iter().filter(|(_, figure)| figure.latency.count > 0);
    let bars = measured.map(|(name, figure)| Bar {
        name: name.into(),
        value: figure.bytes_per_s,
        text: show_rate(figure.bytes_per_s),
        is_baseline: false,
    });
    bars.collect()
}

/// Draws bars on a scale from zero to the largest value.
fn bars(bars: &[Bar]) -> String {
    let top = bars.iter().map(|bar| bar.value).fold(f64::MIN_POSITIVE, f64::max);
    let draw = |bar: &Bar| {
        format!(
            "<div class=\"bar\"><span>{}</span><b>{}</b></div>\
             <div class=\"fill{}\" style=\"width:{:.1}%\"></div>",
            escape(&bar.name),
            escape(&bar.text),
            if bar.is_baseline { " other" } else { "" },
            (bar.value / top * 100.0).max(0.0)
        )
    };
    bars.iter().map(draw).collect()
}

/// Returns `body` as a figure with a title, or nothing if it is empty.
pub(super) fn titled(title: &str, body: &str) -> String {
    if body.is_empty() {
        return String::new();
    }
    format!("<figure><h3>{}</h3>{body}</figure>", escape(title))
}
