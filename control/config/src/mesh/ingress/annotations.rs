//! ingress-nginx's annotations, and the keys of its `ConfigMap`: which ones exist, their syntax, and what happens to the others.
//!
//! - A value with the wrong syntax counts as unset, as in ingress-nginx. So no value can make a proxy reject a host's routes.
//! - Whatever is not honoured is a [`Finding`]. It closes its routes, unless [`GUARDS_NOTHING`] lists the setting.
//! - A name that ingress-nginx does not know has never guarded anything, so it closes nothing.

use std::{collections::BTreeMap, net::IpAddr, num::NonZeroU16, str::FromStr, time::Duration};

use http::{HeaderName, HeaderValue, Uri};
use resources::{
    Code, FieldError, Id, did_you_mean, is_dns_label,
    kinds::{
        destination_rule::{ConsistentHash, HashCookie},
        ingress::NGINX_PREFIX as PREFIX,
    },
};

use self::Syntax::{Choice, Harmless, Unsupported, Value};
use super::{
    NGINX_CONTROLLER,
    snippet::{Snippet, format_of},
};

/// Each route of an Ingress has a copy of most values.
const VALUE_BYTES_MAX: usize = 32 << 10;

/// What a setting's value has to be.
#[derive(Clone, Copy)]
enum Syntax {
    /// A description for the user, and the check.
    Value(&'static str, fn(&str) -> bool),
    /// One of these words, in any case.
    Choice(&'static str),
    Snippet,
    /// It tunes nginx, and clients notice no difference without it.
    Harmless,
    /// It has no effect. The text says what to do.
    Unsupported(&'static str),
}

const FLAG: Syntax = Choice("true false 1 0 t f");
const NUMBER: Syntax = Value("a number", |text| text.parse::<u32>().is_ok());
const SECONDS: Syntax = Value("a number of seconds", |text| text.parse::<std::num::NonZeroU32>().is_ok());
const TEXT: Syntax = Value("one line of text", |text| HeaderValue::from_str(text).is_ok());
const NAME: Syntax = Value("the name of a header or a cookie", is_token);
const LIST: Syntax = Value("a list with commas", |text| list(text).all(|item| HeaderValue::from_str(item).is_ok()));
const HOSTS: Syntax = Value("a list of at most 64 DNS names", |text| {
    list(text).count() <= 64
        && list(text).all(|host| host.strip_prefix("*.").unwrap_or(host).split('.').all(is_dns_label))
});
const RANGES: Syntax =
    Value("a list of IP addresses and CIDR ranges", |text| list(text).all(|range| xds::parse_range(range).is_some()));
const REGEX: Syntax = Value("an RE2 expression", |text| {
    types::full_match_regex(&format!(".*(?:{text}).*")).is_ok() && regex::Regex::new(text).is_ok()
});
const TEMPLATE: Syntax = Value("a text with variables such as $host and $request_uri", |text| {
    !text.starts_with('~') && format_of(text).is_some()
});

/// The annotations, without their prefix.
const ANNOTATIONS: &[(&str, Syntax)] = &[
    ("use-regex canary enable-cors cors-allow-credentials enable-global-auth session-cookie-secure", FLAG),
    ("ssl-redirect force-ssl-redirect preserve-trailing-slash from-to-www-redirect", FLAG),
    ("ssl-passthrough auth-tls-pass-certificate-to-upstream", FLAG),
    ("proxy-read-timeout proxy-send-timeout proxy-connect-timeout", SECONDS),
    ("proxy-next-upstream-tries cors-max-age auth-tls-verify-depth canary-weight canary-weight-total", NUMBER),
    ("limit-rps limit-rpm limit-connections limit-burst-multiplier", NUMBER),
    ("session-cookie-max-age session-cookie-expires", NUMBER),
    ("auth-secret auth-realm auth-tls-secret auth-tls-error-page canary-by-header-value", TEXT),
    ("proxy-next-upstream session-cookie-path session-cookie-domain", TEXT),
    ("session-cookie-name canary-by-header canary-by-cookie auth-signin-redirect-param", NAME),
    (
        "cors-allow-origin",
        Value("a list of origins", |text| {
            list(text).all(|one| {
                one.len() < 300 && one.bytes().all(|byte| byte.is_ascii_alphanumeric() || b"*:/.-_".contains(&byte))
            })
        }),
    ),
    ("cors-allow-methods cors-allow-headers cors-expose-headers", LIST),
    ("auth-response-headers", Value("a list of header names", |text| list(text).all(is_token))),
    ("server-alias", HOSTS),
    ("proxy-ssl-name", Value("a DNS name", |text| text.split('.').all(is_dns_label))),
    ("whitelist-source-range allowlist-source-range denylist-source-range limit-whitelist limit-allowlist", RANGES),
    ("canary-by-header-pattern auth-tls-match-cn", REGEX),
    ("permanent-redirect temporal-redirect app-root proxy-redirect-from proxy-redirect-to", TEMPLATE),
    ("auth-signin auth-request-redirect x-forwarded-prefix", TEMPLATE),
    ("proxy-body-size", Value("a size such as 8m", |text| size(text).is_some())),
    (
        "upstream-vhost",
        Value("a host", |text| {
            !text.replace("$service_name", "").replace("$namespace", "").contains('$') && text.parse::<Uri>().is_ok()
        }),
    ),
    ("rewrite-target", Value("a path with groups such as $1", is_rewrite_target)),
    (
        "upstream-hash-by",
        Value("one of $request_uri, $remote_addr, $host, $http_…, $cookie_… and $arg_…", |text| {
            hash_key(text).is_some()
        }),
    ),
    ("auth-url", Value("an HTTP or HTTPS URL on another machine", |text| AuthUrl::parse(text, "host").is_some())),
    ("permanent-redirect-code temporal-redirect-code", Choice("301 302 303 307 308")),
    ("backend-protocol", Choice("HTTP HTTPS GRPC GRPCS")),
    ("proxy-request-buffering", Choice("on off")),
    ("load-balance", Choice("round_robin ewma")),
    ("affinity", Choice("cookie")),
    ("session-cookie-samesite", Choice("None Lax Strict")),
    ("auth-type", Choice("basic")),
    ("auth-secret-type", Choice("auth-file")),
    ("auth-method", Choice("GET HEAD POST PUT")),
    ("auth-tls-verify-client", Choice("on off optional optional_no_ca")),
    ("satisfy", Choice("all")),
    ("configuration-snippet server-snippet auth-snippet", Syntax::Snippet),
    ("proxy-buffering proxy-buffer-size proxy-buffers-number proxy-busy-buffers-size", Harmless),
    ("client-body-buffer-size proxy-max-temp-file-size service-upstream proxy-http-version", Harmless),
    ("affinity-mode affinity-canary-behavior session-cookie-change-on-failure proxy-ssl-server-name", Harmless),
    (
        "auth-keepalive auth-keepalive-requests auth-keepalive-timeout auth-keepalive-share-vars auth-always-set-cookie",
        Harmless,
    ),
    ("connection-proxy-header http2-push-preload enable-rewrite-log", Harmless),
    (
        "auth-cache-key auth-cache-duration",
        Unsupported("use an AuthorizationPolicy with the action CUSTOM and a cache"),
    ),
    ("auth-proxy-set-headers custom-headers", Unsupported("set the headers in a snippet")),
    ("custom-http-errors default-backend", Unsupported("let the application serve its error pages")),
    ("proxy-cookie-domain proxy-cookie-path", Unsupported("let the application set its cookies for the public URL")),
    ("proxy-ssl-secret proxy-ssl-verify", Unsupported("replace it by a BackendTLSPolicy or a DestinationRule")),
    ("mirror-target mirror-host mirror-request-body", Unsupported("use an HTTPRoute with a RequestMirror filter")),
    ("enable-access-log enable-opentelemetry", Unsupported("use a Telemetry resource")),
    ("ssl-ciphers ssl-prefer-server-ciphers", Unsupported("set tlsDefaults in the MeshConfig")),
    (
        "enable-modsecurity enable-owasp-core-rules modsecurity-snippet",
        Unsupported("put a WAF in front, and then remove it"),
    ),
    ("stream-snippet", Unsupported("use a TCPRoute")),
    ("limit-rate limit-rate-after", Unsupported("limit the requests by limit-rps")),
];

/// The settings without which no further client reaches a backend, and no client reaches a further path. The [`Harmless`] settings
/// guard nothing either. Any other setting of ingress-nginx closes its routes unless it is honoured.
const GUARDS_NOTHING: &[&str] = &[
    "proxy-read-timeout proxy-send-timeout proxy-connect-timeout proxy-next-upstream proxy-next-upstream-tries",
    "proxy-body-size proxy-request-buffering backend-protocol proxy-ssl-name load-balance upstream-hash-by",
    "affinity session-cookie-name session-cookie-path session-cookie-domain session-cookie-samesite",
    "session-cookie-secure session-cookie-max-age session-cookie-expires",
    "canary-weight canary-weight-total canary-by-header canary-by-cookie",
    "ssl-redirect force-ssl-redirect preserve-trailing-slash ssl-ciphers ssl-prefer-server-ciphers ssl-protocols",
    "hsts hsts-max-age hsts-include-subdomains hsts-preload",
    "use-regex server-alias from-to-www-redirect app-root x-forwarded-prefix proxy-redirect-from proxy-redirect-to",
    "permanent-redirect-code temporal-redirect-code http-redirect-code limit-req-status-code",
    "enable-cors cors-max-age cors-expose-headers limit-whitelist limit-allowlist limit-rate limit-rate-after",
    "satisfy auth-cache-key auth-cache-duration global-auth-cache-key global-auth-cache-duration",
    "custom-headers add-headers hide-headers custom-http-errors default-backend proxy-cookie-domain proxy-cookie-path",
    "mirror-target mirror-host mirror-request-body enable-access-log enable-opentelemetry proxy-ssl-secret",
    "http-port https-port default-ssl-certificate enable-underscores-in-headers compute-full-forwarded-for",
];

/// The annotations whose default is the key of the same name in a class's `ConfigMap`.
const INHERITED: &str = "proxy-body-size proxy-read-timeout proxy-send-timeout proxy-connect-timeout proxy-next-upstream \
    proxy-next-upstream-tries ssl-redirect force-ssl-redirect whitelist-source-range denylist-source-range load-balance \
    proxy-redirect-from proxy-redirect-to proxy-request-buffering server-snippet";

/// The keys that the `ConfigMap` of any class may have.
const CLASS_KEYS: &[(&str, Syntax)] = &[
    ("http-port https-port", Value("a port", |text| text.parse::<NonZeroU16>().is_ok())),
    ("default-ssl-certificate", TEXT),
    // The `kubernetes` crate reads these patches.
    ("deployment service serviceAccount horizontalPodAutoscaler podDisruptionBudget", Harmless),
];

/// The keys of ingress-nginx's `ConfigMap` that are no annotations.
const NGINX_KEYS: &[(&str, Syntax)] = &[
    ("hsts hsts-include-subdomains hsts-preload enable-underscores-in-headers", FLAG),
    ("use-forwarded-headers compute-full-forwarded-for use-proxy-protocol enable-real-ip", FLAG),
    ("forwarded-for-header", NAME),
    ("proxy-set-headers add-headers hide-headers", Unsupported("set the headers in the key location-snippet")),
    ("main-snippet http-snippet stream-snippet", Unsupported("remove it once no Ingress depends on it")),
    ("block-user-agents block-referers", Unsupported("replace it by an AuthorizationPolicy")),
    ("ssl-protocols", Unsupported("set tlsDefaults in the MeshConfig")),
    ("hsts-max-age", NUMBER),
    ("proxy-real-ip-cidr block-cidrs", RANGES),
    ("http-redirect-code", Choice("301 302 307 308")),
    ("limit-req-status-code", Choice("429 503")),
    ("location-snippet", Syntax::Snippet),
    ("allow-snippet-annotations annotations-risk-level strict-validate-path-type server-tokens", Harmless),
];

/// A setting that does not work as it is written.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) struct Finding {
    pub(crate) field: String,
    pub(crate) message: String,
    pub(crate) suggestion: String,
    /// Whether the routes that it applies to respond with status 503.
    pub(crate) closes: bool,
}

impl Finding {
    pub(crate) fn warning(field: impl Into<String>, message: impl Into<String>, suggestion: impl Into<String>) -> Self {
        Self { field: field.into(), message: message.into(), suggestion: suggestion.into(), closes: false }
    }

    pub(crate) fn closing(field: impl Into<String>, message: impl Into<String>, suggestion: impl Into<String>) -> Self {
        Self { closes: true, ..Self::warning(field, message, suggestion) }
    }

    /// The finding as a message about the resource `id`.
    pub(crate) fn about(self, id: &Id) -> FieldError {
        let (code, effect) =
            if self.closes { (Code::IngressClosed, "; requests get status 503") } else { (Code::IngressDiffers, "") };
        FieldError { code: Some(code), ..FieldError::new(id, self.field, self.message + effect, self.suggestion) }
    }
}

/// The settings of one Ingress, or those of its class alone.
#[derive(Clone, Copy)]
pub(crate) struct Annotations<'a> {
    pub(super) own: Option<&'a BTreeMap<String, String>>,
    /// The class's `ConfigMap`.
    pub(super) defaults: Option<&'a BTreeMap<String, String>>,
    /// Otherwise only the [`CLASS_KEYS`] have values.
    pub(super) is_nginx: bool,
}

impl<'a> Annotations<'a> {
    /// The field of an annotation in messages.
    pub(crate) fn field(name: &str) -> String {
        format!("metadata.annotations.{PREFIX}{name}")
    }

