//! Commands that read and change the settings of a node.

use crate::{
    Request, ensure,
    fields::{Fields, Flag, NotNull, one_of, read_fields, refuse, to_integer},
};
use millpond_bson::{DocumentBuilder, DocumentRef, Number, Value, ValueRef, doc};
use millpond_query::{Code, Error, Result};

/// The `featureCompatibilityVersion`.
pub const COMPATIBILITY_VERSION: &str = "8.0";

const UNCONFIRMED_VERSION: Code = Code(7_369_100);
const UNKNOWN_VERSION: Code = Code(4_926_900);

/// When a parameter can be set.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Settable {
    /// It is a constant.
    Never,
    /// By an option of the server.
    AtStartup,
    /// By `setParameter`.
    AtRuntime,
}

/// The name and the value of a parameter, and when it can be set.
pub type Parameter = (&'static str, Value, Settable);

/// Parses `getParameter`, and returns those of `parameters` that it requests.
pub fn get(request: &Request, parameters: &[Parameter]) -> Result<DocumentBuilder> {
    read_fields!(Fields::new("getParameter", request.value().as_document().unwrap_or_default()), {
        "allParameters" => all: Flag,
        "showDetails" => details: Flag,
        "setAt" => set_at: Option<&str>,
    });
    one_of("setAt", set_at, &["startup", "runtime"])?;
    let is_requested = |(name, _, settable): &&Parameter| match set_at {
        _ if !all.0 && request.value().as_str() != Some("*") => request.body().contains_key(name),
        Some("startup") => *settable == Settable::AtStartup,
        Some(_) => *settable == Settable::AtRuntime,
        None => true,
    };
    let mut found = DocumentBuilder::new();
    for (name, value, settable) in parameters.iter().filter(is_requested) {
        if details.0 {
            let details = doc! {
                "value": value,
                "settableAtRuntime": *settable == Settable::AtRuntime,
                "settableAtStartup": *settable == Settable::AtStartup,
            };
            found.append(name, details);
        } else {
            found.append(name, value);
        }
    }
    ensure!(!found.is_empty(), Code::INVALID_OPTIONS, "no such parameter");
    Ok(found)
}

/// A parameter that `setParameter` changes.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Setting {
    /// `logLevel`.
    LogLevel(i32),
    /// `quiet`.
    Quiet(bool),
    /// `internalQueryStatsRateLimit`.
    QueryStatsRateLimit(i32),
    /// `ttlMonitorSleepSecs`, at least 1.
    ExpiryPeriod(u32),
}

/// Parses `setParameter`. The result is not empty.
pub fn set(request: &Request) -> Result<Vec<Setting>> {
    let parse = |(name, value): (millpond_bson::StrRef<'_>, ValueRef<'_>)| match name.as_bytes() {
        b"logLevel" => {
            let level = value.as_number().map(to_integer).or(value.as_bool().map(i64::from));
            let level = level.and_then(|it| i32::try_from(it).ok()).filter(|level| *level >= 0);
            let invalid = || Error::bad_value("logLevel must be a number that is not negative");
            level.map(Setting::LogLevel).ok_or_else(invalid)
        }
        b"quiet" => Ok(Setting::Quiet(value.is_truthy())),
        b"internalQueryStatsRateLimit" => {
            let limit = value.as_number().and_then(|it| i32::try_from(to_integer(it)).ok());
            let invalid = || Error::bad_value("internalQueryStatsRateLimit must be at least -1");
            limit.filter(|limit| *limit >= -1).map(Setting::QueryStatsRateLimit).ok_or_else(invalid)
        }
        b"ttlMonitorSleepSecs" => {
            let seconds = value.as_number().and_then(|it| u32::try_from(to_integer(it)).ok());
            let invalid = || Error::bad_value("ttlMonitorSleepSecs must be at least 1");
            seconds.filter(|seconds| *seconds > 0).map(Setting::ExpiryPeriod).ok_or_else(invalid)
        }
        b"featureCompatibilityVersion" => {
            Err(Error::new(Code::ILLEGAL_OPERATION, "use setFeatureCompatibilityVersion"))
        }
        _ => Err(Error::new(
            Code::INVALID_OPTIONS,
            "only logLevel, quiet, ttlMonitorSleepSecs and internalQueryStatsRateLimit can be set",
        )),
    };
    let settings = request.own_fields().map(parse).collect::<Result<Vec<_>>>()?;
    ensure!(!settings.is_empty(), Code::INVALID_OPTIONS, "no parameter is named");
    Ok(settings)
}

