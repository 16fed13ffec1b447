//! Every annotation and `ConfigMap` key of ingress-nginx 1.15, its last release, and what the gateway does with each.
//!
//! The tables of `docs/reference/ingress-nginx.md` are generated from [`SETTINGS`].

use std::{
    collections::HashMap,
    num::{NonZeroU16, NonZeroU32},
    sync::LazyLock,
};

use http::{HeaderValue, Uri};
use resources::is_dns_label;

use self::{
    Place::{Annotation, AnyClass, Both, Global, Key},
    Syntax::{Choice, Harmless, Lenient, Snippet, Subset, Unsupported, Value},
};
use super::{AuthUrl, format_of, has_word, hash_key, is_token, list, size, snippet::is_url};

/// Settings that are treated alike.
#[derive(Clone, Copy)]
pub(super) struct Row {
    pub(super) place: Place,
    /// The names, with spaces. An unsupported setting is written `NAME=DEFAULT`, unless it is off by default.
    names: &'static str,
    pub(super) syntax: Syntax,
    /// Whether skipping the setting could let a client in. Its routes are then closed unless it is honoured.
    pub(super) guards: bool,
    /// The difference from ingress-nginx. For an unsupported setting, it says what to do.
    pub(super) note: &'static str,
}

/// Where a setting is read.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum Place {
    Annotation,
    /// A key of ingress-nginx's `ConfigMap`.
    Key,
    /// An annotation whose default is the key of the same name.
    Both,
    /// An annotation that also exists as a key with the prefix `global-`.
    Global,
    /// A key that the `ConfigMap` of any class may have.
    AnyClass,
}

/// The maximum size of a setting's value. It is limited because each route of an Ingress has a copy of most values.
pub const VALUE_BYTES_MAX: usize = 32 << 10;

