//! The results of the Lua methods that read a request's connection. Source: the stream info and the SSL connection of
//! Envoy's Lua filter.
//!
//! A listener may accept any certificate, and a script cannot verify one. So a script gets the fields of a client's
//! certificate only if the listener has verified it.

use std::{
    net::{IpAddr, SocketAddr},
    sync::Arc,
};

use http::Version;
use rustls::{CipherSuite, ProtocolVersion, sign::CertifiedKey};
use serde_json::Value;
use x509_parser::prelude::{AttributeTypeAndValue, X509Certificate};

use crate::{ClientCertificate, ConnectionInfo, stream_info::protocol_name};

/// What the TLS handshake with a client has negotiated.
#[derive(Clone, Debug)]
pub struct TlsSession {
    /// TLS 1.2 or 1.3.
    pub version: ProtocolVersion,
    /// The cipher suite.
    pub cipher_suite: CipherSuite,
    /// The proxy's own certificate.
    pub certificate: Arc<CertifiedKey>,
}

/// What a script can learn about a request's connection. Nothing is formatted or parsed until the script asks for it.
#[derive(Clone, Copy)]
pub struct ScriptProperties<'a> {
    /// The client's connection.
    pub connection: &'a ConnectionInfo,
    /// The client's TLS session. `None` without TLS.
    pub session: Option<&'a TlsSession>,
    /// The client's HTTP version.
    pub version: Version,
    /// The client's address, which a trusted proxy may have forwarded.
    pub client: Option<IpAddr>,
}

impl ScriptProperties<'_> {
    /// The result of the method with this name, as [`lua::Stream::property`] returns it.
    pub fn get(self, method: &str) -> Value {
        let Self { connection, session, version, client } = self;
        let peer = connection.peer_address;
        let is_of_mesh = connection.peer_identity.is_some();
        let presented = connection.certificate.as_ref();
        let verified = presented.filter(|leaf| is_of_mesh || !leaf.principals.is_empty());
        let local = || ClientCertificate::new(&session?.certificate.cert);
        // A CA outside the mesh cannot assert the IDs of the mesh's trust domain.
        let trusted_uris = |leaf: &ClientCertificate| {
            leaf.uri_sans().into_iter().filter(|uri| is_of_mesh || leaf.principals.contains(uri)).collect::<Vec<_>>()
        };
        match method {
            "protocol" => protocol_name(version).into(),
            "requestedServerName" => connection.server_name.as_deref().unwrap_or_default().into(),
            "downstreamRemoteAddress" => {
                // A forwarded address has no port.
                let forwarded = client.filter(|client| *client != peer.ip().to_canonical());
                address(forwarded.map_or(peer, |client| (client, 0).into()))
            }
            "downstreamDirectRemoteAddress" => address(connection.load_balancer.unwrap_or(peer)),
            "downstreamLocalAddress" | "downstreamDirectLocalAddress" => address(connection.local_address),
            "ssl" => connection.tls.into(),
            "tlsVersion" => or_empty(session, |session| format!("{:?}", session.version).replace('_', ".")),
            "ciphersuiteId" => or_empty(session, |session| format!("{:#06x}", u16::from(session.cipher_suite))),
            "ciphersuiteString" => or_empty(session, |session| openssl_name(session.cipher_suite)),
            "peerCertificatePresented" => presented.is_some().into(),
            "peerCertificateValidated" => verified.is_some().into(),
            "sha256PeerCertificateDigest" => or_empty(presented, ClientCertificate::fingerprint),
            "urlEncodedPemEncodedPeerCertificate" => or_empty(presented, ClientCertificate::encoded),
            "urlEncodedPemEncodedPeerCertificateChain" => or_empty(presented, ClientCertificate::encoded_chain),
            "subjectPeerCertificate" => or_empty(verified, ClientCertificate::subject),
            "issuerPeerCertificate" => or_empty(verified, ClientCertificate::issuer),
            "serialNumberPeerCertificate" => or_empty(verified, ClientCertificate::serial),
            "uriSanPeerCertificate" => or_empty(verified, trusted_uris),
            "dnsSansPeerCertificate" => or_empty(verified, ClientCertificate::dns_sans),
            "oidsPeerCertificate" => parsed(verified, extension_ids),
            "validFromPeerCertificate" => parsed(verified, |leaf| leaf.validity().not_before.timestamp()),
            "expirationPeerCertificate" => parsed(verified, |leaf| leaf.validity().not_after.timestamp()),
            "commonName" => parsed(verified, |leaf| texts(leaf.subject().iter_common_name()).pop().unwrap_or_default()),
            "organizationName" => parsed(verified, |leaf| texts(leaf.subject().iter_organization())),
            "subjectLocalCertificate" => or_empty(local().as_ref(), ClientCertificate::subject),
            "uriSanLocalCertificate" => or_empty(local().as_ref(), ClientCertificate::uri_sans),
            "dnsSansLocalCertificate" => or_empty(local().as_ref(), ClientCertificate::dns_sans),
            "oidsLocalCertificate" => parsed(local().as_ref(), extension_ids),
            _ => Value::Null,
        }
    }
}

