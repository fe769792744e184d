//! `$dateAdd`, `$dateSubtract`, `$dateDiff` and `$dateTrunc`.
//!
//! Units up to an hour have a fixed length. Longer ones follow the calendar of the time zone.

use millpond_bson::{Str, Value};

use super::date::{TIMEZONE, to_instant, zone};
use crate::{
    Result,
    error::fail,
    expression::{
        calendar::{self, Date, Local, Unit, WEEKDAYS, Zone},
        syntax::{Signature, optional, required},
        tree::{Call, NULL, Outcome, outcome},
    },
};

pub(super) const ADD: Signature = Signature::new(
    5166400,
    5166401,
    &[
        required("startDate", 5166402),
        TIMEZONE,
        required("unit", 5166402),
        required("amount", 5166402),
    ],
);
pub(super) const DIFFERENCE: Signature = Signature::new(
    5166301,
    5166302,
    &[
        required("startDate", 5166303),
        TIMEZONE,
        required("endDate", 5166304),
        required("unit", 5166305),
        optional("startOfWeek"),
    ],
);
pub(super) const TRUNCATE: Signature = Signature::new(
    5439007,
    5439008,
    &[
        required("date", 5439009),
        TIMEZONE,
        optional("binSize"),
        required("unit", 5439010),
        optional("startOfWeek"),
    ],
);

/// The largest number of calendar units in a bin.
const BIN_SIZE_MAX: i64 = 100_000_000_000;
/// The year at whose start the bins are aligned.
const ORIGIN_YEAR: i64 = 2000;

fn unit(call: &Call<'_>, index: usize) -> Result<Option<Unit>> {
    let Some(name) = call.string(index, 5439013)? else { return Ok(None) };
    Unit::parse(&name).map(Some).ok_or_else(|| call.requires(9, "a unit of time", &name.into()))
}

/// Returns the first day of [`ORIGIN_YEAR`] on which a `unit` starts.
fn origin(call: &Call<'_>, unit: Unit) -> Result<Option<Local>> {
    let mut origin = Local { days: calendar::days_from_date(ORIGIN_YEAR, 1, 1), time_ms: 0 };
    if unit == Unit::Days(7) {
        let Some(name) = call.present_or(4, Str::from_static("sunday"))? else { return Ok(None) };
        let name = call.to_string(name, 5439015)?;
        let Some(weekday) = calendar::find_name(&WEEKDAYS, &name) else {
            return Err(call.requires(5439016, "a day of the week", &name.into()));
        };
        origin.days += (weekday - origin.iso_weekday()).rem_euclid(7);
    }
    Ok(Some(origin))
}

fn months_since_origin(date: Date) -> i64 {
    (date.year - ORIGIN_YEAR) * 12 + date.month - 1
}

/// Moves a date by `sign` times the amount.
pub(super) fn add(call: &Call<'_>, sign: i64) -> Outcome {
    let (Some(start), Some(amount)) = (call.present(0)?, call.present(3)?) else { return NULL };
    let (Some(unit), Some(zone)) = (unit(call, 2)?, zone(call)?) else { return NULL };
    let start = to_instant(call, &start, 5166403)?;
    let count = amount.as_i64().ok_or_else(|| call.requires(5166405, "an integer", &amount))?;
    let Some(count) = count.checked_mul(sign) else { fail!(6045000, "cannot negate {count}") };
    if count.unsigned_abs() > unit.count_max() {
        return Err(call.requires(5976500, "an amount within the range of dates", &amount));
    }
    match unit.add(start, count, &zone) {
        Some(instant) => outcome(Value::DateTime(instant)),
        None => fail!(5166406, "the result of {} overflows", call.name()),
    }
}

/// Counts the boundaries of the unit between two dates.
pub(super) fn difference(call: &Call<'_>) -> Outcome {
    let (Some(start), Some(end)) = (call.present(0)?, call.present(2)?) else { return NULL };
    let Some(unit) = unit(call, 3)? else { return NULL };
    let (Some(origin), Some(zone)) = (origin(call, unit)?, zone(call)?) else { return NULL };
    let (start, end) = (to_instant(call, &start, 5166307)?, to_instant(call, &end, 5166307)?);
    let index = |instant: i64| match unit {
        Unit::Milliseconds(length) => {
            instant.saturating_add(zone.offset_ms(instant).rem_euclid(length)).div_euclid(length)
        }
        Unit::Days(length) => (zone.to_local(instant).days - origin.days).div_euclid(length),
        Unit::Months(length) => {
            months_since_origin(zone.to_local(instant).date()).div_euclid(length)
        }
    };
    match index(end).checked_sub(index(start)) {
        Some(difference) => outcome(difference),
        None => fail!(5166308, "the result of $dateDiff overflows"),
    }
}

/// Returns the start of the bin that contains a date.
pub(super) fn truncate(call: &Call<'_>) -> Outcome {
    let (Some(date), Some(size)) = (call.present(0)?, call.present_or(2, 1)?) else { return NULL };
    let Some(unit) = unit(call, 3)? else { return NULL };
    let (Some(origin), Some(zone)) = (origin(call, unit)?, zone(call)?) else { return NULL };
    let instant = to_instant(call, &date, 5166307)?;
    match bin_start(instant, bin(call, unit, &size)?, origin, &zone) {
        Some(start) => outcome(Value::DateTime(start)),
        None => fail!(5439004, "the result of $dateTrunc overflows"),
    }
}

/// Returns `size` times `unit`.
fn bin(call: &Call<'_>, unit: Unit, size: &Value) -> Result<Unit> {
    let refuse = |code| call.requires(code, "a positive integer in range as 'binSize'", size);
    match (size.as_i64().ok_or_else(|| refuse(5439017))?, unit) {
        (..=0, _) => Err(refuse(5439018)),
        (size, Unit::Milliseconds(length)) => {
            size.checked_mul(length).map(Unit::Milliseconds).ok_or_else(|| refuse(5439002))
        }
        (size, _) if size > BIN_SIZE_MAX => Err(refuse(5439006)),
        (size, Unit::Days(length)) => Ok(Unit::Days(size * length)),
        (size, Unit::Months(length)) => Ok(Unit::Months(size * length)),
    }
}

fn bin_start(instant: i64, bin: Unit, origin: Local, zone: &Zone) -> Option<i64> {
    let local = zone.to_local(instant);
    let days = match bin {
        Unit::Milliseconds(length) => {
            let elapsed = instant.checked_sub(zone.to_instant(origin)?)?;
            return instant.checked_sub(elapsed.rem_euclid(length));
        }
        Unit::Days(length) => local.days - (local.days - origin.days).rem_euclid(length),
        Unit::Months(length) => {
            let months = months_since_origin(local.date()).div_euclid(length) * length;
            calendar::days_from_date(ORIGIN_YEAR, months + 1, 1)
        }
    };
    zone.to_instant(Local { days, time_ms: 0 })
}
