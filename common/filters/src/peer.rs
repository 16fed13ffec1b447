//! The source and destination of a request or connection, as metrics, logs and spans label them.

use types::SpiffeId;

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
            principal: identity.map(ToString::to_string).unwrap_or_default(),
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
}

impl Workload {
    /// The name that it shares with the other instances of its workload, and keeps over restarts.
    pub fn workload_name(&self) -> &str {
        types::names::workload_name(&self.name)
    }

    /// Istio's canonical service of a workload. It is that of the workload if it has no label for it.
    pub fn canonical_service(&self) -> &str {
        if self.app.is_empty() { self.workload_name() } else { &self.app }
    }

    /// Istio's canonical revision: the workload's version.
    pub fn canonical_revision(&self) -> &str {
        match (self.version.as_str(), self.name.as_str()) {
            ("", "") => "",
            ("", _) => "latest",
            (version, _) => version,
        }
    }
}
