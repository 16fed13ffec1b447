//! Reads nginx's configuration language as far as snippets need it: the directives that change headers, and their variables.
//!
//! Any other directive is reported. It closes its routes unless it is known to keep no client out.

use std::{collections::BTreeMap, sync::LazyLock};

use http::HeaderValue;
use model::HeaderChanges;
use regex::Regex;
use types::secrets::REDACTED;

use super::{
    Finding,
    annotations::{has_word, is_token},
};

/// The directives that neither deny a request nor send it elsewhere. A block does nothing by itself. A final `*` stands for the
/// further directives of the same feature.
const HARMLESS: &str = "if location set expires charset* gzip* brotli* sub_filter* subs_filter* access_log error_log etag \
    chunked_transfer_encoding client_body_* client_header_* client_max_body_size large_client_header_buffers keepalive_* \
    send_timeout server_tokens auth_request_set underscores_in_headers proxy_buffer* proxy_cache* proxy_no_cache proxy_cookie_* \
    proxy_connect_timeout proxy_read_timeout proxy_send_timeout proxy_redirect proxy_request_buffering proxy_pass_header \
    proxy_ssl_name proxy_ssl_server_name grpc_read_timeout grpc_send_timeout add_header more_set_headers more_clear_headers \
    proxy_hide_header";
/// The proxy owns these headers. Many snippets set them for a WebSocket, which works without that.
const HOP_BY_HOP: &str = "connection upgrade keep-alive te transfer-encoding content-length";

/// nginx's variables, and the command operators that have their values.
const VARIABLES: &[(&str, &str)] = &[
    ("host http_host best_http_host server_name", "%REQ(:authority)%"),
    ("scheme pass_access_scheme", "%REQ(:scheme)%"),
    ("request_uri escaped_request_uri", "%REQ(:path)%"),
    ("request_method", "%REQ(:method)%"),
    ("remote_addr the_real_ip", "%REQ(x-real-ip)%"),
    ("proxy_add_x_forwarded_for", "%REQ(x-forwarded-for)%"),
    ("server_port pass_port", "%REQ(x-forwarded-port)%"),
    ("req_id request_id", "%REQ(x-request-id)%"),
    ("ssl_server_name", "%REQUESTED_SERVER_NAME%"),
    ("ssl_client_verify", "%REQ(ssl-client-verify)%"),
    ("ssl_client_s_dn", "%REQ(ssl-client-subject-dn)%"),
    ("ssl_client_i_dn", "%REQ(ssl-client-issuer-dn)%"),
];

/// Translates a text with nginx's variables to a format with Envoy's command operators. `None` if a variable has no counterpart.
pub(crate) fn format_of(text: &str) -> Option<String> {
    HeaderValue::from_str(text).ok()?;
    let escaped = text.replace('%', "%%");
    let mut parts = escaped.split('$');
    let mut format = parts.next()?.to_owned();
    for part in parts {
        let (name, rest) = match part.strip_prefix('{') {
            Some(braced) => braced.split_once('}')?,
            None => part.split_at(part.find(|c: char| !c.is_ascii_alphanumeric() && c != '_').unwrap_or(part.len())),
        };
        let known =
            VARIABLES.iter().find(|(names, _)| has_word(names, name)).map(|(_, operator)| (*operator).to_owned());
        let header = name.strip_prefix("http_").filter(|header| is_token(header));
        format += &known.or_else(|| Some(format!("%REQ({})%", header?.replace('_', "-"))))?;
        format += rest;
    }
    Some(format)
}

/// What one or more snippets do.
#[derive(Clone, Debug, Default, PartialEq)]
pub(crate) struct Snippet {
    pub(crate) request: HeaderChanges,
    pub(crate) response: HeaderChanges,
    /// The directives that have no effect, and whether each may restrict access.
    skipped: BTreeMap<String, bool>,
}

