//! Commands on the number of nodes that the cluster wants, its history of load, and its capacity.

use super::call::{Call, Result};
use millpond_elastic::{Balancer, Question, ScalingSettings, WhatIf};
use millpond_mongo::{command::scaling, ensure};
use millpond_query::Code;
use millpond_router::DocumentError;

pub(super) async fn status(call: &Call<'_>) -> Result {
    ask(call, Question::Status(ScalingSettings::default())).await
}

pub(super) async fn configure(call: &Call<'_>) -> Result {
    let given = scaling::configure(call.request)?;
    ensure!(
        given.day_ms.is_none() || call.frontend.core.config.mongo.test_commands,
        Code::BAD_VALUE,
        "dayMs requires --enable-test-commands"
    );
    let small = |number: u64| u32::try_from(number).unwrap_or(u32::MAX);
    let settings = ScalingSettings {
        mode: given.mode.map(str::to_owned),
        nodes_min: given.nodes_min.map(small),
        nodes_max: given.nodes_max.map(small),
        target_millionths: given.target_percent.map(|percent| (percent * 1e4).round() as u32),
        day_ms: given.day_ms.map(small),
    };
    ask(call, Question::Status(settings)).await
}

pub(super) async fn history(call: &Call<'_>) -> Result {
    ask(call, Question::History(scaling::history(call.request)?)).await
}

pub(super) async fn plan(call: &Call<'_>) -> Result {
    let given = scaling::plan(call.request)?;
    let what_if = WhatIf {
        horizon_ms: given.horizon_ms,
        monthly_millionths: given.growth_percent.map(|percent| (1e6 + percent * 1e4) as u64),
        retention_ms: given.retention_ms,
        loses_zone: given.loses_zone,
        further_millionths: (given.further_load * 1e6) as u64,
        network_bytes_per_s: given.network_bytes_per_s,
    };
    ask(call, Question::Plan(what_if)).await
}

async fn ask(call: &Call<'_>, question: Question) -> Result {
    Ok(Balancer(&call.frontend.core).ask(question).await.map_err(DocumentError::from)?.into())
}
