//! Millpond's own commands on projections.

use crate::{
    Request,
    fields::{COMMON, read_fields},
};
use millpond_bson::Document;
use millpond_query::Result;

/// Parses `createProjection`, and returns the fields of the definition.
#[must_use]
pub fn create(request: &Request) -> Document {
    let arguments = request.body().iter().skip(1);
    arguments.filter(|(name, _)| COMMON.iter().all(|common| name != common)).collect()
}

/// Parses `alterProjection`, and returns the action and the version.
pub fn alter(request: &Request) -> Result<(&str, Option<u32>)> {
    read_fields!(request.arguments(), { "action" => action: &str, "version" => version: Option<u64> });
    Ok((action, version.map(narrow)))
}

/// Parses `dropProjection`, and returns the version.
pub fn drop(request: &Request) -> Result<Option<u32>> {
    read_fields!(request.arguments(), { "version" => version: Option<u64> });
    Ok(version.map(narrow))
}

fn narrow(version: u64) -> u32 {
    u32::try_from(version).unwrap_or(u32::MAX)
}
