//! The source and destination of a request or connection, as metrics, logs and spans label them.

use std::sync::Arc;

use types::{SpiffeId, pod::WorkloadNames};

/// A client or an endpoint.
#[derive(Clone, Debug, Default, PartialEq, Eq, Hash)]
pub struct PeerLabels {
    /// What is known of its workload.
    pub workload: Workload,
    /// The service, for an endpoint.
    pub service: Service,
    /// The verified SPIFFE ID, or empty.
    pub principal: String,
    /// Whether it authenticated by mutual TLS.
    pub mutual_tls: bool,
}

impl PeerLabels {
    /// A client, which is known by its certificate only.
    pub fn client(identity: Option<&SpiffeId>) -> Self {
        let namespace = identity.and_then(SpiffeId::service_account).map(|(namespace, _)| namespace.to_string());
        Self {
            workload: Workload { namespace: namespace.unwrap_or_default(), ..Workload::default() },
            service: Service::default(),
            principal: identity.map_or_default(ToString::to_string),
            mutual_tls: identity.is_some(),
        }
    }

    /// The name of its cluster: the trust domain of its certificate. Empty without one.
    pub fn cluster(&self) -> &str {
        self.principal.split('/').nth(2).unwrap_or_default()
    }
}

/// The service of a cluster, as telemetry labels it.
#[derive(Clone, Debug, Default, PartialEq, Eq, Hash)]
pub struct Service {
    /// The FQDN.
    pub host: String,
    /// The name of the Service.
    pub name: String,
    /// The namespace of the Service.
    pub namespace: String,
}

/// The workload of an endpoint, as telemetry labels it. Empty fields are unknown.
#[derive(Clone, Debug, Default, PartialEq, Eq, Hash)]
pub struct Workload {
    /// The name of the instance.
    pub name: String,
    /// Its namespace.
    pub namespace: String,
    /// Its label `app`.
    pub app: String,
    /// Its label `version`.
    pub version: String,
    /// The names that the control plane has recorded for a pod, or that a client's proxy has sent. Without them, the
    /// names follow from the other fields.
    pub names: Option<Arc<WorkloadNames>>,
}

impl Workload {
    /// The name that it shares with the other instances of its workload, and keeps over restarts.
    pub fn workload_name(&self) -> &str {
        self.names.as_ref().map_or_else(|| types::names::workload_name(&self.name), |names| names.workload.as_str())
    }

    /// Istio's canonical service of a workload. It is that of the workload if it has no label for it.
    pub fn canonical_service(&self) -> &str {
        match &self.names {
            Some(names) if !names.service.is_empty() => &names.service,
            _ if self.app.is_empty() => self.workload_name(),
            _ => &self.app,
        }
    }

    /// Istio's canonical revision: the workload's version.
    pub fn canonical_revision(&self) -> &str {
        let recorded = self.names.as_ref().map(|names| &names.revision).filter(|revision| !revision.is_empty());
        match (recorded.unwrap_or(&self.version).as_str(), self.name.as_str()) {
            ("", "") => "",
            ("", _) => "latest",
            (version, _) => version,
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn recorded_names_win_over_the_guess_and_the_labels() {
        for (app, recorded, expected) in [
            ("", "", ["api", "api", "latest"]),
            ("web", "", ["api", "web", "latest"]),
            ("", "api-xk2bq;;", ["api-xk2bq", "api-xk2bq", "latest"]),
            ("web", "db;postgres;17", ["db", "postgres", "17"]),
        ] {
            let names = WorkloadNames::parse(recorded).map(Arc::new);
            let workload = Workload { name: "api-xk2bq".into(), app: app.into(), names, ..Workload::default() };
            let found = [workload.workload_name(), workload.canonical_service(), workload.canonical_revision()];
            assert_eq!(found, expected, "{app:?} {recorded:?}");
        }
    }
}