    /// The value of an annotation or of a class's key. `None` if it is unset or invalid.
    pub(crate) fn text(self, name: &str) -> Option<&'a str> {
        let valid = |value: &'a String, syntax: Option<Syntax>| {
            Some(value.trim()).filter(|value| !value.is_empty() && syntax.is_some_and(|syntax| syntax.allows(value)))
        };
        let own = |name: &str| {
            valid(self.own.filter(|_| self.is_nginx)?.get(&format!("{PREFIX}{name}"))?, find(ANNOTATIONS, name))
        };
        let default = |key: &str| valid(self.defaults?.get(key)?, self.key_syntax(key));
        let has_global_auth =
            || name.starts_with("auth-") && own("auth-url").is_none() && self.flag("enable-global-auth", true);
        own(name).or_else(|| default(name)).or_else(|| default(&format!("global-{name}")).filter(|_| has_global_auth()))
    }

    /// The value of an annotation, also if that is invalid or the class does not read it.
    pub(crate) fn as_written(self, name: &str) -> Option<&'a str> {
        Some(self.own?.get(&format!("{PREFIX}{name}"))?.trim()).filter(|value| !value.is_empty())
    }

    pub(crate) fn flag(self, name: &str, default: bool) -> bool {
        self.text(name).map_or(default, |text| text.starts_with(['t', 'T', '1']))
    }

    pub(crate) fn parse<T: FromStr>(self, name: &str) -> Option<T> {
        self.text(name)?.parse().ok()
    }

    pub(crate) fn seconds(self, name: &str) -> Option<Duration> {
        self.parse(name).map(Duration::from_secs)
    }

    pub(crate) fn bytes(self, name: &str) -> Option<u64> {
        size(self.text(name)?)
    }

    /// The items of a list, or those of `default`.
    pub(crate) fn list(self, name: &str, default: &str) -> Vec<String> {
        list(self.text(name).unwrap_or(default)).map(str::to_owned).collect()
    }

    /// A text with nginx's variables, as a format with Envoy's command operators.
    pub(crate) fn format(self, name: &str) -> Option<String> {
        format_of(self.text(name)?)
    }

    fn key_syntax(self, key: &str) -> Option<Syntax> {
        let of_annotation = || match key.strip_prefix("global-").filter(|name| name.starts_with("auth-")) {
            Some(name) => find(ANNOTATIONS, name),
            None => find(ANNOTATIONS, key)
                .filter(|syntax| has_word(INHERITED, key) || matches!(syntax, Harmless | Unsupported(_))),
        };
        find(CLASS_KEYS, key).or_else(|| find(NGINX_KEYS, key).or_else(of_annotation).filter(|_| self.is_nginx))
    }

    /// Whether an annotation that applies to all Ingresses of a host closes their routes.
    pub(crate) fn closes_host(self) -> bool {
        let is_of_host = |key: &str| key.contains("/server-snippet") || key.contains("/auth-tls-");
        self.is_nginx
            && self.own.is_some_and(|own| own.keys().any(|key| is_of_host(key)))
            && self.findings().iter().any(|finding| finding.closes && is_of_host(&finding.field))
    }

    /// What is wrong with the annotations of the Ingress.
    pub(crate) fn findings(self) -> Vec<Finding> {
        let check = |(key, value): (&String, &String)| {
            let field = format!("metadata.annotations.{key}");
            match key.strip_prefix(PREFIX) {
                Some(name) if self.is_nginx => check(&field, name, value, find(ANNOTATIONS, name)),
                // ingress-nginx has ignored the annotations of other controllers, too.
                None if self.is_nginx => Vec::new(),
                // cert-manager's solvers allow all addresses in this way.
                _ if !is_setting(key) || key.ends_with("whitelist-source-range") && value == "0.0.0.0/0,::/0" => {
                    Vec::new()
                }
                name => {
                    let opt_in = format!("use an IngressClass with the controller {NGINX_CONTROLLER}");
                    let suggestion = if name.is_some() {
                        &opt_in
                    } else {
                        "replace it by a RouteSettings or an AuthorizationPolicy"
                    };
                    let finding =
                        Finding::warning(field, "the Ingress's class does not read this annotation", suggestion);
                    let closes = name.is_some_and(|name| may_guard(name, find(ANNOTATIONS, name)));
                    vec![Finding { closes: closes && !is_off(value), ..finding }]
                }
            }
        };
        self.own.into_iter().flatten().flat_map(check).collect()
    }
}

