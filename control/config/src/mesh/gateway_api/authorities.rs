//! References to certificate authorities, in a `ConfigMap` or a `Secret`.

use resources::{
    Id, Kind,
    kinds::{
        config_map::{AUTHORITIES, ConfigMap},
        gateway_api::{Fault, ObjectRef},
        secret::Secret,
    },
};

use super::{existing, permit};
use crate::mesh::Snapshot;

const INVALID_AUTHORITY: &str = "InvalidCACertificateRef";

/// What some references to authorities lead to.
#[derive(Default)]
pub(super) struct Authorities {
    /// The certificates of the valid references, PEM.
    pub(super) pem: Vec<u8>,
    /// The fault of the first invalid one.
    pub(super) fault: Option<Fault>,
}

impl Authorities {
    /// The fault of having only invalid references.
    pub(super) fn none_valid(&self) -> Option<Fault> {
        let fault = self.fault.as_ref().filter(|_| self.pem.is_empty())?;
        Some(Fault::new("NoValidCACertificate", &fault.message))
    }

    /// Collects the authorities that `user` refers to. `invalid_kind` is the reason for a reference of another kind.
    pub(super) fn of(snapshot: &Snapshot, user: &Id, references: &[ObjectRef], invalid_kind: &'static str) -> Self {
        let mut all = Self::default();
        for reference in references {
            match authority(snapshot, user, reference, invalid_kind) {
                Ok(pem) => all.pem.extend(pem.into_iter().chain([b'\n'])),
                Err(fault) => all.fault = all.fault.or(Some(fault)),
            }
        }
        all
    }
}

fn authority(
    snapshot: &Snapshot,
    user: &Id,
    reference: &ObjectRef,
    invalid_kind: &'static str,
) -> Result<Vec<u8>, Fault> {
    let id = reference.target(&user.namespace).of_kinds(&[Kind::ConfigMap, Kind::Secret], invalid_kind)?;
    permit(snapshot, user, &id)?;
    let stored = existing(snapshot, &id, INVALID_AUTHORITY)?;
    let pem = stored.spec().and_then(ConfigMap::authorities).or_else(|| stored.spec().and_then(Secret::authorities));
    let pem = pem.filter(|pem| tls::web::authorities(pem).is_ok());
    pem.ok_or_else(|| Fault::new(INVALID_AUTHORITY, format!("{id} has no {AUTHORITIES} with certificates in PEM")))
}
