//! Commands on backups and restores. Each responds with the status of both.

use super::call::{Call, Result};
use millpond_backup::{Backups, Outcome};
use millpond_bson::json;
use millpond_metadata::catalog::{Location, RestoreRequest};
use millpond_mongo::command::{
    backup::{self, Enable, Place, Restore},
    diagnostic,
};
use millpond_partition::failure::internal;

pub(super) async fn enable(call: &Call<'_>) -> Result {
    let Enable { place, keep_ms, drill_every_ms } = backup::enable(call.request)?;
    reply(backups(call).enable(location(place), keep_ms, drill_every_ms)).await
}

pub(super) async fn restore(call: &Call<'_>) -> Result {
    let Restore {
        place,
        time_ms,
        name,
        new_name,
        allows_incomplete,
        offset_gap,
        skips_verification,
    } = backup::restore(call.request)?;
    let (name, new_name) = (name.map(Into::into), new_name.map(Into::into));
    let location = place.map(location).unwrap_or_default();
    let request = RestoreRequest {
        location,
        time_ms,
        name,
        new_name,
        allows_incomplete,
        offset_gap,
        skips_verification,
    };
    reply(backups(call).restore(request)).await
}

pub(super) async fn status(call: &Call<'_>) -> Result {
    without_arguments(call, Backups::status).await
}

pub(super) async fn disable(call: &Call<'_>) -> Result {
    without_arguments(call, Backups::disable).await
}

pub(super) async fn cut(call: &Call<'_>) -> Result {
    without_arguments(call, Backups::cut).await
}

pub(super) async fn drill(call: &Call<'_>) -> Result {
    without_arguments(call, Backups::drill).await
}

pub(super) async fn cancel_restore(call: &Call<'_>) -> Result {
    without_arguments(call, Backups::cancel_restore).await
}

pub(super) async fn finish_restore(call: &Call<'_>) -> Result {
    without_arguments(call, Backups::finish_restore).await
}

async fn without_arguments<'a>(call: &'a Call<'_>, run: fn(Backups<'a>) -> Outcome<'a>) -> Result {
    diagnostic::no_arguments(call.request)?;
    reply(run(backups(call))).await
}

fn backups<'a>(call: &'a Call<'_>) -> Backups<'a> {
    Backups(&call.frontend.core)
}

fn location((url, key): Place<'_>) -> Location {
    Location { url: url.into(), key }
}

async fn reply(outcome: Outcome<'_>) -> Result {
    Ok(json::parse_document(&outcome.await?.to_json()).map_err(internal)?.into())
}
