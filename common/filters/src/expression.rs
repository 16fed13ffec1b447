//! CEL expressions about requests and connections, with Envoy's attributes.
//!
//! - An attribute without a value is absent: `has(response.code)` is false without a response.
//! - Parsing and evaluation are recursive, so the depth of an expression is bounded before either.

use std::{
    cell::RefCell,
    collections::HashMap,
    hash::{Hash, Hasher},
    net::SocketAddr,
    sync::{Arc, LazyLock, Once},
    time::Duration,
};

use cel::{
    Context, Env, ExecutionError, IdedExpr, ParseErrors, Program, Value,
    common::ast::{CallExpr, EntryExpr, Expr, IdedEntryExpr, LiteralValue, operators},
    extractors::This,
    objects::Key,
};
use message::Headers;
use types::{Regex, RegexUse};

use super::{Direction, HttpInfo, ResponseFlags, StreamInfo, protobuf::XdsError};

static ENVIRONMENT: LazyLock<Arc<Env>> = LazyLock::new(|| Arc::new(Env::stdlib()));

/// The deepest syntax tree. Source: the recursion limit of Envoy's CEL parser.
const DEPTH_MAX: u16 = 32;
/// The parser limits nesting, but not the length of a chain such as `1+1+…`. This many operators take less than 1 MiB
/// of its stack.
const OPERATORS_MAX: usize = 512;

/// A root and its attributes in a record.
type Root = (&'static str, fn(&StreamInfo) -> Attributes);
/// The roots that expressions may use.
const ROOTS: [Root; 7] = [
    ("request", request),
    ("response", response),
    ("connection", connection),
    ("source", |record| endpoint(Some(record.connection.peer_address))),
    ("destination", |record| endpoint(Some(record.connection.local_address))),
    ("upstream", upstream),
    ("xds", xds),
];

/// The top-level names of the attributes.
pub(crate) fn roots() -> impl Iterator<Item = &'static str> {
    ROOTS.iter().map(|(name, _)| *name)
}

type Attributes = HashMap<Key, Value>;

/// One expression.
#[derive(Clone, Debug)]
pub struct Expression {
    source: String,
    program: Arc<Program>,
    /// The patterns of its calls of `matches`.
    patterns: Arc<[Regex]>,
    /// The indexes in [`ROOTS`] that it uses.
    roots: Vec<usize>,
    /// Limits the warning about a failed evaluation to one.
    warning: Arc<Once>,
}

impl PartialEq for Expression {
    fn eq(&self, other: &Self) -> bool {
        self.source == other.source
    }
}

impl Eq for Expression {}

impl Hash for Expression {
    fn hash<H: Hasher>(&self, state: &mut H) {
        self.source.hash(state);
    }
}

impl Expression {
    /// Parses the text of a CEL expression.
    pub fn compile(source: &str) -> Result<Self, XdsError> {
        let patterns = check_syntax(source).map_err(|reason| XdsError::invalid("expression", reason))?;
        let patterns = patterns.iter().map(|pattern| Regex::compile(pattern.as_str(), RegexUse::Search));
        let patterns = patterns.collect::<Result<_, _>>().map_err(|error| XdsError::invalid("expression", error))?;
        let program = ENVIRONMENT
            .compile(source)
            .map_err(|error| XdsError::invalid("expression", format!("{source:?}: {error}")))?;
        let position = |name: &str| ROOTS.iter().position(|(root, _)| *root == name);
        let unknown = |name| XdsError::Unsupported(format!("the attribute {name:?} in {source:?}"));
        let used = program.references();
        let roots = used.variables().into_iter().map(|name| position(name).ok_or_else(|| unknown(name)));
        let roots = roots.collect::<Result<_, _>>()?;
        Ok(Self {
            source: source.to_owned(),
            program: Arc::new(program),
            patterns,
            roots,
            warning: Arc::new(Once::new()),
        })
    }

    /// Whether an access log with this filter gets an entry.
    ///
    /// Envoy drops the entry if the filter reads an absent attribute. Here `holds` decides instead. Such an entry is
    /// always kept if it has a response flag, so that `response.code >= 500` hides no request without a response.
    pub fn matches(&self, record: &StreamInfo) -> bool {
        let context = self.context(record);
        if record.flags != ResponseFlags::default() && self.program.execute(&context).is_err() {
            return true;
        }
        holds(self.program.expression(), &context).unwrap_or_else(|| {
            self.warning.call_once(|| {
                tracing::warn!(filter = self.source, "an access log drops the entries for which its filter fails");
            });
            false
        })
    }

