//! The signals that reach `meshstore run`, and which of them are the program's.

use std::{future::poll_fn, io, task::Poll};

use rustix::{
    process::{Signal, getpgrp},
    termios::tcgetpgrp,
};
use tokio::signal::unix::{Signal as Source, SignalKind, signal};

/// The signals that a supervisor or an operator sends. Those of faults, of job control and of this process's own limits are not
/// the program's.
const PASSED_ON: [Signal; 12] = [
    Signal::TERM,
    Signal::INT,
    Signal::QUIT,
    Signal::HUP,
    Signal::USR1,
    Signal::USR2,
    Signal::WINCH,
    Signal::ALARM,
    Signal::CONT,
    Signal::POWER,
    Signal::URG,
    Signal::VTALARM,
];

/// The signals that the program gets, too.
pub(super) struct Signals(Vec<(Signal, Source)>);

impl Signals {
    pub(super) fn open() -> io::Result<Self> {
        let open = |number: Signal| Ok((number, signal(SignalKind::from_raw(number.as_raw()))?));
        PASSED_ON.into_iter().map(open).collect::<io::Result<_>>().map(Self)
    }

    /// Waits for a termination signal, while there is no program.
    pub(super) async fn terminated(&mut self) {
        while !matches!(self.next().await, Signal::TERM | Signal::INT | Signal::HUP) {}
    }

    /// The next signal for the program.
    pub(super) async fn next(&mut self) -> Signal {
        poll_fn(|cx| {
            let arrived =
                self.0.iter_mut().find_map(|(signal, source)| source.poll_recv(cx).is_ready().then_some(*signal));
            arrived.map_or(Poll::Pending, Poll::Ready)
        })
        .await
    }
}

/// Whether a signal may come from the terminal, such as Ctrl-C, which sends it to all processes in its foreground.
pub(super) fn is_from_terminal(signal: Signal) -> bool {
    matches!(signal, Signal::INT | Signal::QUIT | Signal::WINCH)
        && tcgetpgrp(io::stdin()).is_ok_and(|foreground| foreground == getpgrp())
}
