//! The idle timeout of a route. Unlike a timeout for the whole request, it lets a download or a stream last for any
//! time.

use std::{
    pin::Pin,
    task::{Context, Poll, ready},
    time::Duration,
};

use tokio::time::{Instant, Sleep, sleep};

use super::BodyStats;

/// Expires when neither a request nor its response has made progress for a time.
pub(crate) struct IdleTimer {
    pub(crate) limit: Duration,
    timer: Pin<Box<Sleep>>,
}

impl IdleTimer {
    pub(crate) fn new(limit: Duration) -> Self {
        Self { limit, timer: Box::pin(sleep(limit)) }
    }

    /// Notes that the response has made progress.
    pub(crate) fn restart(&mut self) {
        self.timer.as_mut().reset(Instant::now() + self.limit);
    }

    /// `upload` has the progress of the request's body, if it has one.
    pub(crate) fn poll_expired(&mut self, cx: &mut Context<'_>, upload: Option<&BodyStats>) -> Poll<()> {
        loop {
            ready!(self.timer.as_mut().poll(cx));
            match upload.and_then(|upload| *upload.last_frame.lock()) {
                Some(last_frame) if last_frame.elapsed() < self.limit => {
                    self.timer.as_mut().reset(last_frame + self.limit);
                }
                _ => return Poll::Ready(()),
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test(start_paused = true)]
    async fn progress_in_either_direction_postpones_the_expiry() {
        let start = Instant::now();
        let upload = BodyStats::default();
        let mut timer = IdleTimer::new(Duration::from_secs(10));
        sleep(Duration::from_secs(8)).await;
        timer.restart();
        sleep(Duration::from_secs(8)).await;
        upload.record(Some(&Ok(http_body::Frame::data("more".into()))));
        std::future::poll_fn(|cx| timer.poll_expired(cx, Some(&upload))).await;
        assert_eq!(start.elapsed().as_secs(), 26);
    }
}
