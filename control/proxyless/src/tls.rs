//! The mesh's mutual TLS for gRPC, which takes its certificates from a provider in its bootstrap file. Source: gRFC
//! A29.

use compiler::messages::transport_socket;
use filters::protobuf::unpack;
use proto::{
    envoy::{
        config::core::v3::{TransportSocket, transport_socket::ConfigType},
        extensions::transport_sockets::tls::v3::{
            CertificateProviderPluginInstance, CertificateValidationContext, CommonTlsContext, DownstreamTlsContext,
            UpstreamTlsContext, common_tls_context::ValidationContextType,
        },
        r#type::matcher::v3::StringMatcher,
    },
    google::protobuf::BoolValue,
};
use types::names::{ROOTS_SECRET, STORE_SNI};
use xds::proxyless::CERTIFICATE_PROVIDER;

const SOCKET_NAME: &str = "envoy.transport_sockets.tls";

/// The SPIFFE IDs that a sidecar's transport socket accepts. `None` unless it is mutual TLS with the mesh's own roots.
pub(crate) fn accepted_peers(socket: &TransportSocket) -> Option<Vec<StringMatcher>> {
    let ConfigType::TypedConfig(context) = socket.config_type.as_ref()?;
    let common = match unpack::<UpstreamTlsContext>(context) {
        // gRPC cannot send the SNI by which a member serves etcd's API.
        Ok(upstream) if upstream.sni == STORE_SNI => return None,
        Ok(upstream) => upstream.common_tls_context?,
        Err(_) => unpack::<DownstreamTlsContext>(context).ok()?.common_tls_context?,
    };
    let ValidationContextType::CombinedValidationContext(combined) = common.validation_context_type? else {
        return None;
    };
    let names = combined.default_validation_context?.match_typed_subject_alt_names;
    let peers: Vec<_> = names.into_iter().filter_map(|name| name.matcher).collect();
    (combined.validation_context_sds_secret_config?.name == ROOTS_SECRET && !peers.is_empty()).then_some(peers)
}

/// The transport socket of a client that accepts these servers.
pub(crate) fn upstream(servers: Vec<StringMatcher>) -> TransportSocket {
    transport_socket(
        SOCKET_NAME,
        &UpstreamTlsContext { common_tls_context: Some(common(servers)), ..Default::default() },
    )
}

/// The transport socket of a server. gRPC rejects SAN matchers here.
pub(crate) fn downstream() -> TransportSocket {
    let context = DownstreamTlsContext {
        common_tls_context: Some(common(Vec::new())),
        require_client_certificate: Some(BoolValue { value: true }),
        ..Default::default()
    };
    transport_socket(SOCKET_NAME, &context)
}

fn common(peers: Vec<StringMatcher>) -> CommonTlsContext {
    let provider =
        CertificateProviderPluginInstance { instance_name: CERTIFICATE_PROVIDER.to_owned(), ..Default::default() };
    #[expect(deprecated, reason = "gRPC ignores its successor, and would accept every server")]
    let validation = CertificateValidationContext {
        ca_certificate_provider_instance: Some(provider.clone()),
        match_subject_alt_names: peers,
        ..Default::default()
    };
    CommonTlsContext {
        tls_certificate_provider_instance: Some(provider),
        validation_context_type: Some(ValidationContextType::ValidationContext(validation)),
        ..Default::default()
    }
}
