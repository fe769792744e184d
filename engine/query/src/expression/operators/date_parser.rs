//! Parses dates, by a format or from the common notations.
//!
//! Without a format, a date, a time and a zone may come in any order:
//!
//! ```text
//! date: 2001-02-03  2001/02/03  20010203  2001-02  2/3/2001  3.2.2001  3-Feb-2001  Feb 3rd, 2001
//! time: 04:05  T04:05:06.789  T040506  4:05 pm
//! zone: Z  UTC  EST  +01  +0100  GMT+01:00
//! ```

use std::ops::RangeInclusive;

use crate::expression::calendar::{
    self, HOUR_MS, Local, MINUTE_MS, MONTHS, SECOND_MS, WEEKDAYS, Zone,
};

/// The specifiers that a format may have.
pub(super) const SPECIFIERS: &[u8] = b"%bBdGHjLmMSuVYzZ";

/// The length of the longest text without a format.
const TEXT_BYTES_MAX: usize = 256;

/// Abbreviations of zones, with their offsets in hours.
#[rustfmt::skip]
const ZONES: &[(&[u8], i64)] = &[
    (b"Z", 0), (b"UTC", 0), (b"GMT", 0), (b"BST", 1), (b"CET", 1), (b"CEST", 2), (b"EET", 2),
    (b"EEST", 3), (b"JST", 9), (b"EST", -5), (b"EDT", -4), (b"CST", -6), (b"CDT", -5),
    (b"MST", -7), (b"MDT", -6), (b"PST", -8), (b"PDT", -7),
];

/// Returns the instant that `text` denotes. If the text has a zone, `zone` can only be UTC.
pub(super) fn parse(text: &[u8], format: Option<&[u8]>, zone: Option<Zone>) -> Option<i64> {
    let mut parser = Parser { rest: text, ..Parser::default() };
    match format {
        Some(format) => parser.by_format(format)?,
        None if text.len() > TEXT_BYTES_MAX => return None,
        None => parser.free_form()?,
    }
    let zone = match (parser.offset_ms, zone.unwrap_or(Zone::UTC)) {
        (None, zone) => zone,
        (Some(offset_ms), Zone::Fixed { offset_ms: 0 }) => Zone::Fixed { offset_ms },
        (Some(_), _) => return None,
    };
    zone.to_instant(Local { days: parser.days()?, time_ms: parser.time_ms.unwrap_or(0) })
}

/// The unread text and the parts found so far. Methods return `None` if the text does not fit.
#[derive(Clone, Copy, Default)]
struct Parser<'a> {
    rest: &'a [u8],
    year: Option<i64>,
    month: Option<i64>,
    day: Option<i64>,
    /// Counts from 0 when parsing, although it counts from 1 when formatting.
    day_of_year: Option<i64>,
    iso_year: Option<i64>,
    iso_week: Option<i64>,
    iso_weekday: Option<i64>,
    time_ms: Option<i64>,
    offset_ms: Option<i64>,
}

/// Sets a part, unless it is set already.
fn set(value: i64, part: &mut Option<i64>) -> Option<()> {
    part.replace(value).is_none().then_some(())
}

impl<'a> Parser<'a> {
    fn days(&self) -> Option<i64> {
        if self.iso_year.or(self.iso_week).or(self.iso_weekday).is_some() {
            let (week, weekday) = (self.iso_week.unwrap_or(1), self.iso_weekday.unwrap_or(1));
            let days = calendar::days_from_iso_week(self.iso_year?, week, weekday);
            return self.year.or(self.month).or(self.day).is_none().then_some(days);
        } else if let Some(day) = self.day_of_year {
            return Some(calendar::days_from_date(self.year?, 1, day + 1));
        }
        let (year, month, day) = (self.year?, self.month?, self.day?);
        let exists =
            (1..=12).contains(&month) && (1..=calendar::days_in_month(year, month)).contains(&day);
        exists.then(|| calendar::days_from_date(year, month, day))
    }