/// The changes of the profiler and of the log of slow commands.
#[derive(Clone, Copy, Debug, PartialEq)]
pub struct Profile {
    /// The level of the database. Only 0, 1 and 2 change it.
    pub level: i64,
    /// The duration from which a command is logged.
    pub threshold_ms: Option<i32>,
    /// The fraction of those commands that is logged.
    pub sample_rate: Option<f64>,
}

/// Parses `profile`.
pub fn profile(request: &Request) -> Result<Profile> {
    read_fields!(request.arguments(), {
        "profile" => level: Number,
        "slowms" => threshold: Option<Number>,
        "sampleRate" => rate: Option<Number>,
        "filter" => filter: NotNull<ValueRef<'_>>,
    });
    let sample_rate = rate.map(Number::to_f64);
    let is_fraction = sample_rate.is_none_or(|rate| (0.0..=1.0).contains(&rate));
    ensure!(is_fraction, Code::BAD_VALUE, "'sampleRate' must be from 0 to 1");
    let filter = filter.0.filter(|filter| filter.as_str() != Some("unset"));
    let is_valid = filter.is_none_or(|filter| filter.as_document().is_some());
    ensure!(is_valid, Code::BAD_VALUE, "'filter' must be an object or \"unset\"");
    refuse(filter.is_some(), "a filter for slow commands")?;
    let saturate = |ms| to_integer(ms).clamp(i32::MIN.into(), i32::MAX.into()) as i32;
    Ok(Profile { level: to_integer(level), threshold_ms: threshold.map(saturate), sample_rate })
}

/// Checks `setFeatureCompatibilityVersion`, which can only name the current version.
pub fn set_compatibility(request: &Request) -> Result<()> {
    read_fields!(request.arguments(), {
        "setFeatureCompatibilityVersion" => version: &str,
        "confirm" => confirm: Flag,
    });
    ensure!(confirm.0, UNCONFIRMED_VERSION, "this command requires 'confirm: true'");
    let is_known = version == COMPATIBILITY_VERSION;
    ensure!(is_known, UNKNOWN_VERSION, "the only version is {COMPATIBILITY_VERSION}");
    Ok(())
}

fn no_cluster_parameter() -> Error {
    Error::new(Code::NO_SUCH_KEY, "no such cluster parameter: Millpond has none")
}

/// Checks `getClusterParameter`. There are no such parameters, so it can only request all.
pub fn get_of_cluster(request: &Request) -> Result<()> {
    let (field, value) = (request.arguments().field(request.name()), request.value());
    let names = match (value.as_str(), value.as_array()) {
        (Some("*"), _) => return Ok(()),
        (Some(_), _) => return Err(no_cluster_parameter()),
        (_, names) => names.ok_or_else(|| field.mismatch(value, "a string or an array"))?,
    };
    ensure!(!names.is_empty(), Code::BAD_VALUE, "{field} cannot be empty");
    let other = names.iter().find(|name| name.as_str().is_none());
    Err(other.map_or_else(no_cluster_parameter, |it| field.mismatch(it, "an array of strings")))
}

/// Returns the error of `setClusterParameter`.
pub fn set_of_cluster(request: &Request) -> Error {
    let field = request.arguments().field(request.name());
    match field.read::<DocumentRef<'_>>(Some(request.value())) {
        Ok(values) if values.iter().nth(1).is_some() => {
            Error::new(Code::INVALID_OPTIONS, "only one cluster parameter can be set at a time")
        }
        Ok(_) => no_cluster_parameter(),
        Err(error) => error,
    }
}
