//! Request mirror policies.

use std::{mem, sync::Arc};

use filters::{
    Fraction,
    protobuf::{XdsError, reject_unread_fields},
};
use proto::envoy::config::route::v3::route_action::RequestMirrorPolicy;

/// A cluster that receives a mirrored fraction of a route's requests.
#[derive(Debug)]
pub struct Mirror {
    /// The name of the xDS cluster.
    pub cluster: Arc<str>,
    /// The requests that are mirrored.
    pub fraction: Fraction,
    /// Whether `-shadow` is appended to the host of a mirrored request.
    pub appends_shadow_suffix: bool,
}

impl Mirror {
    pub(super) fn compile(mut wire: RequestMirrorPolicy) -> Result<Self, XdsError> {
        let mirror = Self {
            cluster: mem::take(&mut wire.cluster).into(),
            fraction: Fraction::or_all(wire.runtime_fraction.take())?,
            appends_shadow_suffix: !mem::take(&mut wire.disable_shadow_host_suffix_append),
        };
        // The proxy records no spans for mirrored requests.
        wire.trace_sampled.take_if(|sampled| !sampled.value);
        reject_unread_fields(&wire)?;
        Ok(mirror)
    }
}
