//! The `BackendTLSPolicy`: proxies connect to a Service by TLS, and check its certificate.
//!
//! - A policy for one port has precedence over one for the whole Service. Of several, the oldest counts.
//! - Without a valid authority, connections fail. They never fall back to plain text.

use std::collections::BTreeMap;

use super::{ObjectRef, check_hostname, check_precise_hostname, check_required, items, names, reference::reference};
use crate::{
    document::field::{choice, message},
    kinds::{ConfigKind, Names, check::Check},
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
