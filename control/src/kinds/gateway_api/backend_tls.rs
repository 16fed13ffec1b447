//! The `BackendTLSPolicy`: proxies connect to a Service by TLS, and check its certificate.
//!
//! - A policy for one port has precedence over one for the whole Service. Of several, the oldest counts.
//! - Without a valid authority, connections fail. They never fall back to plain text.

use std::{collections::BTreeMap, sync::Arc};

use super::{
    Fault, KubernetesGateway, ObjectRef, Resolver, attachment::SERVICES, authorities::Authorities, check_hostname,
    check_precise_hostname, check_required, gateway_of, items, names, reference::reference, status,
    termination::certificate,
};
use crate::{
    kinds::{ConfigKind, Names, secret::Secret},
    mesh::{Host, Port, Snapshot, Stored},
    model::{
        Id,
        field::{choice, message},
    },
    validate::{Check, MeshIndex, References},
};

message! {
    /// The TLS of the connections to some Services of its namespace.
    BackendTlsPolicy {
        target_refs: Vec<PolicyTarget>,
        validation: BackendValidation,
        options: BTreeMap<String, String>,
    }
}

reference! {
    PolicyTarget to Service {
        /// The name of a port; unset means all.
        section_name: Option<String>,
    }
}

message! {
    BackendValidation {
        ca_certificate_refs: Vec<ObjectRef>,
        #[serde(rename = "wellKnownCACertificates")]
        well_known_ca_certificates: Option<WellKnown>,
        /// The server name. Without `subject_alt_names`, the certificate must have it.
        hostname: String,
        subject_alt_names: Vec<SubjectAltName>,
    }
}

choice! {
    WellKnown { System = "System", }
}

message! {
    SubjectAltName {
        r#type: Option<NameType>,
        hostname: Option<String>,
        uri: Option<String>,
    }
}

choice! {
    NameType { Hostname = "Hostname", Uri = "URI", }
}

/// How proxies connect to a port.
#[derive(Debug, PartialEq, Eq)]
pub(crate) struct BackendTls<'a> {
    pub(crate) policy: &'a Id,
    pub(crate) sni: String,
    /// The certificate needs one of these DNS names and URIs.
    pub(crate) names: Vec<String>,
    /// PEM, which is empty if none is valid. `None`: those that the proxy's host trusts.
    pub(crate) authorities: Option<Vec<u8>>,
}

impl ConfigKind for BackendTlsPolicy {
    const NAMES: Names = names("BackendTLSPolicy", &["v1", "v1alpha3"], "backendtlspolicies", &["btlspolicy"]);

    const HAS_REFERENCES: bool = false;

    fn validate(&self, check: &mut Check) {
        for (field, target) in items(check, "spec.targetRefs", &self.target_refs, 1..=16) {
            check_local(check, &field, &target.name, target.namespace.as_ref());
        }
        self.validation.validate(check, "spec.validation");
        if !self.options.is_empty() {
            check.warn("spec.options", "options belong to other implementations, and have no effect", "");
        }
    }

    fn check_own_references(&self, stored: &Arc<Stored>, mesh: &MeshIndex<'_>, references: &mut References) {
        status::warn(stored, mesh, references);
    }
}

impl BackendValidation {
    fn validate(&self, check: &mut Check, field: &str) {
        check_precise_hostname(check, format_args!("{field}.hostname"), &self.hostname);
        if self.ca_certificate_refs.is_empty() == self.well_known_ca_certificates.is_none() {
            check.issue(field, "exactly one of caCertificateRefs and wellKnownCACertificates is required", "");
        }
        for (field, authority) in
            items(check, format_args!("{field}.caCertificateRefs"), &self.ca_certificate_refs, 0..=8)
        {
            check_local(check, &field, &authority.name, authority.namespace.as_ref());
        }
        for (field, name) in items(check, format_args!("{field}.subjectAltNames"), &self.subject_alt_names, 0..=5) {
            match (name.r#type, &name.hostname, &name.uri) {
                (Some(NameType::Hostname), Some(hostname), None) => check_hostname(check, field, hostname),
                (Some(NameType::Uri), None, Some(uri)) if uri.contains("://") => {}
                _ => check.issue(
                    field,
                    "the name is not valid",
                    "use type Hostname with hostname, or URI with an absolute uri",
                ),
            }
        }
    }
}

