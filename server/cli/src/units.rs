//! Parsers for sizes, rates and log positions on the command line.

use jiff::{Span, Timestamp, civil, tz::TimeZone};
use millpond_client::Position;
use std::{
    str::FromStr,
    time::{Duration, SystemTime, UNIX_EPOCH},
};

/// A number of bytes: `4096`, `64k`, `1.5GiB`, `10MB`.
///
/// `kB`, `MB`, `GB` and `TB` are powers of 1000. Units with `i` and the single letters `k`, `m`,
/// `g` and `t` are powers of 1024.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Size(pub u64);

impl FromStr for Size {
    type Err = String;

    fn from_str(text: &str) -> Result<Self, String> {
        let (number, unit) = split(text);
        let factor: f64 = match unit.to_ascii_lowercase().as_str() {
            "" | "b" => 1.0,
            "k" | "kib" => 1024.0,
            "m" | "mib" => 1024.0 * 1024.0,
            "g" | "gib" => 1024.0 * 1024.0 * 1024.0,
            "t" | "tib" => 1024.0 * 1024.0 * 1024.0 * 1024.0,
            "kb" => 1e3,
            "mb" => 1e6,
            "gb" => 1e9,
            "tb" => 1e12,
            _ => {
                return Err(format!(
                    "`{unit}` is not a size unit: use B, KiB, MiB, GiB, TiB, kB, MB, GB or TB"
                ));
            }
        };
        let bytes = positive(number)? * factor;
        if bytes >= u64::MAX as f64 {
            return Err(format!("{text} is too large"));
        }
        Ok(Self(bytes as u64))
    }
}

impl std::fmt::Display for Size {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        let units = [(1u64 << 40, "TiB"), (1 << 30, "GiB"), (1 << 20, "MiB"), (1 << 10, "KiB")];
        match units.iter().find(|(n, _)| self.0 >= *n) {
            Some((n, unit)) => write!(f, "{:.1} {unit}", self.0 as f64 / *n as f64),
            None => write!(f, "{} B", self.0),
        }
    }
}

/// A rate limit: `5MB/s` or `1000/s`.
#[derive(Clone, Copy, Debug, PartialEq)]
pub enum Rate {
    /// Bytes per second.
    Bytes(f64),
    /// Records per second.
    Records(f64),
}

impl FromStr for Rate {
    type Err = String;

    fn from_str(text: &str) -> Result<Self, String> {
        let per_second = text.strip_suffix("/s").unwrap_or(text);
        let rate = if per_second.ends_with(|c: char| c.is_ascii_digit()) {
            Self::Records(positive(per_second)?)
        } else {
            Self::Bytes(per_second.parse::<Size>()?.0 as f64)
        };
        match rate {
            Self::Bytes(n) | Self::Records(n) if n > 0.0 => Ok(rate),
            _ => Err("the rate must be greater than zero".into()),
        }
    }
}

/// A [`Position`] as text.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Point(pub Position);

/// Forms of a [`Point`], for the end of help texts.
pub const POSITIONS: &str = "\
Positions:
  earliest, latest       Start and end of each partition
  1200                   Offset
  -10                    The last 10 offsets of each partition
  2026-01-31T12:00:00Z   Time; also 2026-01-31 (UTC) or 1769860800000 (ms)
  15m, 2d                Time before now";

/// Smallest plain number that is parsed as a timestamp (September 2001, in ms). No partition
/// reaches such an offset.
const TIME_MS_MIN: u64 = 1_000_000_000_000;

impl FromStr for Point {
    type Err = String;

    fn from_str(text: &str) -> Result<Self, String> {
        match text {
            "earliest" | "start" | "beginning" => return Ok(Self(Position::Earliest)),
            "latest" | "end" | "now" => return Ok(Self(Position::Latest)),
            _ => {}
        }
        if let Ok(number) = text.parse::<u64>() {
            let time = i64::try_from(number).ok().filter(|_| number >= TIME_MS_MIN);
            return Ok(Self(time.map_or(Position::Offset(number), Position::Time)));
        }
        if let Some(last) = text.strip_prefix('-').and_then(|last| last.parse().ok()) {
            return Ok(Self(Position::Last(last)));
        }
        if let Some(ms) = text.strip_prefix('@') {
            return ms
                .parse()
                .map(|ms| Self(Position::Time(ms)))
                .map_err(|_| format!("`{ms}` is not a number of milliseconds"));
        }
        let expected = "expected `earliest`, `latest`, an \
            offset, a time such as 2026-01-31T12:00:00Z, or an age such as 15m";
        time(text).map(|ms| Self(Position::Time(ms))).ok_or_else(|| expected.into())
    }
}

