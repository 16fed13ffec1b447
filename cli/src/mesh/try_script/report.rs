//! What the scripts have done, as a document and as text.

use std::{
    fmt,
    io::{self, Write},
};

use lua::{HttpCall, Outcome, ScriptError};
use message::Headers;
use serde::Serialize;
use types::printable;

/// The result of `mesh try-script`.
#[derive(Debug, Serialize)]
pub(super) struct Report {
    pub(super) runs: Vec<Run>,
    /// Whether the request has passed all scripts.
    #[serde(rename = "forwarded")]
    pub(super) is_forwarded: bool,
    /// The status that the client gets.
    pub(super) status: u16,
}

/// One call of a script's entry point.
#[derive(Debug, Serialize)]
pub(super) struct Run {
    /// The script's resource, as `NAMESPACE/NAME`.
    pub(super) script: String,
    pub(super) on: Direction,
    /// Calls and log entries in their order, and then the changes or the error.
    pub(super) actions: Vec<Action>,
}

/// The message that a script runs on.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize)]
#[serde(rename_all = "lowercase")]
pub(super) enum Direction {
    Request,
    Response,
}

/// One effect of a run. Bytes that are not UTF-8 are replaced, and `headers` has `NAME: VALUE` for each header line.
#[derive(Debug, Serialize)]
#[serde(tag = "action", rename_all = "camelCase")]
pub(super) enum Action {
    Log { level: String, message: String },
    Call { cluster: String, request: String, headers: Vec<String>, body: String, asynchronous: bool },
    SetHeader { name: String, values: Vec<String> },
    RemoveHeader { name: String },
    SetBody { body: String },
    Respond { status: u16, headers: Vec<String>, body: String },
    Fail { line: Option<usize>, message: String },
}

impl Report {
    /// Names the last script that has failed, with its line and its error.
    pub(super) fn failure(&self) -> Option<String> {
        self.runs.iter().rev().find_map(|run| {
            let error = run.actions.last().filter(|action| matches!(action, Action::Fail { .. }))?;
            Some(printable(&format!("{} {error}", run.script)).into_owned())
        })
    }

    /// Prints the runs that had an effect, and the result.
    pub(super) fn print(&self, out: &mut dyn Write) -> io::Result<()> {
        for run in self.runs.iter().filter(|run| !run.actions.is_empty()) {
            let on = if run.on == Direction::Request { "request" } else { "response" };
            writeln!(out, "{}, on the {on}:", printable(&run.script))?;
            for action in &run.actions {
                writeln!(out, "  {}", printable(&action.to_string()))?;
            }
        }
        if self.runs.iter().all(|run| run.actions.is_empty()) {
            writeln!(out, "No script changes, calls or logs anything.")?;
        }
        let result = if self.is_forwarded { "forwarded" } else { "not forwarded" };
        writeln!(out, "The request is {result}, and the client gets status {}.", self.status)
    }
}

impl Action {
    pub(super) fn of_call(call: HttpCall) -> Self {
        Self::Call {
            cluster: call.cluster,
            request: format!("{} {}", call.head.method, call.head.uri),
            headers: lines(&call.head.headers),
            body: text(&call.body),
            asynchronous: call.is_asynchronous,
        }
    }

    /// The changes of a run, or its error.
    pub(super) fn of_result(result: &Result<Outcome, ScriptError>) -> Vec<Self> {
        let Outcome { edits, body, reply, .. } = match result {
            Ok(outcome) => outcome,
            Err(error) => return vec![Self::Fail { line: error.line, message: error.message.clone() }],
        };
        let pseudo_headers = [
            (":method", edits.method.as_ref().map(ToString::to_string)),
            (":path", edits.path.as_ref().map(ToString::to_string)),
            (":authority", edits.authority.clone()),
            (":status", edits.status.map(|status| status.as_str().to_owned())),
        ];
        let mut actions = Vec::new();
        for (name, value) in pseudo_headers {
            actions.extend(value.map(|value| Self::SetHeader { name: name.to_owned(), values: vec![value] }));
        }
        for (name, values) in &edits.headers {
            let name = name.to_string();
            let values: Vec<_> = values.iter().map(|value| text(value)).collect();
            actions.push(if values.is_empty() {
                Self::RemoveHeader { name }
            } else {
                Self::SetHeader { name, values }
            });
        }
        actions.extend(body.as_ref().map(|body| Self::SetBody { body: text(body) }));
        actions.extend(reply.as_ref().map(|reply| Self::Respond {
            status: reply.head.status.as_u16(),
            headers: lines(&reply.head.headers),
            body: text(&reply.body),
        }));
        actions
    }
}

impl fmt::Display for Action {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Log { level, message } => write!(f, "logs {level}: {message}"),
            Self::Call { cluster, request, headers, body, asynchronous } => {
                let manner = if *asynchronous { " asynchronously" } else { "" };
                write!(f, "calls {cluster}{manner}: {request}")?;
                write_content(f, headers, body)
            }
            Self::SetHeader { name, values } => write!(f, "sets {name}: {}", values.join(", ")),
            Self::RemoveHeader { name } => write!(f, "removes {name}"),
            Self::SetBody { body } => write!(f, "sets the body: {body}"),
            Self::Respond { status, headers, body } => {
                write!(f, "responds: {status}")?;
                write_content(f, headers, body)
            }
            Self::Fail { line: Some(line), message } => write!(f, "fails: line {line}: {message}"),
            Self::Fail { line: None, message } => write!(f, "fails: {message}"),
        }
    }
}

fn write_content(f: &mut fmt::Formatter<'_>, headers: &[String], body: &str) -> fmt::Result {
    headers.iter().try_for_each(|line| write!(f, " [{line}]"))?;
    if body.is_empty() { Ok(()) } else { write!(f, " {body}") }
}

fn text(bytes: &[u8]) -> String {
    String::from_utf8_lossy(bytes).into_owned()
}

fn lines(headers: &Headers) -> Vec<String> {
    headers.iter().map(|header| format!("{}: {}", header.lowercase_name(), text(header.value))).collect()
}