    /// Its value as a string. `None` if it fails, or has another type than a label can have.
    pub fn text(&self, record: &StreamInfo) -> Option<String> {
        match self.value(record)? {
            Value::String(text) => Some(text.to_string()),
            Value::Int(number) => Some(number.to_string()),
            Value::UInt(number) => Some(number.to_string()),
            Value::Bool(value) => Some(value.to_string()),
            _ => None,
        }
    }

    fn value(&self, record: &StreamInfo) -> Option<Value> {
        self.program.execute(&self.context(record)).ok()
    }

    fn context(&self, record: &StreamInfo) -> Context<'static, 'static> {
        let mut context = Context::with_env(ENVIRONMENT.clone());
        for (name, attributes) in self.roots.iter().map(|position| ROOTS[*position]) {
            context.add_variable_from_value(name, Value::from(attributes(record)));
        }
        if !self.patterns.is_empty() {
            let patterns = self.patterns.clone();
            let matches = move |This(text): This<Arc<String>>, pattern: Arc<String>| {
                let pattern = patterns.iter().find(|known| known.as_str() == *pattern);
                let found = pattern.and_then(|pattern| pattern.is_match(text.as_bytes()));
                found.ok_or_else(|| ExecutionError::function_error("matches", "the text is too long for the pattern"))
            };
            context.add_function("matches", matches).expect("`cel` is built without its own `matches`");
        }
        context
    }
}

/// Whether a condition is true. An absent attribute differs from every value, and passes no other test.
/// `None` if the evaluation fails for another reason, such as a wrong type.
fn holds(condition: &IdedExpr, context: &Context<'_, '_>) -> Option<bool> {
    match context.resolve(condition) {
        Ok(value) => return Some(matches!(value, Value::Bool(true))),
        Err(ExecutionError::NoSuchKey(_)) => {}
        Err(_) => return None,
    }
    let Expr::Call(call) = &condition.expr else { return Some(false) };
    let part = |operand| holds(operand, context);
    Some(match (call.func_name.as_str(), call.args.as_slice()) {
        (operators::LOGICAL_NOT, [operand]) => !part(operand)?,
        (operators::LOGICAL_AND, [left, right]) => part(left)? && part(right)?,
        (operators::LOGICAL_OR, [left, right]) => part(left)? || part(right)?,
        (operators::CONDITIONAL, [test, then, otherwise]) => part(if part(test)? { then } else { otherwise })?,
        (operator, _) => operator == operators::NOT_EQUALS,
    })
}

/// Checks the syntax, the depth and the patterns of an expression, with a bounded stack. Returns the patterns.
pub(crate) fn check_syntax(source: &str) -> Result<Vec<Regex>, String> {
    // Operator characters in string literals count too: skipping them would take a second lexer that agrees with the
    // parser's.
    let operators = source.bytes().filter(|byte| b"+-*/%<>=!?.[".contains(byte)).count() + source.matches("in").count();
    if operators > OPERATORS_MAX {
        return Err(format!("the expression has more than {OPERATORS_MAX} operator characters: shorten it"));
    }
    let parser = ENVIRONMENT.parser().max_recursion_depth(DEPTH_MAX);
    let tree = parser.parse(source).map_err(|errors| syntax_error(source, &errors))?;
    if !is_within(&tree, DEPTH_MAX, &|_| true) {
        return Err(format!("the expression is nested more than {DEPTH_MAX} levels deep: simplify it"));
    }
    let patterns = RefCell::new(Vec::new());
    let accepts = |call: &CallExpr| {
        call.func_name != "matches" || literal_pattern(call).map(|one| patterns.borrow_mut().push(one)).is_some()
    };
    if !is_within(&tree, DEPTH_MAX, &accepts) {
        return Err("matches needs a string literal with a valid RE2 expression".to_owned());
    }
    Ok(patterns.into_inner())
}

/// A pattern has to be a literal, because a client could otherwise choose it, and with it the cost of its request.
fn literal_pattern(call: &CallExpr) -> Option<Regex> {
    let Expr::Literal(LiteralValue::String(pattern)) = &call.args.last()?.expr else { return None };
    Regex::parse(pattern.inner(), RegexUse::Search).ok()
}

/// The message for the first of `errors`.
pub(crate) fn syntax_error(source: &str, errors: &ParseErrors) -> String {
    let reason = errors.errors.first().map(|error| format!(": {} at character {}", error.msg, error.pos.1));
    format!("{source:?} is not valid CEL{}", reason.unwrap_or_default())
}