/// What a setting's value has to be.
#[derive(Clone, Copy)]
pub(super) enum Syntax {
    /// A value that a function checks. The string describes the valid values to the user.
    Value(&'static str, fn(&str) -> bool),
    /// One of these words, in any case.
    Choice(&'static str),
    /// The words that are honoured, and the further words that ingress-nginx knows. It ignores any other value.
    Subset(&'static str, &'static str),
    /// A syntax for which ingress-nginx replaces an invalid value by the default.
    Lenient(&'static Syntax),
    Snippet,
    /// The setting tunes nginx, and clients notice no difference without it.
    Harmless,
    /// The gateway lacks the feature.
    Unsupported,
}

const FLAG: Syntax = Choice("true false 1 0 t f");
const NUMBER: Syntax = Value("a number", |text| text.parse::<u32>().is_ok());
const POSITIVE: Syntax = Value("a positive number", |text| text.parse::<NonZeroU32>().is_ok());
const TEXT: Syntax = Value("one line of text", |text| HeaderValue::from_str(text).is_ok());
const NAME: Syntax = Value("the name of a header or a cookie", is_token);
const LIST: Syntax = Value("a list with commas", |text| list(text).all(|item| HeaderValue::from_str(item).is_ok()));
const HOSTS: Syntax = Value("a list of at most 64 DNS names", |text| {
    list(text).count() <= 64
        && list(text).all(|host| host.strip_prefix("*.").unwrap_or(host).split('.').all(is_dns_label))
});
const RANGES: Syntax =
    Value("a list of IP addresses and CIDR ranges", |text| list(text).all(|range| types::parse_range(range).is_ok()));
const REGEX: Syntax = Value("an RE2 expression", |text| {
    types::full_match_regex(&format!(".*(?:{text}).*")).is_ok() && regex::Regex::new(text).is_ok()
});
const TEMPLATE: Syntax = Value("a text with variables such as $host and $request_uri", |text| {
    !text.starts_with('~') && format_of(text).is_some()
});
const SWITCH: Syntax = Choice("on off");
const PORT: Syntax = Value("a port", |text| text.parse::<NonZeroU16>().is_ok());
const SIZE: Syntax = Value("a size such as 8m", |text| size(text).is_some());
const NAMES: Syntax = Value("a list of header names", |text| list(text).all(is_token));
const DNS_NAME: Syntax = Value("a DNS name", |text| text.split('.').all(is_dns_label));
const REFERENCE: Syntax =
    Value("NAME or NAMESPACE/NAME", |text| text.splitn(2, '/').all(|part| part.split('.').all(is_dns_label)));
const PATHS: Syntax = Value("a list of at most 64 paths", |text| {
    list(text).count() <= 64 && list(text).all(|path| path.starts_with('/'))
});
const STATUSES: Syntax = Value("a list of statuses from 400 to 599", |text| {
    list(text).all(|status| matches!(status.parse::<u16>(), Ok(400..=599)))
});
const TLS_VERSIONS: Syntax = Value("TLSv1.2, TLSv1.3 or both", |text| {
    text.split_whitespace().all(|version| has_word("TLSv1.2 TLSv1.3", version))
});
// In ingress-nginx, another case of these words means the default, which is the strictest choice.
const SATISFY: Syntax = Value("all or any", |text| ["all", "any"].contains(&text));
const VERIFY_CLIENT: Syntax =
    Value("on, off, optional or optional_no_ca", |text| ["on", "off", "optional", "optional_no_ca"].contains(&text));
const ORIGINS: Syntax = Value("a list of origins", |text| {
    list(text)
        .all(|one| one.len() < 300 && one.bytes().all(|byte| byte.is_ascii_alphanumeric() || b"*:/.-_".contains(&byte)))
});
const VHOST: Syntax = Value("a host", |text| {
    !text.replace("$service_name", "").replace("$namespace", "").contains('$') && text.parse::<Uri>().is_ok()
});
const HASH_KEY: Syntax =
    Value("one of $request_uri, $remote_addr, $host, $http_…, $cookie_… and $arg_…", |text| {
        hash_key(text).is_some()
    });
const AUTH_URL: Syntax =
    Value("an HTTP or HTTPS URL on another machine", |text| AuthUrl::parse(text, "host").is_some());
const REWRITE_TARGET: Syntax = Value("a URL, or a path with groups such as $1", |text| {
    let has_only_groups = text.split('$').skip(1).all(|rest| matches!(rest.as_bytes(), [b'1'..=b'9', ..]));
    let is_path = has_only_groups && !text.contains("://") && !text.contains('\\');
    text.bytes().all(|byte| byte.is_ascii_graphic()) && (is_url(text) || is_path)
});

pub(super) const SETTINGS: &[Row] = &[
    plain(Annotation, "use-regex", Lenient(&FLAG)).note("The syntax is RE2, which has no lookaround."),
    guard(Annotation, "rewrite-target", REWRITE_TARGET)
        .note("A path has no variables but `$1` to `$9`. A URL redirects."),
    plain(Annotation, "app-root x-forwarded-prefix", TEMPLATE),
    plain(Annotation, "server-alias", HOSTS)
        .note("An alias is a DNS name or a wildcard, for a host that is no wildcard."),
    guard(Annotation, "upstream-vhost", VHOST),
    plain(Both, "ssl-redirect force-ssl-redirect preserve-trailing-slash", Lenient(&FLAG)),
    plain(Key, "no-tls-redirect-locations", PATHS)
        .note("These are prefixes of the request's path. ACME challenges are always exempt."),
    plain(Key, "http-redirect-code", Subset("301 302 307 308", "")),
    plain(Annotation, "from-to-www-redirect", FLAG),
    guard(Annotation, "permanent-redirect temporal-redirect", TEMPLATE),
    plain(Annotation, "permanent-redirect-code", Subset("301 302 303 307 308", "300 304 305 306")),
    plain(Annotation, "temporal-redirect-code", Subset("301 302 303 307", "300 304 305 306")),
    plain(Both, "proxy-redirect-from proxy-redirect-to", TEMPLATE).note("No regular expressions."),
    plain(Both, "proxy-body-size", Lenient(&SIZE)),
    plain(Both, "proxy-request-buffering", Lenient(&SWITCH)).note("A buffered body has at most 4 GiB by default."),
    plain(Both, "proxy-connect-timeout proxy-read-timeout proxy-send-timeout", Lenient(&POSITIVE))
        .note("The longer of the last two applies in both directions."),
    plain(Both, "proxy-next-upstream", TEXT)
        .note("A status is retried only with `non_idempotent`. A failed backend gives status 503, not 502."),
    plain(Both, "proxy-next-upstream-tries", Lenient(&NUMBER)),
    plain(Annotation, "backend-protocol", Subset("HTTP HTTPS GRPC GRPCS", "AUTO_HTTP FCGI"))
        .note("TLS replaces mTLS, so a sidecar must not be STRICT on that port."),
    plain(Annotation, "proxy-ssl-name", DNS_NAME).note("It is always sent as the SNI."),
    plain(Annotation, "proxy-ssl-secret", REFERENCE),
    guard(Annotation, "proxy-ssl-verify", Lenient(&SWITCH)),
    guard(Annotation, "ssl-passthrough", Lenient(&FLAG)),
    plain(Annotation, "default-backend", Value("the name of a Service", is_dns_label)),
    plain(Key, "default-backend-service", REFERENCE).note("It replaces the controller's flag of this name."),
    plain(Both, "custom-http-errors", STATUSES),
    plain(Both, "disable-proxy-intercept-errors", Lenient(&FLAG)),
    plain(Both, "load-balance", Subset("round_robin ewma", "chash chashsubset sticky_balanced sticky_persistent"))
        .note("`ewma` means least requests."),
    plain(Annotation, "upstream-hash-by", HASH_KEY),
    plain(Annotation, "affinity", Subset("cookie", "")).note("Affinity is always persistent."),
    plain(Annotation, "session-cookie-name canary-by-header canary-by-cookie", NAME),
    plain(Annotation, "session-cookie-path session-cookie-domain", TEXT),
    plain(Annotation, "session-cookie-samesite", Subset("None Lax Strict", "")),
    plain(Annotation, "session-cookie-secure", Lenient(&FLAG)),
    plain(
        Annotation,
        "session-cookie-max-age session-cookie-expires canary-weight canary-weight-total cors-max-age",
        Lenient(&NUMBER),
    ),
    guard(Annotation, "canary cors-allow-credentials enable-global-auth", Lenient(&FLAG)),
    guard(Annotation, "canary-by-header-value auth-realm", TEXT),
    guard(Annotation, "canary-by-header-pattern auth-tls-match-cn", REGEX),
    plain(Annotation, "enable-cors", Lenient(&FLAG)).note("Only a request with an `Origin` gets the headers."),
    guard(Annotation, "cors-allow-origin", ORIGINS),
    guard(Annotation, "cors-allow-methods cors-allow-headers", LIST),
    plain(Annotation, "cors-expose-headers", LIST),
    guard(Annotation, "auth-type", Choice("basic")).note("No snippet can pass the password on."),
    guard(Annotation, "auth-secret", TEXT).note("The hashes are bcrypt, apr1, MD5 crypt, SHA crypt and `{SHA}`."),
    guard(Annotation, "auth-secret-type", Choice("auth-file")),
    guard(Global, "auth-url", AUTH_URL),
    guard(Global, "auth-method", Choice("GET HEAD POST PUT")),
    guard(Global, "auth-signin auth-request-redirect", TEMPLATE),
    guard(Global, "auth-signin-redirect-param", NAME),
    guard(Global, "auth-response-headers", NAMES),
    guard(Annotation, "auth-proxy-set-headers", REFERENCE),
    plain(Key, "no-auth-locations", PATHS).note("ACME challenges are always exempt."),
    plain(Annotation, "satisfy", Lenient(&SATISFY))
        .note("With `any`, a request with a wrong password is not passed to the `auth-url`."),
    guard(Annotation, "auth-tls-secret auth-tls-error-page", TEXT)
        .note("A certificate of an unknown CA fails the handshake, and gets no error page."),
    guard(Annotation, "auth-tls-verify-client", Lenient(&VERIFY_CLIENT)),
    guard(Annotation, "auth-tls-verify-depth", Lenient(&POSITIVE)),
    guard(Annotation, "auth-tls-pass-certificate-to-upstream", FLAG),
    guard(Both, "whitelist-source-range denylist-source-range", RANGES),
    guard(Annotation, "allowlist-source-range", RANGES),
    guard(Key, "block-cidrs", RANGES),
    guard(Key, "block-user-agents block-referers", Snippet)
        .note("Each entry is a whole value, or an expression after `~` or `~*`. Commas separate them."),
    guard(Annotation, "limit-rps limit-rpm limit-connections", NUMBER),
    guard(Annotation, "limit-burst-multiplier", Lenient(&NUMBER)),
    plain(Annotation, "limit-whitelist limit-allowlist", RANGES),
    plain(Key, "limit-req-status-code", Choice("429 503")),
    guard(Annotation, "configuration-snippet", Snippet),
    guard(Global, "auth-snippet", Snippet),
    guard(Both, "server-snippet", Snippet).note("The key applies in addition to the annotation."),
    guard(Key, "location-snippet http-snippet", Snippet),
    plain(Key, "allow-snippet-annotations", FLAG)
        .note("Snippets are allowed without this key, because the gateway never runs them."),
    plain(Key, "proxy-set-headers add-headers", REFERENCE),
    plain(Annotation, "custom-headers", REFERENCE),
    plain(Key, "hide-headers global-allowed-response-headers", NAMES),
    plain(
        Key,
        "proxy-add-original-uri-header enable-underscores-in-headers compute-full-forwarded-for",
        Lenient(&FLAG),
    ),
    guard(Key, "use-forwarded-headers use-proxy-protocol enable-real-ip", Lenient(&FLAG)),
    guard(Key, "forwarded-for-header", NAME),
    guard(Key, "proxy-real-ip-cidr", RANGES),
    plain(Key, "hsts hsts-include-subdomains hsts-preload", Lenient(&FLAG)),
    plain(Key, "hsts-max-age", NUMBER),
    plain(Key, "ssl-protocols", TLS_VERSIONS).note("TLS 1.3 is always offered."),
    plain(Key, "use-gzip enable-brotli", Lenient(&FLAG)).note("The `compression` of a ProxySettings takes precedence."),
    plain(Key, "gzip-types brotli-types", Value("a list of media types", |_| true))
        .note("Both algorithms use both lists. `*` means the default types."),
    plain(Key, "gzip-min-length brotli-min-length", Lenient(&NUMBER)).note("Both algorithms use the smaller length."),
    plain(AnyClass, "http-port https-port", PORT),
    plain(AnyClass, "default-ssl-certificate", TEXT).note("It replaces the controller's flag of this name."),
    plain(
        AnyClass,
        "deployment service serviceAccount horizontalPodAutoscaler podDisruptionBudget",
        Value("a patch", |_| true),
    )
    .note("They change the gateway's objects on Kubernetes."),
    guard(Both, "enable-modsecurity", Unsupported).note("put a WAF in front, and then remove it"),
    plain(Both, "modsecurity-snippet", Unsupported).note("move the rules to a WAF"),
    plain(Annotation, "enable-owasp-core-rules", Unsupported).note("move the rules to a WAF"),
    plain(Key, "enable-owasp-modsecurity-crs", Unsupported).note("move the rules to a WAF"),
    plain(Global, "auth-cache-key auth-cache-duration", Unsupported)
        .note("use an AuthorizationPolicy with the action CUSTOM and a cache"),
    plain(Both, "proxy-cookie-domain proxy-cookie-path", Unsupported)
        .note("let the application set its cookies for the public URL"),
    plain(Annotation, "mirror-target mirror-host", Unsupported).note("use an HTTPRoute with a RequestMirror filter"),
    plain(Annotation, "fastcgi-index fastcgi-params-configmap", Unsupported)
        .note("put an HTTP server in front of the application"),
    plain(Annotation, "upstream-hash-by-subset", Unsupported).note("remove it, and each key goes to one endpoint"),
    plain(Both, "limit-rate limit-rate-after", Unsupported).note("limit the requests by limit-rps"),
    plain(Key, "limit-conn-status-code=503", Unsupported)
        .note("set limit-req-status-code, which applies to all limits"),
    plain(Key, "limit-conn-zone-variable=$binary_remote_addr", Unsupported)
        .note("use a RateLimit to count by another key"),
    plain(Both, "use-port-in-redirects relative-redirects", Unsupported)
        .note("remove it, and redirects have the public URL"),
    plain(Both, "proxy-next-upstream-timeout", Unsupported).note("limit the retries by proxy-next-upstream-tries"),
    plain(Key, "retry-non-idempotent", Unsupported).note("add non_idempotent to proxy-next-upstream"),
    plain(Both, "stream-snippet", Unsupported).note("use a TCPRoute or a UDPRoute"),
    plain(Key, "main-snippet", Unsupported).note("remove it once no Ingress depends on it"),
    plain(Both, "ssl-ciphers", Unsupported).note("set tlsDefaults in the MeshConfig"),
    plain(Key, "ssl-ecdh-curve=auto", Unsupported).note("set tlsDefaults in the MeshConfig"),
    plain(Annotation, "proxy-ssl-ciphers=DEFAULT proxy-ssl-protocols=TLSv1.2", Unsupported)
        .note("remove it if the backend has TLS 1.2 or 1.3"),
    plain(
        Key,
        "ssl-reject-handshake enable-ocsp use-http2=true generate-request-id=true ignore-invalid-headers=true \
         gzip-disable proxy-ssl-location-only",
        Unsupported,
    )
    .note("check that your clients and applications work without it"),
    plain(Key, "bind-address bind-address-ipv4 bind-address-ipv6", Unsupported)
        .note("choose the addresses by the key service"),
    plain(Key, "use-geoip2", Unsupported).note("let the application or a CDN look up the client's location"),
    plain(Key, "annotation-value-word-blocklist", Unsupported).note("use an admission policy of Kubernetes"),
    plain(Key, "keep-alive=75", Unsupported).note("set connection.idleTimeout in a ProxySettings"),
    plain(
        Key,
        "forwarded-host-header=X-Forwarded-Host forwarded-for-proxy-protocol-header=X-Forwarded-For-Proxy-Protocol",
        Unsupported,
    )
    .note("use the standard forwarded headers"),
    plain(Annotation, "enable-access-log=true", Unsupported).note("use a Telemetry resource"),
    plain(Both, "enable-opentelemetry", Unsupported).note("use a Telemetry resource"),
    plain(
        Key,
        "log-format-upstream disable-access-log disable-http-access-log skip-access-log-urls enable-syslog \
         enable-auth-access-log access-log-path=/var/log/nginx/access.log http-access-log-path",
        Unsupported,
    )
    .note("use a Telemetry resource"),
    plain(
        Both,
        "proxy-buffering proxy-buffer-size proxy-buffers-number proxy-busy-buffers-size client-body-buffer-size \
         proxy-max-temp-file-size",
        Harmless,
    )
    .note("Responses are streamed, and headers may have 60 KiB."),
    plain(
        Key,
        "client-header-buffer-size large-client-header-buffers http2-max-field-size http2-max-header-size \
         grpc-buffer-size-kb ssl-buffer-size",
        Harmless,
    )
    .note("Headers may have 60 KiB."),
    plain(Both, "service-upstream proxy-http-version", Harmless).note("The gateway calls the endpoints directly."),
    plain(Global, "auth-always-set-cookie", Harmless).note("The client always gets the cookies."),
    plain(
        Annotation,
        "affinity-mode affinity-canary-behavior session-cookie-change-on-failure \
         session-cookie-conditional-samesite-none",
        Harmless,
    )
    .note("Affinity is always persistent."),
    plain(
        Annotation,
        "auth-keepalive auth-keepalive-requests auth-keepalive-timeout auth-keepalive-share-vars \
         connection-proxy-header http2-push-preload proxy-ssl-server-name proxy-ssl-verify-depth \
         ssl-prefer-server-ciphers",
        Harmless,
    )
    .note("The gateway manages its connections itself."),
    plain(
        Key,
        "client-header-timeout client-body-timeout keep-alive-requests http2-max-requests \
         http2-max-concurrent-streams upstream-keepalive-connections upstream-keepalive-time \
         upstream-keepalive-timeout upstream-keepalive-requests proxy-protocol-header-timeout disable-ipv6 \
         disable-ipv6-dns ssl-dh-param ssl-early-data ssl-session-cache ssl-session-cache-size ssl-session-tickets \
         ssl-session-ticket-key ssl-session-timeout",
        Harmless,
    )
    .note("The gateway manages its connections itself."),
    plain(
        Key,
        "worker-processes worker-cpu-affinity worker-shutdown-timeout max-worker-connections max-worker-open-files \
         enable-multi-accept enable-aio-write enable-serial-reloads reuse-port lua-shared-dicts \
         map-hash-bucket-size server-name-hash-max-size server-name-hash-bucket-size proxy-headers-hash-max-size \
         proxy-headers-hash-bucket-size variables-hash-bucket-size variables-hash-max-size gzip-level brotli-level \
         error-log-level error-log-path debug-connections nginx-status-ipv4-whitelist nginx-status-ipv6-whitelist \
         server-tokens allow-backend-server-header default-type",
        Harmless,
    )
    .note("They concern only nginx itself."),
    plain(Key, "annotations-risk-level allow-cross-namespace-resources strict-validate-path-type", Harmless)
        .note("The rules for tenants replace them."),
    plain(
        Annotation,
        "enable-rewrite-log mirror-request-body modsecurity-transaction-id upstream-hash-by-subset-size",
        Harmless,
    )
    .note("They only tune a feature that the gateway lacks."),
    plain(Both, "opentelemetry-operation-name opentelemetry-trust-incoming-span", Harmless)
        .note("They only tune a feature that the gateway lacks."),
    plain(
        Key,
        "opentelemetry-config otlp-collector-host otlp-collector-port otel-service-name otel-sampler \
         otel-sampler-ratio otel-sampler-parent-based otel-max-queuesize otel-schedule-delay-millis \
         otel-max-export-batch-size syslog-host syslog-port access-log-params \
         enable-access-log-for-default-backend log-format-escape-none log-format-escape-json log-format-stream \
         stream-access-log-path disable-stream-access-log geoip2-autoreload-in-minutes proxy-stream-timeout \
         proxy-stream-responses proxy-stream-next-upstream proxy-stream-next-upstream-timeout \
         proxy-stream-next-upstream-tries",
        Harmless,
    )
    .note("They only tune a feature that the gateway lacks."),
];

/// Settings without which no further client reaches a backend, and no client reaches a further path.
const fn plain(place: Place, names: &'static str, syntax: Syntax) -> Row {
    Row { place, names, syntax, guards: false, note: "" }
}

const fn guard(place: Place, names: &'static str, syntax: Syntax) -> Row {
    Row { guards: true, ..plain(place, names, syntax) }
}

impl Row {
    const fn note(self, note: &'static str) -> Self {
        Self { note, ..self }
    }

    /// The row of an annotation. `name` has no prefix.
    pub(super) fn of_annotation(name: &str) -> Option<Self> {
        Self::named(name).filter(|row| matches!(row.place, Annotation | Both | Global))
    }

    /// The row of a key in a class's `ConfigMap`.
    pub(super) fn of_key(key: &str) -> Option<Self> {
        let global = || Self::named(key.strip_prefix("global-")?).filter(|row| row.place == Global);
        Self::named(key).filter(|row| matches!(row.place, Key | Both | AnyClass)).or_else(global)
    }

    fn named(name: &str) -> Option<Self> {
        static BY_NAME: LazyLock<HashMap<&str, Row>> =
            LazyLock::new(|| SETTINGS.iter().flat_map(|row| row.names().map(move |name| (name, *row))).collect());
        BY_NAME.get(name).copied()
    }

    pub(super) fn names(self) -> impl Iterator<Item = &'static str> {
        self.names.split(' ').map(|entry| entry.split_once('=').map_or(entry, |(name, _)| name))
    }

    /// Whether an unsupported setting has its default value, so that nothing is lost.
    pub(super) fn is_default(self, name: &str, value: &str) -> bool {
        let default = self.names.split(' ').find_map(|entry| entry.strip_prefix(name)?.strip_prefix('='));
        has_word(default.unwrap_or("false off 0"), value)
    }
}

impl Syntax {
    pub(super) fn allows(self, value: &str) -> bool {
        value.len() <= VALUE_BYTES_MAX
            && match self {
                Value(_, is_valid) => is_valid(value),
                Choice(words) | Subset(words, _) => has_word(words, value),
                Lenient(syntax) => syntax.allows(value),
                Snippet => true,
                Harmless | Unsupported => false,
            }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn values(syntax: Syntax) -> String {
        match syntax {
            Value(expected, _) => expected.to_owned(),
            Choice(words) | Subset(words, _) => words.replace(' ', ", "),
            Lenient(syntax) => values(*syntax),
            Snippet => "a [snippet](ingress-nginx-snippets.md)".to_owned(),
            Harmless | Unsupported => String::new(),
        }
    }

    /// The index of the row's section, and its line there.
    fn line(row: Row) -> (usize, String) {
        let names = row.names().map(|name| format!("`{name}`")).collect::<Vec<_>>().join(", ");
        let place = match row.place {
            Annotation => "annotation",
            Key | AnyClass => "key",
            Both => "both",
            Global => "annotation, and key with `global-`",
        };
        let otherwise = match row.syntax {
            Lenient(_) | Subset(_, "") => "ignored".to_owned(),
            Subset(_, lost) => format!("warning for {}", lost.replace(' ', ", ")),
            _ if row.guards => "closes".to_owned(),
            _ => "warning".to_owned(),
        };
        let (section, columns) = match row.syntax {
            Unsupported if row.guards => (1, String::new()),
            Unsupported => (2, String::new()),
            Harmless => (3, String::new()),
            syntax => (0, format!(" {} | {otherwise} |", values(syntax))),
        };
        (section, format!("| {names} | {place} |{columns} {} |\n", row.note))
    }

    #[test]
    fn the_documentation_is_generated_from_the_table() {
        const UPDATE: &str = "UPDATE_DOCS=1 cargo test -p meshstore-ingress-nginx documentation";
        let mut sections = [
            ("Honoured", "Value | Another value | Note"),
            ("Closes its routes", "What to do"),
            ("Lost with a warning", "What to do"),
            ("Harmless", "Why"),
        ]
        .map(|(title, columns)| {
            let rule = "---|".repeat(columns.split('|').count() + 2);
            format!("\n## {title}\n\n| Name | Where | {columns} |\n|{rule}\n")
        });
        for (section, text) in SETTINGS.iter().copied().map(line) {
            sections[section] += &text;
        }
        let path = concat!(env!("CARGO_MANIFEST_DIR"), "/../../docs/reference/ingress-nginx.md");
        let page = std::fs::read_to_string(path).unwrap();
        let marker = format!("<!-- The rest is generated. To update: {UPDATE} -->\n");
        let generated = format!("{}{marker}{}", page.split_once(&marker).unwrap().0, sections.concat());
        if page != generated {
            assert!(std::env::var_os("UPDATE_DOCS").is_some(), "{path} is outdated. Run {UPDATE}");
            std::fs::write(path, generated).unwrap();
        }
    }

    #[test]
    fn each_name_has_one_row() {
        let mut seen = std::collections::HashSet::new();
        for name in SETTINGS.iter().copied().flat_map(Row::names) {
            assert!(seen.insert(name), "{name}");
        }
    }
}
