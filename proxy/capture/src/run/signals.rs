//! The signals that reach `meshstore run`, and which of them are the program's.

use std::io;

use rustix::{
    process::{Signal, getpgrp},
    termios::tcgetpgrp,
};
use tokio::signal::unix::{Signal as Source, SignalKind, signal};

/// The signals that the program gets, too.
pub(super) struct Signals {
    terminate: Source,
    interrupt: Source,
    quit: Source,
    hangup: Source,
    user: [Source; 2],
}

impl Signals {
    pub(super) fn open() -> io::Result<Self> {
        Ok(Self {
            terminate: signal(SignalKind::terminate())?,
            interrupt: signal(SignalKind::interrupt())?,
            quit: signal(SignalKind::quit())?,
            hangup: signal(SignalKind::hangup())?,
            user: [signal(SignalKind::user_defined1())?, signal(SignalKind::user_defined2())?],
        })
    }

    /// The next signal for the program. A signal from the terminal, such as Ctrl-C, has reached it already.
    pub(super) async fn next(&mut self) -> Signal {
        loop {
            let [first, second] = &mut self.user;
            let signal = tokio::select! {
                _ = self.terminate.recv() => Signal::TERM,
                _ = self.interrupt.recv() => Signal::INT,
                _ = self.quit.recv() => Signal::QUIT,
                _ = self.hangup.recv() => Signal::HUP,
                _ = first.recv() => Signal::USR1,
                _ = second.recv() => Signal::USR2,
            };
            let is_from_terminal = matches!(signal, Signal::INT | Signal::QUIT) && is_at_terminal();
            if !is_from_terminal {
                return signal;
            }
        }
    }

    /// Waits for a termination signal, while there is no program.
    pub(super) async fn terminated(&mut self) {
        tokio::select! {
            _ = self.terminate.recv() => {}
            _ = self.interrupt.recv() => {}
            _ = self.hangup.recv() => {}
        }
    }
}

/// Whether this process and the program are in the foreground of a terminal.
fn is_at_terminal() -> bool {
    tcgetpgrp(io::stdin()).is_ok_and(|foreground| foreground == getpgrp())
}