/// What is wrong with the `ConfigMap` of a class.
pub(super) fn check_class(settings: Annotations<'_>) -> Vec<Finding> {
    let all = settings.defaults.into_iter().flatten();
    let syntax = |key| {
        let of_nginx =
            || Annotations { is_nginx: true, ..settings }.key_syntax(key).filter(|one| !matches!(one, Harmless));
        settings
            .key_syntax(key)
            .or_else(|| of_nginx().and(Some(Unsupported("use a class that behaves as ingress-nginx"))))
    };
    all.flat_map(|(key, value)| check(&format!("spec.parameters.{key}"), key, value, syntax(key))).collect()
}

fn check(field: &str, name: &str, value: &str, syntax: Option<Syntax>) -> Vec<Finding> {
    let value = value.trim();
    let (message, suggestion) = match syntax {
        _ if value.is_empty() => return Vec::new(),
        _ if value.len() > VALUE_BYTES_MAX => {
            (format!("the value has more than {VALUE_BYTES_MAX} bytes"), String::new())
        }
        Some(Syntax::Snippet) => return Snippet::parse([value]).findings(field),
        Some(syntax) if syntax.allows(value) => return Vec::new(),
        Some(Value(expected, _)) => (format!("the value is not {expected}"), "correct it, or remove it".to_owned()),
        Some(Choice(words)) => (format!("{value:?} is not supported"), format!("use one of: {words}")),
        _ if is_off(value) => return Vec::new(),
        Some(Unsupported(advice)) => ("this is not supported".to_owned(), advice.to_owned()),
        Some(Harmless) | None => {
            let similar = did_you_mean(
                name,
                ANNOTATIONS.iter().flat_map(|(names, _)| names.split(' ')).filter(|known| *known != name),
            );
            (
                "the gateway does not know this setting".to_owned(),
                if similar.is_empty() { "remove it".to_owned() } else { similar },
            )
        }
    };
    vec![Finding { closes: may_guard(name, syntax), ..Finding::warning(field, message, suggestion) }]
}

