//! The TLS settings of a server. The Gateway API and Ingress first put theirs into the terms of Istio's `Gateway`.

use model::{
    ClientAuthorities, ClientValidation, MeshClients, ServerCertificate, ServerTls, Source, TlsMode, TlsVersion,
};
use resources::kinds::{
    config_map::{self, CIPHER_SUITES, CURVES},
    gateway::{self, ServerTlsSettings, TlsProtocol},
};

use crate::mesh::MeshContext;

/// How a server with these settings terminates TLS. Its own settings have precedence over the mesh's defaults.
pub(crate) fn server_tls(source: Source, settings: &ServerTlsSettings, context: &MeshContext) -> ServerTls {
    let mesh = &context.snapshot.mesh_config;
    let (mode, defaults) = match settings.mode {
        gateway::TlsMode::IstioMutual => (TlsMode::Mesh(mesh_clients(settings, context)), &mesh.mesh_mtls),
        _ => (edge(settings), &mesh.tls_defaults),
    };
    let defaults = defaults.clone().unwrap_or_default();
    let version_max =
        if settings.max_protocol_version == TlsProtocol::V1_2 { TlsVersion::V1_2 } else { TlsVersion::V1_3 };
    let version_min = match (settings.min_protocol_version, defaults.min_protocol_version) {
        (TlsProtocol::V1_3, _) | (TlsProtocol::Auto, config_map::TlsVersion::V1_3) => version_max,
        _ => TlsVersion::V1_2,
    };
    let own_suites = Some(CIPHER_SUITES.supported(&settings.cipher_suites)).filter(|suites| !suites.is_empty());
    let cipher_suites = own_suites.unwrap_or_else(|| CIPHER_SUITES.supported(&defaults.cipher_suites));
    // A server must not change the curves or the protocols of mesh mTLS, on which other proxies rely.
    let is_edge = matches!(mode, TlsMode::Edge { .. });
    let own_curves = Some(CURVES.supported(&settings.ecdh_curves)).filter(|curves| is_edge && !curves.is_empty());
    let curves = own_curves.unwrap_or_else(|| CURVES.supported(&defaults.ecdh_curves));
    let alpn = if is_edge { settings.alpn_protocols.clone() } else { Vec::new() };
    ServerTls { source, mode, version_min, version_max, cipher_suites, curves, alpn }
}

/// Without a list of names, a client needs a certificate of the mesh's trust domain, or of an external CA.
fn mesh_clients(settings: &ServerTlsSettings, context: &MeshContext) -> MeshClients {
    if !settings.subject_alt_names.is_empty() {
        return MeshClients::Identities(settings.subject_alt_names.clone());
    }
    let external = context.snapshot.mesh_config.external_trust_domains(&context.trust_domain);
    MeshClients::TrustDomains([context.trust_domain.to_string()].into_iter().chain(external).collect())
}

fn edge(settings: &ServerTlsSettings) -> TlsMode {
    let secrets = settings.certificate_secrets();
    let files = settings.certificate_files().into_iter().filter(|_| secrets.is_empty());
    let of_files = files.map(|(chain, key)| ServerCertificate::Files { chain: chain.to_owned(), key: key.to_owned() });
    let of_secrets = secrets.iter().map(|name| ServerCertificate::Secret((*name).to_owned()));
    let clients = settings.verifies_clients().then(|| Box::new(client_validation(settings)));
    TlsMode::Edge { certificates: of_secrets.chain(of_files).collect(), clients }
}

fn client_validation(settings: &ServerTlsSettings) -> ClientValidation {
    let files = || ClientAuthorities::Files {
        roots: settings.ca_file().unwrap_or_default().to_owned(),
        crls: settings.ca_crl.clone(),
    };
    ClientValidation {
        authorities: settings.ca_secret().map_or_else(files, |name| ClientAuthorities::Secret(name.to_owned())),
        is_required: settings.mode == gateway::TlsMode::Mutual,
        accepts_untrusted: settings.insecure_skip_verify,
        subject_alt_names: settings.subject_alt_names.clone(),
        spki_hashes: settings.verify_certificate_spki.clone(),
        certificate_hashes: settings.verify_certificate_hash.iter().map(|hash| hash.replace(':', "")).collect(),
    }
}
