//! The query parameters that several handlers share.

use axum::extract::{Query, rejection::QueryRejection};
use observe::{TRAFFIC_RETENTION, diagnosis::TimeRange};
use serde::Deserialize;

/// The parsed query string. A handler turns its rejection into an error response in JSON.
pub(crate) type Parameters<T> = Result<Query<T>, QueryRejection>;

/// A time range, by its end in Unix time and its length. The default end is now.
#[derive(Debug, Default, Deserialize)]
#[serde(default)]
pub(crate) struct TimeParameters {
    pub(crate) until: u64,
    pub(crate) seconds: Option<u32>,
}

impl TimeParameters {
    /// `default`: the seconds of a query without a length.
    pub(crate) fn range(&self, default: u32) -> TimeRange {
        let seconds_max = u32::try_from(TRAFFIC_RETENTION.as_secs()).unwrap_or(u32::MAX);
        (self.until, self.seconds.unwrap_or(default).clamp(5, seconds_max))
    }
}
