//! The authorization services in the `MeshConfig`, which policies with the action `CUSTOM` name.

use model::{AuthBody, AuthCache, AuthProtocol, Destination, ExternalAuth, HttpAuth};
use resources::kinds::config_map::{ExtAuthzHttpProvider, ExtAuthzProvider};

use crate::{
    mesh::{Mesh, provider_host},
    translate::mesh_config_source,
};

/// The extension provider with this name. `None` if it is no authorization service, or if the mesh lacks its host or
/// port.
pub(crate) fn authorizer(mesh: &Mesh, name: &str) -> Option<ExternalAuth> {
    let mut providers = mesh.snapshot.mesh_config.extension_providers.iter().enumerate();
    let (index, provider) = providers.find(|(_, provider)| provider.name == name)?;
    let provider = provider.authorizer()?;
    let service = provider.service();
    let host = provider_host(service.name, &mesh.registry)?;
    let port = host.ports.iter().find(|port| u32::from(port.number) == service.port)?;
    let source = mesh_config_source().at(format_args!("extensionProviders[{index}]"));
    let destination = Destination::new(source, &host.name, port.number);
    let of_protocol = match provider {
        ExtAuthzProvider::Http(spec) => ExternalAuth {
            sent_headers: spec.request_headers().to_vec(),
            fails_open: spec.fail_open,
            reroutes: spec.clear_route_cache,
            ..ExternalAuth::new(destination, http(spec))
        },
        ExtAuthzProvider::Grpc(spec) => ExternalAuth {
            fails_open: spec.fail_open,
            reroutes: spec.clear_route_cache,
            ..ExternalAuth::new(destination, AuthProtocol::Grpc)
        },
    };
    Some(ExternalAuth {
        timeout: service.timeout(),
        status_on_error: service.status_on_error(),
        body: service.body.map(|body| AuthBody {
            bytes_max: body.max_request_bytes,
            allows_partial: body.allow_partial_message,
            is_raw: body.pack_as_bytes,
        }),
        cache: provider.cache().map(|cache| AuthCache {
            ttl: cache.ttl.map_or_default(|ttl| ttl.0),
            stale_if_error: cache.stale_if_error.map_or_default(|stale| stale.0),
            uses_max: cache.max_uses,
            ignores_path: cache.ignore_path,
        }),
        ..of_protocol
    })
}

fn http(spec: &ExtAuthzHttpProvider) -> AuthProtocol {
    AuthProtocol::Http(Box::new(HttpAuth {
        path_prefix: spec.path_prefix.clone(),
        subrequest: None,
        added_headers: spec.include_additional_headers_in_check.clone(),
        headers_to_backend: Some(
            spec.headers_to_upstream_on_allow
                .iter()
                .filter(|name| !types::names::is_control_header(name))
                .cloned()
                .collect(),
        ),
        headers_to_allowed_client: spec.headers_to_downstream_on_allow.clone(),
        headers_to_denied_client: spec.headers_to_downstream_on_deny.clone(),
    }))
}