/// A [`time`] on the command line, or a number of milliseconds since 1970.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) struct Instant(pub(crate) i64);

impl Instant {
    pub(crate) fn system_time(self) -> SystemTime {
        UNIX_EPOCH + Duration::from_millis(self.0.max(0) as u64)
    }
}

impl FromStr for Instant {
    type Err = &'static str;

    fn from_str(text: &str) -> Result<Self, Self::Err> {
        match text.parse() {
            Ok(Point(Position::Time(ms))) => Ok(Self(ms)),
            _ => Err("expected a time such as 2026-01-31T12:00:00Z, or an age such as 15m"),
        }
    }
}

/// A time as text: RFC 3339, a date, a date and time without zone (taken as UTC), or an age such as
/// `15m`, `-15m` or `15m ago`. In milliseconds since 1970.
pub(crate) fn time(text: &str) -> Option<i64> {
    if let Ok(at) = text.parse::<Timestamp>() {
        return Some(at.as_millisecond());
    }
    if let Ok(at) = text.parse::<civil::DateTime>() {
        return at.to_zoned(TimeZone::UTC).ok().map(|z| z.timestamp().as_millisecond());
    }
    let age = text.strip_suffix("ago").unwrap_or(text).trim();
    if age.starts_with('+') {
        return None;
    }
    let span: Span = age.strip_prefix('-').unwrap_or(age).parse().ok()?;
    let seconds =
        span.total((jiff::Unit::Second, jiff::SpanRelativeTo::days_are_24_hours())).ok()?;
    // Reject future times: `topic trim` would delete every record.
    (seconds >= 0.0).then(|| Timestamp::now().as_millisecond() - (seconds * 1000.0) as i64)
}

/// Milliseconds since 1970 as RFC 3339, UTC.
pub(crate) fn show_time(ms: i64) -> String {
    Timestamp::from_millisecond(ms).map_or_else(|_| format!("@{ms}"), |t| format!("{t:.3}"))
}

/// Text between a key and a value, of at least one byte. `\t`, `\n`, `\0` and `\\` stand for a tab,
/// a line feed, a zero byte and a backslash.
pub(crate) fn delimiter(text: &str) -> Result<String, String> {
    let mut out = String::new();
    let mut chars = text.chars();
    while let Some(char) = chars.next() {
        out.push(match char {
            '\\' => match chars.next() {
                Some('t') => '\t',
                Some('n') => '\n',
                Some('0') => '\0',
                Some('\\') => '\\',
                _ => return Err("expected t, n, 0 or a backslash after a backslash".into()),
            },
            other => other,
        });
    }
    if out.is_empty() { Err("the delimiter is empty".into()) } else { Ok(out) }
}

fn split(text: &str) -> (&str, &str) {
    let end = text.find(|c: char| !c.is_ascii_digit() && c != '.').unwrap_or(text.len());
    (&text[..end], text[end..].trim())
}

fn positive(text: &str) -> Result<f64, String> {
    match text.parse::<f64>() {
        Ok(n) if n.is_finite() && n >= 0.0 => Ok(n),
        _ => Err(format!("`{text}` is not a number")),
    }
}

/// A simulated round trip between neighbouring regions.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct RegionDelay(pub Duration);

impl FromStr for RegionDelay {
    type Err = String;
    fn from_str(text: &str) -> Result<Self, String> {
        let time = humantime::parse_duration(text).ok().filter(|time| time.as_millis() <= 1000);
        time.map(Self).ok_or_else(|| "give a time such as 40ms, at most 1s".into())
    }
}
