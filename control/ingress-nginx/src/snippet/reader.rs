//! Gives each directive of a snippet its meaning: it is translated, it is lost with a warning, or it closes its block.

use std::{cmp::Reverse, sync::Arc};

use model::{HeaderMatch, StringMatch};
use types::{names::PATH_WITHOUT_QUERY, secrets::REDACTED};

use super::{
    AccessRule, Case, Headers, LocationBlock, Outcome, Reply, Snippet,
    condition::{self, Condition, Modifier, inverted, path_match},
    headers::{self, AuthVariables},
    syntax::{self, Directive},
};
use crate::words::list;

/// The directives that neither deny a request nor send it to another backend. A final `*` stands for the further
/// directives of the same feature.
const GUARDS_NOTHING: &[&str] = &[
    // Definitions. Only a directive that uses them has an effect.
    "set map map_hash_* geo geoip2 split_clients upstream server limit_req_zone limit_conn_zone lua_shared_dict",
    "auth_request_set limit_req_status limit_conn_status",
    // Responses.
    "add_header more_set_headers more_clear_headers proxy_hide_header proxy_pass_header expires etag server_tokens",
    "charset* gzip* brotli* sub_filter* subs_filter* chunked_transfer_encoding default_type types error_page",
    "proxy_intercept_errors proxy_cookie_* proxy_redirect absolute_redirect port_in_redirect",
    "proxy_cache* proxy_no_cache proxy_ignore_*",
    // Connections and buffers.
    "listen http2_* keepalive_* send_timeout tcp_* resolver* underscores_in_headers ignore_invalid_headers",
    "client_body_* client_header_* client_max_body_size large_client_header_buffers",
    "proxy_buffer* proxy_busy_buffers_size proxy_max_temp_file_size proxy_headers_hash_* proxy_request_buffering",
    "proxy_connect_timeout proxy_read_timeout proxy_send_timeout proxy_next_upstream* proxy_socket_keepalive",
    "grpc_connect_timeout grpc_read_timeout grpc_send_timeout grpc_buffer_size grpc_socket_keepalive",
    "proxy_ssl_name proxy_ssl_server_name ssl_protocols ssl_ciphers ssl_conf_command ssl_session_* ssl_stapling*",
    // Telemetry.
    "access_log error_log log_* rewrite_log opentelemetry* opentracing*",
];
/// The most bytes of conditions in a snippet. Each case repeats the conditions of the blocks around it, so a short
/// snippet can have very large cases.
const CONDITIONS_BYTES_MAX: usize = 128 << 10;
/// The bytes of a list of blocked clients that one regular expression gets. An expression may have 2,048 bytes.
const ALTERNATIVES_BYTES: usize = 1_024;

/// The kind of block that contains a directive.
#[derive(Clone, Copy, PartialEq)]
pub(crate) enum Context {
    /// `http` or `server`.
    Server,
    /// The `location` of a path of an Ingress.
    Path,
    /// The `location` that calls the `auth-url`.
    Auth,
    /// A `location` of the snippet.
    Location,
    If,
}

/// Reads one block.
struct Reader<'a> {
    context: Context,
    /// The expression for the path whose groups a `return` may use.
    path_pattern: Option<&'a str>,
    auth_variables: AuthVariables,
    block: Snippet,
}

/// Reads a snippet that ingress-nginx inserts into a block of this kind.
pub(crate) fn read(context: Context, text: &str) -> Arc<Snippet> {
    let mut snippet = match syntax::parse(text) {
        Ok(directives) => Reader::read(&directives, context, None),
        Err(message) => Snippet { closed: Some(message), ..Snippet::default() },
    };
    if snippet.cases().map(|case| model::bytes_of(&case.conditions)).sum::<usize>() > CONDITIONS_BYTES_MAX {
        snippet = Snippet { closed: Some("too many blocks of the snippet overlap".to_owned()), ..Snippet::default() };
    }
    if context == Context::Auth {
        for case in &mut snippet.steps {
            case.outcome = Outcome::Closed("a block of an auth-snippet is not translated".to_owned());
        }
    }
    Arc::new(Snippet { text: text.to_owned(), ..snippet })
}

