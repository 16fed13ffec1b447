//! The parser of each kind of value, with the words that describe its valid values.

use std::{num::NonZero, str::FromStr, sync::Arc, time::Duration};

use http::{HeaderValue, Uri};
use resources::{
    Kind, is_dns_label,
    kinds::{
        destination_rule::{ConsistentHash, HashCookie, SimpleLb},
        gateway::TlsProtocol,
    },
};
use types::{DRAIN_TIME_MAX, Regex, RegexUse, parse_duration};

use crate::{
    AuthUrlTemplate, BackendProtocol, NextUpstream, Reference, Satisfy, VerifyClient,
    row::Form::{self, Choice, Subset, Value},
    snippet::{Context, Snippet, blocked_clients, format_of, is_url, read},
    words::{has_word, is_token, list},
};

/// A form and its parser. The parser gets a trimmed text that is not empty, and for a choice only one of its words.
pub(crate) struct Syntax<T>(pub(crate) Form, pub(crate) fn(&str) -> Option<T>);

pub(crate) const FLAG: Syntax<bool> = Syntax(Choice("true false 1 0 t f"), |text| Some(is_true(text)));
pub(crate) const SWITCH: Syntax<bool> = Syntax(Choice("on off"), |text| Some(has_word("on", text)));
pub(crate) const NUMBER: Syntax<u32> = Syntax(Value("a number"), parse);
pub(crate) const POSITIVE: Syntax<u32> =
    Syntax(Value("a positive number"), |text| parse(text).map(NonZero::<u32>::get));
pub(crate) const PORT: Syntax<u16> = Syntax(Value("a port"), |text| parse(text).map(NonZero::<u16>::get));
pub(crate) const SECONDS: Syntax<Duration> = Syntax(NUMBER.0, seconds);
pub(crate) const TIMEOUT: Syntax<Duration> = Syntax(POSITIVE.0, |text| seconds(text).filter(|time| !time.is_zero()));
pub(crate) const DRAIN_TIME: Syntax<Duration> = Syntax(Value("a time such as 240s, of at most 24h"), |text| {
    seconds(text).or_else(|| parse_duration(text).ok()).filter(|time| *time <= DRAIN_TIME_MAX)
});
pub(crate) const SIZE: Syntax<u64> = Syntax(Value("a size such as 8m"), size);
/// A number that is passed on as it is written.
pub(crate) const DIGITS: Syntax<String> = Syntax(NUMBER.0, |text| text_if(text, seconds(text).is_some()));

pub(crate) const TEXT: Syntax<String> = Syntax(Value("one line of text"), |text| text_if(text, is_line(text)));
pub(crate) const NAME: Syntax<String> =
    Syntax(Value("the name of a header or a cookie"), |text| text_if(text, is_token(text)));
pub(crate) const DNS_NAME: Syntax<String> = Syntax(Value("a DNS name"), |text| text_if(text, is_dns_name(text)));
pub(crate) const OWN_SERVICE: Syntax<String> =
    Syntax(Value("the name of a Service"), |text| text_if(text, is_dns_label(text)));
pub(crate) const REGEX: Syntax<String> = Syntax(Value("an RE2 expression"), |text| {
    // The text is also checked alone, because `a)|(b` would be valid within the group.
    text_if(text, [text, &format!(".*(?:{text}).*")].iter().all(|one| Regex::parse(one, RegexUse::FullMatch).is_ok()))
});
/// The value is a format with Envoy's command operators.
pub(crate) const TEMPLATE: Syntax<String> =
    Syntax(Value("a text with variables such as $host and $request_uri"), |text| {
        format_of(text).filter(|_| !text.starts_with('~'))
    });
pub(crate) const VHOST: Syntax<String> = Syntax(Value("a host"), |text| {
    let has_other_variables = text.replace("$service_name", "").replace("$namespace", "").contains('$');
    text_if(text, !has_other_variables && text.parse::<Uri>().is_ok())
});
pub(crate) const REWRITE_TARGET: Syntax<String> = Syntax(Value("a URL, or a path with groups such as $1"), |text| {
    let has_only_groups = text.split('$').skip(1).all(|rest| matches!(rest.as_bytes(), [b'1'..=b'9', ..]));
    let is_path = has_only_groups && !text.contains("://") && !text.contains('\\');
    text_if(text, text.bytes().all(|byte| byte.is_ascii_graphic()) && (is_url(text) || is_path))
});

