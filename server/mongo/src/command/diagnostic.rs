//! Commands that report on the server and its data.

use crate::{
    Request, ensure,
    fields::{Flag, read_fields},
};
use millpond_query::{Code, Result};

/// Checks a command that has only the common arguments.
pub fn no_arguments(request: &Request) -> Result<()> {
    request.arguments().find(&mut [])
}

/// Parses `dbStats` or `collStats`, and returns the divisor of sizes.
pub fn scale(request: &Request) -> Result<i32> {
    read_fields!(request.arguments(), {
        "scale" => scale: Option<u64>,
        "freeStorage" => _: Flag,
        "verbose" => _: Flag,
    });
    ensure!(scale != Some(0), Code::BAD_VALUE, "'scale' must be at least 1");
    Ok(scale.unwrap_or(1).try_into().unwrap_or(i32::MAX))
}

/// Parses `getLog`, and returns the name of the log.
pub fn get_log(request: &Request) -> Result<&str> {
    read_fields!(request.arguments(), { "getLog" => name: &str });
    Ok(name)
}

/// Parses `connectionStatus`, and returns whether privileges are requested.
pub fn connection_status(request: &Request) -> Result<bool> {
    read_fields!(request.arguments(), { "showPrivileges" => shows: Flag });
    Ok(shows.0)
}