/// Reads a list of values and expressions for one header, in the syntax of nginx's `map`.
pub(crate) fn blocked_clients(header: &str, entries: &str) -> Arc<Snippet> {
    let mut snippet = Snippet::default();
    let mut patterns = Vec::<String>::new();
    for entry in list(entries).map(syntax::unquoted) {
        let pattern = match (entry.strip_prefix("~*"), entry.strip_prefix('~')) {
            (Some(pattern), _) => format!("(?i:{pattern})"),
            (None, Some(pattern)) => format!("(?:{pattern})"),
            (None, None) => format!("(?i:^{}$)", regex::escape(&entry)),
        };
        // An invalid entry only gets a warning. A client chooses this header freely, so the entry protects too little
        // to justify closing all sites.
        if let Err(error) = types::Regex::parse(&pattern, types::RegexUse::FullMatch) {
            snippet.warnings.insert(format!("the entry {entry:.64} has no effect, because RE2 rejects it: {error}"));
            continue;
        }
        match patterns.last_mut().filter(|joined| joined.len() + pattern.len() < ALTERNATIVES_BYTES) {
            Some(joined) => joined.extend(["|", &pattern]),
            None => patterns.push(pattern),
        }
    }
    for pattern in patterns {
        if let Condition::Exact(matched) = Condition::of_regex(header, &pattern, false) {
            snippet.steps.push(Case { conditions: vec![matched], ..Case::of(Outcome::Reply(Reply::status(403))) });
        } else {
            snippet.warnings.insert(format!("the entries from {pattern:.64} on are too large, and have no effect"));
        }
    }
    Arc::new(snippet)
}

/// The names of the directives that can have an effect, with spaces between them. Any other directive is skipped, or
/// closes its block.
pub const TRANSLATED: &str = "if location limit_except allow deny return rewrite default_type add_header \
    more_set_headers more_clear_headers more_set_input_headers more_clear_input_headers proxy_hide_header \
    proxy_set_header grpc_set_header proxy_http_version auth_request_set";

impl<'a> Reader<'a> {
    fn read(directives: &[Directive], context: Context, path_pattern: Option<&'a str>) -> Snippet {
        // nginx sets these variables before it computes any header, wherever their directives stand.
        let auth_variables = directives.iter().filter_map(auth_variable).filter(|_| context == Context::Path).collect();
        let mut reader = Self { context, path_pattern, auth_variables, block: Snippet::default() };
        for directive in directives {
            let words: Vec<_> = directive.words.iter().map(String::as_str).collect();
            let (name, arguments) = words.split_first().unwrap_or((&"{", &[]));
            if auth_variable(directive).is_none() && reader.translate(name, arguments, &directive.block).is_none() {
                reader.skip(name, arguments);
            }
        }
        order_locations(&mut reader.block.locations);
        reader.block
    }