    fn by_format(&mut self, format: &[u8]) -> Option<()> {
        let (mut format, mut time_ms) = (format.iter().copied(), 0);
        while let Some(byte) = format.next() {
            match if byte == b'%' { format.next() } else { None } {
                Some(b'Y') => self.year = Some(self.digits(1..=4)?),
                Some(b'm') => self.month = Some(self.digits(1..=2)?),
                Some(b'b' | b'B') => self.month = Some(self.name(&MONTHS)?),
                Some(b'd') => self.day = Some(self.digits(1..=2)?),
                Some(b'j') => self.day_of_year = Some(self.number(0..=365)?),
                Some(b'G') => self.iso_year = Some(self.digits(1..=4)?),
                Some(b'V') => self.iso_week = Some(self.number(1..=53)?),
                Some(b'u') => self.iso_weekday = Some(self.number(1..=7)?),
                Some(b'H') => time_ms += self.number(0..=23)? * HOUR_MS,
                Some(b'M') => time_ms += self.number(0..=59)? * MINUTE_MS,
                Some(b'S') => time_ms += self.number(0..=59)? * SECOND_MS,
                Some(b'L') => time_ms += self.fraction_ms(3)?,
                Some(b'z') => self.zone()?,
                Some(b'Z') => self.offset_ms = Some(self.sign()? * self.digits(1..=4)? * MINUTE_MS),
                _ => self.skip(&[byte])?,
            }
        }
        self.time_ms = Some(time_ms);
        self.rest.is_empty().then_some(())
    }

    fn free_form(&mut self) -> Option<()> {
        let notations: [fn(&mut Self) -> Option<()>; _] = [
            |parser| parser.skip(b" \t\r\n\0,."),
            |parser| parser.skip(b"\xC2").and_then(|()| parser.skip(b"\xA0")),
            Self::year_first,
            Self::year_last,
            Self::compact_date,
            Self::time,
            Self::zone,
            |parser| set(parser.name(&MONTHS)?, &mut parser.month),
            |parser| parser.name(&WEEKDAYS).map(drop),
            |parser| set(parser.digits(4..=4)?, &mut parser.year),
            Self::ordinal_day,
        ];
        while !self.rest.is_empty() {
            notations.iter().find_map(|notation| self.attempt(notation))?;
        }
        self.day.get_or_insert(1);
        Some(())
    }

    /// Runs `parse`, and undoes it if it fails.
    fn attempt<T>(&mut self, parse: impl FnOnce(&mut Self) -> Option<T>) -> Option<T> {
        let mut trial = *self;
        parse(&mut trial).inspect(|_| *self = trial)
    }

    fn set_date(&mut self, year: i64, month: i64, day: i64) -> Option<()> {
        set(year, &mut self.year)?;
        set(month, &mut self.month)?;
        set(day, &mut self.day)
    }

    fn year_first(&mut self) -> Option<()> {
        let year = self.sign().unwrap_or(1) * self.digits(4..=4)?;
        self.skip(b"-/")?;
        let month = self.digits(1..=2).or_else(|| self.name(&MONTHS))?;
        let day = self.skip(b"-/").map_or(Some(1), |()| self.digits(1..=2))?;
        self.set_date(year, month, day)
    }

    fn year_last(&mut self) -> Option<()> {
        let first = self.digits(1..=2)?;
        let separator = *self.rest.first()?;
        self.skip(b"-/.")?;
        let (month, day) = match self.digits(1..=2) {
            Some(day) if separator == b'/' => (first, day),
            Some(month) => (month, first),
            None => (self.name(&MONTHS)?, first),
        };
        self.skip(&[separator])?;
        let year = self.digits(4..=4)?;
        self.set_date(year, month, day)
    }

    fn compact_date(&mut self) -> Option<()> {
        let digits = self.digits(8..=8)?;
        self.set_date(digits / 10_000, digits / 100 % 100, digits % 100)
    }

