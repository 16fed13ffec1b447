//! Translates ingress-nginx's keys for gzip and Brotli to the settings of a class's gateway.

use std::collections::BTreeSet;

use ingress_nginx::settings::{BROTLI_MIN_LENGTH, BROTLI_TYPES, ENABLE_BROTLI, GZIP_MIN_LENGTH, GZIP_TYPES, USE_GZIP};
use resources::kinds::proxy_settings::{Compression, CompressionAlgorithm, ProxySettings};

use super::Class;

impl Class<'_> {
    /// The compression settings of the class's gateway. `None` if the class does not turn compression on.
    pub(crate) fn proxy_settings(self) -> Option<ProxySettings> {
        let keys = self.settings();
        let mut algorithms = Vec::new();
        let mut min_bytes = u32::MAX;
        // nginx compresses HTML whatever the lists say.
        let mut types = BTreeSet::from(["text/html".to_owned()]);
        for (algorithm, flag, listed, length) in [
            (CompressionAlgorithm::Brotli, ENABLE_BROTLI, BROTLI_TYPES, BROTLI_MIN_LENGTH),
            (CompressionAlgorithm::Gzip, USE_GZIP, GZIP_TYPES, GZIP_MIN_LENGTH),
        ] {
            if keys.value(flag) {
                types.extend(keys.value(listed));
                min_bytes = min_bytes.min(keys.value(length));
                algorithms.push(algorithm);
            }
        }
        if algorithms.is_empty() {
            return None;
        }
        // As in a `ProxySettings`, gRPC and event streams are never compressed.
        types.retain(|name| !name.starts_with("application/grpc") && name != "text/event-stream");
        let content_types = types.into_iter().collect();
        let compression = Compression { algorithms: Some(algorithms), min_bytes: Some(min_bytes), content_types };
        Some(ProxySettings { compression: Some(compression), ..ProxySettings::default() })
    }
}
