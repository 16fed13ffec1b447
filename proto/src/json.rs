//! The JSON form of some fields of the messages that commands print. `tests/generated/` lists those fields.

use prost_types::Timestamp;
use serde::{Serialize, Serializer};
use serde_json::Value;

/// Writes seconds of Unix time as RFC 3339. 0 means that the time is not set, and becomes `null`.
pub(crate) fn unix_time<S: Serializer>(seconds: &(impl TryInto<i64> + Copy), out: S) -> Result<S::Ok, S::Error> {
    let seconds = (*seconds).try_into().ok().filter(|seconds| *seconds > 0);
    seconds.map(|seconds| Timestamp { seconds, nanos: 0 }.to_string()).serialize(out)
}

/// Writes texts that hold JSON as the values that they stand for.
pub(crate) fn documents<S: Serializer>(texts: &[String], out: S) -> Result<S::Ok, S::Error> {
    out.collect_seq(texts.iter().map(|text| serde_json::from_str::<Value>(text).unwrap_or_default()))
}