fn address(address: SocketAddr) -> Value {
    SocketAddr::new(address.ip().to_canonical(), address.port()).to_string().into()
}

/// As in Envoy, a part of something that is missing is an empty string, an empty list or 0.
fn or_empty<T, P: Default + Into<Value>>(whole: Option<&T>, part: impl FnOnce(&T) -> P) -> Value {
    whole.map_or_default(part).into()
}

fn parsed<P: Default + Into<Value>>(
    certificate: Option<&ClientCertificate>,
    part: impl FnOnce(&X509Certificate<'_>) -> P,
) -> Value {
    or_empty(certificate, |certificate| certificate.read(part))
}

fn extension_ids(certificate: &X509Certificate<'_>) -> Vec<String> {
    certificate.extensions().iter().map(|extension| extension.oid.to_id_string()).collect()
}

fn texts<'a, 'b: 'a>(attributes: impl Iterator<Item = &'a AttributeTypeAndValue<'b>>) -> Vec<String> {
    attributes.filter_map(|attribute| attribute.as_str().ok()).map(str::to_owned).collect()
}

/// Envoy names a cipher suite of TLS 1.3 as IANA does, and one of TLS 1.2 as OpenSSL does.
fn openssl_name(suite: CipherSuite) -> String {
    let name = format!("{suite:?}");
    match name.strip_prefix("TLS_") {
        Some(name) => name.replace("WITH_", "").replace("AES_", "AES").replace("1305_SHA256", "1305").replace('_', "-"),
        None => name.replace("TLS13_", "TLS_"),
    }
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    fn get(connection: &ConnectionInfo, client: Option<&str>, method: &str) -> Value {
        let client = client.map(|client| client.parse().unwrap());
        ScriptProperties { connection, session: None, version: Version::HTTP_11, client }.get(method)
    }

    fn connection() -> ConnectionInfo {
        ConnectionInfo::plaintext("[::ffff:10.0.0.1]:4000".parse().unwrap(), "10.0.0.2:80".parse().unwrap())
    }

    #[test]
    fn a_remote_address_always_has_a_port() {
        for (client, expected) in
            [(None, "10.0.0.1:4000"), (Some("10.0.0.1"), "10.0.0.1:4000"), (Some("::1"), "[::1]:0")]
        {
            assert_eq!(get(&connection(), client, "downstreamRemoteAddress"), expected);
        }
        let proxied = ConnectionInfo { load_balancer: "10.0.0.9:5000".parse().ok(), ..connection() };
        assert_eq!(get(&proxied, None, "downstreamDirectRemoteAddress"), "10.0.0.9:5000");
    }

    #[test]
    fn only_a_verified_certificate_has_names() {
        let generated = rcgen::generate_simple_self_signed(["a.test".to_owned()]).unwrap();
        let mut certificate = ClientCertificate::new(std::slice::from_ref(generated.cert.der())).unwrap();
        for expected in [json!([true, false, []]), json!([true, true, ["a.test"]])] {
            let connection = ConnectionInfo { certificate: Some(certificate.clone()), ..connection() };
            let methods = ["peerCertificatePresented", "peerCertificateValidated", "dnsSansPeerCertificate"];
            assert_eq!(json!(methods.map(|method| get(&connection, None, method))), expected);
            certificate.set_verified(|_| true);
        }
    }

    #[test]
    fn cipher_suites_have_envoys_names() {
        for (suite, expected) in [
            (CipherSuite::TLS13_CHACHA20_POLY1305_SHA256, "TLS_CHACHA20_POLY1305_SHA256"),
            (CipherSuite::TLS_ECDHE_RSA_WITH_AES_256_GCM_SHA384, "ECDHE-RSA-AES256-GCM-SHA384"),
            (CipherSuite::TLS_ECDHE_ECDSA_WITH_CHACHA20_POLY1305_SHA256, "ECDHE-ECDSA-CHACHA20-POLY1305"),
        ] {
            assert_eq!(openssl_name(suite), expected);
        }
    }
}
