//! Certificate requests that a proxy makes for Workload API clients on its host.
//!
//! - Istio's field `ImpersonatedIdentity` names the identity of the workload. Our field `Selectors` holds the result of
//!   the proxy's workload attestation.

use prost_types::{Struct, Value, value::Kind};
use tonic::Status;
use tracing::debug;
use types::SpiffeId;

use crate::{ca_log::AttestedWorkload, registration_policy::RegistrationPolicy};

const IDENTITY: &str = "ImpersonatedIdentity";
const SELECTORS: &str = "Selectors";
const REPLACES: &str = "ReplacesSerial";
/// Maximum number of selectors of a workload, and the longest one. A path of `PATH_MAX` bytes fits.
const SELECTORS_MAX: usize = 16;
const SELECTOR_BYTES_MAX: usize = 4200;

/// A request for the identity of a workload.
pub(super) struct WorkloadRequest {
    pub(super) identity: SpiffeId,
    selectors: Vec<String>,
}

/// The workload in the metadata of a request for a certificate. `None` if the caller requests its own identity.
pub(super) fn requested(metadata: &Struct) -> Option<Result<WorkloadRequest, Status>> {
    let identity = text(metadata.fields.get(IDENTITY)?);
    let selectors = match metadata.fields.get(SELECTORS).and_then(|value| value.kind.as_ref()) {
        Some(Kind::ListValue(list)) => list.values.iter().map(|value| text(value).to_owned()).collect(),
        _ => Vec::new(),
    };
    Some(WorkloadRequest::new(identity, selectors))
}

fn text(value: &Value) -> &str {
    if let Some(Kind::StringValue(text)) = &value.kind { text } else { "" }
}

impl WorkloadRequest {
    pub(super) fn new(identity: &str, selectors: Vec<String>) -> Result<Self, Status> {
        let identity = SpiffeId::parse(identity).map_err(super::invalid)?;
        if selectors.len() > SELECTORS_MAX || selectors.iter().any(|one| one.len() > SELECTOR_BYTES_MAX) {
            return Err(Status::invalid_argument("the workload has too many selectors, or too long ones"));
        }
        Ok(Self { identity, selectors })
    }

    /// The attestation for the CA log, if a registration entry allows this.
    pub(super) fn check(
        self,
        policy: &RegistrationPolicy,
        proxy: SpiffeId,
        serial: Option<[u8; 16]>,
    ) -> Result<(SpiffeId, AttestedWorkload), Status> {
        let Self { identity, selectors } = self;
        let serial =
            serial.ok_or_else(|| Status::unauthenticated("the proxy's certificate was issued by another CA"))?;
        let entry = find_entry(policy, &proxy, &identity, &selectors)?;
        Ok((identity, AttestedWorkload { proxy, serial, entry, selectors }))
    }
}

/// The registration entry or the grant by which `proxy` may give `identity` to a workload.
pub(super) fn find_entry(
    policy: &RegistrationPolicy,
    proxy: &SpiffeId,
    identity: &SpiffeId,
    selectors: &[String],
) -> Result<String, Status> {
    // A member that has not read the configuration returns a retryable error, because a proxy exits after a denial.
    if !policy.is_ready() {
        return Err(Status::unavailable("this member has not read the mesh's configuration yet"));
    }
    policy.find_entry(proxy, identity, selectors).ok_or_else(|| {
        debug!(%proxy, spiffe_id = %identity, "denied: no RegistrationEntry or HostGrant allows this identity");
        Status::permission_denied(match proxy.host() {
            Some(host) => format!("no HostGrant lets the host {host} run {identity}: see 'meshstore host list'"),
            None => format!("no RegistrationEntry lets the proxy {proxy} give {identity} to this workload"),
        })
    })
}

/// The serial number of the expired certificate that the requested one replaces.
pub(super) fn replaced(metadata: &Struct) -> Option<[u8; 16]> {
    let serial = u128::from_str_radix(text(metadata.fields.get(REPLACES)?), 16).ok()?;
    Some(serial.to_be_bytes())
}
