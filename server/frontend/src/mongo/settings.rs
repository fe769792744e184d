//! The parameters, the log and the links of this node. Changes last until it restarts.

use super::call::{Call, Reply, Result, stopped};
use crate::sasl::SaslMechanism;
use millpond_bson::{Value, doc, value};
use millpond_metadata::security::acl::Operation::DescribeConfigs;
use millpond_mongo::{
    command::{
        diagnostic, maintenance,
        parameter::{self, Settable, Setting},
    },
    reply::{count, describe},
};
use millpond_query::{Code, Error};
use millpond_runtime::NodeId;
use millpond_telemetry::logging;
use std::collections::BTreeSet;

pub(super) async fn get_parameter(call: &Call<'_>) -> Result {
    use Settable::{AtRuntime, AtStartup, Never};
    let mechanisms = SaslMechanism::all(call.conn.transport_security.get());
    let mechanisms = Vec::from_iter(mechanisms.map(SaslMechanism::name).chain(["SCRAM-SHA-1"]));
    let (verbosity, config) = (logging::verbosity(), &call.frontend.core.config);
    let parameters = [
        ("acceptApiVersion2", value!(false), Never),
        ("allowDiskUseByDefault", value!(true), Never),
        ("authSchemaVersion", value!(super::user_dumps::SCHEMA_VERSION), Never),
        ("authenticationMechanisms", Value::from(mechanisms), Never),
        ("enableTestCommands", value!(config.mongo.test_commands), AtStartup),
        (
            "featureCompatibilityVersion",
            value!({"version": parameter::COMPATIBILITY_VERSION}),
            Never,
        ),
        (
            "internalQueryStatsRateLimit",
            value!(call.frontend.core.shared.profiler.stats_rate_limit()),
            AtRuntime,
        ),
        ("localLogicalSessionTimeoutMinutes", value!(describe::SESSION_MINUTES), Never),
        ("logLevel", value!(verbosity.level), AtRuntime),
        ("quiet", value!(verbosity.is_quiet), AtRuntime),
        ("requireApiVersion", value!(false), Never),
        ("ttlMonitorSleepSecs", value!(expiry_period(call)), AtRuntime),
    ];
    Ok(parameter::get(call.request, &parameters)?.into())
}

fn expiry_period(call: &Call<'_>) -> i32 {
    i32::try_from(*call.frontend.core.shared.expiry_period.borrow()).unwrap_or(i32::MAX)
}

pub(super) async fn set_parameter(call: &Call<'_>) -> Result {
    let settings = parameter::set(call.request)?;
    let shared = &call.frontend.core.shared;
    let (previous_limit, previous_period) =
        (shared.profiler.stats_rate_limit(), expiry_period(call));
    let previous = logging::change_verbosity(|verbosity| {
        for setting in &settings {
            match *setting {
                Setting::LogLevel(level) => verbosity.level = level,
                Setting::Quiet(is_quiet) => verbosity.is_quiet = is_quiet,
                Setting::QueryStatsRateLimit(limit) => shared.profiler.set_stats_rate_limit(limit),
                Setting::ExpiryPeriod(seconds) => _ = shared.expiry_period.send_replace(seconds),
            }
        }
    });
    Ok(match settings.first() {
        Some(Setting::Quiet(_)) => doc! {"was": previous.is_quiet}.into(),
        Some(Setting::QueryStatsRateLimit(_)) => doc! {"was": previous_limit}.into(),
        Some(Setting::ExpiryPeriod(_)) => doc! {"was": previous_period}.into(),
        _ => doc! {"was": previous.level}.into(),
    })
}

pub(super) async fn set_compatibility(call: &Call<'_>) -> Result {
    parameter::set_compatibility(call.request)?;
    Ok(Reply::default())
}

pub(super) async fn get_cluster_parameter(call: &Call<'_>) -> Result {
    parameter::get_of_cluster(call.request)?;
    Ok(doc! {"clusterParameters": []}.into())
}

pub(super) async fn set_cluster_parameter(call: &Call<'_>) -> Result {
    Err(parameter::set_of_cluster(call.request).into())
}

/// Serves the latest lines of the log. None are set apart as the warnings that mongosh shows.
pub(super) async fn get_log(call: &Call<'_>) -> Result {
    match diagnostic::get_log(call.request)? {
        "*" => Ok(doc! {"names": ["global", "startupWarnings"]}.into()),
        "startupWarnings" => Ok(doc! {"totalLinesWritten": 0, "log": []}.into()),
        "global" => {
            call.authorize_cluster(DescribeConfigs)?;
            let pool = call.frontend.core.memory.fetch_responses();
            let permit = Some(pool.take(2 * logging::LATEST_BYTES_MAX).await);
            let (written, lines) = logging::latest_lines();
            let fields = doc! {"totalLinesWritten": count(written), "log": Vec::from(lines)};
            Ok(Reply { permit, ..fields.into() })
        }
        _ => Err(Error::new(Code::OPERATION_FAILED, "there is no log of this name").into()),
    }
}

/// The log goes to standard error. As in MongoDB, such a log has no file to rotate.
pub(super) async fn rotate_log(call: &Call<'_>) -> Result {
    maintenance::log_rotate(call.request)?;
    Ok(Reply::default())
}

/// Every acknowledged write is already synced. `numFiles` is a constant of the protocol.
pub(super) async fn fsync(call: &Call<'_>) -> Result {
    maintenance::fsync(call.request)?;
    Ok(doc! {"numFiles": 1}.into())
}

pub(super) async fn fsync_unlock(_: &Call<'_>) -> Result {
    Err(Error::new(Code::ILLEGAL_OPERATION, "the server is not locked").into())
}

/// Closes the links over which this node forwards commands to the named nodes.
pub(super) async fn drop_connections(call: &Call<'_>) -> Result {
    let core = &call.frontend.core;
    let named = BTreeSet::from_iter(maintenance::drop_connections(call.request)?);
    let nodes: Vec<_> = (core.catalog.borrow().nodes())
        .filter(|(_, node)| {
            let hosts = [node.host.clone(), node.ip.to_string()];
            hosts.iter().any(|host| named.contains(&(host, node.port)))
        })
        .map(|(id, _)| NodeId(id))
        .collect();
    for id in core.core_ids() {
        let nodes = nodes.clone();
        core.at(id, async move |core| core.router.close_links(&nodes)).await.map_err(stopped)?;
    }
    Ok(Reply::default())
}