/// Whether an annotation of an Ingress is a setting of ingress-nginx or of another Ingress controller.
pub fn is_setting(key: &str) -> bool {
    let domain = key.split_once('/').map_or("", |(domain, _)| domain);
    ["ingress", "haproxy", "nginx", "konghq"].iter().any(|word| domain.contains(word))
}

/// The names of ingress-nginx's annotations, without their prefix.
#[cfg(any(test, feature = "testing"))]
pub(crate) fn annotation_names() -> impl Iterator<Item = &'static str> {
    ANNOTATIONS.iter().flat_map(|(names, _)| names.split(' '))
}

/// Whether a setting has to close its routes if it is not honoured. `syntax` is `None` for an unknown name.
fn may_guard(name: &str, syntax: Option<Syntax>) -> bool {
    !matches!(syntax, None | Some(Harmless)) && !GUARDS_NOTHING.iter().any(|names| has_word(names, name))
}

fn is_off(value: &str) -> bool {
    has_word("false off", value)
}

impl Syntax {
    fn allows(self, value: &str) -> bool {
        value.len() <= VALUE_BYTES_MAX
            && match self {
                Value(_, is_valid) => is_valid(value),
                Choice(words) => has_word(words, value),
                Self::Snippet | Harmless => true,
                Unsupported(_) => false,
            }
    }
}

