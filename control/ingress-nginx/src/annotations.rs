//! Reads ingress-nginx's annotations and the keys of its `ConfigMap`, and reports those that are not honoured.
//!
//! - A value with the wrong syntax counts as unset. So no value can make a proxy reject a host's routes.
//! - Whatever is not honoured is a [`Finding`]. It closes its routes if the [`table`] marks it as a guard.
//! - A name or a value that ingress-nginx ignores has never guarded anything, so it is ignored here too.

mod table;

use std::{collections::BTreeMap, net::IpAddr, num::NonZeroU16, str::FromStr, sync::Arc, time::Duration};

use http::HeaderName;
use resources::{
    Code, FieldError, Id, is_dns_label,
    kinds::{
        destination_rule::{ConsistentHash, HashCookie},
        ingress::{NGINX_PREFIX as PREFIX, is_setting},
    },
};

use self::table::{Place, Row, SETTINGS, Syntax};
use crate::snippet::{self, Snippet, format_of};

pub use table::VALUE_BYTES_MAX;

/// The controller of an `IngressClass` that behaves as ingress-nginx.
pub const NGINX_CONTROLLER: &str = "meshstore.io/ingress-nginx";
/// The prefix of the field by which messages name a key of a class's `ConfigMap`.
pub const KEY_FIELD: &str = "spec.parameters.";

/// A setting that does not work as it is written.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct Finding {
    /// The path of the setting in its resource.
    pub field: String,
    /// What is wrong.
    pub message: String,
    /// What the author can do about it. It may be empty.
    pub suggestion: String,
    /// Whether the routes that the setting applies to respond with status 503.
    pub closes: bool,
    /// Whether the finding applies only to one block of a snippet, which has routes of its own.
    pub is_of_block: bool,
}

impl Finding {
    /// A finding that leaves the routes open.
    pub fn warning(field: impl Into<String>, message: impl Into<String>, suggestion: impl Into<String>) -> Self {
        Self {
            field: field.into(),
            message: message.into(),
            suggestion: suggestion.into(),
            closes: false,
            is_of_block: false,
        }
    }

    /// A finding that closes the routes to which its setting applies.
    pub fn closing(field: impl Into<String>, message: impl Into<String>, suggestion: impl Into<String>) -> Self {
        Self { closes: true, ..Self::warning(field, message, suggestion) }
    }

    /// Whether the finding closes all routes to which its setting applies.
    pub fn closes_all(&self) -> bool {
        self.closes && !self.is_of_block
    }

    /// The finding as a message about the resource `id`.
    pub fn about(self, id: &Id) -> FieldError {
        let (code, effect) = match (self.closes, self.is_of_block) {
            (false, _) => (Code::IngressDiffers, ""),
            (true, false) => (Code::IngressClosed, "; requests get status 503"),
            (true, true) => (Code::IngressClosed, "; the requests that it may apply to get status 503"),
        };
        FieldError { code: Some(code), ..FieldError::new(id, self.field, self.message + effect, self.suggestion) }
    }
}

/// The settings of one Ingress, or those of its class alone.
#[derive(Clone, Copy)]
pub struct Annotations<'a> {
    /// The annotations of the Ingress.
    pub own: Option<&'a BTreeMap<String, String>>,
    /// The class's `ConfigMap`.
    pub defaults: Option<&'a BTreeMap<String, String>>,
    /// Whether the class has the dialect of ingress-nginx. Otherwise only the keys for any class have values.
    pub is_nginx: bool,
}

impl<'a> Annotations<'a> {
    /// The field of an annotation in messages.
    pub fn field(name: &str) -> String {
        format!("metadata.annotations.{PREFIX}{name}")
    }

