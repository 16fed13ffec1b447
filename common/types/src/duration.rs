//! Durations as in Go and in etcd's flags: `5s`, `1m30s`, `250ms`.

use std::time::Duration;

/// The longest `Duration` of protobuf, 10,000 years, in nanoseconds.
const NANOS_MAX: u128 = 315_576_000_000 * 1_000_000_000;
/// Maximum number of digits before and after a decimal point. With so few, no product overflows.
const DIGITS_MAX: usize = 18;

/// Why a string is not a duration.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum DurationError {
    /// The text is not a sequence of numbers with units.
    #[error("{0:?} is not a duration such as 5s, 1m30s or 250ms")]
    Malformed(String),
    /// The duration does not fit into protobuf's `Duration`.
    #[error("{0:?} is longer than 10000 years")]
    TooLong(String),
}

/// Parses numbers with units, or 0. Fractions of a nanosecond are dropped. Source: Go `time.ParseDuration`, without
/// signs.
///
/// # Errors
/// See [`DurationError`].
pub fn parse_duration(text: &str) -> Result<Duration, DurationError> {
    if text == "0" {
        return Ok(Duration::ZERO);
    }
    let malformed = || DurationError::Malformed(text.to_owned());
    let is_numeric = |character: char| character.is_ascii_digit() || character == '.';
    let mut rest = text;
    let mut nanos: u128 = 0;
    loop {
        let (number, after) = rest.split_at(rest.find(|character| !is_numeric(character)).ok_or_else(malformed)?);
        let (unit, after) = after.split_at(after.find(is_numeric).unwrap_or(after.len()));
        nanos += nanoseconds(number, unit).ok_or_else(malformed)?;
        if nanos > NANOS_MAX {
            return Err(DurationError::TooLong(text.to_owned()));
        }
        if after.is_empty() {
            return Ok(Duration::from_nanos_u128(nanos));
        }
        rest = after;
    }
}

/// Converts `number` `unit`s to nanoseconds, rounded down.
fn nanoseconds(number: &str, unit: &str) -> Option<u128> {
    let unit: u128 = match unit {
        "h" => 3_600_000_000_000,
        "m" => 60_000_000_000,
        "s" => 1_000_000_000,
        "ms" => 1_000_000,
        "us" | "µs" | "μs" => 1_000,
        "ns" => 1,
        _ => return None,
    };
    let (whole, fraction) = number.split_once('.').unwrap_or((number, ""));
    if whole.len() > DIGITS_MAX || fraction.len() > DIGITS_MAX || (whole.is_empty() && fraction.is_empty()) {
        return None;
    }
    let digits = |text: &str| if text.is_empty() { Some(0) } else { text.parse::<u128>().ok() };
    let scale = 10_u128.pow(u32::try_from(fraction.len()).ok()?);
    Some(digits(whole)? * unit + digits(fraction)? * unit / scale)
}

/// Formats a measured duration: `0.8 ms`, `250 ms`, `45 s`, `1 h 30 min`, and whole hours after a day.
pub fn rounded_duration(duration: Duration) -> String {
    let milliseconds = duration.as_secs_f64() * 1000.0;
    let seconds = duration.as_secs();
    let minutes = seconds.saturating_add(30) / 60;
    match (minutes / 60, minutes % 60) {
        _ if seconds < 10 && duration.subsec_nanos() > 0 => {
            format!("{milliseconds:.*} ms", usize::from(milliseconds < 10.0))
        }
        (0, 0 | 1) => format!("{seconds} s"),
        (0, minutes) => format!("{minutes} min"),
        (hours @ ..24, minutes @ 1..) => format!("{hours} h {minutes} min"),
        (hours, _) => format!("{hours} h"),
    }
}

/// Formats a duration in its largest whole unit, such as `90s` or `2h`, as [`parse_duration`] parses it.
pub fn format_duration(duration: Duration) -> String {
    let milliseconds = duration.as_millis();
    let units = [("h", 3_600_000), ("m", 60_000), ("s", 1_000)];
    match units.iter().find(|(_, unit)| milliseconds >= *unit && milliseconds.is_multiple_of(*unit)) {
        Some((name, unit)) => format!("{}{name}", milliseconds / unit),
        None => format!("{milliseconds}ms"),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn durations_are_parsed_as_in_go() {
        let cases = [
            ("5s", Some(5_000)),
            ("0", Some(0)),
            ("1m30s", Some(90_000)),
            ("250ms", Some(250)),
            ("1.5h", Some(5_400_000)),
            ("0s", Some(0)),
            ("5", None),
            ("", None),
            ("s", None),
            ("-1s", None),
            ("5 s", None),
            ("1d", None),
            ("1.2.3s", None),
            ("0.57s", Some(570)),
        ];
        for (text, milliseconds) in cases {
            assert_eq!(parse_duration(text).ok(), milliseconds.map(Duration::from_millis), "{text:?}");
        }
    }

    #[test]
    fn the_error_says_why() {
        assert_eq!(parse_duration("5"), Err(DurationError::Malformed("5".to_owned())));
        assert_eq!(parse_duration("99999999h"), Err(DurationError::TooLong("99999999h".to_owned())));
    }

    #[test]
    fn measured_times_are_rounded() {
        let cases = [
            ("0", "0 s"),
            ("820us", "0.8 ms"),
            ("2.5s", "2500 ms"),
            ("45.2s", "45 s"),
            ("899s", "15 min"),
            ("90m", "1 h 30 min"),
            ("25h10m", "25 h"),
        ];
        for (exact, rounded) in cases {
            assert_eq!(rounded_duration(parse_duration(exact).unwrap()), rounded);
        }
    }

    #[test]
    fn a_formatted_duration_can_be_parsed() {
        for (milliseconds, text) in [(0, "0ms"), (250, "250ms"), (5_000, "5s"), (90_000, "90s"), (7_200_000, "2h")] {
            let duration = Duration::from_millis(milliseconds);
            assert_eq!(format_duration(duration), text);
            assert_eq!(parse_duration(text), Ok(duration));
        }
    }
}
