//! File access logs. Each has a dedicated writer thread.

use std::{
    collections::HashMap,
    fs::OpenOptions,
    io::{self, BufWriter, Write},
    path::Path,
    sync::{
        Arc,
        mpsc::{Receiver, SyncSender, sync_channel},
    },
    thread,
    time::SystemTime,
};

use agent::{AccessLogTarget, Config};
use filters::{HttpInfo, StreamInfo};
use parking_lot::Mutex;
use serde::Serialize;
use tasks::Supervisor;
use tokio_util::sync::{CancellationToken, DropGuard};

use super::Counter;

/// An access log entry, with the field names of Istio's JSON access log.
#[derive(Debug, Serialize)]
struct AccessLine<'a> {
    /// Unix time, milliseconds.
    start_time: u128,
    method: &'a str,
    path: &'a str,
    protocol: String,
    authority: &'a str,
    response_code: u16,
    #[serde(skip_serializing_if = "Option::is_none")]
    grpc_status: Option<u32>,
    response_flags: String,
    outcome: String,
    /// The policy that denied the request.
    #[serde(skip_serializing_if = "Option::is_none")]
    response_code_details: Option<&'a str>,
    #[serde(skip_serializing_if = "Option::is_none")]
    denial_reason: Option<String>,
    /// The resource that caused the proxy's own reply.
    #[serde(skip_serializing_if = "Option::is_none")]
    denial_source: Option<&'a str>,
    /// The dry-run policy that would have denied the request.
    #[serde(skip_serializing_if = "Option::is_none")]
    authorization_dry_run: Option<&'a str>,
    /// The matching rules of `AUDIT` policies.
    #[serde(skip_serializing_if = "Option::is_none")]
    authorization_audit: Option<&'a str>,
    bytes_received: u64,
    bytes_sent: u64,
    /// The duration of the request or connection, in milliseconds.
    duration: u128,
    /// The time until the endpoint has responded, in milliseconds.
    upstream_service_time: Option<u128>,
    x_forwarded_for: String,
    user_agent: &'a str,
    request_id: &'a str,
    #[serde(skip_serializing_if = "str::is_empty")]
    trace_id: &'a str,
    route_name: &'a str,
    upstream_cluster: &'a str,
    upstream_host: Option<String>,
    attempts: u32,
    downstream_remote_address: String,
    downstream_peer_id: Option<&'a str>,
}

impl<'a> AccessLine<'a> {
    fn new(stream_info: &'a StreamInfo, http: &'a HttpInfo) -> Self {
        let forwarded = http.headers.get_str("x-forwarded-for");
        let peer = stream_info.connection.peer_address;
        Self {
            start_time: stream_info.started.duration_since(SystemTime::UNIX_EPOCH).unwrap_or_default().as_millis(),
            method: &http.method,
            path: &http.path,
            protocol: format!("{:?}", http.version),
            authority: &http.authority,
            response_code: http.status,
            grpc_status: http.grpc_status,
            response_flags: stream_info.flags.text(),
            outcome: stream_info.outcome.name(),
            response_code_details: http.details.as_deref(),
            denial_reason: http.denial.as_ref().map(|denial| denial.reason.to_string()),
            denial_source: stream_info.reply_source.as_deref(),
            authorization_dry_run: http.dry_run.as_deref(),
            authorization_audit: http.audit.as_deref(),
            bytes_received: stream_info.bytes_received,
            bytes_sent: stream_info.bytes_sent,
            duration: stream_info.duration.as_millis(),
            upstream_service_time: http.upstream_time.map(|time| time.as_millis()),
            x_forwarded_for: forwarded.map_or_else(|| peer.ip().to_string(), str::to_owned),
            user_agent: &http.user_agent,
            request_id: &http.request_id,
            trace_id: &http.trace_id,
            route_name: &http.route,
            upstream_cluster: &stream_info.cluster,
            upstream_host: stream_info.upstream.map(|address| address.to_string()),
            attempts: stream_info.attempts,
            downstream_remote_address: peer.to_string(),
            downstream_peer_id: stream_info.connection.peer_identity.as_deref(),
        }
    }
}

/// The files to which logs go.
pub(crate) struct LogFiles {
    /// The default log, from the command line.
    default_log: Option<Writer>,
    /// The log files that the configuration names. `None`: the thread cannot be started.
    named: Mutex<HashMap<Arc<str>, Option<Writer>>>,
    files_max: usize,
    queue: usize,
    dropped: Arc<Counter>,
    supervisor: Supervisor,
}

