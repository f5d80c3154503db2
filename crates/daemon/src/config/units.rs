//! Parses and formats durations and sizes with units, such as `"100ms"` and `"64MiB"`.

use textfile::units;

/// Units in which durations are shown, largest first, in µs.
const TIMES: [(&str, u64); 5] =
    [("h", 3_600_000_000), ("m", 60_000_000), ("s", 1_000_000), ("ms", 1000), ("us", 1)];
/// Units in which sizes are shown, largest first, in bytes.
const SIZES: [(&str, u64); 4] = [("GiB", 1 << 30), ("MiB", 1 << 20), ("KiB", 1 << 10), ("B", 1)];

/// Parses a duration. Returns µs, rounded up.
///
/// # Errors
/// Says what is wrong with the text.
pub fn parse_time(text: &str) -> Result<u64, String> {
    let time = units::duration(text).map_err(|error| format!("{text:?}: {error}"))?;
    Ok(u64::try_from(time.as_nanos().div_ceil(1000)).unwrap_or(u64::MAX))
}

/// Parses a size. Returns bytes.
///
/// # Errors
/// Says what is wrong with the text.
pub fn parse_size(text: &str) -> Result<u64, String> {
    units::size(text).map_err(|error| format!("{text:?}: {error}"))
}

/// Formats a duration in the largest unit that is exact.
pub fn show_time(micros: u64) -> String {
    show(micros, &TIMES)
}

/// Formats a size in the largest unit that is exact.
pub fn show_size(bytes: u64) -> String {
    show(bytes, &SIZES)
}

fn show(value: u64, units: &[(&str, u64)]) -> String {
    let exact = units.iter().find(|(_, factor)| value >= *factor && value.is_multiple_of(*factor));
    match (exact, units.last()) {
        (Some((name, factor)), _) => format!("{}{name}", value / factor),
        (None, Some((name, _))) => format!("{value}{name}"),
        (None, None) => value.to_string(),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn units_are_read() {
        assert_eq!(parse_time("100ms"), Ok(100_000));
        assert_eq!(parse_time("2 s"), Ok(2_000_000));
        assert_eq!(parse_time("1m1.5s"), Ok(61_500_000));
        assert_eq!(parse_time("0.1us"), Ok(1));
        assert_eq!(parse_size("64MiB"), Ok(64 << 20));
        assert_eq!(parse_size("5MB"), Ok(5_000_000));
        assert_eq!(parse_size("0B"), Ok(0));
    }

    #[test]
    fn malformed_times_and_sizes_are_rejected() {
        for text in ["", "5", "ms", "5 parsecs", "-1s", "5mib"] {
            assert!(parse_time(text).is_err(), "{text:?}");
            assert!(parse_size(text).is_err(), "{text:?}");
        }
        assert!(parse_size("99999999999GiB").unwrap_err().contains("too large"));
    }

    #[test]
    fn times_and_sizes_round_trip() {
        for value in [0, 1, 999, 1000, 50_000, 1 << 20, 3 << 30, 3_600_000_000] {
            assert_eq!(parse_time(&show_time(value)), Ok(value));
            assert_eq!(parse_size(&show_size(value)), Ok(value));
        }
    }
}
