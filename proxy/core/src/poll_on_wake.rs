//! Lets a busy task wait for rare events at almost no cost.

use std::{
    pin::Pin,
    sync::{
        Arc,
        atomic::{
            AtomicBool,
            Ordering::{Acquire, Relaxed, Release},
        },
    },
    task::{Context, Poll, Wake, Waker},
};

/// A future that is polled only after it has woken its task itself.
///
/// `select!` polls all branches whenever one of them wakes the task. For a connection that waits for a drain, a
/// revocation and its timeouts, that would be a dozen locks and timers on each read.
pub(crate) struct PollOnWake<F> {
    future: F,
    gate: WakeGate,
}

/// Skips the polls of a source that was pending, until that source has woken the task.
///
/// A socket stores only one waker for reading. So all reads of a socket must pass the same gate.
#[derive(Default)]
pub(crate) struct WakeGate(Option<Arc<FlaggingWaker>>);

struct FlaggingWaker {
    is_woken: AtomicBool,
    task: Waker,
}

impl Wake for FlaggingWaker {
    fn wake(self: Arc<Self>) {
        self.is_woken.store(true, Release);
        self.task.wake_by_ref();
    }
}

impl<F> PollOnWake<F> {
    /// `future` must not share a source that stores only one waker, such as a socket, with other futures of the task.
    pub(crate) fn new(future: F) -> Self {
        Self { future, gate: WakeGate::default() }
    }
}

impl<F: Future + Unpin> Future for PollOnWake<F> {
    type Output = F::Output;

    fn poll(self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<F::Output> {
        let Self { future, gate } = self.get_mut();
        gate.poll(cx, |cx| Pin::new(future).poll(cx))
    }
}

impl WakeGate {
    #[inline]
    pub(crate) fn poll<T>(&mut self, cx: &Context<'_>, poll: impl FnOnce(&mut Context<'_>) -> Poll<T>) -> Poll<T> {
        match &self.0 {
            Some(waker) if !waker.is_woken.load(Relaxed) && waker.task.will_wake(cx.waker()) => Poll::Pending,
            _ => self.poll_source(cx, poll),
        }
    }

    #[inline(never)]
    fn poll_source<T>(&mut self, cx: &Context<'_>, poll: impl FnOnce(&mut Context<'_>) -> Poll<T>) -> Poll<T> {
        let Self(waker) = self;
        waker.take_if(|waker| !waker.task.will_wake(cx.waker()));
        let waker =
            waker.get_or_insert_with(|| Arc::new(FlaggingWaker { is_woken: true.into(), task: cx.waker().clone() }));
        waker.is_woken.swap(false, Acquire);
        let polled = poll(&mut Context::from_waker(&waker.clone().into()));
        if polled.is_ready() {
            // A source that was ready has registered no waker.
            waker.is_woken.store(true, Relaxed);
        }
        polled
    }
}

/// Runs `work`, unless the `rare` event comes first. The error is the output of that event.
pub(crate) fn unless<R: Future + Unpin, W: Future + Unpin>(
    rare: R,
    mut work: W,
) -> impl Future<Output = Result<W::Output, R::Output>> + Unpin {
    let mut rare = PollOnWake::new(rare);
    std::future::poll_fn(move |cx| match Pin::new(&mut rare).poll(cx) {
        Poll::Ready(event) => Poll::Ready(Err(event)),
        Poll::Pending => Pin::new(&mut work).poll(cx).map(Ok),
    })
}

#[cfg(test)]
mod tests {
    use std::future::poll_fn;

    use futures_util::FutureExt;
    use tokio::{sync::oneshot, task::yield_now};

    use super::*;

    #[tokio::test]
    async fn other_wakeups_of_the_task_do_not_poll_it() {
        let task = tokio::spawn(async {
            let (sender, mut receiver) = oneshot::channel();
            let mut polls = 0;
            let rare = PollOnWake::new(poll_fn(|cx| {
                polls += 1;
                receiver.poll_unpin(cx)
            }));
            let busy = async {
                for _ in 0..10 {
                    yield_now().await;
                }
                sender.send(()).unwrap();
            };
            tokio::join!(rare, busy).0.unwrap();
            polls
        });
        assert_eq!(task.await.unwrap(), 2);
    }

    #[tokio::test]
    async fn it_wakes_the_task_that_has_polled_it_last() {
        let (sender, receiver) = oneshot::channel();
        let mut moved = PollOnWake::new(receiver);
        assert!((&mut moved).now_or_never().is_none());
        let task = tokio::spawn(moved);
        yield_now().await;
        sender.send(7).unwrap();
        assert_eq!(task.await.unwrap(), Ok(7));
    }
}
