//! Parses durations and sizes as people write them, such as `1h30m` and `64MiB`, for flags and configuration files.
//!
//! A unit is required, units are case-sensitive, and the arithmetic is exact. An amount that is too large is
//! refused, never cut off.

use std::fmt;
use std::time::Duration;

use bytesize::ByteSize;

const SECOND_NS: u128 = 1_000_000_000;

/// Units of durations, in nanoseconds. Months and years have no fixed length, and `5M` is probably a typo.
const DURATION_UNITS: [(&[&str], u128); 7] = [
    (&["us", "µs"], 1_000),
    (&["ms"], 1_000_000),
    (&["s", "sec", "second", "seconds"], SECOND_NS),
    (&["m", "min", "minute", "minutes"], 60 * SECOND_NS),
    (&["h", "hour", "hours"], 3_600 * SECOND_NS),
    (&["d", "day", "days"], 86_400 * SECOND_NS),
    (&["w", "week", "weeks"], 604_800 * SECOND_NS),
];

/// Units of sizes. The library would also read `5M` and `5Mb` as megabytes, which the user may not mean.
const SIZE_UNITS: [&str; 10] = ["B", "KiB", "MiB", "GiB", "TiB", "kB", "KB", "MB", "GB", "TB"];

/// Maximum number of decimal places that count. Further ones are less than a nanosecond.
const DECIMALS_MAX: usize = 20;

/// The reason why a text is no duration or size.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub enum UnitError {
    /// The text isn't a sequence of numbers with units of time.
    NotADuration,
    /// The text isn't a number with a unit of size.
    NotASize,
    /// The number of microseconds or bytes exceeds 64 bits.
    TooLarge,
}

impl fmt::Display for UnitError {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(match self {
            UnitError::NotADuration => {
                "a duration needs a number and a unit (us, ms, s, m, h, d, w), such as 10s, 1.5s or 1h30m"
            }
            UnitError::NotASize => {
                "a size needs a number and a unit (B, KiB, MiB, GiB, TiB, kB, MB, GB, TB), such as 64MiB"
            }
            UnitError::TooLarge => "the value is too large",
        })
    }
}

impl std::error::Error for UnitError {}

/// Parses a duration, such as `500ms`, `1.5s` or `1h30m`. Its microseconds fit into a `u64`.
///
/// The manual allows a fraction with every unit, and the libraries don't: `jiff` refuses `1.5d`, and `humantime` refuses
/// `0.333h`. So this parser is our own.
///
/// # Errors
/// If a number or a unit is missing or wrong, or the duration is too long.
pub fn duration(text: &str) -> Result<Duration, UnitError> {
    let mut rest = text.trim();
    let mut total_ns: u128 = 0;
    loop {
        let (number, unit_ns, after) = split_term(rest).ok_or(UnitError::NotADuration)?;
        let term_ns = multiply(number, unit_ns).ok_or(UnitError::TooLarge)?;
        total_ns = total_ns.saturating_add(term_ns);
        rest = after.trim_start();
        if rest.is_empty() {
            break;
        }
    }
    if total_ns > u128::from(u64::MAX) * 1_000 {
        return Err(UnitError::TooLarge);
    }
    Ok(Duration::new((total_ns / SECOND_NS) as u64, (total_ns % SECOND_NS) as u32))
}

/// Parses a size, such as `64MiB` or `1.5 GB`, and returns its whole bytes.
///
/// # Errors
/// If the number or the unit is missing or wrong, or the size is too large.
pub fn size(text: &str) -> Result<u64, UnitError> {
    let text = text.trim();
    if !SIZE_UNITS.contains(&text.trim_start_matches(|c: char| !c.is_alphabetic())) {
        return Err(UnitError::NotASize);
    }
    match text.parse() {
        // The library saturates.
        Ok(ByteSize(u64::MAX)) => Err(UnitError::TooLarge),
        Ok(ByteSize(bytes)) => Ok(bytes),
        Err(_) => Err(UnitError::NotASize),
    }
}

