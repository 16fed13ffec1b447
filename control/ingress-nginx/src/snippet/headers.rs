//! Translates the directives that change headers, and nginx's variables in their values.

use std::{collections::BTreeMap, sync::Arc};

use http::{HeaderValue, uri::Authority};
use model::{HeaderChanges, PolicyKind};

use crate::words::{has_word, is_token};

/// Without `always`, `add_header` applies only to these statuses.
const SUCCESSES: &[u32] = &[200, 201, 204, 206, 301, 302, 303, 304, 307, 308];
/// The proxy owns these headers. Many snippets set them for a WebSocket, which works without that.
const HOP_BY_HOP: &str = "connection upgrade keep-alive te transfer-encoding content-length";

/// The format of `$server_name`. A redirect replaces it by the host of its rule, so that an alias can redirect there.
pub const SERVER_NAME: &str = "%REQ(host?:authority)%";

/// nginx's variables, and the command operators that have their values.
const VARIABLES: &[(&str, &str)] = &[
    ("host http_host best_http_host", "%REQ(:authority)%"),
    ("server_name", SERVER_NAME),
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

/// The variables that `auth_request_set` has defined, each with the header of the authorization service that it reads.
pub(super) type AuthVariables = BTreeMap<String, String>;

/// Translates a text with nginx's variables to a format with Envoy's command operators. `None` if a variable has no
/// counterpart.
pub(crate) fn format_of(text: &str) -> Option<String> {
    format_with(text, &AuthVariables::new())
}

pub(super) fn format_with(text: &str, of_auth: &AuthVariables) -> Option<String> {
    HeaderValue::from_str(text).ok()?;
    let escaped = text.replace('%', "%%");
    let mut parts = escaped.split('$');
    let mut format = parts.next()?.to_owned();
    for part in parts {
        let (name, rest) = match part.strip_prefix('{') {
            Some(braced) => braced.split_once('}')?,
            None => part.split_at(part.find(|c: char| !c.is_ascii_alphanumeric() && c != '_').unwrap_or(part.len())),
        };
        let known = VARIABLES.iter().find(|(names, _)| has_word(names, name));
        let operator = match (of_auth.get(name), known) {
            (Some(header), _) => format!("%RESP({header})%"),
            (None, Some((_, operator))) => (*operator).to_owned(),
            (None, None) => format!("%REQ({})%", header_of(name, "http_")?),
        };
        format.extend([&operator, rest]);
    }
    Some(format)
}

/// The header in the name of a variable such as `http_user_agent`.
pub(super) fn header_of(variable: &str, prefix: &str) -> Option<String> {
    Some(variable.strip_prefix(prefix).filter(|name| is_token(name))?.replace('_', "-").to_ascii_lowercase())
}

/// The header directives of one block, in their order.
#[derive(Clone, Debug, Default, PartialEq)]
pub struct Headers {
    /// The arguments of [`set_header`] for the request.
    request: Vec<(String, String)>,
    /// The arguments of [`set_header`] for the response.
    response: Vec<(String, String)>,
    added: Vec<AddedHeader>,
    /// The value of `default_type`, as a format.
    content_type: Option<String>,
}

/// An `add_header`.
#[derive(Clone, Debug, PartialEq)]
struct AddedHeader {
    name: String,
    format: String,
    is_always: bool,
}

impl Headers {
    /// Adds a directive. `None` if it is no header directive, or if it cannot be translated in full.
    pub(super) fn read(&mut self, name: &str, arguments: &[&str]) -> Option<()> {
        let is_request = name.contains("input") || name.ends_with("_set_header");
        let changes = if is_request { &mut self.request } else { &mut self.response };
        let mut set = |header: &str, value: &str| {
            changes.push((header.to_owned(), value.to_owned()));
            set_header(&mut HeaderChanges::default(), header, value)
        };
        match (name, arguments) {
            // An option such as `-s 404` makes the directive conditional, which cannot be translated.
            _ if name.starts_with("more_") && arguments.iter().any(|one| one.starts_with('-')) => None,
            ("proxy_set_header" | "grpc_set_header", [header, value]) => set(header, value),
            // `min` reads all arguments, and gives `None` if any of them has failed.
            ("more_set_headers" | "more_set_input_headers", lines) => lines
                .iter()
                .map(|line| {
                    let (header, value) = line.split_once(':').unwrap_or((line, ""));
                    set(header.trim(), value.trim())
                })
                .min()?,
            ("more_clear_headers" | "more_clear_input_headers" | "proxy_hide_header", names) => {
                names.iter().map(|header| set(header.trim_end_matches(':'), "")).min()?
            }
            // Headers that the proxy owns are skipped. The usual snippet for CORS adds one, `Content-Length: 0`.
            ("add_header", [header, ..]) if has_word(HOP_BY_HOP, header) => Some(()),
            ("add_header", [header, value] | [header, value, "always"]) if is_settable(header) => {
                let name = header.to_ascii_lowercase();
                self.added.push(AddedHeader { name, format: format_of(value)?, is_always: arguments.len() == 3 });
                Some(())
            }
            ("default_type", [value]) => {
                self.content_type = Some(format_of(value)?);
                Some(())
            }
            _ => None,
        }
    }

    /// Adds the directives of another snippet for the same block.
    pub(super) fn append(&mut self, other: &Self) {
        self.request.extend_from_slice(&other.request);
        self.response.extend_from_slice(&other.response);
        self.added.extend_from_slice(&other.added);
        self.content_type = other.content_type.clone().or(self.content_type.take());
    }

    /// The directives that apply within nested blocks. The outermost block comes first.
    pub fn nested<'a>(blocks: impl IntoIterator<Item = &'a Arc<Self>>) -> Self {
        let mut all = Self::default();
        for block in blocks {
            // A block with an `add_header` of its own inherits no `add_header`.
            if !block.added.is_empty() {
                all.added.clear();
            }
            all.append(block);
        }
        all
    }

    pub(super) fn changes_request(&self) -> bool {
        !self.request.is_empty()
    }

    /// What the directives change in a request.
    pub fn request_changes(&self) -> HeaderChanges {
        changes(&self.request)
    }

    /// Translates the directives to policies of the model. `default_type` is the `Content-Type` of a body that the
    /// gateway sends itself, unless a directive sets one.
    pub fn into_policies(mut self, default_type: Option<&str>) -> Vec<PolicyKind> {
        let mut response = changes(&self.response);
        if let Some(default_type) = default_type {
            let added = self.added.extract_if(.., |header| header.name == "content-type").last();
            let own = added.map(|header| header.format).or(self.content_type);
            response.set.entry("content-type".to_owned()).or_insert(own.unwrap_or_else(|| default_type.to_owned()));
        }
        let mut policies = Vec::new();
        policies.extend((!self.request.is_empty()).then(|| PolicyKind::RequestHeaders(changes(&self.request))));
        policies.extend((response != HeaderChanges::default()).then_some(PolicyKind::ResponseHeaders(response)));
        for (is_always, statuses) in [(true, &[][..]), (false, SUCCESSES)] {
            let added = self.added.extract_if(.., |header| header.is_always == is_always);
            let headers: Vec<_> = added.map(|header| (header.name, header.format)).collect();
            if !headers.is_empty() {
                policies.push(PolicyKind::StatusHeaders { statuses, headers });
            }
        }
        policies
    }
}

