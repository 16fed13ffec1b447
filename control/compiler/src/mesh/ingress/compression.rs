//! Translates ingress-nginx's keys for gzip and Brotli to the settings of a class's gateway.

use std::collections::BTreeSet;

use resources::kinds::proxy_settings::{Compression, CompressionAlgorithm, ProxySettings};

use super::Class;

/// The default of `gzip-types` and `brotli-types`.
const DEFAULT_TYPES: &str = "application/atom+xml application/javascript application/json application/rss+xml \
    application/vnd.ms-fontobject application/x-font-ttf application/x-javascript application/x-web-app-manifest+json \
    application/xhtml+xml application/xml font/opentype image/svg+xml image/x-icon text/css text/javascript text/plain \
    text/x-component";

impl Class<'_> {
    /// The compression settings of the class's gateway. `None` if the class does not turn compression on.
    pub(crate) fn proxy_settings(self) -> Option<ProxySettings> {
        let settings = self.settings();
        let mut algorithms = Vec::new();
        let mut min_bytes = u32::MAX;
        // nginx compresses HTML whatever the lists say.
        let mut types = BTreeSet::from(["text/html"]);
        for (algorithm, flag, default_bytes) in
            [(CompressionAlgorithm::Brotli, "enable-brotli", 20), (CompressionAlgorithm::Gzip, "use-gzip", 256)]
        {
            if settings.flag(flag, false) {
                let name = algorithm.name();
                let listed = settings.text(&format!("{name}-types")).filter(|listed| *listed != "*");
                types.extend(listed.unwrap_or(DEFAULT_TYPES).split_whitespace());
                min_bytes = min_bytes.min(settings.parse(&format!("{name}-min-length")).unwrap_or(default_bytes));
                algorithms.push(algorithm);
            }
        }
        if algorithms.is_empty() {
            return None;
        }
        // As in a `ProxySettings`, gRPC and event streams are never compressed.
        types.retain(|name| !name.starts_with("application/grpc") && *name != "text/event-stream");
        let content_types = types.into_iter().map(str::to_owned).collect();
        let compression = Compression { algorithms: Some(algorithms), min_bytes: Some(min_bytes), content_types };
        Some(ProxySettings { compression: Some(compression), ..ProxySettings::default() })
    }
}
