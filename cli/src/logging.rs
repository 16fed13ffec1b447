//! Logging of the long-running commands.
//!
//! - Values may come from clients. They are escaped, so that no client can forge a line or control a terminal.
//! - Clients decide how often some lines are written, and how long these are. So each call site has a rate limit in
//!   bytes.

use super::failure::Failure;
use std::{
    convert::Infallible,
    fmt::Debug,
    fs::OpenOptions,
    io::{self, IsTerminal, Write},
    os::unix::fs::OpenOptionsExt,
    path::PathBuf,
    str::FromStr,
    sync::Mutex,
    time::{Duration, Instant},
};
use tracing::{Level, Metadata, callsite::Identifier, field::Field};
use tracing_subscriber::{
    EnvFilter,
    field::MakeExt,
    fmt::{
        self, FormatFields, MakeWriter,
        format::{Writer, debug_fn},
        writer::{BoxMakeWriter, MakeWriterExt},
    },
    layer::SubscriberExt,
    util::SubscriberInitExt,
};
use types::RateLimiter;

/// Filters noisy messages of libraries. `--log-level` overrides it.
const LIBRARIES: &str = "openraft=warn,openraft::core::heartbeat=error,rustls=error";
/// The accepted log levels. A release build accepts `trace`, and logs the same as at `debug`.
const LEVELS: [&str; 6] = ["off", "error", "warn", "info", "debug", "trace"];
/// Bytes that one call site may log in an hour, at the levels up to `info`.
const CALLSITE_BYTES_MAX: u64 = 8 << 20;
/// The maximum number of call sites that the rate limit tracks. It is more than the binary has.
const CALLSITES_MAX: usize = 10_000;

/// The flags of logging.
#[derive(Clone, Debug, clap::Args)]
#[command(next_help_heading = "Logging")]
pub(crate) struct Logging {
    /// Lowest level to log: error, warn, info or debug; or a filter such as info,raft=debug [env:
    /// `MESHSTORE_LOG_LEVEL`]
    #[arg(long = "log-level", id = "log_level", value_name = "LEVEL", env = level_variable(), default_value = "info")]
    level: String,
    /// Format of log lines
    #[arg(long = "log-format", value_enum, env = "ETCD_LOG_FORMAT", default_value_t = LogFormat::Text)]
    format: LogFormat,
    /// Where to log: stderr, stdout, or files to append to
    #[arg(
        long = "log-outputs",
        value_name = "OUTPUT,…",
        env = "ETCD_LOG_OUTPUTS",
        value_delimiter = ',',
        default_value = "stderr",
        value_parser = LogOutput::from_str
    )]
    outputs: Vec<LogOutput>,
}

/// The variable for `--log-level`: ours if it is set, else etcd's.
fn level_variable() -> &'static str {
    const VARIABLE: &str = "MESHSTORE_LOG_LEVEL";
    if std::env::var_os(VARIABLE).is_some_and(|level| !level.is_empty()) { VARIABLE } else { "ETCD_LOG_LEVEL" }
}

/// A destination of the log.
#[derive(Clone, Debug, PartialEq, Eq)]
enum LogOutput {
    /// Standard error. `systemd/journal` means this too, because systemd forwards standard error to the journal.
    Stderr,
    Stdout,
    File(PathBuf),
}

impl FromStr for LogOutput {
    type Err = Infallible;

    fn from_str(text: &str) -> Result<Self, Infallible> {
        Ok(match text {
            "" | "default" | "stderr" | "systemd/journal" => Self::Stderr,
            "stdout" => Self::Stdout,
            path => Self::File(path.into()),
        })
    }
}

impl LogOutput {
    fn is_terminal(&self) -> bool {
        match self {
            Self::Stderr => io::stderr().is_terminal(),
            Self::Stdout => io::stdout().is_terminal(),
            Self::File(_) => false,
        }
    }

    fn open(&self) -> Result<BoxMakeWriter, Failure> {
        Ok(match self {
            Self::Stderr => BoxMakeWriter::new(io::stderr),
            Self::Stdout => BoxMakeWriter::new(io::stdout),
            Self::File(path) => {
                let file = OpenOptions::new().create(true).append(true).mode(0o600).open(path);
                let failed = |error| {
                    let failure = Failure::bad_args(format!("--log-outputs: cannot write {}: {error}", path.display()));
                    failure.hint("give a file in an existing directory, or stderr or stdout")
                };
                BoxMakeWriter::new(Mutex::new(file.map_err(failed)?))
            }
        })
    }
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, clap::ValueEnum)]
enum LogFormat {
    /// Plain text
    #[value(alias = "console")]
    Text,
    /// One JSON object per line
    Json,
}

