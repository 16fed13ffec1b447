//! The `BackendTLSPolicy`: proxies connect to a Service by TLS, and verify its certificate.
//!
//! - A policy for one port has precedence over one for the whole Service. Of several, the oldest wins.
//! - Without a valid CA certificate, connections fail. They never fall back to plaintext.

use std::collections::BTreeMap;

use super::{ObjectRef, check_hostname, check_precise_hostname, check_required, items, names, reference::reference};
use crate::{
    document::field::{enumeration, message},
    kinds::{ConfigKind, KindNames, check::ResourceCheck},
};

message! {
    /// Makes proxies originate TLS to a Service and verify its certificate.
    ///
    /// A policy for one port takes precedence over one for the whole Service, and `tls` in a `DestinationRule` over
    /// both. Without a valid CA certificate, connections fail rather than fall back to plaintext.
    BackendTlsPolicy {
        /// Required. Up to 16 Services in the policy's namespace.
        target_refs: Vec<PolicyTarget>,
        /// Required. How the backend's certificate is verified.
        validation: BackendValidation,
        /// Implementation-specific options. None has an effect here.
        options: BTreeMap<String, String>,
    }
}

reference! {
    /// The Service that a policy applies to.
    PolicyTarget to Service, "the core group", "Service" {
        /// The name of one port. Default: all ports.
        section_name: Option<String>,
    }
}

message! {
    /// How a backend's certificate is verified. Set either `caCertificateRefs` or `wellKnownCACertificates`.
    BackendValidation {
        /// Up to 8 `ConfigMap` or `Secret` resources in the policy's namespace, with CA certificates in `ca.crt`.
        ca_certificate_refs: Vec<ObjectRef>,
        /// Uses a built-in set of CA certificates.
        #[serde(rename = "wellKnownCACertificates")]
        well_known_ca_certificates: Option<WellKnown>,
        /// Required. The server name (SNI). Without `subjectAltNames`, the certificate must be valid for it.
        hostname: String,
        /// Up to 5 names, of which the certificate must have one. Default: `hostname`.
        subject_alt_names: Vec<SubjectAltName>,
    }
}

enumeration! {
    /// A built-in set of CA certificates.
    WellKnown {
        /// The trust store of the proxy's host.
        System = "System",
    }
}

message! {
    /// A subject alternative name (SAN).
    SubjectAltName {
        /// Required. Which of the other fields is set.
        r#type: Option<NameType>,
        /// A DNS name, which may start with `*.`.
        hostname: Option<String>,
        /// An absolute URI, such as a SPIFFE ID.
        uri: Option<String>,
    }
}

enumeration! {
    /// The type of a subject alternative name.
    NameType {
        /// A DNS name.
        Hostname = "Hostname",
        /// A URI.
        Uri = "URI",
    }
}

impl ConfigKind for BackendTlsPolicy {
    const NAMES: KindNames = names("BackendTLSPolicy", &["v1", "v1alpha3"], "backendtlspolicies", &["btlspolicy"]);

    const HAS_REFERENCES: bool = false;

    fn validate(&self, check: &mut ResourceCheck) {
        for (field, target) in items(check, "spec.targetRefs", &self.target_refs, 1..=16) {
            check_local(check, &field, &target.name, target.namespace.as_ref());
        }
        self.validation.validate(check, "spec.validation");
        if !self.options.is_empty() {
            check.warn("spec.options", "options belong to other implementations, and have no effect", "");
        }
    }
}

impl BackendValidation {
    fn validate(&self, check: &mut ResourceCheck, field: &str) {
        check_precise_hostname(check, format_args!("{field}.hostname"), &self.hostname);
        if self.ca_certificate_refs.is_empty() == self.well_known_ca_certificates.is_none() {
            check.error(field, "exactly one of caCertificateRefs and wellKnownCACertificates is required", "");
        }
        for (field, ca_certificate) in
            items(check, format_args!("{field}.caCertificateRefs"), &self.ca_certificate_refs, 0..=8)
        {
            check_local(check, &field, &ca_certificate.name, ca_certificate.namespace.as_ref());
        }
        for (field, name) in items(check, format_args!("{field}.subjectAltNames"), &self.subject_alt_names, 0..=5) {
            match (name.r#type, &name.hostname, &name.uri) {
                (Some(NameType::Hostname), Some(hostname), None) => check_hostname(check, field, hostname),
                (Some(NameType::Uri), None, Some(uri)) if uri.contains("://") => {}
                _ => check.error(
                    field,
                    "the name is not valid",
                    "use type Hostname with hostname, or URI with an absolute uri",
                ),
            }
        }
    }
}

fn check_local(check: &mut ResourceCheck, field: &str, name: &str, namespace: Option<&String>) {
    check_required(check, format_args!("{field}.name"), name);
    if namespace.is_some_and(|namespace| *namespace != check.id().namespace) {
        check.error(
            format_args!("{field}.namespace"),
            "a policy can only refer to its own namespace",
            "move the policy",
        );
    }
}