fn changes(directives: &[(String, String)]) -> HeaderChanges {
    let mut changes = HeaderChanges::default();
    for (name, value) in directives {
        set_header(&mut changes, name, value);
    }
    changes
}

pub(super) fn is_settable(header: &str) -> bool {
    is_token(header)
        && !has_word("host", header)
        && !has_word(HOP_BY_HOP, header)
        && !types::names::API_HEADERS.contains(&&*types::names::fold_header_name(header))
}

/// Sets a header, or removes it if the value is empty or cannot be translated. `None` in that last case.
pub fn set_header(headers: &mut HeaderChanges, name: &str, value: &str) -> Option<()> {
    if name.eq_ignore_ascii_case("host") {
        if value.parse::<Authority>().is_err() || value.contains('$') {
            return has_word("$host $http_host $best_http_host", value).then_some(());
        }
        headers.set.insert("host".to_owned(), value.to_owned());
        return Some(());
    }
    if !is_settable(name) {
        return has_word(HOP_BY_HOP, name).then_some(());
    }
    let name = name.to_ascii_lowercase();
    let format = format_of(value);
    headers.set.remove(&name);
    // A command operator without a value sets nothing, so the client's header is removed first. A value that reads the
    // same header is exempt, because operators see the headers after the removals.
    let reads_itself = |format: &String| {
        format.contains(&format!("({name})")) || name == "x-forwarded-proto" && format.contains("(:scheme)")
    };
    if format.as_ref().is_none_or(|format| format.is_empty() || value.contains('$') && !reads_itself(format)) {
        headers.remove.push(name.clone());
    }
    headers.set.extend(Some((name, format?)).filter(|(_, format)| !format.is_empty()));
    Some(())
}
