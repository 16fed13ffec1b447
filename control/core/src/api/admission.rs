//! Admits the calls that parse and validate configuration. A few bytes of YAML can take a second of CPU time, also in a
//! dry run.

use std::{collections::HashMap, sync::Arc};

use parking_lot::Mutex;
use tokio::sync::Semaphore;
use tonic::Status;
use types::{SpiffeId, UserRole};

/// The most calls of all editors and viewers together that run at a time.
const RUNNING_MAX: usize = 2;

/// The queues of editors and viewers. Administrators do not wait behind them. Clones share them.
#[derive(Clone, Debug)]
pub(crate) struct Admission {
    /// One call of each user runs. Each call holds a reference to the semaphore of its user.
    users: Arc<Mutex<HashMap<SpiffeId, Arc<Semaphore>>>>,
    running: Arc<Semaphore>,
}

impl Default for Admission {
    fn default() -> Self {
        Self { users: Arc::default(), running: Arc::new(Semaphore::new(RUNNING_MAX)) }
    }
}

impl Admission {
    /// Runs a call of `user` once it has a permit. Once started, it runs to completion, since its blocking work cannot
    /// be cancelled.
    pub(super) async fn run<T: Send + 'static>(
        &self,
        user: &SpiffeId,
        call: impl Future<Output = Result<T, Status>> + Send + 'static,
    ) -> Result<T, Status> {
        let Some((UserRole::Editor | UserRole::Viewer, _)) = user.user() else { return call.await };
        let user_permit = self.queue_of(user).acquire_owned().await;
        let slot = Arc::clone(&self.running).acquire_owned().await;
        let admitted = tokio::spawn(async move {
            let _permits = (user_permit, slot);
            call.await
        });
        admitted.await.map_err(|error| Status::internal(error.to_string()))?
    }

    fn queue_of(&self, user: &SpiffeId) -> Arc<Semaphore> {
        let mut users = self.users.lock();
        users.retain(|_, queue| Arc::strong_count(queue) > 1);
        Arc::clone(users.entry(user.clone()).or_insert_with(|| Arc::new(Semaphore::new(1))))
    }
}

#[cfg(test)]
mod tests {
    use std::future::{pending, ready};

    use futures_util::poll;

    use super::*;

    fn user(service_account: &str) -> SpiffeId {
        SpiffeId::parse(&format!("spiffe://cluster.local/ns/meshstore-system/sa/{service_account}")).expect("valid")
    }

    #[tokio::test]
    async fn one_user_delays_only_its_own_calls() {
        let admission = Admission::default();
        let editor = user("editor-a");
        let mut cancelled = Box::pin(admission.run(&editor, pending::<Result<(), _>>()));
        assert!(poll!(&mut cancelled).is_pending());
        drop(cancelled);

        let mut waiting = Box::pin(admission.run(&editor, ready(Ok(()))));
        assert!(poll!(&mut waiting).is_pending());
        for other in ["editor-b", "admin"] {
            admission.run(&user(other), ready(Ok(()))).await.expect(other);
        }
        assert!(poll!(&mut waiting).is_pending(), "the cancelled call still holds the permit");
    }
}
