//! The commands on scaling and capacity. MongoDB has none of them.

use crate::{Request, ensure, fields::read_fields};
use millpond_bson::Number;
use millpond_query::{Code, Result};

/// The span of `loadHistory` by default: a day.
const SPAN_MS: u64 = 86_400_000;

/// The settings that `configureScaling` changes.
#[derive(Debug)]
pub struct Settings<'a> {
    /// `off`, `advise` or `on`.
    pub mode: Option<&'a str>,
    /// The fewest nodes.
    pub nodes_min: Option<u64>,
    /// The most nodes.
    pub nodes_max: Option<u64>,
    /// How busy the cores should be, from 0 to 100.
    pub target_percent: Option<f64>,
    /// For tests: the length of a day.
    pub day_ms: Option<u64>,
}

/// Parses `configureScaling`.
pub fn configure(request: &Request) -> Result<Settings<'_>> {
    read_fields!(request.arguments(), {
        "mode" => mode: Option<&str>,
        "nodesMin" => nodes_min: Option<u64>,
        "nodesMax" => nodes_max: Option<u64>,
        "targetPercent" => target: Option<Number>,
        "dayMs" => day_ms: Option<u64>,
    });
    Ok(Settings { mode, nodes_min, nodes_max, target_percent: target.map(Number::to_f64), day_ms })
}

/// Parses `loadHistory`, and returns its span in milliseconds.
pub fn history(request: &Request) -> Result<u64> {
    read_fields!(request.arguments(), {"spanMs" => span_ms: Option<u64>,});
    Ok(span_ms.unwrap_or(SPAN_MS))
}

/// The arguments of `capacityPlan`.
#[derive(Debug)]
pub struct Plan {
    /// The time that it covers.
    pub horizon_ms: Option<u64>,
    /// The growth in each month: above -100, and at most 1,000.
    pub growth_percent: Option<f64>,
    /// The retention of all topics that have one.
    pub retention_ms: Option<u64>,
    /// Whether the largest zone is down.
    pub loses_zone: bool,
    /// Busy cores that are added to the load.
    pub further_load: f64,
    /// What a node can send or receive.
    pub network_bytes_per_s: Option<u64>,
}

/// Parses `capacityPlan`.
pub fn plan(request: &Request) -> Result<Plan> {
    read_fields!(request.arguments(), {
        "horizonMs" => horizon_ms: Option<u64>,
        "growthPercent" => growth: Option<Number>,
        "retentionMs" => retention_ms: Option<u64>,
        "loseZone" => loses_zone: Option<bool>,
        "furtherLoad" => further: Option<Number>,
        "networkBytesPerSecond" => network_bytes_per_s: Option<u64>,
    });
    let (growth_percent, further_load) =
        (growth.map(Number::to_f64), further.map_or(0.0, Number::to_f64));
    ensure!(
        growth_percent.is_none_or(|percent| percent > -100.0 && percent <= 1000.0),
        Code::BAD_VALUE,
        "the growth is above -100 and at most 1000 % a month"
    );
    ensure!(
        (0.0..=1e6).contains(&further_load),
        Code::BAD_VALUE,
        "furtherLoad is 0 to a million cores"
    );
    let loses_zone = loses_zone.unwrap_or(false);
    Ok(Plan {
        horizon_ms,
        growth_percent,
        retention_ms,
        loses_zone,
        further_load,
        network_bytes_per_s,
    })
}
