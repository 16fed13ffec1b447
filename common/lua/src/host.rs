//! What a program has to provide to run scripts. The proxy and `meshstore mesh try-script` are such programs.

use std::time::Duration;

use bytes::Bytes;
use http::HeaderName;
use message::{RequestHead, ResponseHead};

use crate::script::ScriptError;

/// What the scripts of one sandbox may use.
#[derive(Clone, Copy, Debug)]
pub struct Limits {
    /// The CPU time of one run, which begins anew with each chunk of `bodyChunks()`. Waiting does not count.
    pub cpu_time: Duration,
    /// The heap of one VM, with its globals and its garbage.
    pub memory_bytes: usize,
    /// A body that a script reads. The [`Host`] enforces this limit. A script may write twice as much.
    pub body_bytes: usize,
    /// The heaps of all VMs that are kept for later runs.
    pub idle_bytes: usize,
}

impl Default for Limits {
    fn default() -> Self {
        Self { cpu_time: Duration::from_millis(200), memory_bytes: 16 << 20, body_bytes: 1 << 20, idle_bytes: 8 << 20 }
    }
}

impl Limits {
    /// The limit of a body that a script writes, and of a request's metadata. It leaves room for a body in Base64.
    pub(crate) fn written_bytes(&self) -> usize {
        self.body_bytes.saturating_mul(2)
    }
}

/// Does the work for which a script has to wait.
pub trait Host: Send {
    /// Why a run fails.
    type Error: From<ScriptError>;

    /// Whether a body follows the head, so that `bodyChunks()` has to wait.
    fn has_body(&self) -> bool;

    /// Reads the whole body, at most once in a run. `None` if the message has no body.
    /// An error ends the run, and the script cannot catch it.
    fn read_body(&mut self) -> impl Future<Output = Result<Option<Bytes>, Self::Error>> + Send;

    /// Sends the request of `httpCall`. Returns `None` for an asynchronous call.
    ///
    /// An error means that the script may not call the cluster, and is raised in the script. As in Envoy, a failure of
    /// the network is a reply with status 503 or 504.
    fn call(&mut self, call: HttpCall) -> impl Future<Output = Result<Option<Reply>, String>> + Send;

    /// Lets the other tasks of the thread run, because the script has used up a time slice.
    fn pause(&mut self) -> impl Future<Output = ()> + Send;

    /// Precedes each wait, with the size of all that the run holds during that wait.
    fn reserve(&mut self, bytes: usize);
}

/// What a script can learn about its request and its connection without waiting, and where its log goes.
pub trait Stream: Send + Sync {
    /// The claims that an earlier filter has verified.
    fn claims(&self) -> Option<&serde_json::Value>;

    /// The result of one of Envoy's methods that read the connection, such as `tlsVersion`. For `ssl`, it is whether
    /// the connection has TLS.
    fn property(&self, method: &str) -> serde_json::Value;

    /// Whether a script may give this header a value. A call is sent without a header that it may not have. Anywhere
    /// else, such a header raises an error.
    fn may_set(&self, name: &HeaderName, target: Target) -> bool;

    /// Takes a log entry. The sandbox has bounded the number of entries, and made each a single line of bounded length.
    fn log(&self, level: LogLevel, message: &str);
}

/// The message in which a script sets a header.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Target {
    /// The client's request.
    Request,
    /// The response to the client, which may come from `respond`.
    Response,
    /// The request of `httpCall`.
    Call,
}

/// The severity of a log entry, by the function that the script has called.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum LogLevel {
    /// `logTrace`.
    Trace,
    /// `logDebug`.
    Debug,
    /// `logInfo` and `print`.
    Info,
    /// `logWarn`.
    Warn,
    /// `logErr` and `logCritical`.
    Error,
}

/// The arguments of `httpCall`.
#[derive(Debug)]
pub struct HttpCall {
    /// The name of an xDS cluster, as the script has written it.
    pub cluster: String,
    /// The request's head. It has a target in origin form and a `host` header, and no framing headers.
    pub head: RequestHead,
    /// The request's body, which may be empty.
    pub body: Bytes,
    /// The time for the whole response, at most 30 seconds.
    pub timeout: Duration,
    /// Whether the script continues without the response.
    pub is_asynchronous: bool,
}

/// A whole response: the result of `httpCall`, or the arguments of `respond`.
#[derive(Clone, Debug)]
pub struct Reply {
    /// The response's head. From `respond`, it has a status from 200 to 599 and no framing headers.
    pub head: ResponseHead,
    /// The response's body, which may be empty.
    pub body: Bytes,
}
