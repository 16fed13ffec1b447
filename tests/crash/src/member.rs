//! A process of `meshstore server`, and the two ways to reach it: etcd's JSON gateway, and the CLI.

use std::{
    env,
    fs::{self, File},
    io::{Read, Write},
    net::TcpStream,
    path::{Path, PathBuf},
    process::{Child, Command, Stdio},
    thread,
    time::{Duration, Instant},
};

use anyhow::{Context, Result, bail, ensure};
use nix::{
    sys::signal::{Signal, kill},
    unistd::Pid,
};
use serde_json::Value;

/// After this time, a member that does not serve a request counts as stuck.
const PATIENCE: Duration = Duration::from_secs(60);

/// The binary under test.
pub(crate) fn binary() -> PathBuf {
    let path = env::var_os("MESHSTORE_CRASH_BINARY").expect("MESHSTORE_CRASH_BINARY must name the binary to test");
    fs::canonicalize(path).expect("MESHSTORE_CRASH_BINARY must name a file that exists")
}

/// Runs the CLI in a directory, and returns its output. `words` are separated by spaces.
pub(crate) fn cli(directory: &Path, words: &str) -> Result<String> {
    let output = command(directory, words).output()?;
    ensure!(output.status.success(), "'meshstore {words}' fails: {}", String::from_utf8_lossy(&output.stderr).trim());
    Ok(String::from_utf8(output.stdout)?)
}

fn command(directory: &Path, words: &str) -> Command {
    let mut command = Command::new(binary());
    command.args(words.split_whitespace()).current_dir(directory).stdin(Stdio::null());
    command.env_clear().envs([("MESHSTORE_CONFIG", "/dev/null"), ("KUBECONFIG", "/dev/null")]);
    command
}

/// A running member. Dropping it is a `kill -9`.
pub(crate) struct Member {
    process: Child,
    host: String,
    directory: PathBuf,
}

impl Member {
    /// Starts a member in `directory`, which has or gets `data` and `credentials`. Its log is a file beside it.
    pub(crate) fn start(directory: &Path, host: &str, flags: &str) -> Self {
        let log = File::options().create(true).append(true).open(directory.with_extension("log")).unwrap();
        let mut command = command(directory, &format!("server --data-dir data {flags}"));
        let process = command.stdout(log.try_clone().unwrap()).stderr(log).spawn().unwrap();
        Self { process, host: host.to_owned(), directory: directory.to_owned() }
    }

    pub(crate) fn directory(&self) -> &Path {
        &self.directory
    }

    /// Stops the member cleanly.
    pub(crate) fn stop(mut self) {
        kill(Pid::from_raw(self.process.id().cast_signed()), Signal::SIGTERM).unwrap();
        assert!(self.process.wait().unwrap().success(), "{}", self.last_log_lines());
    }

    pub(crate) fn has_exited(&mut self) -> bool {
        self.process.try_wait().unwrap().is_some()
    }

    /// Repeats `attempt` until it succeeds, the member exits, or the member is stuck.
    pub(crate) fn retry<T>(&mut self, attempt: impl Fn(&Self) -> Result<T>) -> Result<T> {
        let deadline = Instant::now() + PATIENCE;
        let mut pause = Duration::from_millis(10);
        loop {
            match attempt(self) {
                Ok(value) => return Ok(value),
                Err(_) if self.has_exited() => bail!("the member exits: {}", self.last_log_lines()),
                Err(error) if Instant::now() > deadline => return Err(error.context("the member is stuck")),
                Err(_) => thread::sleep(pause),
            }
            pause = (pause + pause / 8).min(Duration::from_secs(2));
        }
    }

    /// Sends a request to etcd's JSON gateway.
    pub(crate) fn post(&self, path: &str, body: &str) -> Result<Value> {
        let mut stream = TcpStream::connect((self.host.as_str(), 2379))?;
        stream.set_read_timeout(Some(PATIENCE))?;
        let headers = format!("host: {}\r\ncontent-length: {}", self.host, body.len());
        stream.write_all(format!("POST {path} HTTP/1.0\r\n{headers}\r\n\r\n{body}").as_bytes())?;
        let mut response = String::new();
        stream.read_to_string(&mut response)?;
        let (head, body) = response.split_once("\r\n\r\n").context("the response has no header")?;
        ensure!(head.starts_with("HTTP/1.0 200"), "{path} fails: {body}");
        Ok(serde_json::from_str(body)?)
    }

    /// Runs a command of the CLI against this member, with the credentials in its directory.
    pub(crate) fn cli(&self, words: &str) -> Result<String> {
        // A connection is much cheaper than a process, and tells whether the port is open yet.
        TcpStream::connect((self.host.as_str(), 15012)).context("the control plane port is closed")?;
        cli(&self.directory, &format!("{words} --server {}:15012", self.host))
    }

    fn last_log_lines(&self) -> String {
        let log = fs::read_to_string(self.directory.with_extension("log")).unwrap();
        let lines: Vec<_> = log.lines().filter(|line| !line.is_empty() && !line.contains(" INFO ")).collect();
        lines[lines.len().saturating_sub(2)..].join(" | ")
    }
}

impl Drop for Member {
    fn drop(&mut self) {
        self.process.kill().and_then(|()| self.process.wait()).unwrap();
    }
}