/// Splits off a decimal number with its unit. Returns the number, the value of the unit, and the remaining text.
fn split_term(text: &str) -> Option<(&str, u128, &str)> {
    let (number, rest) = split_while(text, |c| c.is_ascii_digit() || c == '.');
    let (unit, rest) = split_while(rest.trim_start(), char::is_alphabetic);
    let (_, value) = DURATION_UNITS.iter().find(|(names, _)| names.contains(&unit))?;
    let points = number.matches('.').count();
    (points <= 1 && number.len() > points).then_some((number, *value, rest))
}

fn split_while(text: &str, belongs: fn(char) -> bool) -> (&str, &str) {
    text.split_at(text.find(|c| !belongs(c)).unwrap_or(text.len()))
}

/// Multiplies a decimal number by a unit, and rounds down. Returns `None` on overflow.
fn multiply(number: &str, unit: u128) -> Option<u128> {
    let (whole, decimals) = number.split_once('.').unwrap_or((number, ""));
    let decimals = &decimals[..decimals.len().min(DECIMALS_MAX)];
    let value = |digits: &str| if digits.is_empty() { Some(0) } else { digits.parse::<u128>().ok() };
    let fraction = value(decimals)? * unit / 10_u128.pow(decimals.len() as u32);
    value(whole)?.checked_mul(unit)?.checked_add(fraction)
}

/// Formats a count with its noun: `1 key`, `2 keys`.
pub fn plural(count: u64, noun: &str) -> String {
    format!("{count} {noun}{}", if count == 1 { "" } else { "s" })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn durations_may_have_fractions_and_several_terms() {
        for (text, us) in [
            ("0s", 0),
            ("7us", 7),
            ("7µs", 7),
            ("100ms", 100_000),
            (" 2 s ", 2_000_000),
            ("1.5s", 1_500_000),
            (".5s", 500_000),
            ("5.s", 5_000_000),
            ("0.001h", 3_600_000),
            ("1.001s", 1_001_000),
            ("1h30m", 5_400_000_000),
            ("1h 02m", 3_720_000_000),
            ("1d", 86_400_000_000),
            ("1.5d", 129_600_000_000),
            ("0.333h", 1_198_800_000),
            ("0.5w1h", 306_000_000_000),
            ("2 weeks", 1_209_600_000_000),
            ("1.00000000000000000000000000000000000000000001w", 604_800_000_000),
            ("18446744073709551615us", u64::MAX),
        ] {
            assert_eq!(duration(text), Ok(Duration::from_micros(us)), "{text}");
        }
    }

    #[test]
    fn sizes_may_have_fractions() {
        for (text, bytes) in [
            ("0B", 0),
            ("64MiB", 64 << 20),
            ("5 MB", 5_000_000),
            ("1.5 KiB", 1536),
            ("1.1KiB", 1126),
            ("2TiB", 2 << 40),
            ("1.5GiB", 3 << 29),
            ("3kB", 3_000),
            ("4.1GB", 4_100_000_000),
            ("3TB", 3_000_000_000_000),
            ("18446744073709551614B", u64::MAX - 1),
        ] {
            assert_eq!(size(text), Ok(bytes), "{text}");
        }
    }

    #[test]
    fn malformed_and_ambiguous_amounts_are_refused() {
        for text in [
            "", "5", "s", "B", ".s", "1.2.3s", "-1s", "+1B", "1e3s", "1,5s", "1h30", "5M", "1y", "5mb",
            "1MiB1B", "5Mb", "5K", "1,000B", "1 000B", "-1B", "1h ago",
        ] {
            assert_eq!(duration(text), Err(UnitError::NotADuration), "{text}");
            assert_eq!(size(text), Err(UnitError::NotASize), "{text}");
        }
    }

    #[test]
    fn overflow_is_refused() {
        let huge = "9".repeat(60);
        for text in
            ["18446744073709551616us", "18446744073709551615us1us", "999999999999d", &format!("{huge}s")]
        {
            assert_eq!(duration(text), Err(UnitError::TooLarge), "{text}");
        }
        for text in ["18446744073709551616B", "99999999999GiB", &format!("{huge}TiB")] {
            assert_eq!(size(text), Err(UnitError::TooLarge), "{text}");
        }
    }
}
