//! Millpond's own commands on regions. The first field of each names a region or a topic.

use crate::{
    Request,
    fields::{Flag, read_fields},
};
use millpond_bson::Document;
use millpond_query::Result;

/// Parses `addRegion`, and returns the addresses.
pub fn add(request: &Request) -> Result<Vec<String>> {
    read_fields!(request.arguments(), { "addresses" => addresses: Vec<&str> });
    Ok(addresses.into_iter().map(str::to_owned).collect())
}

/// Parses `removeRegion`, and returns whether the removal is forced.
pub fn remove(request: &Request) -> Result<bool> {
    read_fields!(request.arguments(), { "force" => force: Flag });
    Ok(force.0)
}

/// Parses `replicateTopic`, and returns the mode and the conflict policy, which may be empty.
pub fn replicate(request: &Request) -> Result<(&str, Document)> {
    read_fields!(request.arguments(), {
        "mode" => mode: &str,
        "conflicts" => policy: Option<Document>,
    });
    Ok((mode, policy.unwrap_or_default().detach()))
}

/// Parses `switchover`, and returns the topic; `None` stands for all.
pub fn switchover(request: &Request) -> Result<Option<&str>> {
    read_fields!(request.arguments(), { "topic" => topic: Option<&str> });
    Ok(topic)
}
