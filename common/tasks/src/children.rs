//! Tasks that a supervised task starts and stops as its configuration changes.

use futures_util::future::select_all;
use tokio_util::task::AbortOnDropHandle;

/// Waits until one of these endless tasks exits, and propagates its panic in the calling task. So the [`Supervisor`]
/// sees the failure of a child as that of its parent. Cancel-safe.
///
/// [`Supervisor`]: crate::Supervisor
pub async fn propagate_failure(children: Vec<&mut AbortOnDropHandle<()>>) {
    if children.is_empty() {
        return std::future::pending().await;
    }
    let panic = match select_all(children).await.0.map_err(tokio::task::JoinError::try_into_panic) {
        Ok(()) => Box::new("a child task exited early"),
        Err(Ok(panic)) => panic,
        // Only a runtime that shuts down cancels a task whose handle is still held.
        Err(Err(_cancelled)) => return std::future::pending().await,
    };
    std::panic::resume_unwind(panic)
}

#[cfg(test)]
mod tests {
    use tokio_util::sync::CancellationToken;

    use super::*;
    use crate::Supervisor;

    #[tokio::test]
    async fn the_panic_of_a_child_is_that_of_its_parent() {
        let supervisor = Supervisor::default();
        supervisor.group(CancellationToken::new()).spawn("links", async {
            let mut child = AbortOnDropHandle::new(tokio::spawn(async { panic!("a broken link") }));
            propagate_failure(vec![&mut child]).await;
        });
        assert_eq!(supervisor.fatal().await.to_string(), "task links panicked: a broken link");
    }
}
