//! Operators that convert between dates and their parts or their text.
//!
//! The time zone is the second operand of all date operators.

use millpond_bson::{DocumentBuilder, Str, Value};

use super::date_parser;
use crate::{
    Result,
    error::fail,
    expression::{
        calendar::{self, HOUR_MS, Local, MINUTE_MS, SECOND_MS, Zone},
        format,
        syntax::{Parameter, Signature, optional, required},
        tree::{Call, NULL, Outcome, Prepared, outcome},
    },
};

pub(super) const TIMEZONE: Parameter = optional("timezone");

pub(super) const TO_PARTS: Signature =
    Signature::new(40524, 40520, &[required("date", 40522), TIMEZONE, optional("iso8601")]);
pub(super) const TO_STRING: Signature = Signature::new(
    18629,
    18534,
    &[required("date", 18628), TIMEZONE, optional("format"), optional("onNull")],
);
pub(super) const FROM_STRING: Signature = Signature::new(
    40540,
    40541,
    &[
        required("dateString", 40542),
        TIMEZONE,
        optional("format"),
        optional("onNull"),
        optional("onError"),
    ],
);
pub(super) const FROM_PARTS: Signature = Signature::new(
    40519,
    40518,
    &[
        optional("year"),
        TIMEZONE,
        optional("month"),
        optional("day"),
        optional("isoWeekYear"),
        optional("isoWeek"),
        optional("isoDayOfWeek"),
        optional("hour"),
        optional("minute"),
        optional("second"),
        optional("millisecond"),
    ],
);
/// The positions of the parts in [`FROM_PARTS`].
const CALENDAR_PARTS: [usize; 3] = [0, 2, 3];
const ISO_PARTS: [usize; 3] = [4, 5, 6];
const TIME_PARTS: [(usize, i64); 4] = [(7, HOUR_MS), (8, MINUTE_MS), (9, SECOND_MS), (10, 1)];

/// Returns the time of a date, a timestamp or an object id.
pub(super) fn instant(value: &Value) -> Option<i64> {
    match value {
        Value::DateTime(instant_ms) => Some(*instant_ms),
        Value::Timestamp(time) => Some(i64::from(time.seconds) * SECOND_MS),
        Value::ObjectId(id) => Some(i64::from(id.seconds() as i32) * SECOND_MS),
        _ => None,
    }
}

pub(super) fn to_instant(call: &Call<'_>, value: &Value, code: i32) -> Result<i64> {
    instant(value).ok_or_else(|| call.requires(code, "a date", value))
}

/// Returns the time zone, or `None` if it is null.
pub(super) fn zone(call: &Call<'_>) -> Result<Option<Zone>> {
    call.context.charge(4)?;
    if let Prepared::Zone(zone) = call.prepared() {
        return Ok(Some(zone.clone()));
    } else if !call.has(1) {
        return Ok(Some(Zone::UTC));
    }
    let Some(name) = call.string(1, 40517)? else { return Ok(None) };
    call.context.charge(20)?;
    match name.as_str().and_then(Zone::parse) {
        None => fail!(40485, "unrecognized time zone identifier: \"{name}\""),
        zone => Ok(zone),
    }
}

/// Looks up a constant time zone, unless the whole operation is about to be folded.
pub(super) fn prepare_zone(call: &Call<'_>) -> Result<Prepared> {
    if !call.is_constant(1) || (0..call.len()).all(|index| call.is_constant(index)) {
        return Ok(Prepared::Nothing);
    }
    Ok(zone(call)?.map_or(Prepared::Nothing, Prepared::Zone))
}

pub(super) fn local(call: &Call<'_>) -> Result<Option<Local>> {
    let Some(date) = call.present(0)? else { return Ok(None) };
    let instant = to_instant(call, &date, 16006)?;
    Ok(zone(call)?.map(|zone| zone.to_local(instant)))
}

pub(super) fn part(call: &Call<'_>, part: fn(Local) -> i64) -> Outcome {
    outcome(local(call)?.map(|local| part(local) as i32))
}

pub(super) fn to_parts(call: &Call<'_>) -> Outcome {
    let (Some(zone), Some(iso)) = (zone(call)?, call.present_or(2, false)?) else { return NULL };
    let iso = iso.as_bool().ok_or_else(|| call.requires(40521, "a boolean as 'iso8601'", &iso))?;
    let Some(date) = call.present(0)? else { return NULL };
    let local = zone.to_local(to_instant(call, &date, 16006)?);
    let date = local.date();
    let day = if iso {
        ISO_PARTS.into_iter().zip([local.iso_year(), local.iso_week(), local.iso_weekday()])
    } else {
        CALENDAR_PARTS.into_iter().zip([date.year, date.month, date.day])
    };
    let time = [local.hour(), local.minute(), local.second(), local.millisecond()];
    let mut parts = DocumentBuilder::new();
    for (index, part) in day.chain(TIME_PARTS.into_iter().map(|(index, _)| index).zip(time)) {
        parts.append(FROM_PARTS.parameters[index].name, part as i32);
    }
    outcome(parts.finish())
}