    /// The value of an annotation or of a class's key. `None` if it is unset, invalid or forbidden.
    pub fn text(self, name: &str) -> Option<&'a str> {
        let valid = |value: &'a String, row: Option<Row>| {
            Some(value.trim()).filter(|value| !value.is_empty() && row.is_some_and(|row| row.syntax.allows(value)))
        };
        let own = |name: &str| {
            let value = self.own.filter(|_| self.is_nginx)?.get(&format!("{PREFIX}{name}"))?;
            valid(value, Row::of_annotation(name)).filter(|_| !self.forbids(name))
        };
        let default = |key: &str| valid(self.defaults?.get(key)?, self.key_row(key));
        let has_global_auth =
            || name.starts_with("auth-") && own("auth-url").is_none() && self.flag("enable-global-auth", true);
        own(name).or_else(|| default(name)).or_else(|| default(&format!("global-{name}")).filter(|_| has_global_auth()))
    }

    /// The value of an annotation, also if that is invalid or the class does not read it.
    pub fn as_written(self, name: &str) -> Option<&'a str> {
        Some(self.own?.get(&format!("{PREFIX}{name}"))?.trim()).filter(|value| !value.is_empty())
    }

    /// The value of a flag, or `default`.
    pub fn flag(self, name: &str, default: bool) -> bool {
        self.text(name).map_or(default, |text| text.starts_with(['t', 'T', '1']))
    }

    /// The value as a `T`.
    pub fn parse<T: FromStr>(self, name: &str) -> Option<T> {
        self.text(name)?.parse().ok()
    }

    /// The value as a number of seconds.
    pub fn seconds(self, name: &str) -> Option<Duration> {
        self.parse(name).map(Duration::from_secs)
    }

    /// The bytes of a size such as `8m`.
    pub fn bytes(self, name: &str) -> Option<u64> {
        size(self.text(name)?)
    }

    /// The items of a list, or those of `default`.
    pub fn list(self, name: &str, default: &str) -> Vec<String> {
        list(self.text(name).unwrap_or(default)).map(str::to_owned).collect()
    }

    /// A text with nginx's variables, as a format with Envoy's command operators.
    pub fn format(self, name: &str) -> Option<String> {
        format_of(self.text(name)?)
    }

    /// The value as a parsed snippet.
    pub fn snippet(self, name: &str) -> Option<Arc<Snippet>> {
        Some(Snippet::read(name, self.text(name)?))
    }

    fn key_row(self, key: &str) -> Option<Row> {
        Row::of_key(key).filter(|row| self.is_nginx || row.place == Place::AnyClass)
    }

    /// Whether the class forbids an annotation.
    fn forbids(self, name: &str) -> bool {
        name.ends_with("-snippet")
            && Row::of_annotation(name).is_some()
            && !self.flag("allow-snippet-annotations", true)
    }

    /// Whether a finding about the class concerns the Ingress. It does not if the Ingress overrides that key.
    pub fn inherits(self, of_class: &Finding) -> bool {
        let Some(key) = of_class.field.strip_prefix(KEY_FIELD).filter(|_| self.is_nginx) else { return true };
        let lacks = |name: &str| self.as_written(name).is_none();
        match Row::of_key(key).map(|row| row.place) {
            Some(Place::Global) => {
                self.defaults.is_some_and(|keys| keys.contains_key("global-auth-url"))
                    && lacks("auth-url")
                    && self.flag("enable-global-auth", true)
            }
            Some(Place::Both) if key == "whitelist-source-range" => lacks(key) && lacks("allowlist-source-range"),
            Some(Place::Both) => key == "server-snippet" || lacks(key),
            _ => true,
        }
    }

    /// Whether an annotation that applies to all Ingresses of a host closes their routes.
    pub fn closes_host(self) -> bool {
        let is_of_host = |key: &str| {
            key.contains("/server-snippet") && !self.forbids("server-snippet") || key.contains("/auth-tls-")
        };
        self.is_nginx
            && self.own.is_some_and(|own| own.keys().any(|key| is_of_host(key)))
            && self.findings().iter().any(|finding| finding.closes_all() && is_of_host(&finding.field))
    }

    /// What is wrong with the annotations of the Ingress.
    pub fn findings(self) -> Vec<Finding> {
        let check = |(key, value): (&String, &String)| {
            let field = format!("metadata.annotations.{key}");
            match key.strip_prefix(PREFIX) {
                Some(name) if self.forbids(name) && !value.trim().is_empty() => {
                    let message = "the ConfigMap of the class sets allow-snippet-annotations to false";
                    vec![Finding::closing(field, message, "remove the snippet")]
                }
                Some(name) if self.is_nginx => check(&field, name, value, Row::of_annotation(name)),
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
                    let closes = name.and_then(Row::of_annotation).is_some_and(|row| row.guards);
                    vec![Finding { closes: closes && !is_off(value), ..finding }]
                }
            }
        };
        self.own.into_iter().flatten().flat_map(check).collect()
    }
}

