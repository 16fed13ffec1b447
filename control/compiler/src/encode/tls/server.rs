//! The TLS contexts of servers: sidecars' inbound ports, and gateways.
//!
//! Our proxy rejects two things by itself that an Envoy has to be told:
//!
//! - The certificates of hosts and administrators, on ports with the mesh's mutual TLS. Envoy's SAN matchers cannot be
//!   negated, and RE2 has no lookahead. So the regular expressions enumerate everything else.
//! - Resumed sessions, where clients have certificates. Envoy does not verify the certificate again, so an expired one
//!   would work.

use std::{collections::BTreeMap, net::IpAddr};

use model::{
    ClientAuthorities, ClientValidation, Feature, MeshClients, ServerCertificate, ServerTls, TlsMode, TlsVersion,
};
use proto::envoy::{
    config::core::v3::TransportSocket,
    extensions::transport_sockets::tls::v3::{
        CertificateValidationContext, CommonTlsContext, DownstreamTlsContext, SubjectAltNameMatcher, TlsCertificate,
        TlsParameters,
        certificate_validation_context::TrustChainVerification,
        common_tls_context::{CombinedCertificateValidationContext, ValidationContextType},
        downstream_tls_context::SessionTicketKeysType,
        subject_alt_name_matcher::SanType,
        tls_parameters::TlsProtocol,
    },
};
use types::{RESERVED_NAMESPACES, SpiffeId};

use super::{MeshSecrets, by_ads, ca_secret_name, certificate_name, common, file_source, san};
use crate::{
    encode::wire::{boolean, exact_matcher, prefix_matcher, safe_regex_matcher, transport_socket},
    proxy::Proxy,
};

/// The transport socket of a filter chain. By default, a chain for HTTP offers its versions by ALPN.
pub(in crate::encode) fn downstream(tls: &ServerTls, is_http: bool, proxy: &Proxy) -> TransportSocket {
    let alpn =
        if is_http && tls.alpn.is_empty() { vec!["h2".to_owned(), "http/1.1".to_owned()] } else { tls.alpn.clone() };
    let needs_hardening = !proxy.client.has(Feature::StrictDefaults);
    let (common, requires_certificate) = match &tls.mode {
        TlsMode::Mesh(clients) => {
            let peer = if let MeshClients::Peer(trust_domain) = clients { Some(&**trust_domain) } else { None };
            let secrets = MeshSecrets { directory: proxy.secrets_dir.as_deref(), peer };
            (common(mesh_names(clients, needs_hardening), alpn, secrets), true)
        }
        TlsMode::Edge { certificates, clients } => {
            (edge(certificates, clients.as_deref(), alpn), clients.as_ref().is_some_and(|one| one.is_required))
        }
    };
    let refuses_resumption = needs_hardening && tls.verifies_clients();
    let context = DownstreamTlsContext {
        common_tls_context: Some(CommonTlsContext { tls_params: Some(parameters(tls)), ..common }),
        require_client_certificate: boolean(requires_certificate),
        session_ticket_keys_type: refuses_resumption
            .then_some(SessionTicketKeysType::DisableStatelessSessionResumption(true)),
        disable_stateful_session_resumption: refuses_resumption,
        ..Default::default()
    };
    transport_socket("envoy.transport_sockets.tls", &context)
}

fn parameters(tls: &ServerTls) -> TlsParameters {
    let version = |version| match version {
        TlsVersion::V1_2 => TlsProtocol::TlSv12.into(),
        TlsVersion::V1_3 => TlsProtocol::TlSv13.into(),
    };
    TlsParameters {
        tls_minimum_protocol_version: version(tls.version_min),
        tls_maximum_protocol_version: version(tls.version_max),
        cipher_suites: tls.cipher_suites.clone(),
        ecdh_curves: tls.curves.clone(),
        ..Default::default()
    }
}

/// The SPIFFE IDs that a client may have. `excludes_reserved` leaves out those of [`RESERVED_NAMESPACES`].
fn mesh_names(clients: &MeshClients, excludes_reserved: bool) -> Vec<SubjectAltNameMatcher> {
    let of_domain = |trust_domain: &String| {
        let prefix = format!("spiffe://{trust_domain}/");
        san(if excludes_reserved { safe_regex_matcher(&workloads_of(&prefix)) } else { prefix_matcher(prefix) })
    };
    let of_identity = |uri: &String| {
        // A reserved SPIFFE ID gets a prefix so that it never matches. Removing it could leave no matcher, and Envoy
        // would then accept every client.
        let is_excluded = excludes_reserved && SpiffeId::parse(uri).is_ok_and(|id| id.is_reserved());
        san(exact_matcher(if is_excluded { format!("!{uri}") } else { uri.clone() }))
    };
    match clients {
        MeshClients::TrustDomains(all) => all.iter().map(of_domain).collect(),
        MeshClients::Identities(all) => all.iter().map(of_identity).collect(),
        MeshClients::Peer(trust_domain) => vec![of_domain(trust_domain)],
    }
}

