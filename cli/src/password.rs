//! Passwords from flags, standard input or a prompt.

use super::failure::Failure;
use client::Password;
use rustix::termios::{self, LocalModes, OptionalActions, Termios};
use std::io::{self, BufRead, IsTerminal, Write};
use tokio::sync::oneshot;

/// An argument with a password or a token, which is never printed.
#[derive(Clone, PartialEq, Eq, derive_more::Debug, derive_more::FromStr)]
#[debug("Secret(…)")]
pub(crate) struct Secret(pub(crate) String);

/// Prompts for a password. Restores the terminal, also after Ctrl-C.
pub(crate) async fn prompt_for(prompt: &str) -> Result<Password, Failure> {
    let no_echo = NoEcho::start()?;
    write!(io::stderr(), "{prompt}")?;
    let line = line().await;
    writeln!(io::stderr())?;
    drop(no_echo);
    let password = line?;
    if password.is_empty() { Err(Failure::bad_args("empty password")) } else { Ok(password) }
}

/// Prompts for a new password twice.
pub(crate) async fn prompt_new(user: &str) -> Result<Password, Failure> {
    let password = prompt_for(&format!("Password of {user}: ")).await?;
    let again = prompt_for(&format!("Type password of {user} again for confirmation: ")).await?;
    if password == again { Ok(password) } else { Err(Failure::bad_args("given passwords are different")) }
}

/// Reads a line without a prompt, or fails at Ctrl-C. The reading thread exits with its line or with the process.
pub(crate) async fn line() -> Result<Password, Failure> {
    let (sender, read) = oneshot::channel();
    std::thread::spawn(move || {
        let mut line = String::new();
        let outcome = io::stdin()
            .lock()
            .read_line(&mut line)
            .map(|_| Password::new(line.trim_end_matches(['\r', '\n']).to_owned()));
        // The receiver is dropped after Ctrl-C.
        let _ = sender.send(outcome);
    });
    tokio::select! {
        outcome = read => Ok(outcome.map_err(|_| Failure::bad_args("cannot read standard input"))??),
        _ = tokio::signal::ctrl_c() => Err(Failure::bad_args("no password was given")),
    }
}

/// Disables the terminal's echo until dropped.
struct NoEcho {
    before: Termios,
}

impl NoEcho {
    /// Disables the echo. `None` if standard input is no terminal.
    fn start() -> io::Result<Option<Self>> {
        let stdin = io::stdin();
        if !stdin.is_terminal() {
            return Ok(None);
        }
        let before = termios::tcgetattr(&stdin)?;
        let mut silent = before.clone();
        silent.local_modes.remove(LocalModes::ECHO);
        termios::tcsetattr(&stdin, OptionalActions::Flush, &silent)?;
        Ok(Some(Self { before }))
    }
}

impl Drop for NoEcho {
    fn drop(&mut self) {
        // An error is ignored, because the terminal may be closed.
        let _ = termios::tcsetattr(io::stdin(), OptionalActions::Flush, &self.before);
    }
}