    /// Translates one directive. `None` if it is outside the supported subset.
    fn translate(&mut self, name: &str, arguments: &[&str], inner: &[Directive]) -> Option<()> {
        let may_restrict = !matches!(self.context, Context::If | Context::Auth);
        match (name, arguments) {
            _ if !TRANSLATED.split(' ').any(|known| known == name) => return None,
            ("if", _) if self.context != Context::If => self.read_if(arguments, inner),
            ("location", [_] | [_, _]) if may_restrict => self.read_location(arguments, inner),
            ("allow" | "deny", [range]) if may_restrict && (*range == "all" || types::parse_range(range).is_ok()) => {
                self.block.access.push(AccessRule { range: (*range).to_owned(), allows: name == "allow" });
            }
            ("return", _) => {
                self.block.steps.push(Case::of(Outcome::Reply(Reply::of_return(arguments, self.path_pattern)?)));
            }
            ("rewrite", [pattern, target, flags @ ..]) => {
                let condition = Condition::of_regex(PATH_WITHOUT_QUERY, pattern, false);
                let reply = condition.path_pattern().and_then(|pattern| Reply::of_rewrite(pattern, target, flags));
                let outcome = reply.map_or_else(|| Outcome::Closed(untranslated(name)), Outcome::Reply);
                self.block.steps.push(Case { conditions: vec![condition.into_match()?], ..Case::of(outcome) });
            }
            // `limit_except` is not translated, so its requests are closed, except for the methods that it lists. GET
            // includes HEAD.
            ("limit_except", methods) => {
                let methods = methods.iter().chain(methods.contains(&"GET").then_some(&"HEAD"));
                let other =
                    |method: &&str| inverted(HeaderMatch::new(":method", StringMatch::Exact(method.to_uppercase())));
                let outcome = Outcome::Closed(untranslated(name));
                self.block.steps.push(Case { conditions: methods.map(other).collect(), ..Case::of(outcome) });
            }
            // These directives have no effect in a `server` block. Each `location` of ingress-nginx has its own, and so
            // inherits none.
            ("proxy_set_header" | "grpc_set_header", _) if self.context == Context::Server => {}
            ("proxy_http_version", _) => {}
            _ if self.read_auth_header(name, arguments).is_some() => {}
            _ => Arc::make_mut(&mut self.block.headers).read(name, arguments)?,
        }
        Some(())
    }

    /// Reports a directive that is not translated, and closes the block if the directive may keep a client out.
    fn skip(&mut self, name: &str, arguments: &[&str]) {
        let is_listed = |known: &str| known.strip_suffix('*').map_or(name == known, |start| name.starts_with(start));
        let warning = match (name, arguments) {
            (REDACTED, _) => "this snippet is redacted, so it was not checked; analyze its file".to_owned(),
            // `set_header` removes such a header, so no client can forge it.
            ("proxy_set_header" | "grpc_set_header", [header, _]) => {
                format!("the value of the header {header:.64} is not translated, so the backend does not get it")
            }
            _ if GUARDS_NOTHING.iter().flat_map(|names| names.split(' ')).any(is_listed) => {
                format!("the directive \"{name:.64}\" is not translated, and has no effect")
            }
            _ => return self.close(untranslated(name)),
        };
        self.block.warnings.insert(warning);
    }

    fn close(&mut self, reason: String) {
        self.block.closed.get_or_insert(reason);
    }

    /// Reads a header whose value has a variable of `auth_request_set`.
    fn read_auth_header(&mut self, name: &str, arguments: &[&str]) -> Option<()> {
        let (header, value) = match (name, arguments) {
            ("proxy_set_header" | "grpc_set_header" | "add_header", [header, value, ..]) => (*header, *value),
            ("more_set_headers", [line]) => line.split_once(':')?,
            _ => return None,
        };
        let format = headers::format_with(value.trim(), &self.auth_variables)?;
        if !headers::is_settable(header) || headers::format_of(value.trim()).as_ref() == Some(&format) {
            return None;
        }
        match (&*header.to_ascii_lowercase(), &*format) {
            (header, _) if name.ends_with("_set_header") => {
                self.block.auth_request_headers.push((header.into(), format));
            }
            // This directive needs no translation, because the client gets the authorization service's cookies in any
            // case.
            ("set-cookie", "%RESP(set-cookie)%") => {}
            (header, _) => self.block.auth_response_headers.push((header.into(), format)),
        }
        Some(())
    }

