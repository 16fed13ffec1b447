//! Calls the API with arbitrary arguments, for the fuzz target `lua_api`. The crate's tests use the same host.

use std::{
    fmt::Write,
    future::ready,
    pin::pin,
    sync::Arc,
    task::{Context, Poll, Waker},
    time::Duration,
};

use bytes::Bytes;
use http::{HeaderName, Method, StatusCode};
use message::{Headers, RequestHead, ResponseHead};
use parking_lot::Mutex;

use crate::{
    head::Head,
    host::{Host, HttpCall, Limits, LogLevel, Reply, Stream, Target},
    metadata::Metadata,
    sandbox::{Outcome, Sandbox, SuspendedRun},
    script::{Script, ScriptError, check_syntax},
};

const BODY: &[u8] = b"hello\xff";

/// Each `?` becomes an expression, and each `$` a string of arbitrary bytes.
const EXPRESSIONS: &[&str] = &[
    "nil",
    "true",
    "0",
    "-1",
    "204",
    "2^53",
    "0/0",
    "$",
    "h",
    "kept",
    "':path'",
    "':method'",
    "':status'",
    "'Host'",
    "'content-length'",
    "'x-reserved'",
    "'x-list'",
    "'/a'",
    "'HEAD'",
    "'envoy.filters.http.jwt_authn'",
    "_G",
    "{?, ?}",
    "{[?] = ?}",
    "string.rep(?, 70000)",
    "error(?)",
    "print(?, ?)",
    "pcall(function() return ? end)",
    "setmetatable({}, {__tostring = function() return ? end, __index = function() return ? end})",
    "string.gsub(?, ?, function() return ? end)",
    "(function() for name, value in pairs(?) do kept = ? end end)()",
    "h:headers()",
    "h:headers():get(?)",
    "h:headers():getAtIndex(?, ?)",
    "h:headers():getNumValues(?)",
    "h:headers():add(?, ?)",
    "h:headers():replace(?, ?)",
    "h:headers():remove(?)",
    "h:respond(?, ?)",
    "h:respond({[':status'] = ?, [?] = ?}, ?)",
    "h:body(?):length()",
    "h:body():getBytes(?, ?)",
    "h:body():setBytes(?)",
    "h:bodyChunks()()",
    "h:httpCall(?, ?, ?, ?, ?)",
    "h:httpCall('known', {[':method'] = 'GET', [':path'] = '/', host = 'a', [?] = ?}, ?, {timeout_ms = ?, return_duplicate_headers = ?})",
    "h:streamInfo():dynamicMetadata()",
    "h:streamInfo():dynamicMetadata():get(?)",
    "h:streamInfo():dynamicMetadata():set(?, ?, ?)",
    "h:streamInfo():requestedServerName()",
    "h:streamInfo():downstreamSslConnection():subjectPeerCertificate()",
    "h:streamInfo():downstreamSslConnection():uriSanPeerCertificate()",
    "h:connection():ssl():parsedSubjectPeerCertificate():commonName()",
    "h:timestamp(?)",
    "h:timestampString(?)",
    "h:base64Escape(?)",
    "h:logErr(?)",
    "kept:get(?)",
    "h[?](?, ?)",
];

/// Builds a script from the bytes, and runs it on a request and a response. Also compiles the bytes as they are.
///
/// # Panics
/// The script has written a header that it must not write, or an error or a log entry is not a single line.
pub fn run(data: &[u8]) {
    let _any_result = check_syntax(&String::from_utf8_lossy(data));
    let mut choices = data.iter().copied().take(400);
    // Some limits are barely enough for the VM itself, so that allocations fail in all places.
    let memory_bytes = (384 << 10) + (usize::from(choices.next().unwrap_or_default()) << 14);
    let mut code = "function envoy_on_request(h)\n".to_owned();
    while choices.len() > 0 {
        expand("kept = ?;\n", &mut choices, &mut code);
    }
    code.push_str("end envoy_on_response = envoy_on_request");
    let script = Arc::new(Script::new("shop/fuzz".to_owned(), code));
    let mut fixture = Fixture::new(Limits { cpu_time: Duration::from_millis(20), memory_bytes, ..Limits::default() });
    let mut request = request();
    let mut response = ResponseHead::default();
    let outcomes = [Head::Request { head: &request, scheme: "http" }, Head::Response(&response)]
        .map(|head| fixture.run(&script, head));
    for outcome in outcomes {
        match outcome {
            Ok(outcome) => {
                outcome.edits.apply_to_request(&mut request);
                outcome.edits.apply_to_response(&mut response);
                outcome.reply.iter().for_each(|reply| check_headers(&reply.head.headers));
            }
            Err(error) => assert!(!error.message.contains(char::is_control)),
        }
    }
    assert!(![Method::HEAD, Method::CONNECT].contains(&request.method) && request.uri.path().starts_with('/'));
    assert!(!response.status.is_informational());
    check_headers(&request.headers);
    fixture.host.calls.iter().for_each(|call| check_headers(&call.head.headers));
    assert!(!fixture.stream.log.lock().concat().contains(char::is_control));
}

