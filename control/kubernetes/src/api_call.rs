//! Calls to the API server, with a deadline and a readable error.

use std::{fmt::Debug, time::Duration};

use kube::{
    Api, Resource,
    api::{Patch, PatchParams},
};
use serde::{Serialize, de::DeserializeOwned};
use tokio::time::timeout;

use crate::names::FIELD_MANAGER;

/// How long a controller waits after a failed write.
pub(crate) const RETRY_DELAY: Duration = Duration::from_secs(5);
const WRITE_TIMEOUT: Duration = Duration::from_secs(15);

/// Why a write has failed.
#[derive(Debug, thiserror::Error)]
pub enum WriteError {
    /// The API server has refused it, or cannot be reached.
    #[error("{}", describe(.0))]
    Api(#[from] kube::Error),
    /// The call has timed out. The write may still take effect.
    #[error("the API server does not respond")]
    Timeout,
}

/// As much of a message as the API server accepts in an Event.
pub(crate) fn truncated(message: &str) -> &str {
    const NOTE_BYTES_MAX: usize = 1024;
    &message[..message.floor_char_boundary(NOTE_BYTES_MAX)]
}

/// The text of an error. For a response of the API server, that is only its message.
pub(crate) fn describe(error: &kube::Error) -> String {
    if let kube::Error::Api(status) = error { status.message.clone() } else { types::error_chain(error) }
}

/// Gives a call to the API server a deadline.
pub(crate) async fn call<T>(call: impl Future<Output = kube::Result<T>>) -> Result<T, WriteError> {
    Ok(timeout(WRITE_TIMEOUT, call).await.map_err(|_| WriteError::Timeout)??)
}

/// Server-side apply. It takes over the fields that `object` sets, and leaves all others alone.
pub(crate) async fn apply<K>(api: &Api<K>, object: &K) -> Result<K, WriteError>
where
    K: Resource + Clone + DeserializeOwned + Serialize + Debug,
{
    let name = object.meta().name.as_deref().unwrap_or_default();
    call(api.patch(name, &PatchParams::apply(FIELD_MANAGER).force(), &Patch::Apply(object))).await
}
