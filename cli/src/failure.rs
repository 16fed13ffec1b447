//! How a command fails: the error, a hint what to do, and the exit status.

use client::ClientError;
use std::{fmt, io, path::Path};

/// The exit statuses, which are etcdctl's. `docs/reference/scripting.md` lists them.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Exit {
    /// The request failed.
    Error,
    /// No connection, a failed login, or a lease that could not be renewed.
    BadConnection,
    /// The input is malformed.
    InvalidInput,
    /// The command does not support this output format or flag value.
    BadFeature,
    /// The server canceled the command.
    Interrupted,
    /// Reading or writing failed.
    Io,
    /// The command line is wrong.
    BadArgs,
    /// The exit code of a command that was run, such as by `lock`.
    Command(u8),
    /// This signal has killed the program of `run`.
    Signal(u8),
}

impl Exit {
    /// The exit code of the process.
    pub(crate) fn code(self) -> u8 {
        match self {
            Self::Error => 1,
            Self::BadConnection => 2,
            Self::InvalidInput => 3,
            Self::BadFeature => 4,
            Self::Interrupted => 5,
            Self::Io => 6,
            Self::BadArgs => 128,
            Self::Command(code) => code,
            // As in a shell, the exit code is 128 plus the signal's number.
            Self::Signal(number) => number.saturating_add(128),
        }
    }

    /// Kills this process by the signal that has killed its program. Only then does Ctrl-C abort a shell's loop, and
    /// only then is SIGTERM a clean stop for systemd. It returns for any other exit, for a real-time signal, and in an
    /// init process, which cannot kill itself.
    #[cfg(target_os = "linux")]
    pub(crate) fn raise_signal(self) {
        use rustix::process::{DumpableBehavior, getpid, set_dumpable_behavior};

        if let Self::Signal(number) = self
            && !getpid().is_init()
            // Core dumps are disabled first, because one would contain the sidecar's key.
            && set_dumpable_behavior(DumpableBehavior::NotDumpable).is_ok()
        {
            let _unknown = signal_hook::low_level::emulate_default_handler(number.into());
        }
    }
}

/// etcd's error for a wrong user name or password.
const LOGIN_FAILED: &str = "etcdserver: authentication failed, invalid user ID or password";

/// etcd's error for an exceeded quota or a full disk.
const NO_SPACE: &str = "etcdserver: mvcc: database space exceeded";

/// Why a command failed.
#[derive(Debug)]
pub(crate) struct Failure {
    pub(crate) exit: Exit,
    /// What went wrong. Empty if it was printed already.
    pub(crate) text: String,
    /// What the user can do about the failure.
    pub(crate) hint: Option<String>,
}

impl Failure {
    pub(crate) fn new(exit: Exit, text: impl fmt::Display) -> Self {
        Self { exit, text: text.to_string(), hint: None }
    }

    pub(crate) fn error(text: impl fmt::Display) -> Self {
        Self::new(Exit::Error, text)
    }

    /// A failure with a hint if its text has a known cause.
    pub(crate) fn from_text(text: String) -> Self {
        let is_locked = text.contains("directory ") && text.contains("in use by another process");
        let hint =
            is_locked.then(|| "stop the server that uses this directory first, or give another --data-dir".to_owned());
        Self { exit: Exit::Error, text, hint }
    }

    /// A failure whose error was printed already.
    pub(crate) fn already_printed(exit: Exit) -> Self {
        Self::new(exit, "")
    }

    pub(crate) fn bad_args(text: impl fmt::Display) -> Self {
        Self::new(Exit::BadArgs, text)
    }

    pub(crate) fn hint(self, hint: impl Into<String>) -> Self {
        Self { hint: Some(hint.into()), ..self }
    }
}

/// The failure for an error of the library crates, with all its causes.
impl From<anyhow::Error> for Failure {
    fn from(error: anyhow::Error) -> Self {
        Self::from_text(types::error_chain(error.as_ref()))
    }
}