/// Whether a syntax tree has at most `depth` levels, and only calls that `accepts` allows.
fn is_within(tree: &IdedExpr, depth: u16, accepts: &dyn Fn(&CallExpr) -> bool) -> bool {
    let Some(below) = depth.checked_sub(1) else { return false };
    let fits = |child: &IdedExpr| is_within(child, below, accepts);
    let entry_fits = |entry: &IdedEntryExpr| match &entry.expr {
        EntryExpr::StructField(field) => fits(&field.value),
        EntryExpr::MapEntry(pair) => fits(&pair.key) && fits(&pair.value),
    };
    match &tree.expr {
        Expr::Unspecified | Expr::Ident(_) | Expr::Literal(_) => true,
        Expr::Call(call) => accepts(call) && call.target.as_deref().into_iter().chain(&call.args).all(fits),
        Expr::Comprehension(each) => {
            [&each.iter_range, &each.accu_init, &each.loop_cond, &each.loop_step, &each.result].into_iter().all(fits)
        }
        Expr::List(list) => list.elements.iter().all(fits),
        Expr::Map(map) => map.entries.iter().all(entry_fits),
        Expr::Select(select) => fits(&select.operand),
        Expr::Struct(message) => message.entries.iter().all(entry_fits),
    }
}

/// Collects the attributes that have a value.
#[derive(Default)]
struct AttributeBuilder(Attributes);

impl AttributeBuilder {
    fn and(mut self, name: &'static str, value: Option<impl Into<Value>>) -> Self {
        if let Some(value) = value {
            self.0.insert(name.into(), value.into());
        }
        self
    }

    fn text(self, name: &'static str, text: &str) -> Self {
        self.and(name, (!text.is_empty()).then_some(text))
    }
}

fn request(record: &StreamInfo) -> Attributes {
    let Some(http) = &record.http else { return Attributes::new() };
    let header = |name| http.headers.get_str(name).unwrap_or_default();
    let attributes = AttributeBuilder::default()
        .text("path", &http.path)
        .text("url_path", http.url_path())
        .and("query", Some(http.query().unwrap_or_default()))
        .text("host", &http.authority)
        .text("scheme", header("x-forwarded-proto"))
        .text("method", &http.method)
        .text("referer", header("referer"))
        .text("useragent", &http.user_agent)
        .text("id", &http.request_id)
        .and("protocol", record.protocol())
        .and("size", Some(integer(record.bytes_received)))
        .and("time", Some(Value::Timestamp(chrono::DateTime::<chrono::Utc>::from(record.started).fixed_offset())))
        .and("duration", Some(duration(record.duration)));
    attributes.and("headers", Some(headers(&http.headers))).0
}

fn response(record: &StreamInfo) -> Attributes {
    let attributes = AttributeBuilder::default()
        .and("flags", Some(record.flags.text()))
        .and("size", Some(integer(record.bytes_sent)));
    let Some(http) = &record.http else { return attributes.0 };
    attributes
        .and("code", (http.status != 0).then_some(i64::from(http.status)))
        .and("code_details", http.details.as_deref())
        .and("grpc_status", http.grpc_status.map(i64::from))
        .and("headers", Some(headers(&http.response_headers)))
        .and("trailers", Some(headers(&http.response_trailers)))
        .0
}

fn connection(record: &StreamInfo) -> Attributes {
    let connection = &record.connection;
    AttributeBuilder::default()
        .and("mtls", Some(connection.peer_identity.is_some()))
        .and("requested_server_name", connection.server_name.as_deref())
        .and("uri_san_peer_certificate", connection.peer_identity.as_deref())
        .0
}

fn endpoint(address: Option<SocketAddr>) -> Attributes {
    let attributes = AttributeBuilder::default().and("address", address.map(|address| address.to_string()));
    attributes.and("port", address.map(|address| i64::from(address.port()))).0
}

fn upstream(record: &StreamInfo) -> Attributes {
    let outbound = record.direction == Direction::Outbound;
    AttributeBuilder(endpoint(record.upstream))
        .text("uri_san_peer_certificate", if outbound { &record.destination.principal } else { "" })
        .and("request_attempt_count", Some(i64::from(record.attempts)))
        .0
}

fn xds(record: &StreamInfo) -> Attributes {
    // The numbers of Envoy's `TrafficDirection`.
    let direction = match record.direction {
        Direction::Inbound => 1_i64,
        Direction::Outbound => 2,
    };
    let route = record.http.as_ref().map_or("", |http: &HttpInfo| http.route.as_str());
    let attributes = AttributeBuilder::default().text("cluster_name", &record.cluster).text("route_name", route);
    attributes.and("listener_direction", Some(direction)).0
}

fn headers(headers: &Headers) -> Value {
    let pairs = headers
        .joined()
        .into_iter()
        .map(|(name, value)| (Key::from(name), Value::from(&*String::from_utf8_lossy(&value))));
    Value::from(pairs.collect::<Attributes>())
}

fn integer(number: u64) -> i64 {
    i64::try_from(number).unwrap_or(i64::MAX)
}