    fn read_if(&mut self, arguments: &[&str], directives: &[Directive]) {
        let condition = Condition::of_if(arguments);
        let text = arguments.concat();
        if text.contains("$request_uri") && ["%", "//", r"\.\."].iter().any(|spelling| text.contains(spelling)) {
            let warning =
                "$request_uri has the normalized path in a condition, so a test for its spelling may not hold";
            self.block.warnings.insert(warning.to_owned());
        }
        let mut inner = Reader::read(directives, Context::If, condition.path_pattern());
        self.block.warnings.append(&mut inner.warnings);
        if matches!(condition, Condition::Wider(_)) {
            let message = "the condition of an \"if\" is not translated";
            if inner.closed.is_none() && inner.steps.is_empty() && !inner.headers.changes_request() {
                self.block.warnings.insert(format!("{message}, so its block has no effect"));
                return;
            }
            inner.closed = Some(format!("{message}, and its block may restrict access"));
        }
        if let (Condition::Wider(None), Some(reason)) = (&condition, &inner.closed) {
            return self.close(reason.clone());
        }
        let otherwise = (*inner.headers != Headers::default()).then_some(Outcome::Proceed);
        self.block.steps.extend(cases_of(&inner, condition, otherwise.as_ref()));
    }

    fn read_location(&mut self, arguments: &[&str], directives: &[Directive]) {
        let (modifier, path, condition) = condition::of_location(arguments);
        // No request matches a named location, such as `@login`. Only directives outside the subset lead to one.
        if modifier != Modifier::Regex && !path.starts_with('/') {
            return;
        }
        let mut inner = Reader::read(directives, Context::Location, condition.path_pattern());
        self.block.warnings.append(&mut inner.warnings);
        if matches!(condition, Condition::Wider(_)) {
            inner.closed = Some("the regular expression of a \"location\" is not valid in RE2".to_owned());
        }
        let otherwise = match inner.access.first() {
            Some(AccessRule { range, allows: false }) if range == "all" => Outcome::Reply(Reply::status(403)),
            _ => Outcome::NotFound(inner.access.clone().into()),
        };
        self.block.locations.push(LocationBlock {
            modifier,
            path,
            cases: cases_of(&inner, condition, Some(&otherwise)),
        });
    }
}

fn untranslated(name: &str) -> String {
    format!("the directive \"{name:.64}\" is not translated, and may restrict access")
}

/// The variable and the header of `auth_request_set $VARIABLE $upstream_http_HEADER`.
fn auth_variable(directive: &Directive) -> Option<(String, String)> {
    let [name, variable, value] = &directive.words[..] else { return None };
    let variable = variable.strip_prefix('$').filter(|_| name == "auth_request_set")?;
    Some((variable.to_owned(), headers::header_of(value, "$upstream_http_")?))
}

/// The cases of an inner block, for the block around it. `otherwise` is for the requests that no directive ends.
fn cases_of(block: &Snippet, condition: Condition, otherwise: Option<&Outcome>) -> Vec<Case> {
    let mut cases: Vec<_> = match &block.closed {
        Some(reason) => vec![Case::of(Outcome::Closed(reason.clone()))],
        None => block.cases().cloned().chain(otherwise.cloned().map(Case::of)).collect(),
    };
    if let Some(last) = cases.iter().position(|case| case.conditions.is_empty()) {
        cases.truncate(last + 1);
    }
    let condition = condition.into_match();
    for case in &mut cases {
        case.conditions.splice(..0, condition.clone());
        case.headers.insert(0, block.headers.clone());
        if let (Outcome::Proceed, Some(otherwise)) = (&case.outcome, otherwise) {
            case.outcome = otherwise.clone();
        }
    }
    cases
}

/// Orders the blocks so that the first match is the block that nginx selects. Regular expressions keep their order.
fn order_locations(blocks: &mut [LocationBlock]) {
    blocks.sort_by_key(|block| (block.modifier, Reverse(block.path.len())));
    let first_prefix = blocks.partition_point(|block| block.modifier < Modifier::Prefix);
    let (earlier, prefixes) = blocks.split_at_mut(first_prefix);
    for block in earlier.iter_mut().filter(|block| block.modifier == Modifier::PriorityPrefix) {
        for longer in prefixes.iter().filter(|other| other.path.starts_with(&block.path)) {
            for case in &mut block.cases {
                case.conditions.push(inverted(path_match(StringMatch::Prefix, &longer.path)));
            }
        }
    }
}
