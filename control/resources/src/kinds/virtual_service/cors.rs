//! Cross-origin resource sharing (CORS): which web pages may call a route.

use crate::{
    document::{
        GoDuration, StringMatch,
        field::{choice, message},
    },
    kinds::check::Check,
};

message! {
    /// Proxies answer the preflight requests of these origins, and let their pages read responses.
    CorsPolicy {
        /// `exact: "*"` allows every origin.
        allow_origins: Vec<StringMatch>,
        /// The older form of `allowOrigins`, which has precedence.
        allow_origin: Vec<String>,
        allow_methods: Vec<String>,
        allow_headers: Vec<String>,
        expose_headers: Vec<String>,
        /// How long browsers may remember the answer to a preflight request.
        max_age: Option<GoDuration>,
        allow_credentials: Option<bool>,
        unmatched_preflights: UnmatchedPreflights,
    }
}

choice! {
    /// Whether the service gets the preflight requests of other origins. By default it does.
    UnmatchedPreflights { Unspecified = "UNSPECIFIED", Forward = "FORWARD", Ignore = "IGNORE", }
}

impl CorsPolicy {
    pub(super) fn validate(&self, check: &mut Check, field: &str) {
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
            check.issue(format_args!("{field}.maxAge"), "browsers are told whole seconds only", "round the duration");
        }
    }
}

/// Whether the origin of some page fits this exact text.
fn can_match(origin: &str) -> bool {
    matches!(origin, "*" | "null") || origin.split_once("://").is_some_and(|(_, host)| !host.contains(['/', '*']))
}
