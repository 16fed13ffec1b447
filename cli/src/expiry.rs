//! Prints when a secret expires: `2026-11-24T14:12:00Z, in 24 h`.

use ca::Time;
use types::rounded_duration;

/// Formats an expiry. `expires_at` is Unix time in seconds.
pub(crate) fn display(expires_at: i64) -> String {
    display_at(expires_at, Time::now())
}

fn display_at(expires_at: i64, now: Time) -> String {
    match u64::try_from(expires_at).ok().and_then(Time::new) {
        Some(expiry) => format!("{}, in {}", expiry.rfc3339(), rounded_duration(expiry.since(now))),
        None => "never".to_owned(),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn expiry_is_printed_as_time_and_duration() {
        let now = Time::new(1_795_382_400).unwrap();
        let cases = [
            (45, "2026-11-22T21:20:45Z, in 45 s"),
            (15 * 60 - 1, "2026-11-22T21:34:59Z, in 15 min"),
            (3600, "2026-11-22T22:20:00Z, in 1 h"),
            (5400, "2026-11-22T22:50:00Z, in 1 h 30 min"),
            (86_399, "2026-11-23T21:19:59Z, in 24 h"),
            (-5, "2026-11-22T21:19:55Z, in 0 s"),
        ];
        for (seconds, expected) in cases {
            assert_eq!(display_at(now.to_wire() + seconds, now), expected);
        }
        assert_eq!(display_at(i64::MAX, now), "never");
    }
}