impl Snippet {
    /// Reads the snippets in this order.
    pub(crate) fn parse<'a>(texts: impl IntoIterator<Item = &'a str>) -> Self {
        texts.into_iter().fold(Self::default(), Self::read)
    }

    /// Adds a further snippet.
    pub(crate) fn read(mut self, text: &str) -> Self {
        static TOKEN: LazyLock<Regex> = LazyLock::new(|| {
            Regex::new(r#"#.*|"(?:[^"\\]|\\.)*"|'(?:[^'\\]|\\.)*'|[;{}]|(?:\$\{\w+\}|[^\s;{}])+"#)
                .expect("the expression is valid")
        });
        let mut words = Vec::new();
        let mut depth = 0_usize;
        for token in
            TOKEN.find_iter(text).map(|token| token.as_str()).chain([";"]).filter(|token| !token.starts_with('#'))
        {
            if ![";", "{", "}"].contains(&token) {
                words.push(unquoted(token));
                continue;
            }
            if let [name, arguments @ ..] =
                &std::mem::take(&mut words).iter().map(String::as_str).collect::<Vec<_>>()[..]
            {
                self.add(name, arguments, depth > 0);
            }
            depth = (depth + usize::from(token == "{")).saturating_sub(usize::from(token == "}"));
        }
        self
    }

    fn add(&mut self, name: &str, arguments: &[&str], is_in_block: bool) {
        if !is_in_block && self.translate(name, arguments).is_some() {
            return;
        }
        let is_harmless = match (name, arguments) {
            // `translate` has removed the header, so that no client can forge it.
            ("proxy_set_header" | "grpc_set_header", [_, _]) => !is_in_block,
            // This redirect only adds a final slash. The chart of the Kubernetes dashboard has it.
            ("rewrite", [pattern, "$1/", "redirect" | "permanent"]) => {
                let inner = pattern.strip_prefix("^(").and_then(|rest| rest.strip_suffix(")$"));
                !is_in_block && inner.is_some_and(|inner| !inner.contains(['(', '.']))
            }
            _ => {
                let is_listed =
                    |known: &str| known.strip_suffix('*').map_or(name == known, |start| name.starts_with(start));
                name == REDACTED || HARMLESS.split(' ').any(is_listed)
            }
        };
        *self.skipped.entry(name.chars().take(64).collect()).or_default() |= !is_harmless;
    }

    fn translate(&mut self, name: &str, arguments: &[&str]) -> Option<()> {
        let is_request = name.contains("input") || name.ends_with("_set_header");
        let headers = if is_request { &mut self.request } else { &mut self.response };
        match (name, arguments) {
            // An option such as `-s 404` is a condition.
            _ if name.starts_with("more_") && arguments.iter().any(|one| one.starts_with('-')) => None,
            ("proxy_http_version", _) => Some(()),
            ("proxy_set_header" | "grpc_set_header", [header, value]) if header.eq_ignore_ascii_case("host") => {
                if value.parse::<http::uri::Authority>().is_ok() && !value.contains('$') {
                    headers.set.insert("host".to_owned(), (*value).to_owned());
                    return Some(());
                }
                has_word("$host $http_host $best_http_host", value).then_some(())
            }
            ("proxy_set_header" | "grpc_set_header", [header, value]) => set(headers, header, value),
            ("more_set_headers" | "more_set_input_headers", lines) => lines.iter().try_for_each(|line| {
                let (header, value) = line.split_once(':').unwrap_or((line, ""));
                set(headers, header.trim(), value.trim())
            }),
            ("more_clear_headers" | "more_clear_input_headers" | "proxy_hide_header", names) => {
                names.iter().try_for_each(|header| set(headers, header.trim_end_matches(':'), ""))
            }
            ("add_header", [header, value] | [header, value, "always"]) if is_settable(header) => {
                let value = format_of(value)?;
                headers
                    .add
                    .entry(header.to_ascii_lowercase())
                    .and_modify(|earlier| earlier.extend([", ", &value]))
                    .or_insert(value);
                Some(())
            }
            _ => None,
        }
    }

    /// One finding for each directive without effect. `field` has the snippet.
    pub(super) fn findings(self, field: &str) -> Vec<Finding> {
        let finding = |(name, closes): (String, bool)| match (name.as_str(), closes) {
            (REDACTED, _) => {
                Finding::warning(field, "this snippet is redacted, so it was not checked", "analyze its file")
            }
            ("auth_request_set" | "proxy_set_header", false) => Finding::warning(
                field,
                format!("the directive {name:?} has a variable that is not translated, so its header is removed"),
                "for a header of the auth-url's response, use the annotation auth-response-headers",
            ),
            (_, false) => Finding::warning(
                field,
                format!("the directive {name:?} is not translated, and has no effect"),
                "remove it",
            ),
            (_, true) => Finding::closing(
                field,
                format!("the directive {name:?} is not translated, and may restrict access"),
                "replace it by an annotation, a path of its own, or an AuthorizationPolicy",
            ),
        };
        self.skipped.into_iter().map(finding).collect()
    }
}

fn is_settable(header: &str) -> bool {
    is_token(header)
        && !has_word("host", header)
        && !has_word(HOP_BY_HOP, header)
        && !types::names::API_HEADERS.contains(&&*types::names::fold_header_name(header))
}

/// Sets a header, or removes it if the value is empty or cannot be translated.
fn set(headers: &mut HeaderChanges, name: &str, value: &str) -> Option<()> {
    if !is_settable(name) {
        return has_word(HOP_BY_HOP, name).then_some(());
    }
    let name = name.to_ascii_lowercase();
    let format = format_of(value);
    headers.set.remove(&name);
    // An operator without a value sets nothing, so the client's header would stay. But operators see the headers after the removals.
    let reads_itself = |format: &String| {
        format.contains(&format!("({name})")) || name == "x-forwarded-proto" && format.contains("(:scheme)")
    };
    if format.as_ref().is_none_or(|format| format.is_empty() || value.contains('$') && !reads_itself(format)) {
        headers.remove.push(name.clone());
    }
    headers.set.extend(Some((name, format?)).filter(|(_, format)| !format.is_empty()));
    Some(())
}

fn unquoted(token: &str) -> String {
    let inner = ['"', '\''].into_iter().find_map(|quote| token.strip_prefix(quote)?.strip_suffix(quote));
    inner.map_or_else(|| token.to_owned(), |inner| inner.replace("\\\"", "\"").replace("\\'", "'"))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_directives_that_keep_no_client_out_leave_the_route_open() {
        for (text, closes) in [
            ("gzip on; expires 1h;", false),
            ("rewrite ^(/app)$ $1/ redirect;", false),
            ("if ($uri ~ js) { add_header A b; }", false),
            ("proxy_set_header X-User $user;", false),
            ("rewrite ^/admin /login redirect;", true),
            ("rewrite ^(/app)(/admin)$ $1/ redirect;", true),
            ("set_real_ip_from 10.0.0.0/8;", true),
            ("location /admin { deny all; }", true),
            ("if ($cookie_a = '') { rewrite ^ /login redirect; }", true),
            ("if ($host = a) { proxy_set_header X-Admin ''; }", true),
            ("more_clear_input_headers 'X-Internal-*';", true),
            ("add_header A \"b; return 403;", true),
        ] {
            assert_eq!(Snippet::parse([text]).skipped.into_values().max(), Some(closes), "{text}");
        }
    }
}
