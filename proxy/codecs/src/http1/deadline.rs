//! One timer for all timeouts of a connection.

use std::{
    pin::Pin,
    task::{Context, Poll, ready},
    time::Duration,
};

use tokio::time::{Instant, Sleep, sleep_until};

/// A deadline that moves with each step of a connection. Moving it to a later time does not touch the timer.
pub struct DeadlineTimer {
    timer: Pin<Box<Sleep>>,
    deadline: Instant,
    /// A new timeout, which replaces the deadline at the next poll. Most steps finish without polling the timer, and so
    /// need not read the clock.
    timeout: Option<Duration>,
}

impl DeadlineTimer {
    /// A deadline `timeout` from now.
    pub fn after(timeout: Duration) -> Self {
        let deadline = Instant::now() + timeout;
        Self { timer: Box::pin(sleep_until(deadline)), deadline, timeout: None }
    }

    /// Sets the deadline to `timeout` after the next poll.
    pub fn set(&mut self, timeout: Duration) {
        self.timeout = Some(timeout);
    }

    /// Waits until the deadline has passed.
    pub fn poll(&mut self, cx: &mut Context<'_>) -> Poll<()> {
        if let Some(timeout) = self.timeout.take() {
            self.deadline = Instant::now() + timeout;
            if self.deadline < self.timer.deadline() || self.timer.is_elapsed() {
                self.timer.as_mut().reset(self.deadline);
            }
        }
        loop {
            ready!(self.timer.as_mut().poll(cx));
            if self.deadline <= self.timer.deadline() {
                return Poll::Ready(());
            }
            self.timer.as_mut().reset(self.deadline);
        }
    }
}

#[cfg(test)]
mod tests {
    use std::future::poll_fn;

    use super::*;

    #[tokio::test(start_paused = true)]
    async fn the_deadline_moves() {
        let start = Instant::now();
        let mut timer = DeadlineTimer::after(Duration::from_secs(10));
        timer.set(Duration::from_secs(20));
        poll_fn(|cx| timer.poll(cx)).await;
        assert_eq!(start.elapsed().as_secs(), 20);
        timer.set(Duration::from_secs(5));
        poll_fn(|cx| timer.poll(cx)).await;
        assert_eq!(start.elapsed().as_secs(), 25);
    }
}