pub(crate) const LIST: Syntax<Vec<String>> = Syntax(Value("a list with commas"), |text| list_of(text, is_line));
pub(crate) const NAMES: Syntax<Vec<String>> = Syntax(Value("a list of header names"), |text| list_of(text, is_token));
/// The headers that an authorization service may set. A control header is left out, and does not make the list invalid,
/// because setups of Authelia list `Proxy-Authorization`.
pub(crate) const COPIED_NAMES: Syntax<Vec<String>> = Syntax(Value("a list of header names"), |text| {
    Some(list_of(text, is_token)?.into_iter().filter(|name| !types::names::is_control_header(name)).collect())
});
pub(crate) const HOSTS: Syntax<Vec<String>> = Syntax(Value("a list of at most 64 DNS names"), |text| {
    list_of(text, |host| is_dns_name(host.strip_prefix("*.").unwrap_or(host)))
        .filter(|hosts| hosts.len() <= resources::kinds::ingress::ALIASES_MAX)
});
pub(crate) const PATHS: Syntax<Vec<String>> = Syntax(Value("a list of at most 64 paths"), |text| {
    list_of(text, |path| path.starts_with('/')).filter(|paths| paths.len() <= 64)
});
pub(crate) const RANGES: Syntax<Vec<String>> = Syntax(Value("a list of IP addresses and CIDR ranges"), |text| {
    list_of(text, |range| types::parse_range(range).is_ok())
});
pub(crate) const ORIGINS: Syntax<Vec<String>> = Syntax(Value("a list of origins"), |text| {
    list_of(text, |origin| {
        origin.len() < 300 && origin.bytes().all(|byte| byte.is_ascii_alphanumeric() || b"*:/.-_".contains(&byte))
    })
});
pub(crate) const STATUSES: Syntax<Vec<u32>> = Syntax(Value("a list of statuses from 400 to 599"), |text| {
    list(text).map(|status| parse(status).filter(|status| (400..600).contains(status))).collect()
});
pub(crate) const MEDIA_TYPES: Syntax<Vec<String>> = Syntax(Value("a list of media types"), |text| {
    Some(if text == "*" { DEFAULT_MEDIA_TYPES } else { text }.split_whitespace().map(str::to_owned).collect())
});
const DEFAULT_MEDIA_TYPES: &str = "application/atom+xml application/javascript application/json application/rss+xml \
    application/vnd.ms-fontobject application/x-font-ttf application/x-javascript application/x-web-app-manifest+json \
    application/xhtml+xml application/xml font/opentype image/svg+xml image/x-icon text/css text/javascript text/plain \
    text/x-component";

const REFERENCE: Form = Value("NAME or NAMESPACE/NAME");
pub(crate) const SERVICE: Syntax<Reference> = Syntax(REFERENCE, |text| reference(Kind::Service, text));
pub(crate) const CONFIG_MAP: Syntax<Reference> = Syntax(REFERENCE, |text| reference(Kind::ConfigMap, text));
pub(crate) const SECRET: Syntax<Reference> = Syntax(REFERENCE, |text| reference(Kind::Secret, text));
/// An invalid name is reported as a Secret that does not exist.
pub(crate) const ANY_SECRET: Syntax<Reference> =
    Syntax(TEXT.0, |text| is_line(text).then(|| Reference::new(Kind::Secret, text)));

pub(crate) const HTTPS_REDIRECT_CODE: Syntax<u32> = Syntax(Subset("301 302 307 308", ""), parse);
pub(crate) const PERMANENT_CODE: Syntax<u32> = Syntax(Subset("301 302 303 307 308", "300 304 305 306"), parse);
pub(crate) const TEMPORAL_CODE: Syntax<u32> = Syntax(Subset("301 302 303 307", "300 304 305 306"), parse);
pub(crate) const LIMIT_CODE: Syntax<u32> = Syntax(Choice("429 503"), parse);
pub(crate) const METHOD: Syntax<String> = Syntax(Choice("GET HEAD POST PUT"), |text| Some(text.to_ascii_uppercase()));
pub(crate) const SAME_SITE: Syntax<String> = Syntax(Subset("None Lax Strict", ""), parse);
pub(crate) const COOKIE: Syntax<()> = Syntax(Subset("cookie", ""), |_| Some(()));
pub(crate) const BASIC: Syntax<()> = Syntax(Choice("basic"), |_| Some(()));
pub(crate) const AUTH_FILE: Syntax<()> = Syntax(Choice("auth-file"), |_| Some(()));
/// The crate `kubernetes` parses the patches.
pub(crate) const PATCH: Syntax<()> = Syntax(Value("a patch"), |_| Some(()));
pub(crate) const PROTOCOL: Syntax<BackendProtocol> = Syntax(Subset("HTTP HTTPS GRPC GRPCS", "AUTO_HTTP FCGI"), parse);
pub(crate) const BALANCER: Syntax<SimpleLb> =
    Syntax(Subset("round_robin ewma", "chash chashsubset sticky_balanced sticky_persistent"), |text| {
        Some(if text == "ewma" { SimpleLb::LeastRequest } else { SimpleLb::RoundRobin })
    });