impl fmt::Display for Failure {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        if self.text.is_empty() {
            return Ok(());
        }
        // Control characters are escaped, because the text may come from a server.
        self.text.split('\n').enumerate().try_for_each(|(index, line)| {
            writeln!(f, "{}{}", if index == 0 { "Error: " } else { "" }, types::printable(line))
        })?;
        self.hint.iter().try_for_each(|hint| writeln!(f, "  {hint}"))
    }
}

/// A hint for a server that cannot be reached.
fn unreachable(text: &str) -> &'static str {
    match text {
        text if text.contains(tls::PLAINTEXT_SERVER) => "use http:// in --endpoints",
        text if text.contains(ClientError::TLS_SERVER) => "use https:// in --endpoints, and give its CA by --cacert",
        text if text.contains(tls::UNKNOWN_CA) => "give the CA of the server's certificate by --cacert",
        text if text.contains(tls::CERTIFICATE_REQUIRED) => "give --cert and --key",
        text if text.contains("connection closed") => {
            "is this an etcd or meshstore server? if it requires client certificates, give --cert and --key"
        }
        _ => "is the server running? use --server for another address",
    }
}

impl From<ClientError> for Failure {
    fn from(error: ClientError) -> Self {
        let hint = match &error {
            ClientError::Unavailable { text } => Some(unreachable(text)),
            ClientError::Uncertain { .. } => Some("read the keys before you write again"),
            ClientError::Compacted { .. } => Some("older revisions are compacted; leave out --rev to read the latest"),
            ClientError::Busy { .. } => Some("the server is overloaded: try again later"),
            // This message needs no hint, because it already names the command to use.
            ClientError::Denied { text, .. } if text.contains("use 'meshstore") => None,
            ClientError::Denied { .. } => Some("log in by --user, or use another client certificate"),
            ClientError::Rejected { text, .. } if text == LOGIN_FAILED => Some("check --user and its password"),
            ClientError::Rejected { text, .. } if text == "etcdserver: user name is empty" => Some("log in by --user"),
            ClientError::Rejected { text, .. } if text == NO_SPACE => {
                Some("delete keys, run 'meshstore store compaction', then 'meshstore store alarm disarm'")
            }
            ClientError::Rejected { .. }
            | ClientError::InvalidChange { .. }
            | ClientError::Protocol(_)
            | ClientError::Config(_) => None,
        };
        let text = error.to_string();
        let exit = if text == LOGIN_FAILED { Exit::BadConnection } else { Exit::Error };
        Self { exit, text, hint: hint.map(str::to_owned) }
    }
}

impl From<io::Error> for Failure {
    /// A closed pipe, as in `meshstore get … | head`, is no error to print.
    fn from(error: io::Error) -> Self {
        let text = if error.kind() == io::ErrorKind::BrokenPipe { String::new() } else { error.to_string() };
        Self::new(Exit::Io, text)
    }
}

pub(crate) fn unreadable(flag: &str, path: &Path, error: &io::Error) -> Failure {
    Failure::new(Exit::Io, format!("{flag}: cannot read {}: {error}", path.display()))
}

pub(crate) fn unwritable(path: &Path, error: &io::Error) -> Failure {
    Failure::new(Exit::Io, format!("cannot write {}: {error}", path.display()))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_locked_data_directory_has_a_hint() {
        let failure =
            Failure::from(anyhow::anyhow!("directory data is in use by another process").context("cannot open data"));
        assert_eq!(failure.text, "cannot open data: directory data is in use by another process");
        assert_eq!(Failure::from_text("127.0.0.1:2379 is in use by another process".to_owned()).hint, None);
        assert!(failure.hint.is_some_and(|hint| hint.starts_with("stop the server")));
        assert_eq!(Failure::from(anyhow::anyhow!("disk full")).hint, None);
    }

    #[test]
    fn a_failure_is_printed_with_its_hint() {
        let failure = Failure::bad_args("no key").hint("name one");
        assert_eq!(failure.to_string(), "Error: no key\n  name one\n");
        assert_eq!(Failure::from(io::Error::from(io::ErrorKind::BrokenPipe)).to_string(), "");
        let lost = Failure::from(ClientError::Uncertain { text: "reset".into() });
        let expected = "Error: reset (the outcome of the write is unknown)\n  read the keys before you write again\n";
        assert_eq!(lost.to_string(), expected);
    }
}
