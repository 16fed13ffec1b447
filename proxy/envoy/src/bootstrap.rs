//! Envoy's bootstrap file, and the SDS files that name its certificate and roots.
//!
//! - Envoy watches the state directory, so it reloads a renewed certificate immediately.
//! - The address of the control plane is in an EDS file, which names the member that this process is connected to.

use std::{net::SocketAddr, path::Path};

use agent::{CRL_FILE, IDENTITY_FILE, ROOTS_FILE};
use proto::envoy::config::core::v3::Node;
use serde_json::{Value, json};
use types::{SpiffeId, names::ROOTS_SECRET};

use super::local_clients::SOCKET_FILE;

/// The endpoints of the cluster `mesh`.
pub(super) const EDS_FILE: &str = "mesh.json";

/// The cluster whose endpoint is this process.
const AGENT_CLUSTER: &str = "agent";

/// The secret with the certificate, as the mesh's configuration names it.
const CERTIFICATE: &str = "default";

/// The read-only paths of the admin port. By the others, any process or web page on this host could stop Envoy.
const ADMIN_PATHS: [&str; 9] =
    ["/certs", "/clusters", "/config_dump", "/init_dump", "/listeners", "/memory", "/ready", "/server_info", "/stats"];

/// What Envoy has to know at its start.
pub(super) struct Bootstrap<'a> {
    pub(super) node: &'a Node,
    /// The metadata of the node.
    pub(super) metadata: Value,
    pub(super) admin: Option<SocketAddr>,
    /// The SPIFFE ID of the control plane.
    pub(super) server_id: &'a SpiffeId,
    /// The state directory, as an absolute path.
    pub(super) dir: &'a Path,
}

