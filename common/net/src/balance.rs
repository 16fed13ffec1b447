//! Balances connections among threads that accept from the same socket.
//!
//! Owns: the number of open connections of each thread.
//!
//! - Only the threads with the fewest connections accept. A connection stays on its thread: without this rule the
//!   thread that wakes first would take a whole burst.

use std::{
    collections::BTreeMap,
    sync::Arc,
    task::{Context, Poll, Waker},
};

use parking_lot::Mutex;

/// The threads that accept from one socket. Clones share them.
#[derive(Clone, Debug, Default)]
pub(crate) struct ConnectionBalancer(Arc<Mutex<BTreeMap<usize, Thread>>>);

#[derive(Debug, Default)]
struct Thread {
    connections: usize,
    /// Woken when the thread may accept.
    waiting: Option<Waker>,
}

/// One accepting thread. It leaves the balancer when this is dropped.
#[derive(Debug)]
pub(crate) struct AcceptThread {
    balance: ConnectionBalancer,
    number: usize,
}

/// Counts an accepted connection until dropped.
#[derive(Debug)]
pub(crate) struct CountedConnection {
    balance: ConnectionBalancer,
    number: usize,
}

impl ConnectionBalancer {
    /// Adds an accepting thread.
    pub(crate) fn join(&self) -> AcceptThread {
        let mut threads = self.0.lock();
        let number = threads.last_key_value().map_or(0, |(last, _)| last + 1);
        threads.insert(number, Thread::default());
        AcceptThread { balance: self.clone(), number }
    }

    fn change(&self, change: impl FnOnce(&mut BTreeMap<usize, Thread>)) {
        let mut threads = self.0.lock();
        change(&mut threads);
        let fewest = threads.values().map(|thread| thread.connections).min();
        let next = threads.values_mut().filter(|thread| Some(thread.connections) == fewest);
        next.filter_map(|thread| thread.waiting.take()).for_each(Waker::wake);
    }

    fn update(&self, number: usize, change: impl FnOnce(usize) -> usize) {
        self.change(|threads| {
            // A connection may outlive its accepting thread.
            if let Some(thread) = threads.get_mut(&number) {
                thread.connections = change(thread.connections);
            }
        });
    }
}

impl AcceptThread {
    /// Ready while no other thread has fewer connections.
    pub(crate) fn poll(&self, cx: &mut Context<'_>) -> Poll<()> {
        let mut threads = self.balance.0.lock();
        let fewest = threads.values().map(|thread| thread.connections).min();
        match threads.get_mut(&self.number) {
            Some(own) if Some(own.connections) != fewest => {
                own.waiting = Some(cx.waker().clone());
                Poll::Pending
            }
            Some(_) | None => Poll::Ready(()),
        }
    }

    /// Counts an accepted connection.
    pub(crate) fn count(&self) -> CountedConnection {
        self.balance.update(self.number, |connections| connections + 1);
        CountedConnection { balance: self.balance.clone(), number: self.number }
    }
}

impl Drop for AcceptThread {
    fn drop(&mut self) {
        self.balance.change(|threads| drop(threads.remove(&self.number)));
    }
}

impl Drop for CountedConnection {
    fn drop(&mut self) {
        self.balance.update(self.number, |connections| connections - 1);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test]
    async fn the_thread_with_more_connections_waits() {
        let balance = ConnectionBalancer::default();
        let one = balance.join();
        let other = balance.join();
        let wait = |thread: &AcceptThread| thread.poll(&mut Context::from_waker(Waker::noop()));
        assert!(wait(&one).is_ready() && wait(&other).is_ready(), "both may take the first");
        let first = one.count();
        assert!(wait(&one).is_pending() && wait(&other).is_ready());

        let waiting = tokio::spawn(async move {
            std::future::poll_fn(|cx| one.poll(cx)).await;
            one
        });
        tokio::task::yield_now().await;
        assert!(!waiting.is_finished());
        let second = other.count();
        let one = waiting.await.unwrap();
        let third = one.count();
        assert!(wait(&one).is_pending());
        drop(first);
        assert!(wait(&one).is_ready(), "a connection has closed");

        drop(second);
        assert!(wait(&one).is_pending());
        drop(other);
        assert!(wait(&one).is_ready(), "no other thread accepts");
        drop(third);
        assert!(wait(&one).is_ready());
    }
}
