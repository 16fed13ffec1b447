//! Encodes virtual hosts, and assembles route tables from them.
//!
//! Routes arrive here encoded, and so do the virtual hosts of a table. Their bytes are copied, and never read.

use std::sync::Arc;

use prost::{Message, Name, encoding};
use proto::{
    envoy::config::route::v3::{Route, RouteConfiguration, Vhds, VirtualHost, virtual_host::TlsRequirementType},
    google::protobuf::Any,
};
use resources::kinds::virtual_service::DIRECT_BODY_BYTES_MAX;
use types::{Revision, names::PEER_METADATA_HEADERS};

use super::{
    resource::EncodedResource,
    wire::{any, boolean, from_ads, number},
};
use crate::{confine::Confined, mesh::Snapshot};

/// The number of the field `virtual_hosts` of a `RouteConfiguration`.
const VIRTUAL_HOSTS_FIELD: u32 = 2;

/// A virtual host, as a VHDS resource or as a part of a table.
#[derive(Debug)]
pub(crate) struct EncodedVirtualHost {
    pub(crate) domains: Vec<String>,
    /// The length of the name and the domains, with which the resource begins.
    head_bytes: usize,
    pub(crate) resource: Arc<EncodedResource>,
}

impl EncodedVirtualHost {
    /// `vhds_table` is the name of the table, if that uses VHDS. `None` for a virtual host without a domain.
    pub(crate) fn new(
        host: &Confined<model::VirtualHost>,
        vhds_table: Option<&str>,
        snapshot: &Snapshot,
    ) -> Option<Arc<Self>> {
        let settings = VirtualHost {
            require_tls: if host.requires_https { TlsRequirementType::All } else { TlsRequirementType::None }.into(),
            include_request_attempt_count: snapshot.mesh_config.includes_attempt_count(),
            ..VirtualHost::default()
        }
        .encode_to_vec();
        let parts: Vec<_> = host.routes().map(|route| &*route.encoded).chain([&*settings]).collect();
        Self::of_parts(&host.name, host.domains.clone(), &parts, vhds_table, snapshot.revision)
    }

    /// The same routes for other domains.
    pub(crate) fn with_domains(
        &self,
        domains: Vec<String>,
        vhds_table: Option<&str>,
        revision: Revision,
    ) -> Option<Arc<Self>> {
        let rest = &self.resource.body.value[self.head_bytes..];
        Self::of_parts(&self.resource.name, domains, &[rest], vhds_table, revision)
    }

    fn of_parts(
        name: &str,
        domains: Vec<String>,
        rest: &[&[u8]],
        vhds_table: Option<&str>,
        revision: Revision,
    ) -> Option<Arc<Self>> {
        let first = domains.first()?;
        // VHDS needs unique names, which start with that of the table.
        let name = vhds_table.map_or_else(|| name.to_owned(), |table| format!("{table}/{first}"));
        let head = VirtualHost { name, domains, ..VirtualHost::default() };
        let mut value = head.encode_to_vec();
        let head_bytes = value.len();
        value.reserve_exact(rest.iter().map(|part| part.len()).sum());
        for part in rest {
            value.extend_from_slice(part);
        }
        let resource = EncodedResource::of_body(&head.name, Any { type_url: VirtualHost::type_url(), value }, revision);
        Some(Arc::new(Self { domains: head.domains, head_bytes, resource }))
    }
}

/// The RDS resource with these settings. It has the virtual hosts, or says that they come by VHDS.
pub(crate) fn table<'a>(
    mut settings: RouteConfiguration,
    hosts: impl Iterator<Item = &'a Arc<EncodedResource>> + Clone,
    uses_vhds: bool,
    revision: Revision,
) -> Arc<EncodedResource> {
    settings.vhds = uses_vhds.then(|| Vhds { config_source: Some(from_ads()) });
    let mut body = any(&settings);
    let hosts = hosts.filter(|_| !uses_vhds).map(|host| &host.body.value);
    body.value.reserve_exact(hosts.clone().map(|host| encoding::bytes::encoded_len(VIRTUAL_HOSTS_FIELD, host)).sum());
    hosts.for_each(|host| encoding::bytes::encode(VIRTUAL_HOSTS_FIELD, host, &mut body.value));
    EncodedResource::of_body(&settings.name, body, revision)
}

/// The settings of a route table. Hosts match without the port of the request, as in Istio.
pub(crate) fn settings(name: String) -> RouteConfiguration {
    RouteConfiguration {
        name,
        ignore_port_in_host_matching: true,
        // Istio's peer metadata headers are removed. Clients must not spoof them, and applications must not see them.
        request_headers_to_remove: PEER_METADATA_HEADERS.map(str::to_owned).into(),
        max_direct_response_body_size_bytes: number(DIRECT_BODY_BYTES_MAX),
        validate_clusters: boolean(false),
        ..Default::default()
    }
}

/// The settings of a sidecar's outbound table, where the port of a request selects the port of the service.
pub(crate) fn outbound_settings(name: String) -> RouteConfiguration {
    RouteConfiguration { ignore_port_in_host_matching: false, ..settings(name) }
}

/// A route table with one route for all hosts.
pub(super) fn single_route(name: String, virtual_host: String, route: Route) -> RouteConfiguration {
    let host =
        VirtualHost { name: virtual_host, domains: vec!["*".to_owned()], routes: vec![route], ..Default::default() };
    RouteConfiguration { virtual_hosts: vec![host], ..settings(name) }
}