fn find(table: &[(&str, Syntax)], name: &str) -> Option<Syntax> {
    table.iter().find(|(names, _)| names.split(' ').any(|known| known == name)).map(|(_, syntax)| *syntax)
}

pub(super) fn has_word(words: &str, word: &str) -> bool {
    words.split(' ').any(|known| known.eq_ignore_ascii_case(word))
}

fn list(text: &str) -> impl Iterator<Item = &str> {
    text.split(',').map(str::trim).filter(|item| !item.is_empty())
}

/// A wildcard is left out, although a header's name may have it.
pub(super) fn is_token(text: &str) -> bool {
    text.len() <= 256 && HeaderName::from_str(text).is_ok() && !text.contains(['*', '%'])
}

/// The bytes of a size such as `8m`.
fn size(text: &str) -> Option<u64> {
    let number = text.trim_end_matches(char::is_alphabetic);
    let power = ["", "k", "m", "g"].iter().position(|unit| text[number.len()..].eq_ignore_ascii_case(unit))?;
    number.parse::<u64>().ok()?.checked_mul(1 << (10 * power))
}

fn is_rewrite_target(text: &str) -> bool {
    text.bytes().all(|byte| byte.is_ascii_graphic() && byte != b'\\')
        && !text.contains("://")
        && text.split('$').skip(1).all(|rest| rest.starts_with(|digit: char| ('1'..='9').contains(&digit)))
}

