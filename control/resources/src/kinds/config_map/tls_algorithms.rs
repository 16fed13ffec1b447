//! The cipher suites and curves that both our proxy and Envoy have.

use super::{MESH, MeshConfig};
use crate::kinds::check::Check;

/// The algorithms of one type that configuration may choose from.
pub struct Algorithms {
    names: &'static [&'static str],
    /// Why there are no others.
    reason: &'static str,
}

/// The cipher suites of TLS 1.2, by OpenSSL's names. Those of TLS 1.3 cannot be chosen.
pub const CIPHER_SUITES: Algorithms = Algorithms {
    names: &[
        "ECDHE-ECDSA-AES128-GCM-SHA256",
        "ECDHE-ECDSA-AES256-GCM-SHA384",
        "ECDHE-ECDSA-CHACHA20-POLY1305",
        "ECDHE-RSA-AES128-GCM-SHA256",
        "ECDHE-RSA-AES256-GCM-SHA384",
        "ECDHE-RSA-CHACHA20-POLY1305",
    ],
    reason: "only TLS 1.2 cipher suites with forward secrecy and AEAD are supported",
};

/// The groups for the key exchange.
pub const CURVES: Algorithms =
    Algorithms { names: &["P-256", "P-384", "X25519", "X25519MLKEM768"], reason: "proxies do not support this curve" };

impl Algorithms {
    /// Those of `chosen` that exist, each once and in the chosen order.
    pub fn supported(&self, chosen: &[String]) -> Vec<String> {
        let position = |name: &&str| Some((chosen.iter().position(|one| one == name)?, (*name).to_owned()));
        let mut known: Vec<_> = self.names.iter().filter_map(position).collect();
        known.sort();
        known.into_iter().map(|(_, name)| name).collect()
    }

    /// As in Istio, unknown names are omitted. One must remain, since an empty list would allow all.
    pub(crate) fn validate(&self, check: &mut Check, field: &str, chosen: &[String]) {
        let unknown: Vec<_> = chosen.iter().map(String::as_str).filter(|name| !self.names.contains(name)).collect();
        let message = format!("{} cannot be used: {}", unknown.join(", "), self.reason);
        let suggestion = format!("choose from {}", self.names.join(", "));
        match unknown.len() {
            0 => {}
            count if count < chosen.len() => check.warn(field, message, suggestion),
            _ => check.error(field, message, suggestion),
        }
    }
}

pub(super) fn validate(settings: &MeshConfig, check: &mut Check) {
    if let Some(tls) = &settings.tls_defaults {
        CIPHER_SUITES.validate(check, &format!("data.{MESH}.tlsDefaults.cipherSuites"), &tls.cipher_suites);
        CURVES.validate(check, &format!("data.{MESH}.tlsDefaults.ecdhCurves"), &tls.ecdh_curves);
        if !tls.cipher_suites.is_empty() || !tls.ecdh_curves.is_empty() {
            let message =
                "these algorithms apply only to gateway servers: as clients, proxies offer all that they support";
            check.warn(format_args!("data.{MESH}.tlsDefaults"), message, "");
        }
    }
    if let Some(tls) = &settings.mesh_mtls {
        CIPHER_SUITES.validate(check, &format!("data.{MESH}.meshMTLS.cipherSuites"), &tls.cipher_suites);
        if !tls.ecdh_curves.is_empty() {
            let message = "as in Istio, the curves of mesh mTLS are not configurable";
            check.error(format_args!("data.{MESH}.meshMTLS.ecdhCurves"), message, "tlsDefaults has those of gateways");
        }
    }
}