pub(super) fn prepare_parts(call: &Call<'_>) -> Result<Prepared> {
    let (foreign, code) = match (call.has(CALENDAR_PARTS[0]), call.has(ISO_PARTS[0])) {
        (true, _) => (ISO_PARTS, 40489),
        (_, true) => (CALENDAR_PARTS, 40525),
        _ => fail!(40516, "$dateFromParts requires 'year' or 'isoWeekYear'"),
    };
    if foreign.into_iter().any(|index| call.has(index)) {
        fail!(code, "$dateFromParts cannot mix a calendar date with an ISO week date");
    }
    prepare_zone(call)
}

/// Evaluates an operand of `$dateFromParts` and checks its range.
fn integer_part(call: &Call<'_>, index: usize, default: i32) -> Result<Option<i64>> {
    let Some(value) = call.present_or(index, default)? else { return Ok(None) };
    let part = value.as_i64().ok_or_else(|| call.requires(40515, "an integer", &value))?;
    let name = FROM_PARTS.parameters[index].name;
    let (min, max, code) = match name {
        "second" | "millisecond" => return Ok(Some(part)),
        "year" => (1, 9999, 40523),
        "isoWeekYear" => (1, 9999, 31095),
        _ => (-32768, 32767, 31034),
    };
    if !(min..=max).contains(&part) {
        fail!(code, "'{name}' must lie between {min} and {max}, found {part}");
    }
    Ok(Some(part))
}

pub(super) fn from_parts(call: &Call<'_>) -> Outcome {
    let mut time_ms = 0;
    for (index, unit_ms) in TIME_PARTS {
        let Some(part) = integer_part(call, index, 0)? else { return NULL };
        time_ms += i128::from(part) * i128::from(unit_ms);
    }
    let Some(zone) = zone(call)? else { return NULL };
    let is_iso = call.has(ISO_PARTS[0]);
    let [year, period, day] =
        if is_iso { ISO_PARTS } else { CALENDAR_PARTS }.map(|index| integer_part(call, index, 1));
    let (Some(year), Some(period), Some(day)) = (year?, period?, day?) else { return NULL };
    let to_days = if is_iso { calendar::days_from_iso_week } else { calendar::days_from_date };
    let days = to_days(year, period, day);
    match time_ms.try_into().ok().and_then(|time_ms| zone.to_instant(Local { days, time_ms })) {
        Some(instant) => outcome(Value::DateTime(instant)),
        None => fail!(159, "the result of $dateFromParts overflows"),
    }
}

/// Evaluates and checks the third operand, the format.
fn date_format(call: &Call<'_>, specifiers: &[u8], code: i32) -> Result<Option<Str>> {
    let Some(format) = call.string(2, code)? else { return Ok(None) };
    call.context.charge(format.len())?;
    format::check_date_format(&format, specifiers).map(|()| Some(format))
}

fn on_null(call: &Call<'_>) -> Outcome {
    if call.has(3) { call.peek(3) } else { NULL }
}

pub(super) fn to_string(call: &Call<'_>) -> Outcome {
    let (format, zone) = (date_format(call, format::DATE_SPECIFIERS, 18533)?, zone(call)?);
    let Some(date) = call.present(0)? else { return on_null(call) };
    let Some(zone) = zone else { return NULL };
    let format = match (&format, &zone) {
        (Some(format), _) => format.as_bytes(),
        _ if call.has(2) => return NULL,
        (None, Zone::Fixed { offset_ms: 0 }) => format::ISO_DATE.as_bytes(),
        (None, _) => format::ISO_DATE.trim_end_matches('Z').as_bytes(),
    };
    outcome(format::date(to_instant(call, &date, 16006)?, &zone, format)?)
}

pub(super) fn from_string(call: &Call<'_>) -> Outcome {
    let (format, zone) = (date_format(call, date_parser::SPECIFIERS, 40684)?, zone(call)?);
    let Some(input) = call.present(0)? else { return on_null(call) };
    call.context.charge(12)?;
    let instant = match input.as_string() {
        Some(_) if zone.is_none() || call.has(2) && format.is_none() => return NULL,
        Some(text) => date_parser::parse(&text, format.as_deref(), zone),
        None => None,
    };
    match instant {
        Some(instant) => outcome(Value::DateTime(instant)),
        None if call.has(4) => call.peek(4),
        None => Err(call.requires(241, "a complete date with at most one time zone", &input)),
    }
}
