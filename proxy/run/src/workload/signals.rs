//! The signals that reach `meshstore run`, and which of them it forwards to the application.

use std::{collections::HashSet, env, future::poll_fn, io, task::Poll};

use clap::ValueEnum;
use nix::sys::{
    signal::SigSet,
    signalfd::{SfdFlags, SignalFd},
};
use rustix::{
    process::{Signal, getpgrp, getpid},
    termios::tcgetpgrp,
};
use rustix_libc_wrappers::process::SignalExt;
use tokio::signal::unix::{Signal as Source, SignalKind, signal};

use super::procfs::has_signal;

/// The signals that a supervisor or an operator sends. SIGSEGV, SIGBUS, SIGILL, SIGFPE, SIGCHLD, SIGPIPE and job
/// control concern only this process.
const FORWARDED: [Signal; 20] = [
    Signal::TERM,
    Signal::INT,
    Signal::QUIT,
    Signal::HUP,
    Signal::ABORT,
    Signal::USR1,
    Signal::USR2,
    Signal::WINCH,
    Signal::ALARM,
    Signal::CONT,
    Signal::POWER,
    Signal::URG,
    Signal::VTALARM,
    Signal::PROF,
    Signal::XCPU,
    Signal::XFSZ,
    Signal::IO,
    Signal::TRAP,
    Signal::SYS,
    Signal::STKFLT,
];

/// The signal by which an application is stopped gracefully, as Docker's `STOPSIGNAL`.
#[derive(Clone, Copy, Debug, PartialEq, Eq, clap::ValueEnum)]
#[value(rename_all = "UPPER")]
#[expect(clippy::doc_markdown, reason = "the comments are help texts")]
pub enum StopSignal {
    /// For most applications
    #[value(alias = "SIGTERM")]
    Term,
    /// For nginx and PHP-FPM
    #[value(alias = "SIGQUIT")]
    Quit,
    /// For PostgreSQL
    #[value(alias = "SIGINT")]
    Int,
    /// For HAProxy
    #[value(alias = "SIGUSR1")]
    Usr1,
    /// For Apache httpd
    #[value(alias = "SIGWINCH")]
    Winch,
}

impl StopSignal {
    /// Whether a received signal starts the graceful shutdown. A terminal sends SIGWINCH whenever it is resized.
    pub(super) fn starts_shutdown(self, received: Signal) -> bool {
        received == Signal::TERM || (received == self.into() && !(self == Self::Winch && is_from_terminal(received)))
    }
}

impl From<StopSignal> for Signal {
    fn from(signal: StopSignal) -> Self {
        match signal {
            StopSignal::Term => Self::TERM,
            StopSignal::Quit => Self::QUIT,
            StopSignal::Int => Self::INT,
            StopSignal::Usr1 => Self::USR1,
            StopSignal::Winch => Self::WINCH,
        }
    }
}

/// The real-time signals that the C library leaves to applications. systemd in a container stops on `SIGRTMIN+3`.
fn real_time() -> impl Iterator<Item = Signal> {
    (0..).map_while(Signal::rt)
}

/// The signals that are forwarded to the application.
pub(super) struct Signals(Vec<(Signal, Source)>);

impl Signals {
    /// An ignored SIGHUP, as under `nohup`, stays so until [`Self::handle_remaining`], so that the application inherits
    /// that.
    pub(super) fn install() -> io::Result<Self> {
        let ignores_hangup = has_signal(getpid(), "SigIgn:", Signal::HUP);
        let handled = FORWARDED.into_iter().filter(|signal| *signal != Signal::HUP || !ignores_hangup);
        handled.chain(real_time()).map(install_handler).collect::<io::Result<_>>().map(Self)
    }

    /// Handles all signals, once the application runs. It may have a handler for one that it has inherited as ignored.
    pub(super) fn handle_remaining(&mut self) {
        let has_handler = self.0.iter().any(|(signal, _)| *signal == Signal::HUP);
        self.0.extend((!has_handler).then(|| install_handler(Signal::HUP).ok()).flatten());
    }

    /// Waits for a termination signal, while there is no child process.
    pub(super) async fn terminated(&mut self, stop: StopSignal) {
        loop {
            let signal = self.next().await;
            if stop.starts_shutdown(signal) || matches!(signal, Signal::INT | Signal::HUP | Signal::ABORT) {
                return;
            }
        }
    }

    /// The next signal for the application.
    pub(super) async fn next(&mut self) -> Signal {
        poll_fn(|cx| {
            let arrived =
                self.0.iter_mut().find_map(|(signal, source)| source.poll_recv(cx).is_ready().then_some(*signal));
            arrived.map_or(Poll::Pending, Poll::Ready)
        })
        .await
    }
}

/// The stop signals and SIGHUP that reach the namespace holder. None of them makes the holder exit.
///
/// With its default `KillMode`, systemd signals each process of a unit. So if the holder gets a signal from systemd,
/// the application has it, too. The sender matters: `pkill meshstore` also reaches the holder, but not the application.
pub(super) struct HolderSignals {
    signals: SignalFd,
    /// The PID of the service manager, if this process belongs to a unit. Source: `systemd.exec(5)`.
    manager: Option<u32>,
}

impl HolderSignals {
    /// Blocks the signals. The process must not have a second thread yet.
    pub(super) fn block() -> io::Result<Self> {
        let mut blocked = SigSet::empty();
        for signal in StopSignal::value_variants().iter().map(|stop| Signal::from(*stop)).chain([Signal::HUP]) {
            blocked.add(signal.as_raw().try_into()?);
        }
        blocked.thread_block()?;
        let signals = SignalFd::with_flags(&blocked, SfdFlags::SFD_CLOEXEC)?;
        let user_manager = env::var("MANAGERPID").ok().and_then(|pid| pid.parse().ok());
        let manager = user_manager.or_else(|| env::var_os("INVOCATION_ID").map(|_| 1));
        Ok(Self { signals, manager })
    }

    /// The numbers of the signals that systemd sends, each once. The iterator blocks.
    pub(super) fn sent_by_systemd(self) -> impl Iterator<Item = u32> {
        let mut seen = HashSet::new();
        let all = self.signals.filter(move |received| Some(received.ssi_pid) == self.manager);
        all.map(|received| received.ssi_signo).filter(move |number| seen.insert(*number))
    }
}

fn install_handler(number: Signal) -> io::Result<(Signal, Source)> {
    Ok((number, signal(SignalKind::from_raw(number.as_raw()))?))
}

/// Whether a signal may come from the terminal, such as Ctrl-C, which sends it to its foreground process group.
pub(super) fn is_from_terminal(signal: Signal) -> bool {
    matches!(signal, Signal::INT | Signal::QUIT | Signal::WINCH)
        && tcgetpgrp(io::stdin()).is_ok_and(|foreground| foreground == getpgrp())
}
