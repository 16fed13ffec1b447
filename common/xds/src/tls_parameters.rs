//! The versions, cipher suites and curves that a TLS context allows.

use std::{mem, sync::Arc};

use filters::protobuf::{XdsError, reject_unread_fields};
use proto::envoy::extensions::transport_sockets::tls::v3::{
    TlsParameters as WireParameters, tls_parameters::TlsProtocol,
};
use rustls::{
    CipherSuite, NamedGroup, SupportedProtocolVersion,
    crypto::CryptoProvider,
    version::{TLS12, TLS13},
};

/// The suites of TLS 1.2, by OpenSSL's names. As in Envoy, those of TLS 1.3 cannot be chosen.
const SUITES: [(&str, CipherSuite); 6] = [
    ("ECDHE-ECDSA-AES128-GCM-SHA256", CipherSuite::TLS_ECDHE_ECDSA_WITH_AES_128_GCM_SHA256),
    ("ECDHE-ECDSA-AES256-GCM-SHA384", CipherSuite::TLS_ECDHE_ECDSA_WITH_AES_256_GCM_SHA384),
    ("ECDHE-ECDSA-CHACHA20-POLY1305", CipherSuite::TLS_ECDHE_ECDSA_WITH_CHACHA20_POLY1305_SHA256),
    ("ECDHE-RSA-AES128-GCM-SHA256", CipherSuite::TLS_ECDHE_RSA_WITH_AES_128_GCM_SHA256),
    ("ECDHE-RSA-AES256-GCM-SHA384", CipherSuite::TLS_ECDHE_RSA_WITH_AES_256_GCM_SHA384),
    ("ECDHE-RSA-CHACHA20-POLY1305", CipherSuite::TLS_ECDHE_RSA_WITH_CHACHA20_POLY1305_SHA256),
];
const CURVES: [(&str, NamedGroup); 4] = [
    ("P-256", NamedGroup::secp256r1),
    ("P-384", NamedGroup::secp384r1),
    ("X25519", NamedGroup::X25519),
    ("X25519MLKEM768", NamedGroup::X25519MLKEM768),
];

/// The parameters that a handshake may negotiate. Never empty.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub struct TlsParameters {
    tls12: bool,
    tls13: bool,
    /// The allowed cipher suites, by their IANA code points. Empty for all.
    suites: Vec<u16>,
    curves: Vec<u16>,
}

impl TlsParameters {
    pub(super) fn compile(mut wire: WireParameters) -> Result<Self, XdsError> {
        use TlsProtocol::{TlSv12, TlSv13, TlsAuto};
        let min = TlsProtocol::try_from(mem::take(&mut wire.tls_minimum_protocol_version));
        let max = TlsProtocol::try_from(mem::take(&mut wire.tls_maximum_protocol_version));
        let (tls12, tls13) = match (min, max) {
            (Ok(TlsAuto | TlSv12), Ok(TlsAuto | TlSv13)) => (true, true),
            (Ok(TlsAuto | TlSv12), Ok(TlSv12)) => (true, false),
            (Ok(TlSv13), Ok(TlsAuto | TlSv13)) => (false, true),
            _ => return Err(XdsError::Unsupported("a range of TLS versions other than 1.2, 1.3 or both".to_owned())),
        };
        let suites = code_points("cipher suite", &mem::take(&mut wire.cipher_suites), &SUITES)?;
        let curves = code_points("curve", &mem::take(&mut wire.ecdh_curves), &CURVES)?;
        reject_unread_fields(&wire)?;
        Ok(Self { tls12, tls13, suites, curves })
    }

    /// The allowed versions, the newest first.
    pub fn versions(&self) -> Vec<&'static SupportedProtocolVersion> {
        self.tls13.then_some(&TLS13).into_iter().chain(self.tls12.then_some(&TLS12)).collect()
    }

    /// The cryptography provider that has only the allowed algorithms.
    pub fn provider(&self) -> Arc<CryptoProvider> {
        let allows = |list: &[u16], number: u16| list.is_empty() || list.contains(&number);
        let mut provider = Arc::unwrap_or_clone(tls::provider());
        provider.cipher_suites.retain(|suite| suite.tls13().is_some() || allows(&self.suites, suite.suite().into()));
        provider.kx_groups.retain(|group| allows(&self.curves, group.name().into()));
        Arc::new(provider)
    }
}

fn code_points<T: Copy + Into<u16>>(what: &str, names: &[String], table: &[(&str, T)]) -> Result<Vec<u16>, XdsError> {
    let number = |name: &String| match table.iter().find(|(known, _)| known == name) {
        Some((_, algorithm)) => Ok((*algorithm).into()),
        None => Err(XdsError::Unsupported(format!("the {what} {name:?}"))),
    };
    names.iter().map(number).collect()
}

#[cfg(test)]
mod tests {
    use rustls::ServerConfig;

    use super::*;

    #[test]
    fn every_choice_gives_a_usable_provider() {
        for (suite, _) in SUITES {
            for (curve, _) in CURVES {
                let wire = WireParameters {
                    cipher_suites: vec![suite.to_owned()],
                    ecdh_curves: vec![curve.to_owned()],
                    tls_maximum_protocol_version: TlsProtocol::TlSv12.into(),
                    ..WireParameters::default()
                };
                let parameters = TlsParameters::compile(wire).expect("valid");
                let builder = ServerConfig::builder_with_provider(parameters.provider());
                assert!(builder.with_protocol_versions(&parameters.versions()).is_ok(), "{suite} {curve}");
            }
        }
    }
}
