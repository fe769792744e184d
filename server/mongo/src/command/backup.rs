//! Millpond's own commands on backups and restores. `docs/backup.md` lists their fields.

use crate::{
    Request,
    fields::{Flag, read_fields},
};
use millpond_bson::ValueRef;
use millpond_query::{Error, Result};

/// The longest URL or name, in bytes.
const TEXT_BYTES_MAX: usize = 1024;
const OFFSET_GAP_MAX: u64 = 100_000_000_000;
const DAY_MS: u64 = 86_400_000;
/// The bounds of `keepMs`.
const KEEP_MS_MIN: u64 = 60_000;
const KEEP_MS_MAX: u64 = 36_500 * DAY_MS;

/// The URL of a repository, and its key.
pub type Place<'a> = (&'a str, [u8; 32]);

/// The arguments of `enableBackup`.
pub struct Enable<'a> {
    /// The repository.
    pub place: Place<'a>,
    /// How long a time stays restorable, in milliseconds.
    pub keep_ms: Option<i64>,
    /// The interval between drills, in milliseconds; 0 for none.
    pub drill_every_ms: Option<i64>,
}

/// The arguments of `restore`.
pub struct Restore<'a> {
    /// The repository; `None` for that of the cluster.
    pub place: Option<Place<'a>>,
    /// The time, in milliseconds since 1970; `None` for the latest.
    pub time_ms: Option<i64>,
    /// A database, a collection or a topic; `None` for the whole cluster.
    pub name: Option<&'a str>,
    /// The name to restore it under.
    pub new_name: Option<&'a str>,
    /// Whether records may be missing.
    pub allows_incomplete: bool,
    /// The offsets to leave unused before new records.
    pub offset_gap: u64,
    /// Whether to write without reading all objects first.
    pub skips_verification: bool,
}

/// Parses `enableBackup`.
pub fn enable(request: &Request) -> Result<Enable<'_>> {
    read_fields!(request.arguments(), {
        "key" => key: Option<ValueRef<'_>>,
        "keepMs" => keep_ms: Option<u64>,
        "drillEveryMs" => drill_every_ms: Option<u64>,
    });
    let url = request.value().as_str();
    let url =
        url.ok_or_else(|| Error::type_mismatch("'enableBackup' must be the repository's URL"))?;
    if keep_ms.is_some_and(|ms| !(KEEP_MS_MIN..=KEEP_MS_MAX).contains(&ms)) {
        return Err(Error::bad_value(
            "backups are kept for at least a minute, and at most 100 years",
        ));
    }
    let [keep_ms, drill_every_ms] =
        [keep_ms, drill_every_ms].map(|ms| Some(ms?.min(KEEP_MS_MAX) as i64));
    Ok(Enable { place: place(url, key)?, keep_ms, drill_every_ms })
}

/// Parses `restore`.
pub fn restore(request: &Request) -> Result<Restore<'_>> {
    read_fields!(request.arguments(), {
        "from" => url: Option<&str>,
        "key" => key: Option<ValueRef<'_>>,
        "at" => at: Option<ValueRef<'_>>,
        "as" => new_name: Option<&str>,
        "offsetGap" => offset_gap: Option<u64>,
        "incomplete" => incomplete: Flag,
        "skipVerification" => skips_verification: Flag,
    });
    let name = match request.value() {
        ValueRef::String(_) => request.value().as_str(),
        other if other.as_i64() == Some(1) => None,
        _ => {
            return Err(Error::type_mismatch(
                "'restore' must be a name, or 1 for the whole cluster",
            ));
        }
    };
    if offset_gap > Some(OFFSET_GAP_MAX) {
        return Err(Error::bad_value(format!("the gap has at most {OFFSET_GAP_MAX} offsets")));
    }
    let not_a_date = || Error::type_mismatch("'at' must be a date");
    Ok(Restore {
        place: url.map(|url| place(url, key)).transpose()?,
        time_ms: at.map(|at| at.as_date_time().ok_or_else(not_a_date)).transpose()?,
        name: name.map(bounded).transpose()?,
        new_name: new_name.map(bounded).transpose()?,
        allows_incomplete: incomplete.0,
        offset_gap: offset_gap.unwrap_or(0),
        skips_verification: skips_verification.0,
    })
}

fn place<'a>(url: &'a str, key: Option<ValueRef<'_>>) -> Result<Place<'a>> {
    let key = key.and_then(|key| key.as_binary()?.try_into().ok());
    Ok((
        bounded(url)?,
        key.ok_or_else(|| Error::bad_value("'key' must be 32 bytes of binary data"))?,
    ))
}

fn bounded(text: &str) -> Result<&str> {
    let invalid = || Error::bad_value(format!("a URL or a name has 1 to {TEXT_BYTES_MAX} bytes"));
    (1..=TEXT_BYTES_MAX).contains(&text.len()).then_some(text).ok_or_else(invalid)
}
