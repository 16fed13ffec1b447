//! Parses durations as in etcd's flags: `5s`, `1m30s`, `250ms`, or whole milliseconds.

use std::time::Duration;

pub(crate) use types::parse_duration as parse;

/// Parses the lifetime of a secret. It is sent in whole seconds, and 0 would mean the server's default.
pub(crate) fn parse_ttl(text: &str) -> Result<Duration, String> {
    let ttl = parse(text).map_err(|error| error.to_string())?;
    if ttl < Duration::from_secs(1) { Err("it must be at least 1s".to_owned()) } else { Ok(ttl) }
}

/// Parses whole milliseconds, as in etcd's `--heartbeat-interval`.
pub(crate) fn parse_milliseconds(text: &str) -> Result<Duration, String> {
    let number: u64 = text.parse().map_err(|_| format!("{text:?} is not a whole number of milliseconds"))?;
    if number == 0 { Err("it must be at least 1".to_owned()) } else { Ok(Duration::from_millis(number)) }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn bounds_are_checked() {
        assert_eq!((parse_ttl("1s"), parse_ttl("999ms").is_ok()), (Ok(Duration::from_secs(1)), false));
        assert_eq!(parse_milliseconds("100"), Ok(Duration::from_millis(100)));
        assert!(parse_milliseconds("0").is_err() && parse_milliseconds("1s").is_err());
    }
}
