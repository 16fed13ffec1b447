//! Labels that `Telemetry` resources add to metrics.

use std::sync::Arc;

use filters::StreamInfo;
use xds::MetricOverrides;

use super::Telemetry;

/// A listener's metric overrides, with the values that a request has for its labels.
#[derive(Debug, Default, PartialEq, Eq, Hash)]
pub(crate) struct Tags {
    pub(crate) overrides: Arc<MetricOverrides>,
    pub(crate) values: Vec<String>,
}

/// The interned ID of the labels that a `Telemetry` resource adds. By default, metrics are unchanged.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Hash)]
pub struct TagsId(pub(crate) u32);

impl Telemetry {
    /// The labels that a listener adds to metrics. `stream_info`: the request, if they depend on it.
    pub fn tags(&self, overrides: &Arc<MetricOverrides>, stream_info: Option<&StreamInfo>) -> TagsId {
        let values =
            stream_info.map_or_else(|| overrides.unknown_values(), |stream_info| overrides.values(stream_info));
        let mut tags = self.tags.lock();
        let id = tags.intern(Tags { overrides: overrides.clone(), values });
        // Beyond the cardinality limit, new values are not distinguished.
        let unknown = || Tags { overrides: overrides.clone(), values: overrides.unknown_values() };
        let id = id.unwrap_or_else(|| tags.intern_unbounded(unknown()));
        // An expiry that is under way may have read the shards already, and would miss the request's series.
        tags.keep(id);
        TagsId(id)
    }

    pub(crate) fn tags_with(&self, id: TagsId) -> Option<Arc<Tags>> {
        (id != TagsId::default()).then(|| self.tags.lock().get(id.0))
    }
}