/// The key of `upstream-hash-by`, if that is a single variable.
pub(super) fn hash_key(text: &str) -> Option<ConsistentHash> {
    let variable =
        text.strip_prefix('$').filter(|name| name.bytes().all(|byte| byte.is_ascii_alphanumeric() || byte == b'_'))?;
    let mut key = ConsistentHash::default();
    match (variable, variable.split_once('_').filter(|(_, name)| !name.is_empty())) {
        ("remote_addr" | "binary_remote_addr", _) => key.use_source_ip = true,
        ("request_uri", _) => ":path".clone_into(&mut key.http_header_name),
        ("host", _) => ":authority".clone_into(&mut key.http_header_name),
        (_, Some(("http", name))) => key.http_header_name = name.replace('_', "-"),
        (_, Some(("arg", name))) => name.clone_into(&mut key.http_query_parameter_name),
        (_, Some(("cookie", name))) => {
            key.http_cookie = Some(HashCookie { name: name.to_owned(), ..HashCookie::default() });
        }
        _ => return None,
    }
    Some(key)
}

/// The parts of an `auth-url`.
pub(crate) struct AuthUrl {
    pub(crate) has_tls: bool,
    pub(crate) authority: String,
    pub(crate) host: String,
    pub(crate) port: u16,
    /// A format for the path and the query.
    pub(crate) target: String,
}

