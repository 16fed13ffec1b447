//! Istio's `PeerAuthentication`.

use std::collections::BTreeMap;

use super::{ConfigKind, Names, check::Check};
use crate::{
    document::field::{choice, message},
    host::ROOT_NAMESPACE,
};

message! {
    /// Whether workloads accept connections without TLS.
    PeerAuthentication {
        /// Unset means all workloads of the namespace, or of the mesh in the root namespace.
        selector: Option<MatchLabels>,
        mtls: Option<MutualTls>,
        /// By the port of the workload.
        port_level_mtls: BTreeMap<u32, MutualTls>,
    }
}

message! {
    /// Selects workloads by their labels. Policies of other kinds have it, too.
    MatchLabels {
        match_labels: BTreeMap<String, String>,
    }
}

message! {
    MutualTls {
        mode: MutualTlsMode,
    }
}

choice! {
    /// `Unset` inherits the mode of the namespace or mesh.
    MutualTlsMode { Unset = "UNSET", Disable = "DISABLE", Permissive = "PERMISSIVE", Strict = "STRICT", }
}

impl ConfigKind for PeerAuthentication {
    const NAMES: Names = Names::security("PeerAuthentication", "peerauthentications", &["pa"]);

    const HAS_REFERENCES: bool = false;

    fn validate(&self, check: &mut Check) {
        if let Some(labels) = self.labels() {
            check.labels("spec.selector.matchLabels", labels);
            if check.id().namespace == ROOT_NAMESPACE {
                let message =
                    format!("a policy in {ROOT_NAMESPACE} holds for the whole mesh and cannot have a selector");
                check.issue("spec.selector", message, "move it to the workload's namespace");
            }
        } else if !self.port_level_mtls.is_empty() {
            check.issue("spec.portLevelMtls", "portLevelMtls needs a selector", "select the workload");
        }
        for port in self.port_level_mtls.keys() {
            check.port(format_args!("spec.portLevelMtls.{port}"), *port);
        }
    }
}

impl PeerAuthentication {
    /// The labels that it selects workloads by. `None` if it holds for a whole namespace or mesh.
    pub fn labels(&self) -> Option<&BTreeMap<String, String>> {
        self.selector.as_ref().map(|selector| &selector.match_labels).filter(|labels| !labels.is_empty())
    }
}
