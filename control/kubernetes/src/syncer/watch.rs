//! The watches of the API server.
//!
//! - A custom kind is watched while its CRD exists, at the first version that both sides know.
//! - A watch or a list that stays silent is restarted.

use std::{collections::BTreeMap, fmt::Debug, future::pending, sync::Arc, time::Duration};

use futures_util::{
    StreamExt,
    future::{OptionFuture, join_all, join4},
    stream::BoxStream,
};
use kube::{
    Api, Client, Resource,
    api::{ApiResource, DynamicObject, ListParams, PartialObjectMeta},
    core::DynamicResourceScope,
    runtime::watcher::{Config, Error, Event, watcher},
};
use resources::Kind;
use serde::{Serialize, de::DeserializeOwned};
use serde_json::json;
use tasks::Backoff;
use tokio::{
    sync::{mpsc, watch},
    time::timeout,
};
use tracing::warn;

use super::{
    kinds::{Source, api_resource},
    object::{Object, ObjectKey},
    state::Update,
};
use crate::{
    api_health::ApiHealth,
    context::Context,
    names::SERVER,
    watched::{WATCH_SECONDS, apply},
};

/// Timeout of a request to the API server. For a list, that is one page.
pub(super) const REQUEST_TIMEOUT: Duration = Duration::from_secs(30);
/// The backoff after a failed request.
pub(super) const RETRY: Backoff = Backoff::new(Duration::from_millis(200), Duration::from_secs(10));
/// A page is in memory in full, with the `managedFields` of its objects.
const PAGE_SIZE: u32 = 100;
/// Kubernetes writes these slices for Services with a selector. The mesh has their pods.
const OTHER_SLICES: &str = "endpointslice.kubernetes.io/managed-by!=endpointslice-controller.k8s.io";

/// The `resourceVersion` of each object, by namespace and name. `None` before the first list.
pub(super) type Versions = Option<BTreeMap<(String, String), String>>;

/// Watches all sources but Secrets and `ConfigMap` resources. It never returns.
pub(super) async fn run(context: &Context, updates: &mpsc::Sender<Update>) {
    let (crds, receiver) = watch::channel::<Versions>(None);
    let definitions =
        api_resource("apiextensions.k8s.io", "v1", "CustomResourceDefinition", "customresourcedefinitions");
    let builtin = join_all(Source::BUILTIN.map(|source| objects::<DynamicObject>(context, source, "v1", updates)));
    let custom = join_all(Source::custom().map(|source| custom(context, source, receiver.clone(), updates)));
    let jobs = objects::<PartialObjectMeta<DynamicObject>>(context, Source::Job, "v1", updates);
    join4(versions(&context.api, &definitions, None, crds), builtin, custom, jobs).await;
}

/// Publishes the versions of the objects of a resource, in one namespace or in all. It never returns.
pub(super) async fn versions(
    client: &Client,
    resource: &ApiResource,
    namespace: Option<String>,
    all: watch::Sender<Versions>,
) {
    let mut watch =
        Watch::<PartialObjectMeta<DynamicObject>>::new(client, resource, namespace.as_deref(), Config::default());
    let entry = |object: PartialObjectMeta<DynamicObject>| {
        let metadata = object.metadata;
        let key = (metadata.namespace.unwrap_or_default(), metadata.name.unwrap_or_default());
        (key, metadata.resource_version.unwrap_or_default())
    };
    let mut listed = BTreeMap::new();
    loop {
        match watch.next().await {
            Event::Init => listed.clear(),
            Event::InitApply(object) => listed.extend([entry(object)]),
            Event::InitDone => all.send_modify(|all| *all = Some(std::mem::take(&mut listed))),
            Event::Apply(object) => all.send_modify(|all| all.get_or_insert_default().extend([entry(object)])),
            Event::Delete(object) => all.send_modify(|all| {
                all.get_or_insert_default().remove(&entry(object).0);
            }),
        }
    }
}