impl AuthUrl {
    /// `own_host` replaces `$host` in the authority. The client must not choose the server that authorizes it, so that host
    /// cannot be a wildcard.
    pub(crate) fn parse(text: &str, own_host: &str) -> Option<Self> {
        let (scheme, rest) = text.split_once("://").filter(|(scheme, _)| ["http", "https"].contains(scheme))?;
        let (authority, target) = rest.split_at(rest.find(['/', '?']).unwrap_or(rest.len()));
        let authority = authority.replace("$http_host", own_host).replace("$host", own_host).to_ascii_lowercase();
        let has_tls = scheme == "https";
        let (host, port) = authority.split_once(':').unwrap_or((&authority, if has_tls { "443" } else { "80" }));
        let host = host.trim_end_matches('.').to_owned();
        let port = port.parse::<NonZeroU16>().ok()?.get();
        // The gateway's admin port, and a cloud's metadata service, trust the gateway's machine.
        let is_local = host == "localhost"
            || matches!(host.parse(), Ok(IpAddr::V4(ip)) if ip.is_loopback() || ip.is_link_local() || ip.is_unspecified());
        let target = format_of(&format!("/{}", target.strip_prefix('/').unwrap_or(target)))?;
        (host.split('.').all(is_dns_label) && !is_local).then_some(Self { has_tls, authority, host, port, target })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// `None` without a finding, else whether it closes the routes.
    fn verdict(key: &str, value: &str, is_nginx: bool) -> Option<bool> {
        let key = if key.contains('/') { key.to_owned() } else { format!("{PREFIX}{key}") };
        let own = BTreeMap::from([(key, value.to_owned())]);
        Annotations { own: Some(&own), defaults: None, is_nginx }.findings().iter().map(|finding| finding.closes).max()
    }

    #[test]
    fn every_annotation_has_a_snapshot_case() {
        let dir = std::fs::read_dir(concat!(env!("CARGO_MANIFEST_DIR"), "/tests/snapshots/cases/ingress")).unwrap();
        let cases: String = dir.map(|file| std::fs::read_to_string(file.unwrap().path()).unwrap()).collect();
        for name in annotation_names() {
            assert!(cases.contains(&format!("  {PREFIX}{name}: ")), "add {name} to a case");
        }
    }

    #[test]
    fn a_setting_that_is_not_honoured_closes_its_routes_unless_it_guards_nothing() {
        for (key, value, with_nginx, without) in [
            ("proxy-body-size", "8M", None, Some(false)),
            ("proxy-body-size", "99999999999999g", Some(false), Some(false)),
            ("websocket-services", "web", Some(false), Some(false)),
            ("auth-type", "basic", None, Some(true)),
            ("auth-type", "digest", Some(true), Some(true)),
            ("auth-uri", "http://login", Some(false), Some(false)),
            ("permanent-redirect", "https://www.example$uri", Some(true), Some(true)),
            ("cors-allow-origin", "https://a.test https://b.test", Some(true), Some(true)),
            ("limit-rps", "ten", Some(true), Some(true)),
            ("auth-url", "https://$host/oauth2/auth", None, Some(true)),
            ("auth-url", "http://127.0.0.1:15000/", Some(true), Some(true)),
            ("auth-url", "http://$http_x_server/", Some(true), Some(true)),
            ("auth-cache-key", "$cookie_a", Some(false), Some(false)),
            ("whitelist-source-range", "10.0.0.0/33", Some(true), Some(true)),
            ("whitelist-source-range", "0.0.0.0/0,::/0", None, None),
            ("enable-modsecurity", "true", Some(true), Some(true)),
            ("enable-modsecurity", "false", None, Some(false)),
            ("traefik.ingress.kubernetes.io/router.middlewares", "login", None, Some(false)),
            ("example.com/author", "ann", None, None),
        ] {
            assert_eq!(
                [true, false].map(|is_nginx| verdict(key, value, is_nginx)),
                [with_nginx, without],
                "{key}: {value}"
            );
        }
    }
}