impl LogFiles {
    /// Opens the default log.
    pub(crate) fn open(config: &Config) -> io::Result<Self> {
        let mut files = Self {
            default_log: None,
            named: Mutex::default(),
            files_max: config.limits.access_log_files_max,
            queue: config.limits.access_log_queue,
            dropped: Arc::default(),
            supervisor: config.supervisor.clone(),
        };
        files.default_log = match &config.access_log {
            None => None,
            Some(AccessLogTarget::Stdout) => Some(files.start(|| Some(Box::new(io::stdout())))?),
            Some(AccessLogTarget::File(path)) => {
                let file = append_to(path)?;
                Some(files.start(|| Some(Box::new(file)))?)
            }
        };
        Ok(files)
    }

    /// Starts a writer, whose thread calls `open`. Without an output, its lines count as dropped.
    fn start(&self, open: impl FnOnce() -> Option<Box<dyn Write>> + Send + 'static) -> io::Result<Writer> {
        let (lines, received) = sync_channel(self.queue);
        let stop = CancellationToken::new();
        let thread = thread::Builder::new().name("access-log".to_owned());
        let dropped = self.dropped.clone();
        self.supervisor.group(stop.clone()).spawn_thread("access-log", thread, move || match open() {
            Some(output) => write_lines(&received, output),
            None => received.iter().for_each(|_| dropped.add()),
        })?;
        Ok(Writer { _stop: stop.drop_guard(), lines, dropped: self.dropped.clone() })
    }

    pub(crate) fn has_default_log(&self) -> bool {
        self.default_log.is_some()
    }

    /// Writes an entry to the default log.
    pub(crate) fn write_default_log(&self, stream_info: &StreamInfo) {
        let (Some(writer), Some(http)) = (&self.default_log, &stream_info.http) else { return };
        if let Ok(mut line) = serde_json::to_vec(&AccessLine::new(stream_info, http)) {
            line.push(b'\n');
            writer.write(line);
        }
    }

    /// Writes a line to a file that the configuration names. The first line opens it.
    pub(crate) fn write(&self, path: &Arc<str>, line: Vec<u8>) {
        let mut named = self.named.lock();
        if !named.contains_key(path) {
            if named.len() >= self.files_max {
                return self.dropped.add();
            }
            named.insert(path.clone(), self.open_named(path));
        }
        match named.get(path) {
            Some(Some(writer)) => writer.write(line),
            _ => self.dropped.add(),
        }
    }

    /// The file is opened on the writer's thread, because that can block forever, as with a FIFO without a reader.
    fn open_named(&self, path: &Arc<str>) -> Option<Writer> {
        let warn = |path: &str, error: &io::Error| {
            tracing::warn!(path, %error, "cannot open an access log: its lines are lost");
        };
        let owned = path.clone();
        let writer = self.start(move || match &*owned {
            "/dev/stdout" => Some(Box::new(io::stdout())),
            "/dev/stderr" => Some(Box::new(io::stderr())),
            path => Some(Box::new(append_to(Path::new(path)).inspect_err(|error| warn(path, error)).ok()?)),
        });
        writer.inspect_err(|error| warn(path, error)).ok()
    }

    pub(crate) fn dropped(&self) -> u64 {
        self.dropped.get()
    }
}

fn append_to(path: &Path) -> io::Result<std::fs::File> {
    OpenOptions::new().create(true).append(true).open(path)
}

/// The queue to the thread that writes a file. Dropping it stops the thread after the last line.
struct Writer {
    /// Dropped before the queue, so that the thread's exit is not a failure.
    _stop: DropGuard,
    lines: SyncSender<Vec<u8>>,
    dropped: Arc<Counter>,
}

impl Writer {
    fn write(&self, line: Vec<u8>) {
        if self.lines.try_send(line).is_err() {
            self.dropped.add();
        }
    }
}

/// Writes lines as they arrive, and flushes whenever the queue is empty.
fn write_lines(lines: &Receiver<Vec<u8>>, output: Box<dyn Write>) {
    let mut output = BufWriter::new(output);
    while let Ok(line) = lines.recv() {
        let mut result = output.write_all(&line);
        while let (Ok(()), Ok(line)) = (&result, lines.try_recv()) {
            result = output.write_all(&line);
        }
        if let Err(error) = result.and_then(|()| output.flush()) {
            tracing::warn!(%error, "cannot write to the access log");
        }
    }
}

#[cfg(test)]
mod tests {
    use std::{fs::File, io::Read, process::Command};

    use super::*;

    #[test]
    fn a_fifo_without_a_reader_does_not_block_a_request() {
        let directory = tempfile::tempdir().unwrap();
        let fifo = directory.path().join("log");
        assert!(Command::new("mkfifo").arg(&fifo).status().unwrap().success());
        let files = LogFiles::open(&Config::default()).unwrap();
        files.write(&fifo.to_str().unwrap().into(), b"line".into());
        let mut line = [0; 4];
        File::open(&fifo).unwrap().read_exact(&mut line).unwrap();
        assert_eq!(&line, b"line");
    }
}