/// Watches a custom kind, and starts again with each change of its CRD.
async fn custom(
    context: &Context,
    source: Source,
    mut crds: watch::Receiver<Versions>,
    updates: &mpsc::Sender<Update>,
) {
    let ApiResource { plural, group, .. } = source.api_resource("");
    let key = (String::new(), format!("{plural}.{group}"));
    let version_in = |all: &Versions| all.as_ref().map(|all| all.get(&key).cloned());
    loop {
        let known = version_in(&crds.borrow_and_update());
        let follow = async {
            match &known {
                None => {}
                Some(None) => {
                    send(updates, Update::Listing(source)).await;
                    send(updates, Update::Listed(source)).await;
                }
                Some(Some(_)) => {
                    let version = served_version(context, source, updates).await;
                    let class = (source == Source::Kind(Kind::GatewayClass)).then(|| create_class(context, version));
                    tokio::join!(
                        OptionFuture::from(class),
                        objects::<DynamicObject>(context, source, version, updates)
                    );
                }
            }
            pending::<()>().await;
        };
        let changed = async { crds.wait_for(|all| version_in(all) != known).await.is_ok() };
        tokio::select! {
            () = follow => {}
            is_open = changed => if !is_open { return },
        }
    }
}

/// Creates our `GatewayClass`, as istiod does. A chart that is rendered without a cluster cannot know whether its CRD
/// exists.
async fn create_class(context: &Context, version: &str) {
    let resource = Source::Kind(Kind::GatewayClass).api_resource(version);
    let class =
        DynamicObject::new(SERVER, &resource).data(json!({"spec": {"controllerName": compiler::GATEWAY_CONTROLLER}}));
    let mut backoff = RETRY;
    while let Err(error) = apply(&Api::all_with(context.api.clone(), &resource), &class).await {
        warn!(%error, "cannot create the GatewayClass, will try again");
        backoff.sleep().await;
    }
}

/// Waits until the CRD of a kind is established with a version that we read.
async fn served_version(context: &Context, source: Source, updates: &mpsc::Sender<Update>) -> &'static str {
    let versions = source.versions();
    let one = ListParams::default().limit(1);
    let mut backoff = RETRY;
    let mut is_reported = false;
    'retry: loop {
        for &version in versions {
            let api = Api::<DynamicObject>::all_with(context.api.clone(), &source.api_resource(version));
            let error = match timeout(REQUEST_TIMEOUT, api.list_metadata(&one)).await {
                Ok(Ok(_)) => return version,
                Ok(Err(kube::Error::Api(status))) if status.code == 404 => continue,
                Ok(Err(error)) => error.to_string(),
                Err(elapsed) => elapsed.to_string(),
            };
            warn!(kind = source.name(), %error, "cannot list a kind in Kubernetes, will try again");
            context.api_health.watch_failed(&source.api_resource(version).plural, &error);
            backoff.sleep().await;
            continue 'retry;
        }
        if !std::mem::replace(&mut is_reported, true) {
            warn!(kind = source.name(), ?versions, "the CRD is not established, or serves none of these versions");
            send(updates, Update::Unserved(source)).await;
        }
        backoff.sleep().await;
    }
}