impl Logging {
    /// Starts logging for the whole process.
    pub(crate) fn start(&self) -> Result<(), Failure> {
        let filter = self.filter()?;
        let registry = tracing_subscriber::registry().with(filter);
        let outputs = RateLimitedLog::new(self.open()?, CALLSITE_BYTES_MAX);
        let lines = fmt::layer().fmt_fields(fields()).with_writer(outputs).with_ansi(self.wants_colour());
        let started = match self.format {
            LogFormat::Text => registry.with(lines).try_init(),
            LogFormat::Json => registry.with(lines.json().flatten_event(true)).try_init(),
        };
        started.map_err(|error| Failure::bad_args(format!("logging: {error}")))
    }

    /// Opens all outputs, without duplicates.
    fn open(&self) -> Result<BoxMakeWriter, Failure> {
        let outputs = self.outputs.iter().enumerate();
        let mut each = outputs.filter(|(at, output)| !self.outputs[..*at].contains(output)).map(|(_, one)| one);
        let first = each.next().map_or_else(|| LogOutput::Stderr.open(), LogOutput::open)?;
        each.try_fold(first, |all, output| Ok(BoxMakeWriter::new(all.and(output.open()?))))
    }

    fn wants_colour(&self) -> bool {
        let allowed = std::env::var_os("NO_COLOR").is_none_or(|value| value.is_empty());
        allowed && self.outputs.iter().all(LogOutput::is_terminal)
    }

    #[cfg(test)]
    pub(super) fn level(&self) -> &str {
        &self.level
    }

    fn filter(&self) -> Result<EnvFilter, Failure> {
        // etcd has levels above errors.
        let level = match self.level.as_str() {
            "dpanic" | "panic" | "fatal" => "error",
            level => level,
        };
        // An unknown level would count as the name of a module, and disable all others.
        if let Some(word) = level.split(',').find(|word| !word.contains(['=', '[']) && !LEVELS.contains(word)) {
            let failure = Failure::bad_args(format!("--log-level: unknown level {word:?}"));
            return Err(failure.hint(format!("use {}, or a filter such as info,raft=debug", LEVELS.join(", "))));
        }
        EnvFilter::try_new(format!("{LIBRARIES},{level}"))
            .map_err(|error| Failure::bad_args(format!("--log-level {:?}: {error}", self.level)))
    }
}

/// Drops the lines of a call site that exceeds its rate limit, and logs that once a minute.
struct RateLimitedLog {
    outputs: BoxMakeWriter,
    bytes: parking_lot::Mutex<RateLimiter<Identifier>>,
    notices: parking_lot::Mutex<RateLimiter<Identifier>>,
}

impl RateLimitedLog {
    fn new(outputs: BoxMakeWriter, bytes_max: u64) -> Self {
        let bytes = RateLimiter::new(bytes_max, Duration::from_hours(1), CALLSITES_MAX).into();
        Self { outputs, bytes, notices: RateLimiter::new(1, Duration::from_mins(1), CALLSITES_MAX).into() }
    }
}

impl<'a> MakeWriter<'a> for RateLimitedLog {
    type Writer = LogLine<'a>;

    fn make_writer(&'a self) -> LogLine<'a> {
        LogLine { log: self, callsite: None }
    }

    fn make_writer_for(&'a self, metadata: &Metadata<'_>) -> LogLine<'a> {
        let is_limited = *metadata.level() <= Level::INFO;
        LogLine { log: self, callsite: is_limited.then(|| (metadata.callsite(), metadata.name())) }
    }
}

/// The writer of one log line, which arrives whole in one write.
struct LogLine<'a> {
    log: &'a RateLimitedLog,
    /// The call site, with its file and line. `None` if it has no limit.
    callsite: Option<(Identifier, &'static str)>,
}

