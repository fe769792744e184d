//! Dates and doubles as text.

use millpond_bson::{Str, Timestamp};

use super::{
    calendar::{MINUTE_MS, MONTHS, SECOND_MS, Zone},
    writer::check_string_length,
};
use crate::{Result, error::fail};

pub(super) const ISO_DATE: &str = "%Y-%m-%dT%H:%M:%S.%LZ";
/// The specifiers that [`date`] knows.
pub(super) const DATE_SPECIFIERS: &[u8] = b"%bBdGHjLmMSuUVwYzZ";

/// Checks that each `%` in `format` is followed by one of `specifiers`.
pub(super) fn check_date_format(format: &[u8], specifiers: &[u8]) -> Result<()> {
    let mut bytes = format.iter();
    while bytes.any(|byte| *byte == b'%') {
        match bytes.next() {
            Some(byte) if specifiers.contains(byte) => {}
            Some(byte) => fail!(18536, "'%{}' is not valid in a date format", byte.escape_ascii()),
            None => fail!(18535, "the date format ends with an unmatched '%'"),
        }
    }
    Ok(())
}

/// Formats a date by a format that [`check_date_format`] has accepted.
pub(super) fn date(instant_ms: i64, zone: &Zone, format: &[u8]) -> Result<Str> {
    let local = zone.to_local(instant_ms);
    let date = local.date();
    let month = MONTHS[date.month as usize - 1].as_bytes();
    let (mut out, mut bytes) = (Vec::with_capacity(32), format.iter().copied());
    while let Some(byte) = bytes.next() {
        match if byte == b'%' { bytes.next() } else { None } {
            Some(b'Y') => push_year(&mut out, date.year)?,
            Some(b'G') => push_year(&mut out, local.iso_year())?,
            Some(b'm') => push_digits(&mut out, date.month, 2),
            Some(b'd') => push_digits(&mut out, date.day, 2),
            Some(b'H') => push_digits(&mut out, local.hour(), 2),
            Some(b'M') => push_digits(&mut out, local.minute(), 2),
            Some(b'S') => push_digits(&mut out, local.second(), 2),
            Some(b'L') => push_digits(&mut out, local.millisecond(), 3),
            Some(b'j') => push_digits(&mut out, local.day_of_year(), 3),
            Some(b'w') => push_digits(&mut out, local.weekday(), 1),
            Some(b'u') => push_digits(&mut out, local.iso_weekday(), 1),
            Some(b'U') => push_digits(&mut out, local.week(), 2),
            Some(b'V') => push_digits(&mut out, local.iso_week(), 2),
            Some(b'b') => out.extend(&month[..3]),
            Some(b'B') => out.extend(month),
            Some(b'Z') => out.extend((zone.offset_ms(instant_ms) / MINUTE_MS).to_string().bytes()),
            Some(b'z') => {
                let minutes = zone.offset_ms(instant_ms) / MINUTE_MS;
                out.extend(format!("{:+05}", minutes / 60 * 100 + minutes % 60).bytes());
            }
            _ => out.push(byte),
        }
        check_string_length(out.len())?;
    }
    Ok(out.into())
}

pub(super) fn iso_date(instant_ms: i64) -> Result<Str> {
    date(instant_ms, &Zone::UTC, ISO_DATE.as_bytes())
}

fn push_year(out: &mut Vec<u8>, year: i64) -> Result<()> {
    if !(0..=9999).contains(&year) {
        fail!(18537, "only the years 0 to 9999 can be formatted, found {year}");
    }
    push_digits(out, year, 4);
    Ok(())
}

fn push_digits(out: &mut Vec<u8>, number: i64, width: u32) {
    out.extend((0..width).rev().map(|place| b'0' + (number / 10i64.pow(place) % 10) as u8));
}

/// Formats a timestamp as `Jan  2 03:04:05:6`, with the increment last.
pub(super) fn timestamp(Timestamp { seconds, increment }: Timestamp) -> String {
    let local = Zone::UTC.to_local(i64::from(seconds) * SECOND_MS);
    let (month, day) = (MONTHS[local.date().month as usize - 1], local.date().day);
    let (hour, minute, second) = (local.hour(), local.minute(), local.second());
    format!("{month:.3} {day:2} {hour:02}:{minute:02}:{second:02}:{increment}")
}

/// Formats a double with the fewest digits that identify it.
pub(super) fn double(value: f64) -> String {
    match value {
        f64::INFINITY => "Infinity".into(),
        f64::NEG_INFINITY => "-Infinity".into(),
        _ => with_exponent_from(value, 16),
    }
}

/// Formats a double with six digits, as `%g` does in C.
pub(super) fn short_double(value: f64) -> String {
    if value.is_nan() {
        return "nan".into();
    }
    let scientific = format!("{value:.5e}");
    if value.is_subnormal() {
        return scientific;
    }
    with_exponent_from(scientific.parse().unwrap_or(value), 6)
}

/// Uses scientific notation below `10^-4` and from `10^threshold`.
fn with_exponent_from(value: f64, threshold: i32) -> String {
    if let Some((digits, exponent)) = format!("{value:e}").split_once('e')
        && let Ok(exponent) = exponent.parse::<i32>()
        && !(-4..threshold).contains(&exponent)
    {
        return format!("{digits}e{exponent:+03}");
    }
    value.to_string()
}