/// What is wrong with the `ConfigMap` of a class.
pub fn check_class(settings: Annotations<'_>) -> Vec<Finding> {
    let mut found = Vec::new();
    for (key, value) in settings.defaults.into_iter().flatten() {
        let field = format!("{KEY_FIELD}{key}");
        let row = settings.key_row(key);
        if settings.is_nginx || row.is_some() {
            found.extend(check(&field, key, value, row));
        } else if !value.is_empty() && !is_off(value) {
            let suggestion = "remove it, or use a class that behaves as ingress-nginx";
            let finding = Finding::warning(field, "the class does not read this key", suggestion);
            found.push(Finding { closes: Row::of_key(key).is_some_and(|row| row.guards), ..finding });
        }
    }
    if settings.text("custom-http-errors").is_some() && settings.text("default-backend-service").is_none() {
        let suggestion = "copy the controller's flag --default-backend-service to a key of that name";
        found.push(Finding::warning(format!("{KEY_FIELD}custom-http-errors"), "no Service has the pages", suggestion));
    }
    found
}

/// `row` is `None` for a name that ingress-nginx does not read in this place.
fn check(field: &str, name: &str, value: &str, row: Option<Row>) -> Vec<Finding> {
    let value = value.trim();
    let Some(row) = row else { return misspelled_guard(field, name).into_iter().collect() };
    let (message, suggestion) = match row.syntax {
        Syntax::Harmless | Syntax::Lenient(_) => return Vec::new(),
        _ if value.is_empty() => return Vec::new(),
        _ if value.len() > VALUE_BYTES_MAX => {
            (format!("the value has more than {VALUE_BYTES_MAX} bytes"), String::new())
        }
        Syntax::Snippet => return snippet::check(name, field, value),
        syntax if syntax.allows(value) => return Vec::new(),
        Syntax::Value(expected, _) => (format!("the value is not {expected}"), "correct it, or remove it".to_owned()),
        Syntax::Subset(_, lost) if !has_word(lost, value) => return Vec::new(),
        Syntax::Choice(words) | Syntax::Subset(words, _) => {
            (format!("{value:?} is not supported"), format!("use one of: {words}"))
        }
        Syntax::Unsupported if row.is_default(name, value) => return Vec::new(),
        Syntax::Unsupported => ("this is not supported".to_owned(), row.note.to_owned()),
    };
    vec![Finding { closes: row.guards, ..Finding::warning(field, message, suggestion) }]
}

/// Warns of an unknown name that differs from a protection's name in at most two adjacent characters.
/// Its author probably believes that the route is protected.
fn misspelled_guard(field: &str, name: &str) -> Option<Finding> {
    let written = name.strip_prefix("global-").unwrap_or(name).to_ascii_lowercase().replace('_', "-");
    let is_similar = |known: &&str| {
        let start = known.bytes().zip(written.bytes()).take_while(|(left, right)| left == right).count();
        let end = known.bytes().rev().zip(written.bytes().rev()).take_while(|(left, right)| left == right).count();
        start + end + 2 >= known.len().max(written.len())
    };
    let similar = SETTINGS.iter().copied().filter(|row| row.guards).flat_map(Row::names).find(is_similar)?;
    let suggestion = format!("if you mean {similar:?}, check its spelling, and whether it is an annotation or a key");
    Some(Finding::warning(field, "this protects nothing, and ingress-nginx ignores it too", suggestion))
}

/// The names of the honoured annotations, without their prefix.
pub fn annotation_names() -> impl Iterator<Item = &'static str> {
    let honoured = SETTINGS.iter().copied().filter(|row| !matches!(row.syntax, Syntax::Harmless | Syntax::Unsupported));
    honoured.flat_map(Row::names).filter(|name| Row::of_annotation(name).is_some())
}

fn is_off(value: &str) -> bool {
    has_word("false off", value)
}

