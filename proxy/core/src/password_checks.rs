//! Verifies the passwords of Basic authentication outside the workers, because a password hash is slow by design.

use std::{net::IpAddr, sync::Arc};

use tokio::sync::{Mutex, Semaphore};
use xds::PasswordCheck;

/// Bounds the CPU time that wrong passwords cost, and shares it between clients.
pub(crate) struct PasswordChecks {
    /// Clients are hashed to these queues, and each queue has one check waiting for a thread. So a client that guesses passwords
    /// delays the sign-in of most others by one check.
    queues: [Mutex<()>; 256],
    threads: Arc<Semaphore>,
}

impl PasswordChecks {
    /// Checks get half as many threads as the proxy has workers.
    pub(crate) fn new(workers: usize) -> Self {
        Self {
            queues: std::array::from_fn(|_| Mutex::default()),
            threads: Arc::new(Semaphore::new(workers.div_ceil(2))),
        }
    }

    pub(crate) async fn verify(&self, check: PasswordCheck, client: IpAddr) -> bool {
        let [queue, ..] = xds::hash_of_ip(types::host_prefix(client)).to_le_bytes();
        let _turn = self.queues[usize::from(queue)].lock().await;
        let thread = self.threads.clone().acquire_owned().await;
        let verified = tokio::task::spawn_blocking(move || {
            // The thread keeps the permit, since it goes on if the client disconnects.
            let _thread = thread;
            check.verify()
        });
        verified.await.unwrap_or(false)
    }
}
