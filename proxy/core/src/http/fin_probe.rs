//! Distinguishes an HTTP/1.1 client that has half-closed from one that has closed its socket. Both have sent only a FIN.
//!
//! A closed socket responds to data with a reset. Every response begins with the same byte, so that can be sent in advance.

use std::{
    pin::Pin,
    task::{Context, Poll, ready},
    time::Duration,
};

use tasks::Backoff;
use tokio::time::{Instant, Sleep, sleep};

use crate::body::SharedSocket;

/// The start of a status line.
pub(super) const PROBE: &[u8] = b"H";
/// After a FIN, reads do not report the reset. So the socket's error is polled.
const RESET_BACKOFF: Backoff = Backoff::new(Duration::from_millis(2), Duration::from_secs(5));

/// The probe of one client, whose request has no response yet.
pub(super) struct FinProbe {
    timer: Pin<Box<Sleep>>,
    backoff: Backoff,
    is_sent: bool,
}

impl FinProbe {
    pub(super) fn after(delay: Duration) -> Self {
        Self { timer: Box::pin(sleep(delay)), backoff: RESET_BACKOFF, is_sent: false }
    }

    /// Whether the response has to leave out [`PROBE`].
    pub(super) fn is_sent(&self) -> bool {
        self.is_sent
    }

    /// Ready once the client is known to have closed its socket.
    pub(super) fn poll_closed(&mut self, client: &SharedSocket, cx: &mut Context<'_>) -> Poll<()> {
        loop {
            ready!(self.timer.as_mut().poll(cx));
            let mut client = client.0.lock();
            self.is_sent = self.is_sent || client.add_interim(PROBE);
            let has_failed = matches!(client.poll_interim(cx), Poll::Ready(Err(_)));
            if has_failed || !matches!(client.socket().and_then(|socket| socket.io.socket().take_error()), Ok(None)) {
                return Poll::Ready(());
            }
            self.timer.as_mut().reset(Instant::now() + self.backoff.next_delay());
        }
    }
}
