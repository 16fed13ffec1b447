//! Human-readable dates.

use std::time::SystemTime;

use chrono::{DateTime, SecondsFormat, Utc};

use crate::unix_seconds;

/// Formats a time in UTC and whole seconds, such as `2026-11-24T14:12:00Z`. Times before 1970 become 1970.
pub fn rfc3339(time: SystemTime) -> String {
    let date = i64::try_from(unix_seconds(time)).ok().and_then(|seconds| DateTime::from_timestamp(seconds, 0));
    date.unwrap_or(DateTime::<Utc>::MAX_UTC).to_rfc3339_opts(SecondsFormat::Secs, true)
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use super::*;

    #[test]
    fn a_time_is_written_in_utc() {
        let time = SystemTime::UNIX_EPOCH + Duration::from_mins(29_923_040) + Duration::from_millis(900);
        assert_eq!(rfc3339(time), "2026-11-22T21:20:00Z");
    }
}
