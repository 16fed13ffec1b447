//! The crypto provider of all TLS connections.

use std::sync::{Arc, LazyLock};

use rustls::{
    CipherSuite, NamedGroup,
    crypto::{CryptoProvider, aws_lc_rs},
};

/// The cryptography provider of all configurations here.
pub fn provider() -> Arc<CryptoProvider> {
    static PROVIDER: LazyLock<Arc<CryptoProvider>> = LazyLock::new(|| {
        let mut provider = aws_lc_rs::default_provider();
        // AES-128-GCM comes first, as in Envoy and Go. It is as strong as the P-256 and X25519 of a handshake, and CPUs
        // accelerate its hash.
        provider.cipher_suites.sort_by_key(|suite| suite.suite() != CipherSuite::TLS13_AES_128_GCM_SHA256);
        // The post-quantum key exchange comes first, so that recorded traffic stays secret from a later quantum
        // computer. A client also sends the X25519 half of this key share on its own, so a server without ML-KEM needs
        // no further round trip.
        provider.kx_groups.sort_by_key(|group| group.name() != NamedGroup::X25519MLKEM768);
        Arc::new(provider)
    });
    PROVIDER.clone()
}

/// Implements the methods that check handshake signatures, which are the same for every `ServerCertVerifier` and
/// `ClientCertVerifier`: by the algorithms of [`provider`].
#[macro_export]
macro_rules! verify_handshake_signatures {
    () => {
        $crate::verify_handshake_signatures!(verify_tls12_signature);
        $crate::verify_handshake_signatures!(verify_tls13_signature);

        fn supported_verify_schemes(&self) -> Vec<$crate::rustls::SignatureScheme> {
            $crate::provider().signature_verification_algorithms.supported_schemes()
        }
    };
    ($method:ident) => {
        fn $method(
            &self,
            message: &[u8],
            certificate: &$crate::rustls::pki_types::CertificateDer<'_>,
            signature: &$crate::rustls::DigitallySignedStruct,
        ) -> Result<$crate::rustls::client::danger::HandshakeSignatureValid, $crate::rustls::Error> {
            let algorithms = $crate::provider().signature_verification_algorithms;
            $crate::rustls::crypto::$method(message, certificate, signature, &algorithms)
        }
    };
}