fn check_headers(headers: &Headers) {
    assert!(!["content-length", "transfer-encoding", "x-reserved"].into_iter().any(|name| headers.contains(name)));
}

fn expand(template: &str, choices: &mut dyn Iterator<Item = u8>, code: &mut String) {
    for char in template.chars() {
        match char {
            '?' => {
                let choice = usize::from(choices.next().unwrap_or_default());
                expand(EXPRESSIONS[choice % EXPRESSIONS.len()], choices, code);
            }
            '$' => {
                let length = choices.next().unwrap_or_default() % 32;
                code.push('"');
                choices.take(length.into()).for_each(|byte| _ = write!(code, "\\{byte:03}"));
                code.push('"');
            }
            char => code.push(char),
        }
    }
}

pub(crate) fn request() -> RequestHead {
    let headers = [("host", "shop"), ("x-list", "a"), ("x-list", "b")].into_iter().collect();
    RequestHead { headers, ..RequestHead::default() }
}

/// A sandbox with a host that never waits.
pub(crate) struct Fixture {
    pub(crate) sandbox: Sandbox,
    pub(crate) stream: Arc<RecordingStream>,
    pub(crate) host: RecordingHost,
    metadata: Metadata,
}

impl Fixture {
    pub(crate) fn new(limits: Limits) -> Self {
        let claims = serde_json::json!({"sub": "ada", "groups": ["a", "b"], "exp": 1_900_000_000});
        let stream = Arc::new(RecordingStream { claims, log: Mutex::default() });
        Self { sandbox: Sandbox::new(limits), stream, host: RecordingHost::default(), metadata: Metadata::default() }
    }

    /// Runs a script to its end. The body is one chunk.
    pub(crate) fn run(&mut self, script: &Arc<Script>, head: Head<'_>) -> Result<Outcome, ScriptError> {
        let mut begun = self.begin(script, head)?;
        let Some(run) = begun.suspended.take() else { return Ok(begun) };
        Ok(Outcome { edits: begun.edits, ..self.resume(run, BODY, true)? })
    }

    pub(crate) fn begin(&mut self, script: &Arc<Script>, head: Head<'_>) -> Result<Outcome, ScriptError> {
        without_waiting(self.sandbox.run(script, head, self.stream.clone(), &self.metadata, &mut self.host))
    }

    pub(crate) fn resume(
        &mut self,
        run: Box<SuspendedRun>,
        chunk: &[u8],
        is_last: bool,
    ) -> Result<Outcome, ScriptError> {
        without_waiting(self.sandbox.resume(run, Bytes::copy_from_slice(chunk), is_last, &mut self.host))
    }
}

fn without_waiting<T>(run: impl Future<Output = T>) -> T {
    let Poll::Ready(result) = pin!(run).poll(&mut Context::from_waker(Waker::noop())) else {
        unreachable!("the host never waits")
    };
    result
}

pub(crate) struct RecordingStream {
    claims: serde_json::Value,
    pub(crate) log: Mutex<Vec<String>>,
}

impl Stream for RecordingStream {
    fn claims(&self) -> Option<&serde_json::Value> {
        Some(&self.claims)
    }

    fn property(&self, method: &str) -> serde_json::Value {
        method.into()
    }

    fn may_set(&self, name: &HeaderName, _target: Target) -> bool {
        name != "x-reserved"
    }

    fn log(&self, _level: LogLevel, message: &str) {
        self.log.lock().push(message.to_owned());
    }
}

#[derive(Default)]
pub(crate) struct RecordingHost {
    pub(crate) calls: Vec<HttpCall>,
    pub(crate) pauses: usize,
    pub(crate) reserved_bytes: usize,
}

impl Host for RecordingHost {
    type Error = ScriptError;

    fn has_body(&self) -> bool {
        true
    }

    fn read_body(&mut self) -> impl Future<Output = Result<Option<Bytes>, ScriptError>> + Send {
        ready(Ok(Some(Bytes::from_static(BODY))))
    }

    fn call(&mut self, call: HttpCall) -> impl Future<Output = Result<Option<Reply>, String>> + Send {
        if call.cluster != "known" {
            return ready(Err(format!("no cluster {}", call.cluster)));
        }
        let head = ResponseHead { headers: request().headers, ..StatusCode::CREATED.into() };
        let reply = (!call.is_asynchronous).then(|| Reply { head, body: call.body.clone() });
        self.calls.push(call);
        ready(Ok(reply))
    }

    fn pause(&mut self) -> impl Future<Output = ()> + Send {
        self.pauses += 1;
        ready(())
    }

    fn reserve(&mut self, bytes: usize) {
        self.reserved_bytes = bytes;
    }
}