impl Write for LogLine<'_> {
    fn write(&mut self, line: &[u8]) -> io::Result<usize> {
        let now = Instant::now();
        let is_over = |callsite: &Identifier| self.log.bytes.lock().take(callsite, line.len() as u64, now).is_err();
        match self.callsite.as_ref().filter(|(callsite, _)| is_over(callsite)) {
            None => self.log.outputs.make_writer().write_all(line)?,
            Some((callsite, source)) => {
                let is_due = self.log.notices.lock().take(callsite, 1, now).is_ok();
                if is_due {
                    tracing::warn!(
                        source,
                        "one kind of log line is too frequent or too long, suppressing most of them"
                    );
                }
            }
        }
        Ok(line.len())
    }

    fn flush(&mut self) -> io::Result<()> {
        Ok(())
    }
}

/// Formats the message and the fields of a line.
fn fields() -> impl for<'a> FormatFields<'a> + 'static {
    debug_fn(write_field).delimited(" ")
}

fn write_field(writer: &mut Writer<'_>, field: &Field, value: &dyn Debug) -> std::fmt::Result {
    let value = format!("{value:?}");
    match field.name() {
        "message" => write!(writer, "{}", types::printable(&value)),
        name => write!(writer, "{name}={}", types::printable(&value)),
    }
}

#[cfg(test)]
mod tests {
    use std::{fs, os::unix::fs::PermissionsExt, path::Path};

    use super::*;

    fn logging(level: &str, outputs: &str) -> Logging {
        let outputs = outputs.split(',').map(|output| output.parse().unwrap()).collect();
        Logging { level: level.into(), format: LogFormat::Text, outputs }
    }

    #[test]
    fn a_line_is_appended_once_to_each_output() {
        let dir = tempfile::tempdir().unwrap();
        let paths = ["a", "b"].map(|name| dir.path().join(name));
        let [a, b] = paths.each_ref().map(|path| path.to_str().unwrap());
        fs::write(a, "before\n").unwrap();
        let both = logging("info", &format!("{a},{b},{a}"));
        both.open().unwrap().make_writer().write_all(b"a line\n").unwrap();
        assert_eq!(paths.each_ref().map(|path| fs::read_to_string(path).unwrap()), ["before\na line\n", "a line\n"]);
        assert_eq!(fs::metadata(b).unwrap().permissions().mode() & 0o777, 0o600);
        assert!(!both.wants_colour());
    }

    #[test]
    fn text_from_clients_cannot_forge_a_line() {
        let dir = tempfile::tempdir().unwrap();
        let path = dir.path().join("log");
        let writer = logging("info", path.to_str().unwrap()).open().unwrap();
        let lines = fmt::layer().fmt_fields(fields()).with_writer(writer).with_ansi(false).without_time();
        tracing::subscriber::with_default(tracing_subscriber::registry().with(lines), || {
            let node = "a\nERROR forged\u{1b}[2J";
            tracing::info!(%node, count = 2, "proxy {node} connected");
        });
        let expected = r" INFO meshstore_cli::logging::tests: proxy a\nERROR forged\u{1b}[2J connected node=a\nERROR forged\u{1b}[2J count=2";
        assert_eq!(fs::read_to_string(path).unwrap(), format!("{expected}\n"));
    }

    #[test]
    fn one_kind_of_line_neither_fills_the_log_nor_suppresses_others() {
        let dir = tempfile::tempdir().unwrap();
        let path = dir.path().join("log");
        let writer = RateLimitedLog::new(logging("info", path.to_str().unwrap()).open().unwrap(), 1000);
        tracing::subscriber::with_default(
            tracing_subscriber::registry().with(fmt::layer().with_writer(writer)),
            || {
                (0..100).for_each(|_| tracing::warn!(selector = "x".repeat(200), "denied"));
                tracing::warn!("revoked");
            },
        );
        let log = fs::read_to_string(path).unwrap();
        assert!(log.len() < 1500 && log.contains("denied") && log.contains("revoked"), "{log}");
    }

    #[test]
    fn an_unwritable_output_is_an_error() {
        let path = Path::new("/nowhere/that/is/there.log");
        let failure = logging("info", path.to_str().unwrap()).open().unwrap_err();
        assert!(failure.to_string().contains("--log-outputs: cannot write /nowhere/that/is/there.log"), "{failure}");
    }

    #[test]
    fn a_level_is_a_word_or_a_filter() {
        for (level, valid) in [
            ("info", true),
            ("fatal", true),
            ("info,raft=debug", true),
            ("raft=loud", false),
            ("inf", false),
            ("raft=debug,warning", false),
        ] {
            assert_eq!(logging(level, "stderr").filter().is_ok(), valid, "{level}");
        }
    }
}
