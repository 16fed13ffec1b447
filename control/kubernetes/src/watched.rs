//! Caches of the objects that the controllers write, and the writing.

use std::{convert::Infallible, fmt::Debug, hash::Hash, time::Duration};

use futures_util::StreamExt;
use kube::{
    Api, Resource,
    api::{Patch, PatchParams},
    runtime::{WatchStreamExt, reflector, reflector::Store, watcher},
};
use serde::{Serialize, de::DeserializeOwned};
use tokio::{sync::Notify, time::timeout};
use tracing::warn;

use crate::names::FIELD_MANAGER;

/// How long a controller waits after a failed write.
pub(crate) const RETRY_DELAY: Duration = Duration::from_secs(5);
/// The API server closes a watch after this long. One that is silent for longer is broken, and is started again.
pub(crate) const WATCH_SECONDS: u32 = 60;
const WRITE_TIMEOUT: Duration = Duration::from_secs(15);

/// Why a write has failed.
#[derive(Debug, thiserror::Error)]
pub enum WriteError {
    /// The API server has refused it, or cannot be reached.
    #[error("{}", describe(.0))]
    Api(#[from] kube::Error),
    /// It may still take effect.
    #[error("the API server does not respond")]
    Timeout,
}

/// As much of a message as the API server accepts in an Event.
pub(crate) fn truncated(message: &str) -> &str {
    const NOTE_BYTES_MAX: usize = 1024;
    &message[..message.floor_char_boundary(NOTE_BYTES_MAX)]
}

/// For a response of the API server, only its message.
pub(crate) fn describe(error: &kube::Error) -> String {
    if let kube::Error::Api(status) = error { status.message.clone() } else { types::error_chain(error) }
}

/// A cache of the selected objects of all namespaces, and the future that keeps it in sync. That notifies `changed`.
pub(crate) fn watch<K>(
    api: &kube::Client,
    selector: watcher::Config,
    changed: &Notify,
) -> (Store<K>, impl Future<Output = Infallible>)
where
    K: Resource<DynamicType: Default + Eq + Hash + Clone> + Clone + DeserializeOwned + Debug + Send + 'static,
{
    watch_api(Api::<K>::all(api.clone()), selector, changed)
}

/// As [`watch`], for the objects of `api`, which may be those of one namespace.
pub(crate) fn watch_api<K>(
    api: Api<K>,
    selector: watcher::Config,
    changed: &Notify,
) -> (Store<K>, impl Future<Output = Infallible>)
where
    K: Resource<DynamicType: Default + Eq + Hash + Clone> + Clone + DeserializeOwned + Debug + Send + 'static,
{
    let (cache, writer) = reflector::store();
    let events = watcher(api, selector.timeout(WATCH_SECONDS)).default_backoff();
    let events = events.modify(|object| object.meta_mut().managed_fields = None).reflect(writer);
    let run = async move {
        let mut events = std::pin::pin!(events);
        while let Some(event) = events.next().await {
            match event {
                Ok(_) => changed.notify_one(),
                Err(error) => warn!(kind = %K::kind(&K::DynamicType::default()), %error, "cannot watch Kubernetes"),
            }
        }
        std::future::pending().await
    };
    (cache, run)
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
