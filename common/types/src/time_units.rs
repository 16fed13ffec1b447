//! Times and durations as whole numbers of a unit.
//!
//! - No conversion fails: a time before 1970 becomes 0, and a number that is too large becomes `u64::MAX`.

use std::time::{Duration, SystemTime, UNIX_EPOCH};

/// The whole seconds from the Unix epoch to `time`.
pub fn unix_seconds(time: SystemTime) -> u64 {
    time.duration_since(UNIX_EPOCH).unwrap_or_default().as_secs()
}

/// The whole microseconds from the Unix epoch to `time`.
pub fn unix_micros(time: SystemTime) -> u64 {
    micros(time.duration_since(UNIX_EPOCH).unwrap_or_default())
}

/// The nanoseconds from the Unix epoch to `time`.
pub fn unix_nanos(time: SystemTime) -> u64 {
    u64::try_from(time.duration_since(UNIX_EPOCH).unwrap_or_default().as_nanos()).unwrap_or(u64::MAX)
}

/// The whole milliseconds of `duration`.
pub fn millis(duration: Duration) -> u64 {
    u64::try_from(duration.as_millis()).unwrap_or(u64::MAX)
}

/// The whole microseconds of `duration`.
pub fn micros(duration: Duration) -> u64 {
    u64::try_from(duration.as_micros()).unwrap_or(u64::MAX)
}