impl Bootstrap<'_> {
    /// Name and content of each file. The first is the bootstrap file.
    pub(super) fn files(&self) -> [(String, Value); 3] {
        let file = |name: &str| json!({ "filename": self.dir.join(name) });
        let watched = json!({ "path": self.dir });
        let secret = |name: &str, kind: &str, content: Value| {
            let secret = json!({
                "@type": "type.googleapis.com/envoy.extensions.transport_sockets.tls.v3.Secret",
                "name": name,
                kind: content,
            });
            (format!("{name}.json"), json!({ "resources": [secret] }))
        };
        let identity = file(IDENTITY_FILE);
        let roots = file(ROOTS_FILE);
        let certificate =
            json!({ "certificate_chain": identity, "private_key": identity, "watched_directory": watched });
        let validation_context = json!({
            "trusted_ca": roots,
            "crl": file(CRL_FILE),
            // Without this setting, Envoy also needs a CRL for each root.
            "only_verify_leaf_cert_crl": true,
            "watched_directory": watched,
        });
        [
            ("envoy.json".to_owned(), self.bootstrap()),
            secret(CERTIFICATE, "tls_certificate", certificate),
            secret(ROOTS_SECRET, "validation_context", validation_context),
        ]
    }

    fn bootstrap(&self) -> Value {
        let from_ads = json!({ "resource_api_version": "V3", "ads": {} });
        let mut bootstrap = json!({
            "node": self.node(),
            "dynamic_resources": {
                "ads_config": {
                    "api_type": "DELTA_GRPC",
                    "transport_api_version": "V3",
                    "set_node_on_first_message_only": true,
                    "grpc_services": [{ "envoy_grpc": { "cluster_name": "mesh" } }],
                },
                "lds_config": from_ads,
                "cds_config": from_ads,
            },
            "static_resources": { "clusters": [self.control_plane_cluster(), Self::agent_cluster()] },
        });
        if let Some(admin) = self.admin {
            let allowed: Vec<_> = ADMIN_PATHS.iter().map(|path| json!({ "prefix": path })).collect();
            bootstrap["admin"] = json!({ "address": socket(admin), "allow_paths": allowed });
        }
        bootstrap
    }

    fn node(&self) -> Value {
        let mut metadata = self.metadata.clone();
        // Envoy runs in the directory of its secrets. With the same path, all Envoys can share their compiled clusters.
        metadata["MESHSTORE_SECRETS_DIR"] = json!(".");
        metadata["MESHSTORE_AGENT_CLUSTER"] = json!(AGENT_CLUSTER);
        json!({ "id": self.node.id, "cluster": self.node.cluster, "metadata": metadata })
    }

    /// The control plane, by mutual TLS. Envoy checks its SPIFFE ID, and reconnects if it is unresponsive.
    fn control_plane_cluster(&self) -> Value {
        let sans = [json!({ "san_type": "URI", "matcher": { "exact": self.server_id.to_string() } })];
        json!({
            "name": "mesh",
            "type": "EDS",
            "connect_timeout": "1s",
            // The kernel detects a dead host. Pings need a long timeout: after a large update, Envoy is too busy to
            // read their response, and would reconnect and get the update again.
            "upstream_connection_options": {
                "tcp_keepalive": { "keepalive_time": 1, "keepalive_interval": 1, "keepalive_probes": 3 },
            },
            "eds_cluster_config": { "eds_config": self.source(EDS_FILE) },
            "typed_extension_protocol_options": http2(&json!({ "connection_keepalive": { "interval": "15s", "timeout": "20s" } })),
            "transport_socket": {
                "name": "envoy.transport_sockets.tls",
                "typed_config": {
                    "@type": "type.googleapis.com/envoy.extensions.transport_sockets.tls.v3.UpstreamTlsContext",
                    "common_tls_context": {
                        "alpn_protocols": ["h2"],
                        "tls_params": { "tls_maximum_protocol_version": "TLSv1_3" },
                        "tls_certificate_sds_secret_configs": [self.secret(CERTIFICATE)],
                        "combined_validation_context": {
                            "default_validation_context": { "match_typed_subject_alt_names": sans },
                            "validation_context_sds_secret_config": self.secret(ROOTS_SECRET),
                        },
                    },
                },
            },
        })
    }

    fn agent_cluster() -> Value {
        let endpoint = json!({ "endpoint": { "address": { "pipe": { "path": SOCKET_FILE } } } });
        json!({
            "name": AGENT_CLUSTER,
            "type": "STATIC",
            "connect_timeout": "10s",
            // Each connection has at most one check. By default, a burst of 1,024 would be rejected.
            "circuit_breakers": { "thresholds": [{ "max_requests": u32::MAX, "max_pending_requests": u32::MAX }] },
            "load_assignment": { "cluster_name": AGENT_CLUSTER, "endpoints": [{ "lb_endpoints": [endpoint] }] },
            "typed_extension_protocol_options": http2(&json!({})),
        })
    }

    fn secret(&self, name: &str) -> Value {
        json!({ "name": name, "sds_config": self.source(&format!("{name}.json")) })
    }

    fn source(&self, file: &str) -> Value {
        let source = json!({ "path": self.dir.join(file), "watched_directory": { "path": self.dir } });
        json!({ "resource_api_version": "V3", "path_config_source": source })
    }
}

/// The content of [`EDS_FILE`].
pub(super) fn load_assignment(address: SocketAddr) -> Value {
    let endpoint = json!({ "endpoint": { "address": socket(address) } });
    let assignment = json!({
        "@type": "type.googleapis.com/envoy.config.endpoint.v3.ClusterLoadAssignment",
        "cluster_name": "mesh",
        "endpoints": [{ "lb_endpoints": [endpoint] }],
    });
    json!({ "resources": [assignment] })
}

/// The protocol options of a cluster that uses HTTP/2.
fn http2(options: &Value) -> Value {
    json!({
        "envoy.extensions.upstreams.http.v3.HttpProtocolOptions": {
            "@type": "type.googleapis.com/envoy.extensions.upstreams.http.v3.HttpProtocolOptions",
            "explicit_http_config": { "http2_protocol_options": options },
        },
    })
}

fn socket(address: SocketAddr) -> Value {
    json!({ "socket_address": { "address": address.ip().to_string(), "port_value": address.port() } })
}