fn check_local(check: &mut Check, field: &str, name: &str, namespace: Option<&String>) {
    check_required(check, format_args!("{field}.name"), name);
    if namespace.is_some_and(|namespace| *namespace != check.id().namespace) {
        check.issue(
            format_args!("{field}.namespace"),
            "a policy can only refer to its own namespace",
            "move the policy",
        );
    }
}

/// The TLS that a policy asks for at a port.
pub(crate) fn backend_tls<'a>(snapshot: &'a Snapshot, host: &Host, port: &Port) -> Option<BackendTls<'a>> {
    let (attached, service) = (snapshot.attached_to_host(host), host.stored.id());
    let (id, policy) = oldest(&attached, service, Some(&port.name)).or_else(|| oldest(&attached, service, None))?;
    let BackendValidation { hostname, subject_alt_names, .. } = &policy.validation;
    let authorities =
        policy.validation.well_known_ca_certificates.is_none().then(|| policy.authorities(id, snapshot).pem);
    let names = if subject_alt_names.is_empty() {
        vec![hostname.clone()]
    } else {
        subject_alt_names.iter().flat_map(|name| name.hostname.iter().chain(&name.uri)).cloned().collect()
    };
    Some(BackendTls { policy: id, sni: hostname.clone(), names, authorities })
}

/// The secret whose certificate a proxy of `namespace` with these labels shows to backends.
pub(crate) fn client_certificate<'a>(
    snapshot: &'a Snapshot,
    namespace: &str,
    labels: &BTreeMap<String, String>,
) -> Option<(Id, &'a Secret)> {
    let (stored, gateway) = gateway_of(snapshot, namespace, labels)?;
    gateway.client_certificate(stored.id(), snapshot)?.ok()
}

impl KubernetesGateway {
    /// `None` if it names none.
    pub(super) fn client_certificate<'a>(
        &self,
        id: &Id,
        snapshot: &'a Snapshot,
    ) -> Option<Result<(Id, &'a Secret), Fault>> {
        let reference = self.tls.backend.client_certificate_ref.as_ref()?;
        Some(certificate(snapshot, id, reference, "InvalidClientCertificateRef"))
    }
}

impl BackendTlsPolicy {
    pub(super) fn authorities(&self, id: &Id, snapshot: &Snapshot) -> Authorities {
        Authorities::of(snapshot, id, &self.validation.ca_certificate_refs, "InvalidKind")
    }
}

impl Resolver<'_> {
    /// Checks that the policy `id` is the one that counts for a target.
    pub(super) fn attach_policy(self, id: &Id, target: &PolicyTarget) -> Result<(), Fault> {
        let (service, section) =
            (target.target(&id.namespace).of_kinds(&SERVICES, "Invalid")?, target.section_name.as_deref());
        let ports = self.ports(&service, "TargetNotFound")?;
        if let Some(name) = section.filter(|name| ports.iter().all(|port| port.name != *name)) {
            return Err(Fault::new("TargetNotFound", format!("{service} has no port with the name {name:?}")));
        }
        match oldest(&self.snapshot.attached(&service), &service, section) {
            Some((other, _)) if other != id => {
                Err(Fault::new("Conflicted", format!("{other} has the same target, and precedence")))
            }
            _ => Ok(()),
        }
    }
}

/// The first policy of `attached` for exactly this part of a Service.
fn oldest<'a>(attached: &[&'a Stored], service: &Id, section: Option<&str>) -> Option<(&'a Id, &'a BackendTlsPolicy)> {
    let fits = |own: &PolicyTarget| {
        own.section_name.as_deref() == section && own.target(&service.namespace).id().as_ref() == Some(service)
    };
    let mut policies = attached.iter().filter_map(|stored| Some((stored.id(), stored.spec::<BackendTlsPolicy>()?)));
    policies.find(|(_, policy)| policy.target_refs.iter().any(fits))
}