pub(crate) fn has_word(words: &str, word: &str) -> bool {
    words.split(' ').any(|known| known.eq_ignore_ascii_case(word))
}

fn list(text: &str) -> impl Iterator<Item = &str> {
    text.split(',').map(str::trim).filter(|item| !item.is_empty())
}

/// Whether `text` is a header name of at most 256 bytes. `*` and `%` are refused, although HTTP allows them in a name.
pub(crate) fn is_token(text: &str) -> bool {
    text.len() <= 256 && HeaderName::from_str(text).is_ok() && !text.contains(['*', '%'])
}

/// The bytes of a size such as `8m`.
fn size(text: &str) -> Option<u64> {
    let number = text.trim_end_matches(char::is_alphabetic);
    let power = ["", "k", "m", "g"].iter().position(|unit| text[number.len()..].eq_ignore_ascii_case(unit))?;
    number.parse::<u64>().ok()?.checked_mul(1 << (10 * power))
}

/// The key of `upstream-hash-by`, if that is a single variable.
pub fn hash_key(text: &str) -> Option<ConsistentHash> {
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
pub struct AuthUrl {
    /// Whether the scheme is `https`.
    pub has_tls: bool,
    /// The host and the port as they are written, in lower case.
    pub authority: String,
    /// The host, without a final dot.
    pub host: String,
    /// The port, or else the default port of the scheme.
    pub port: u16,
    /// A format for the path and the query.
    pub target: String,
}

impl AuthUrl {
    /// Parses the value of an `auth-url`. `own_host` replaces `$host` in the authority. The client must not choose the
    /// server that authorizes it, so that host cannot be a wildcard.
    pub fn parse(text: &str, own_host: &str) -> Option<Self> {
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
    fn a_key_closes_only_the_ingresses_that_it_would_guard() {
        for (key, value, name, own, closes) in [
            ("enable-modsecurity", "true", "use-regex", "true", true),
            ("enable-modsecurity", "true", "enable-modsecurity", "false", false),
            ("global-auth-url", "http://localhost/", "use-regex", "true", true),
            ("global-auth-url", "http://localhost/", "enable-global-auth", "false", false),
            ("whitelist-source-range", "office", "allowlist-source-range", "10.0.0.0/8", false),
            ("block-cidrs", "office", "block-cidrs", "10.0.0.0/8", true),
            ("main-snippet", "env TZ;", "use-regex", "true", false),
        ] {
            let defaults = BTreeMap::from([(key.to_owned(), value.to_owned())]);
            let own = BTreeMap::from([(format!("{PREFIX}{name}"), own.to_owned())]);
            let class = Annotations { own: None, defaults: Some(&defaults), is_nginx: true };
            let ingress = Annotations { own: Some(&own), ..class };
            assert_eq!(
                check_class(class).iter().any(|one| one.closes && ingress.inherits(one)),
                closes,
                "{key} {name}"
            );
        }
    }

    #[test]
    fn a_forbidden_snippet_closes_only_its_own_ingress() {
        let defaults = BTreeMap::from([("allow-snippet-annotations".to_owned(), "false".to_owned())]);
        let own = BTreeMap::from([(format!("{PREFIX}server-snippet"), "add_header A b;".to_owned())]);
        let ingress = Annotations { own: Some(&own), defaults: Some(&defaults), is_nginx: true };
        assert_eq!(ingress.text("server-snippet"), None);
        assert!(ingress.findings()[0].closes && !ingress.closes_host());
    }

    #[test]
    fn a_setting_that_is_not_honoured_closes_its_routes_unless_it_guards_nothing() {
        for (key, value, with_nginx, without) in [
            ("proxy-body-size", "8M", None, Some(false)),
            ("proxy-body-size", "99999999999999g", None, Some(false)),
            ("websocket-services", "web", None, Some(false)),
            ("proxy-read-timeout", "60s", None, Some(false)),
            ("auth-tls-verify-client", "true", None, Some(true)),
            ("backend-protocol", "h2c", None, Some(false)),
            ("backend-protocol", "FCGI", Some(false), Some(false)),
            ("enable-access-log", "true", None, Some(false)),
            ("enable-access-log", "false", Some(false), Some(false)),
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