/// Sends the objects of a source. `K` decides whether the API server sends whole objects, or only their metadata. It
/// never returns.
async fn objects<K>(context: &Context, source: Source, version: &'static str, updates: &mpsc::Sender<Update>)
where
    K: Resource<DynamicType = ApiResource, Scope = DynamicResourceScope>
        + Clone
        + Debug
        + DeserializeOwned
        + Serialize
        + Send
        + 'static,
{
    let trust_domain = context.credentials.trust_domain();
    let is_slice = source == Source::Kind(Kind::EndpointSlice);
    let config = if is_slice { Config::default().labels(OTHER_SLICES) } else { Config::default() };
    let mut watch = Watch::<K>::new(&context.api, &source.api_resource(version), None, config);
    watch.health = Some(context.api_health.clone());
    // Jobs only give names to pods. The RBAC of release 0.4.0 lacks them, which must not stop the sync.
    watch.may_be_forbidden = source == Source::Job;
    loop {
        let update = match watch.next().await {
            Event::Init => Update::Listing(source),
            Event::InitApply(mut object) | Event::Apply(mut object) => {
                object.meta_mut().managed_fields = None;
                let object = json!(object);
                Update::Object(
                    ObjectKey::of(source, &object),
                    Object::new(source, version, &object, &context.settings)
                        .map(|object| Arc::new(object.unless_own_peer(&trust_domain))),
                )
            }
            Event::Delete(object) => Update::Object(ObjectKey::of(source, &json!({"metadata": object.meta()})), None),
            Event::InitDone => Update::Listed(source),
        };
        send(updates, update).await;
    }
}

pub(super) async fn send(updates: &mpsc::Sender<Update>, update: Update) {
    // The receiver is dropped only together with the watches.
    let _closed = updates.send(update).await.is_err();
}

/// The watcher of `kube`, which restarts a silent watch, with a backoff and a timeout for lists.
struct Watch<K> {
    api: Api<K>,
    config: Config,
    plural: String,
    events: BoxStream<'static, Result<Event<K>, Error>>,
    is_listing: bool,
    /// Whether a forbidden list counts as empty, so that one namespace does not block the sync of the others. That
    /// holds only for the first list of a namespace: an API server that is starting may refuse a later one, which must
    /// not remove certificates.
    may_be_forbidden: bool,
    backoff: Backoff,
    /// Gets the failures, unless they are expected, as for the Secrets of a namespace that the servers may not read.
    health: Option<Arc<ApiHealth>>,
}

impl<K> Watch<K>
where
    K: Resource<DynamicType = ApiResource, Scope = DynamicResourceScope>
        + Clone
        + Debug
        + DeserializeOwned
        + Send
        + 'static,
{
    fn new(client: &Client, resource: &ApiResource, namespace: Option<&str>, config: Config) -> Self {
        let api = match namespace {
            Some(namespace) => Api::<K>::namespaced_with(client.clone(), namespace, resource),
            None => Api::<K>::all_with(client.clone(), resource),
        };
        let config = config.timeout(WATCH_SECONDS).page_size(PAGE_SIZE);
        let events = watcher(api.clone(), config.clone()).boxed();
        Self {
            api,
            config,
            plural: resource.plural.clone(),
            events,
            is_listing: true,
            may_be_forbidden: namespace.is_some(),
            backoff: RETRY,
            health: None,
        }
    }

    async fn next(&mut self) -> Event<K> {
        loop {
            let next = if self.is_listing {
                timeout(REQUEST_TIMEOUT, self.events.next()).await.ok().flatten()
            } else {
                self.events.next().await
            };
            match next {
                Some(Ok(event)) => {
                    self.is_listing = matches!(event, Event::Init | Event::InitApply(_));
                    if !self.is_listing {
                        self.backoff.reset();
                        self.may_be_forbidden = false;
                    }
                    return event;
                }
                Some(Err(Error::InitialListFailed(kube::Error::Api(status))))
                    if status.code == 403 && self.may_be_forbidden =>
                {
                    self.may_be_forbidden = false;
                    return Event::InitDone;
                }
                Some(Err(error)) => {
                    warn!(resource = %self.plural, %error, "a watch of Kubernetes failed, will try again");
                    self.health.iter().for_each(|health| health.watch_failed(&self.plural, &error.to_string()));
                }
                None => {
                    warn!(resource = %self.plural, "Kubernetes does not respond to a list, will try again");
                    self.events = watcher(self.api.clone(), self.config.clone()).boxed();
                }
            }
            self.backoff.sleep().await;
        }
    }
}
