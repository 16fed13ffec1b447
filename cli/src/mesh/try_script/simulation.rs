//! Takes the proxy's part: passes one request and its response through the scripts, and records what they do.

use std::{future::ready, mem, net::Ipv4Addr, sync::Arc};

use bytes::Bytes;
use filters::{ConnectionInfo, Sanitizer, ScriptProperties};
use http::{HeaderName, StatusCode, Version, header};
use lua::{
    Head, Host, HttpCall, Limits, LogLevel, Metadata, Outcome, Reply, Sandbox, Script, ScriptError, Stream, Target,
};
use message::RequestHead;
use parking_lot::Mutex;
use serde_json::Value;

use super::report::{Action, Direction, Report, Run};

/// A script at its position in the filter chain.
pub(super) struct Filter {
    pub(super) script: Arc<Script>,
    /// Whether a request reaches it before JWT validation, and therefore without claims.
    pub(super) is_before_jwt: bool,
}

/// The messages and the connection that the scripts see.
pub(super) struct Simulation {
    pub(super) request: RequestHead,
    pub(super) request_body: Bytes,
    /// The upstream's response, until a script responds in its place.
    pub(super) response: Reply,
    /// The response to each `httpCall`.
    pub(super) call_reply: Reply,
    pub(super) claims: Option<Value>,
    pub(super) client: Client,
}

/// A client on the loopback interface. It uses TLS if it has any of these names.
#[derive(Clone)]
pub(super) struct Client {
    pub(super) server_name: Option<String>,
    pub(super) subject: Option<String>,
    pub(super) uri_san: Option<String>,
}

impl Simulation {
    /// Runs the filters on the request, and in reverse order on the response. Stops at the first error that is not
    /// skipped.
    pub(super) async fn run(mut self, filters: &[Filter]) -> Report {
        let sandbox = Sandbox::new(Limits::default());
        let metadata = Metadata::default();
        let mut report = Report { runs: Vec::new(), is_forwarded: true, status: 0 };
        let requests = filters.iter().map(|filter| (filter, Direction::Request));
        let responses = filters.iter().rev().map(|filter| (filter, Direction::Response));
        for (filter, on) in requests.chain(responses) {
            if on == Direction::Request && !report.is_forwarded {
                continue;
            }
            let recorder = Arc::new(self.recorder(filter, on));
            let mut result =
                sandbox.run(&filter.script, self.head(on), recorder.clone(), &metadata, &mut &*recorder).await;
            if let Ok(begun) = &mut result
                && let Some(run) = begun.suspended.take()
            {
                let edits = mem::take(&mut begun.edits);
                let ended = sandbox.resume(run, recorder.body.clone(), true, &mut &*recorder).await;
                result = ended.map(|ended| Outcome { edits, ..ended });
            }
            let mut actions = mem::take(&mut *recorder.actions.lock());
            actions.extend(Action::of_result(&result));
            let skipped = result.as_ref().ok().and_then(|outcome| outcome.skipped_error.clone());
            actions.extend(skipped.map(|ScriptError { line, message }| Action::Fail { line, message }));
            report.runs.push(Run { script: filter.script.name().to_owned(), on, actions });
            let Ok(outcome) = result else {
                report.is_forwarded &= on == Direction::Response;
                self.response.head.status = StatusCode::INTERNAL_SERVER_ERROR;
                break;
            };
            report.is_forwarded &= outcome.reply.is_none();
            self.apply(outcome, on);
        }
        Report { status: self.response.head.status.as_u16(), ..report }
    }

    fn head(&self, on: Direction) -> Head<'_> {
        let scheme = if self.client.server_name.is_none() { "http" } else { "https" };
        match on {
            Direction::Request => Head::Request { head: &self.request, scheme },
            Direction::Response => Head::Response(&self.response.head),
        }
    }

    fn recorder(&self, filter: &Filter, on: Direction) -> Recorder {
        let is_request = on == Direction::Request;
        Recorder {
            body: if is_request { self.request_body.clone() } else { self.response.body.clone() },
            call_reply: self.call_reply.clone(),
            claims: if is_request && filter.is_before_jwt { None } else { self.claims.clone() },
            client: self.client.clone(),
            actions: Mutex::default(),
        }
    }

    fn apply(&mut self, outcome: Outcome, on: Direction) {
        let (headers, body) = if on == Direction::Request {
            outcome.edits.apply_to_request(&mut self.request);
            (&mut self.request.headers, &mut self.request_body)
        } else {
            outcome.edits.apply_to_response(&mut self.response.head);
            (&mut self.response.head.headers, &mut self.response.body)
        };
        if let Some(written) = outcome.body {
            headers.insert_number(header::CONTENT_LENGTH, written.len());
            *body = written;
        }
        if let Some(reply) = outcome.reply {
            self.response = reply;
        }
    }
}

/// Serves one run of a script, and records its calls and log entries in their order.
struct Recorder {
    body: Bytes,
    call_reply: Reply,
    claims: Option<Value>,
    client: Client,
    actions: Mutex<Vec<Action>>,
}

impl Stream for Recorder {
    fn claims(&self) -> Option<&Value> {
        self.claims.as_ref()
    }

    fn property(&self, method: &str) -> Value {
        let Client { server_name, subject, uri_san } = &self.client;
        let has_certificate = subject.is_some() || uri_san.is_some();
        let connection = ConnectionInfo {
            tls: has_certificate || server_name.is_some(),
            server_name: server_name.as_deref().map(Into::into),
            ..ConnectionInfo::plaintext((Ipv4Addr::LOCALHOST, 50_000).into(), (Ipv4Addr::LOCALHOST, 80).into())
        };
        let properties =
            ScriptProperties { connection: &connection, session: None, version: Version::HTTP_11, client: None };
        match method {
            "peerCertificatePresented" | "peerCertificateValidated" => has_certificate.into(),
            "subjectPeerCertificate" => subject.as_deref().unwrap_or_default().into(),
            "uriSanPeerCertificate" => uri_san.as_slice().into(),
            _ => properties.get(method),
        }
    }

    fn may_set(&self, name: &HeaderName, target: Target) -> bool {
        Sanitizer::default().script_may_set(name, target)
    }

    fn log(&self, level: LogLevel, message: &str) {
        self.actions
            .lock()
            .push(Action::Log { level: format!("{level:?}").to_lowercase(), message: message.to_owned() });
    }
}

impl Host for &Recorder {
    type Error = ScriptError;

    fn has_body(&self) -> bool {
        !self.body.is_empty()
    }

    fn read_body(&mut self) -> impl Future<Output = Result<Option<Bytes>, ScriptError>> + Send {
        ready(Ok((!self.body.is_empty()).then(|| self.body.clone())))
    }

    fn call(&mut self, call: HttpCall) -> impl Future<Output = Result<Option<Reply>, String>> + Send {
        let reply = (!call.is_asynchronous).then(|| self.call_reply.clone());
        self.actions.lock().push(Action::of_call(call));
        ready(Ok(reply))
    }

    fn pause(&mut self) -> impl Future<Output = ()> + Send {
        ready(())
    }

    fn reserve(&mut self, _bytes: usize) {}
}