fn edge(certificates: &[ServerCertificate], clients: Option<&ClientValidation>, alpn: Vec<String>) -> CommonTlsContext {
    let mut common = CommonTlsContext {
        alpn_protocols: alpn,
        validation_context_type: clients.map(validation),
        ..Default::default()
    };
    for certificate in certificates {
        match certificate {
            ServerCertificate::Secret(name) => {
                common.tls_certificate_sds_secret_configs.push(by_ads(certificate_name(name)));
            }
            ServerCertificate::Files { chain, key } => common.tls_certificates.push(TlsCertificate {
                certificate_chain: file_source(chain),
                private_key: file_source(key),
                ..Default::default()
            }),
        }
    }
    common
}

/// The validation context for the certificates of clients outside the mesh.
fn validation(clients: &ClientValidation) -> ValidationContextType {
    let mut checks = CertificateValidationContext {
        match_typed_subject_alt_names: clients.subject_alt_names.iter().map(|name| san_matcher(name)).collect(),
        verify_certificate_spki: clients.spki_hashes.clone(),
        verify_certificate_hash: clients.certificate_hashes.clone(),
        ..Default::default()
    };
    if clients.accepts_untrusted {
        checks.set_trust_chain_verification(TrustChainVerification::AcceptUntrusted);
    }
    let file = |path: &str| file_source(path).filter(|_| !path.is_empty());
    match &clients.authorities {
        ClientAuthorities::Secret(name) => {
            ValidationContextType::CombinedValidationContext(CombinedCertificateValidationContext {
                default_validation_context: Some(checks),
                validation_context_sds_secret_config: Some(by_ads(ca_secret_name(name))),
                ..Default::default()
            })
        }
        ClientAuthorities::Files { roots, crls } => {
            ValidationContextType::ValidationContext(CertificateValidationContext {
                trusted_ca: file(roots),
                crl: file(crls),
                ..checks
            })
        }
    }
}

/// Istio's SANs have no type, but Envoy's matchers need one, so it is inferred from the form of the name.
fn san_matcher(name: &str) -> SubjectAltNameMatcher {
    let san_type = match name {
        _ if name.parse::<IpAddr>().is_ok() => SanType::IpAddress,
        _ if name.contains(':') => SanType::Uri,
        _ if name.contains('@') => SanType::Email,
        _ => SanType::Dns,
    };
    SubjectAltNameMatcher { san_type: san_type.into(), ..san(exact_matcher(name)) }
}

/// A regex for the SANs and subjects that are, or contain, a SPIFFE ID of another trust domain.
pub(in crate::encode) fn identities_outside(trust_domain: &str) -> String {
    // The regex uses `\C` for any byte, because in older Envoys a dot does not match a byte that is not UTF-8.
    let others = without_prefixes(&[&format!("{trust_domain}/")]).replace(".*", r"\C*");
    format!(r"(?i)\C+spiffe://\C*|spiffe://{others}")
}

/// A regex for the SPIFFE IDs of workloads. `domain`: `spiffe://TRUST_DOMAIN/`.
fn workloads_of(domain: &str) -> String {
    let reserved = RESERVED_NAMESPACES.map(|namespace| format!("ns/{namespace}/"));
    domain.replace('.', r"\.") + &without_prefixes(&reserved.each_ref().map(String::as_str))
}

/// A regex for all strings that start with none of `prefixes`, whose only special character is the dot.
fn without_prefixes(prefixes: &[&str]) -> String {
    let mut rests = BTreeMap::<&str, Vec<&str>>::new();
    for (first, rest) in prefixes.iter().map(|prefix| prefix.split_at(1)) {
        rests.entry(first).or_default().push(rest);
    }
    let mut choices = vec![format!("[^{}].*", rests.keys().copied().collect::<String>())];
    let unfinished = rests.iter().filter(|(_, rests)| !rests.contains(&""));
    choices
        .extend(unfinished.map(|(first, rests)| format!("{}{}", first.replace('.', r"\."), without_prefixes(rests))));
    format!("(?:{})?", choices.join("|"))
}

#[cfg(test)]
mod tests {
    #[test]
    fn only_workloads_of_the_trust_domain_match() {
        let workloads =
            types::Regex::compile(&super::workloads_of("spiffe://a.b/"), types::RegexUse::FullMatch).unwrap();
        for (id, expected) in [
            ("a.b/ns/default/sa/meshstore-hosts", true),
            ("a.b/ns/meshstore-host/sa/x", true),
            ("a.b/ns/meshstore-systems/sa/x", true),
            ("a.b/other/path", true),
            ("a.b/ns/meshstore-hosts/sa/x", false),
            ("a.b/ns/meshstore-system/sa/admin", false),
            ("axb/ns/default/sa/x", false),
        ] {
            assert_eq!(workloads.is_match(format!("spiffe://{id}").as_ref()), Some(expected), "{id}");
        }
    }
}