    fn ordinal_day(&mut self) -> Option<()> {
        set(self.digits(1..=2)?, &mut self.day)?;
        self.attempt(|parser| matches!(parser.word(), b"st" | b"nd" | b"rd" | b"th").then_some(()));
        Some(())
    }

    fn time(&mut self) -> Option<()> {
        let mut is_time = self.skip(b"Tt").is_some();
        let mut hour = self.number(0..=24)?;
        let has_colons = self.rest.starts_with(b":");
        let mut time_ms = 0;
        for unit_ms in [MINUTE_MS, SECOND_MS] {
            let continues = self.rest.first().is_some_and(u8::is_ascii_digit);
            if if has_colons { self.skip(b":").is_some() } else { continues } {
                time_ms += self.number(0..=59)? * unit_ms;
                is_time |= has_colons || unit_ms == SECOND_MS;
            }
        }
        if self.skip(b".").is_some() {
            time_ms += self.fraction_ms(usize::MAX)?;
        }
        if let Some(start) = self.attempt(Self::half_day) {
            (is_time, hour) = ((1..=12).contains(&hour), start + hour % 12);
        }
        set(is_time.then_some(hour * HOUR_MS + time_ms)?, &mut self.time_ms)
    }

    /// Reads `am` or `pm` and returns its first hour.
    fn half_day(&mut self) -> Option<i64> {
        self.skip(b" ");
        match self.word() {
            b"am" | b"AM" => Some(0),
            b"pm" | b"PM" => Some(12),
            _ => None,
        }
    }

    fn zone(&mut self) -> Option<()> {
        let word = self.word();
        let offset_ms = if matches!(word, b"" | b"GMT" | b"UTC")
            && let Some(sign) = self.sign()
        {
            let hours = self.number(0..=24)?;
            let minutes = match self.skip(b":") {
                Some(()) => self.number(0..=59)?,
                None => self.digits(2..=2).unwrap_or(0),
            };
            sign * (hours * HOUR_MS + minutes * MINUTE_MS)
        } else {
            ZONES.iter().find(|(name, _)| word.eq_ignore_ascii_case(name))?.1 * HOUR_MS
        };
        set(offset_ms, &mut self.offset_ms)
    }

    /// Skips one of `bytes`.
    fn skip(&mut self, bytes: &[u8]) -> Option<()> {
        self.take(1, |byte| bytes.contains(byte)).first().map(drop)
    }

    fn take(&mut self, count_max: usize, accepts: impl Fn(&u8) -> bool) -> &'a [u8] {
        let count = self.rest.iter().take(count_max).take_while(|byte| accepts(byte)).count();
        self.rest.split_off(..count).unwrap_or_default()
    }

    fn word(&mut self) -> &'a [u8] {
        self.take(usize::MAX, u8::is_ascii_alphabetic)
    }

    fn name(&mut self, names: &[&str]) -> Option<i64> {
        calendar::find_name(names, self.word())
    }

    fn sign(&mut self) -> Option<i64> {
        self.skip(b"+").map(|()| 1).or_else(|| self.skip(b"-").map(|()| -1))
    }

    /// Reads a number with `count` digits, or nothing.
    fn digits(&mut self, count: RangeInclusive<usize>) -> Option<i64> {
        let has_enough = self.rest.get(..*count.start())?.iter().all(u8::is_ascii_digit);
        has_enough.then(|| decimal(self.take(*count.end(), u8::is_ascii_digit).iter()))
    }

    fn number(&mut self, range: RangeInclusive<i64>) -> Option<i64> {
        self.digits(1..=range.end().ilog10() as usize + 1).filter(|number| range.contains(number))
    }

    fn fraction_ms(&mut self, digits_max: usize) -> Option<i64> {
        let digits = self.take(digits_max, u8::is_ascii_digit);
        (!digits.is_empty()).then(|| decimal(digits.iter().chain(b"00").take(3)))
    }
}

fn decimal<'a>(digits: impl Iterator<Item = &'a u8>) -> i64 {
    digits.fold(0, |number, digit| number * 10 + i64::from(digit - b'0'))
}
