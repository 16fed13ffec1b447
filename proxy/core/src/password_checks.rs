//! Verifies the passwords of Basic authentication outside the workers, because a password hash is slow by design.
//!
//! - A namespace chooses the cost of its hashes. So each namespace has its own queue, and can never take all threads.
//! - If several namespaces together take all threads, they take turns.

use std::{collections::HashMap, net::IpAddr, sync::Arc};

use tokio::sync::{Mutex, Semaphore};

/// Bounds the CPU time that wrong passwords cost, and shares it between namespaces and their clients.
pub(crate) struct PasswordChecks {
    namespaces: parking_lot::Mutex<HashMap<String, Arc<NamespaceQueue>>>,
    threads_per_namespace: usize,
    threads: Arc<Semaphore>,
}

/// The checks for the routes of one namespace.
struct NamespaceQueue {
    /// Clients are hashed to these queues, and each queue has one check waiting for a thread. So a client that guesses
    /// passwords delays the sign-in of most others by one check.
    clients: [Mutex<()>; 256],
    threads: Arc<Semaphore>,
}

impl PasswordChecks {
    /// A namespace gets half as many threads as the proxy has workers. One more thread remains for the other
    /// namespaces.
    pub(crate) fn new(workers: usize) -> Self {
        let threads_per_namespace = workers.div_ceil(2);
        let threads = Arc::new(Semaphore::new(threads_per_namespace + 1));
        Self { namespaces: parking_lot::Mutex::default(), threads_per_namespace, threads }
    }

    /// Runs `check` when it is the turn of the route's namespace and of the client, and returns its result.
    pub(crate) async fn verify(
        &self,
        namespace: &str,
        client: IpAddr,
        check: impl FnOnce() -> bool + Send + 'static,
    ) -> bool {
        let queue = self.queue_of(namespace);
        let [index, ..] = xds::hash_of_ip(types::host_prefix(client)).to_le_bytes();
        let _turn = queue.clients[usize::from(index)].lock().await;
        let share = queue.threads.clone().acquire_owned().await;
        let thread = self.threads.clone().acquire_owned().await;
        let held = (thread, share, queue.clone());
        let verified = tokio::task::spawn_blocking(move || {
            // The thread keeps the permits and their queue, since it goes on if the client disconnects.
            let _held = held;
            check()
        });
        verified.await.unwrap_or(false)
    }

    fn queue_of(&self, namespace: &str) -> Arc<NamespaceQueue> {
        let mut namespaces = self.namespaces.lock();
        if let Some(queue) = namespaces.get(namespace) {
            return queue.clone();
        }
        // Queues without a check are dropped, so that deleted namespaces leave nothing behind.
        namespaces.retain(|_, queue| Arc::strong_count(queue) > 1);
        let queue = Arc::new(NamespaceQueue {
            clients: std::array::from_fn(|_| Mutex::default()),
            threads: Arc::new(Semaphore::new(self.threads_per_namespace)),
        });
        namespaces.insert(namespace.to_owned(), queue.clone());
        queue
    }
}

#[cfg(test)]
mod tests {
    use futures_util::FutureExt;
    use tokio::sync::oneshot;

    use super::*;

    #[tokio::test]
    async fn the_queue_of_one_namespace_delays_no_other() {
        let checks = PasswordChecks::new(1);
        let client = |host: u8| IpAddr::from([10, 0, 0, host]);
        let mut blocked = Vec::new();
        for host in 0..8 {
            let (sender, receiver) = oneshot::channel::<()>();
            let mut check = Box::pin(checks.verify("slow", client(host), move || receiver.blocking_recv().is_ok()));
            assert_eq!(check.as_mut().now_or_never(), None);
            blocked.push((sender, check));
        }
        assert_eq!(checks.threads.available_permits(), 1);
        assert!(checks.verify("other", client(0), || true).await);
        drop(blocked);
    }
}