fn duration(time: Duration) -> Value {
    Value::Duration(chrono::Duration::from_std(time).unwrap_or(chrono::Duration::MAX))
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::ConnectionInfo;

    fn record() -> StreamInfo {
        let address = "10.0.0.1:4000".parse().expect("an address");
        let connection = ConnectionInfo {
            load_balancer: None,
            peer_address: address,
            local_address: address,
            peer_identity: Some("spiffe://cluster.local/ns/a/sa/b".into()),
            certificate: None,
            tls: true,
            server_name: None,
        };
        let headers = [("x-user", "jason")].into_iter().collect();
        let http = HttpInfo { path: "/v1/a?b=c".to_owned(), status: 503, headers, ..HttpInfo::default() };
        let begun = StreamInfo::begin(Direction::Inbound, connection, Some(http));
        StreamInfo { duration: Duration::from_millis(1_500), flags: ResponseFlags::NO_HEALTHY_UPSTREAM, ..begun }
    }

    #[test]
    fn expressions_see_envoys_attributes() {
        for (source, expected) in [
            ("response.code >= 500 && connection.mtls", true),
            ("request.duration > duration('1s')", true),
            ("has(response.grpc_status) || response.code == 200", false),
            ("request.headers['x-user'] == 'jason'", true),
            ("'x-other' in request.headers", false),
            ("request.url_path.startsWith('/v1/') && request.query == 'b=c'", true),
            ("destination.port == 4000 && xds.listener_direction == 1", true),
            (r"request.path.matches('^/v\\d/') && !matches(request.path, '^a')", true),
            ("request.path", false),
        ] {
            assert_eq!(Expression::compile(source).expect(source).matches(&record()), expected, "{source}");
        }
    }

    #[test]
    fn an_absent_attribute_matches_no_value_and_hides_no_failure() {
        let request = StreamInfo { flags: ResponseFlags::default(), ..record() };
        let connection = StreamInfo { http: None, flags: ResponseFlags::default(), ..record() };
        for (source, expected) in [
            ("request.useragent.startsWith('probe')", false),
            ("!request.useragent.startsWith('probe')", true),
            ("request.headers['x-debug'] == '1' || response.grpc_status > 0", false),
            ("request.headers['x-probe'] != '1' && !has(request.referer)", true),
            ("request.host == 'a' || !(request.method in ['HEAD'])", true),
            ("request.host == 'a' ? false : connection.mtls", true),
            ("!(int('a') == 1)", false),
        ] {
            let filter = Expression::compile(source).expect(source);
            assert_eq!([filter.matches(&request), filter.matches(&connection)], [expected; 2], "{source}");
            assert!(filter.matches(&record()), "{source} hides a failure");
            assert_eq!(filter.warning.is_completed(), source.contains("int("), "{source}");
        }
    }

    #[test]
    fn values_become_labels() {
        for (source, expected) in [
            ("request.url_path.startsWith('/v1/') ? 'v1' : 'other'", Some("v1")),
            ("response.code", Some("503")),
            ("string(destination.port)", Some("4000")),
            ("request.headers", None),
            ("request.host", None),
        ] {
            assert_eq!(Expression::compile(source).expect(source).text(&record()).as_deref(), expected, "{source}");
        }
        assert!(Expression::compile("filter_state.x == 1").expect_err("rejected").to_string().contains("filter_state"));
        assert!(Expression::compile("request.").is_err());
    }

    #[test]
    fn no_expression_overflows_the_stack() {
        let shapes: [fn(usize) -> String; 6] = [
            |count| format!("1{} == 1", "+1".repeat(count)),
            |count| format!("request{}", ".a".repeat(count)),
            |count| format!("request{}", "[0]".repeat(count)),
            |count| format!("1{}", " in request".repeat(count)),
            |count| format!("{}true", "false ? true : ".repeat(count)),
            |count| format!("{}1{}", "int(".repeat(count), ")".repeat(count)),
        ];
        // The thread of a test has 2 MiB of stack, as a worker does.
        for shape in shapes {
            let _value = Expression::compile(&shape(29)).expect("within the limit").value(&record());
            for count in [40, 500, 2_040] {
                assert!(Expression::compile(&shape(count)).is_err(), "{count} times {}", shape(1));
            }
        }
        assert!(Expression::compile(&["response.code == 503"; 100].join(" || ")).expect("flat").matches(&record()));
    }

    #[test]
    fn a_pattern_is_a_small_literal() {
        for (pattern, is_accepted) in [("'^/v[0-9]+/'", true), ("request.host", false), ("'(a{300}){300}'", false)] {
            assert_eq!(check_syntax(&format!("!request.path.matches({pattern})")).is_ok(), is_accepted, "{pattern}");
        }
    }
}
