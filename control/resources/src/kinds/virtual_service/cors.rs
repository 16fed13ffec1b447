//! Cross-origin resource sharing (CORS): which origins may call a route.

use crate::{
    document::{
        GoDuration, StringMatch,
        field::{enumeration, message},
    },
    kinds::check::ResourceCheck,
};

message! {
    /// Cross-origin resource sharing (CORS). The proxy responds to preflight requests from allowed origins, and adds
    /// CORS headers to their responses.
    CorsPolicy {
        /// The allowed origins. `exact: "*"` allows all.
        allow_origins: Vec<StringMatch>,
        /// Deprecated list of exact origins. Used only if `allowOrigins` is empty.
        allow_origin: Vec<String>,
        /// Allowed methods (`Access-Control-Allow-Methods`).
        allow_methods: Vec<String>,
        /// Allowed request headers (`Access-Control-Allow-Headers`).
        allow_headers: Vec<String>,
        /// Response headers that scripts may read (`Access-Control-Expose-Headers`).
        expose_headers: Vec<String>,
        /// How long browsers may cache a preflight response, in whole seconds. Default: the browser decides.
        max_age: Option<GoDuration>,
        /// Whether browsers may send credentials (`Access-Control-Allow-Credentials`). Default: `false`.
        allow_credentials: Option<bool>,
        /// What happens to preflight requests from other origins.
        unmatched_preflights: UnmatchedPreflights,
    }
}

enumeration! {
    /// What happens to preflight requests from origins that are not allowed.
    UnmatchedPreflights {
        /// The same as `FORWARD`.
        Unspecified = "UNSPECIFIED",
        /// They are forwarded to the service.
        Forward = "FORWARD",
        /// The proxy responds itself, without CORS headers.
        Ignore = "IGNORE",
    }
}

impl CorsPolicy {
    pub(super) fn validate(&self, check: &mut ResourceCheck, field: &str) {
        if self.allow_origins.is_empty() && self.allow_origin.is_empty() {
            check.warn(field, "the policy allows no origin", "add allowOrigins");
        }
        for (index, origin) in self.allow_origins.iter().enumerate() {
            let field = format!("{field}.allowOrigins[{index}]");
            check.string_match(&field, origin, false);
            if let Some(text) = origin.exact.as_ref().filter(|text| !can_match(text)) {
                let suggestion = "write SCHEME://HOST without a path, and use regex for a wildcard";
                check.warn(field, format!("no browser sends the origin {text:?}"), suggestion);
            }
        }
        let lists = [
            ("allowMethods", &self.allow_methods),
            ("allowHeaders", &self.allow_headers),
            ("exposeHeaders", &self.expose_headers),
        ];
        for (name, list) in lists {
            check.header_text(format_args!("{field}.{name}"), &list.join(","));
        }
        if self.max_age.is_some_and(|age| age.0.subsec_nanos() != 0) {
            check.error(
                format_args!("{field}.maxAge"),
                "Access-Control-Max-Age has whole seconds only",
                "round the duration",
            );
        }
    }
}

/// Whether a browser could send exactly this origin.
fn can_match(origin: &str) -> bool {
    matches!(origin, "*" | "null") || origin.split_once("://").is_some_and(|(_, host)| !host.contains(['/', '*']))
}