// In ingress-nginx, another case of these words means the default, which is the strictest choice.
pub(crate) const SATISFY: Syntax<Satisfy> = Syntax(Value("all or any"), parse);
pub(crate) const VERIFY_CLIENT: Syntax<VerifyClient> = Syntax(Value("on, off, optional or optional_no_ca"), parse);
/// The value is the minimum version.
pub(crate) const TLS_VERSIONS: Syntax<TlsProtocol> = Syntax(Value("TLSv1.2, TLSv1.3 or both"), |text| {
    let minimum = if text.contains("1.2") { TlsProtocol::default() } else { TlsProtocol::V1_3 };
    text.split_whitespace().all(|version| has_word("TLSv1.2 TLSv1.3", version)).then_some(minimum)
});
pub(crate) const NEXT_UPSTREAM: Syntax<NextUpstream> =
    Syntax(TEXT.0, |text| is_line(text).then(|| NextUpstream::new(text)));
pub(crate) const HASH_KEY: Syntax<ConsistentHash> =
    Syntax(Value("one of $request_uri, $remote_addr, $host, $http_…, $cookie_… and $arg_…"), hash_key);
pub(crate) const AUTH_URL: Syntax<AuthUrlTemplate> =
    Syntax(Value("an HTTP or HTTPS URL on another machine"), AuthUrlTemplate::parse);

pub(crate) const IN_SERVER: Syntax<Arc<Snippet>> = Syntax(Form::Snippet, |text| Some(read(Context::Server, text)));
pub(crate) const IN_PATH: Syntax<Arc<Snippet>> = Syntax(Form::Snippet, |text| Some(read(Context::Path, text)));
pub(crate) const IN_AUTH: Syntax<Arc<Snippet>> = Syntax(Form::Snippet, |text| Some(read(Context::Auth, text)));
pub(crate) const AGENTS: Syntax<Arc<Snippet>> = Syntax(Form::Snippet, |text| Some(blocked_clients("user-agent", text)));
pub(crate) const REFERERS: Syntax<Arc<Snippet>> = Syntax(Form::Snippet, |text| Some(blocked_clients("referer", text)));

/// The first letter decides whether a flag is on.
pub(crate) fn is_true(text: &str) -> bool {
    text.starts_with(['t', 'T', '1'])
}

fn is_line(text: &str) -> bool {
    HeaderValue::from_str(text).is_ok()
}

fn is_dns_name(text: &str) -> bool {
    text.split('.').all(is_dns_label)
}

fn parse<T: FromStr>(text: &str) -> Option<T> {
    text.parse().ok()
}

fn text_if(text: &str, is_valid: bool) -> Option<String> {
    is_valid.then(|| text.to_owned())
}

fn list_of(text: &str, is_valid: fn(&str) -> bool) -> Option<Vec<String>> {
    list(text).map(|item| text_if(item, is_valid(item))).collect()
}

fn reference(kind: Kind, text: &str) -> Option<Reference> {
    text.splitn(2, '/').all(is_dns_name).then(|| Reference::new(kind, text))
}

fn seconds(text: &str) -> Option<Duration> {
    Some(Duration::from_secs(parse::<u32>(text)?.into()))
}

/// The bytes of a size such as `8m`.
fn size(text: &str) -> Option<u64> {
    let number = text.trim_end_matches(char::is_alphabetic);
    let power = ["", "k", "m", "g"].iter().position(|unit| text[number.len()..].eq_ignore_ascii_case(unit))?;
    number.parse::<u64>().ok()?.checked_mul(1 << (10 * power))
}

/// The key of `upstream-hash-by`, if that is a single variable.
fn hash_key(text: &str) -> Option<ConsistentHash> {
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

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_the_choices_that_weaken_a_guard_depend_on_their_case() {
        assert!(SATISFY.1("any") == Some(Satisfy::Any) && SATISFY.1("Any").is_none());
        assert!(VERIFY_CLIENT.1("optional_no_ca") == Some(VerifyClient::OptionalNoCa));
        assert!(VERIFY_CLIENT.1("Off").is_none());
        assert_eq!(PROTOCOL.1("gRPCs").unwrap().to_string(), "GRPCS");
        assert_eq!(SWITCH.1("ON"), Some(true));
    }

    #[test]
    fn a_size_has_an_optional_unit() {
        for (text, bytes) in [("0", Some(0)), ("8M", Some(8 << 20)), ("8mb", None), ("99999999999999g", None)] {
            assert_eq!(SIZE.1(text), bytes, "{text}");
        }
    }

    #[test]
    fn a_client_cannot_choose_the_server_of_an_auth_url() {
        let url = AUTH_URL.1("https://$host/check?to=$request_uri").unwrap();
        let own = url.for_host("a.test").unwrap();
        assert_eq!((&*own.host, own.port, &*own.target), ("a.test", 443, "/check?to=%REQ(:path)%"));
        assert!(url.for_host("*.a.test").is_none());
    }
}
