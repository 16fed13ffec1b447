//! Watches of the API server, and caches of their objects. The syncer, the controllers, the webhooks and the node agent
//! all use them.
//!
//! - A list or a watch that stays silent is restarted.
//! - A watch of a member reports its failures to [`ApiHealth`], until it works again.

use std::{convert::Infallible, fmt::Debug, hash::Hash, sync::Arc, time::Duration};

use futures_util::{StreamExt, stream::BoxStream};
use kube::{
    Api, Resource,
    runtime::{
        reflector::{self, Store},
        watcher::{Config, Error, Event, watcher},
    },
};
use serde::de::DeserializeOwned;
use tasks::Backoff;
use tokio::{
    sync::Notify,
    time::{Instant, timeout},
};
use tracing::warn;

use crate::{
    api_call::describe,
    api_health::{ApiHealth, Failures, STALE_AFTER},
    context::Context,
};

/// Timeout of a request to the API server. For a list, that is one page.
pub(crate) const REQUEST_TIMEOUT: Duration = Duration::from_secs(30);
/// The backoff after a failed request.
pub(crate) const RETRY: Backoff = Backoff::new(Duration::from_millis(200), Duration::from_secs(10));
/// A page is in memory in full, with the `managedFields` of its objects.
const PAGE_SIZE: u32 = 100;
/// The API server closes a watch of a member after this long. `kube` starts a watch again that is silent for five
/// seconds more, so a dead connection delays the sync by less than 30 seconds.
const MEMBER_WATCH_SECONDS: u32 = 20;
/// The API server closes a watch of a node agent after this long. It is longer than for a member, because a cluster may
/// have thousands of agents.
const AGENT_WATCH_SECONDS: u32 = 60;

/// The watcher of `kube`, with a backoff and a timeout for lists. Its objects have no `managedFields`.
pub(crate) struct Watch<K> {
    api: Api<K>,
    config: Config,
    events: BoxStream<'static, Result<Event<K>, Error>>,
    is_listing: bool,
    /// Whether a forbidden list counts as empty, so that one namespace does not block the sync of the others. That
    /// holds only for the first list: an API server that is starting may refuse a later one, which must not remove
    /// certificates.
    pub(crate) may_be_forbidden: bool,
    backoff: Backoff,
    health: Arc<ApiHealth>,
    failures: Failures,
}

impl<K: Resource + Clone + Debug + DeserializeOwned + Send + 'static> Watch<K> {
    /// A watch of a server. The member has a problem while it fails.
    pub(crate) fn of_member(context: &Context, api: Api<K>, config: Config) -> Self {
        Self::new(api, config.timeout(MEMBER_WATCH_SECONDS), context.api_health.clone())
    }

    /// A watch of a node agent. Its failures are only logged.
    pub(crate) fn of_agent(api: Api<K>, config: Config) -> Self {
        Self::new(api, config.timeout(AGENT_WATCH_SECONDS), Arc::default())
    }

    fn new(api: Api<K>, config: Config, health: Arc<ApiHealth>) -> Self {
        let config = config.page_size(PAGE_SIZE);
        Self {
            events: watcher(api.clone(), config.clone()).boxed(),
            api,
            config,
            is_listing: true,
            may_be_forbidden: false,
            backoff: RETRY,
            health,
            failures: Failures::default(),
        }
    }

    /// Waits for the next event, and retries after each failure.
    pub(crate) async fn next(&mut self) -> Event<K> {
        loop {
            let started = Instant::now();
            let patience = match (self.is_listing, self.failures.are_ongoing()) {
                (true, _) => REQUEST_TIMEOUT,
                (false, true) => STALE_AFTER,
                (false, false) => Duration::MAX,
            };
            match timeout(patience, self.events.next()).await.ok().flatten() {
                Some(Ok(event)) => {
                    self.is_listing = matches!(event, Event::Init | Event::InitApply(_));
                    if !self.is_listing {
                        self.has_recovered();
                        self.may_be_forbidden = false;
                    }
                    return event.modify(|object| object.meta_mut().managed_fields = None);
                }
                Some(Err(Error::InitialListFailed(kube::Error::Api(status))))
                    if status.code == 403 && self.may_be_forbidden =>
                {
                    self.may_be_forbidden = false;
                    return Event::InitDone;
                }
                Some(Err(Error::InitialListFailed(error) | Error::WatchStartFailed(error))) => {
                    self.has_failed(Instant::now(), &describe(&error), self.is_expected(&error)).await;
                }
                Some(Err(error)) => self.has_failed(Instant::now(), &error.to_string(), false).await,
                None if self.is_listing => {
                    self.events = watcher(self.api.clone(), self.config.clone()).boxed();
                    self.has_failed(started, &format!("no response within {REQUEST_TIMEOUT:?}"), false).await;
                }
                // A watch that resumes after a failure sends no event, so only its silence shows that it works.
                None => self.has_recovered(),
            }
        }
    }

    fn has_recovered(&mut self) {
        self.backoff.reset();
        self.failures.end();
    }

    /// Whether a supported installation has this failure, so that it is no problem of the member. A CRD may be missing,
    /// and the chart's value `rbac.namespaces` may name a namespace that does not exist yet.
    fn is_expected(&self, error: &kube::Error) -> bool {
        let kube::Error::Api(status) = error else { return false };
        status.code == 404 || (status.code == 403 && self.api.namespace().is_some())
    }

    async fn has_failed(&mut self, since: Instant, error: &str, is_expected: bool) {
        let plural = self.api.resource_url().rsplit('/').next().unwrap_or_default();
        warn!(resource = plural, namespace = self.api.namespace(), error, "cannot watch Kubernetes, will try again");
        if is_expected {
            self.failures.end();
        } else {
            self.failures.record(&self.health, since, &format!("It cannot watch {plural}: {error}"));
        }
        self.backoff.sleep().await;
    }
}

/// A member's [`cache`] of the selected objects of all namespaces.
pub(crate) fn watch<K>(
    context: &Context,
    selector: Config,
    changed: &Notify,
) -> (Store<K>, impl Future<Output = Infallible>)
where
    K: Resource<DynamicType: Default + Eq + Hash + Clone> + Clone + DeserializeOwned + Debug + Send + 'static,
{
    cache(Watch::of_member(context, Api::all(context.api.clone()), selector), changed)
}

/// A cache of the objects of a watch, and the future that keeps it in sync. That notifies `changed`.
pub(crate) fn cache<K>(mut watch: Watch<K>, changed: &Notify) -> (Store<K>, impl Future<Output = Infallible>)
where
    K: Resource<DynamicType: Default + Eq + Hash + Clone> + Clone + DeserializeOwned + Debug + Send + 'static,
{
    let (cache, mut writer) = reflector::store();
    let run = async move {
        loop {
            writer.apply_watcher_event(&watch.next().await);
            changed.notify_one();
        }
    };
    (cache, run)
}

#[cfg(test)]
mod tests {
    use bytes::Bytes;
    use http::{Request, Response, StatusCode};
    use http_body_util::Full;
    use k8s_openapi::api::core::v1::Pod;
    use serde_json::json;
    use tokio::sync::watch::{Receiver, channel};

    use super::*;

    /// How an API server treats lists and watches. `None`: it does not respond. A watch that succeeds has no events.
    type Statuses = (Option<StatusCode>, Option<StatusCode>);
    const OK: Option<StatusCode> = Some(StatusCode::OK);

    fn api_server(statuses: Receiver<Statuses>) -> kube::Client {
        let respond = move |request: Request<kube::client::Body>| {
            let (of_list, of_watch) = *statuses.borrow();
            let is_watch = request.uri().query().is_some_and(|query| query.contains("watch=true"));
            async move {
                let status = if is_watch { of_watch.filter(|status| !status.is_success()) } else { of_list };
                let Some(status) = status else { return std::future::pending().await };
                let body = if status.is_success() {
                    json!({"metadata": {"resourceVersion": "1"}, "items": []})
                } else {
                    json!({"status": "Failure", "message": "refused", "code": status.as_u16()})
                };
                let response = Response::builder().status(status).body(Full::new(Bytes::from(body.to_string())));
                Ok::<_, Infallible>(response.unwrap())
            }
        };
        kube::Client::new(tower::service_fn(respond), "default")
    }

    /// The member's problem after each step, which lasts for its seconds.
    async fn problems(namespace: Option<&str>, steps: &[(Statuses, u64)]) -> Vec<Option<String>> {
        let (statuses, of_server) = channel(steps[0].0);
        let client = api_server(of_server);
        let api = namespace.map_or_else(|| Api::all(client.clone()), |name| Api::namespaced(client.clone(), name));
        let health = Arc::<ApiHealth>::default();
        let mut watch = Watch::<Pod>::new(api, Config::default().timeout(MEMBER_WATCH_SECONDS), health.clone());
        let watching = tokio::spawn(async move {
            loop {
                watch.next().await;
            }
        });
        let mut problems = Vec::new();
        for (step, seconds) in steps {
            statuses.send_replace(*step);
            tokio::time::sleep(Duration::from_secs(*seconds)).await;
            problems.push(health.problem());
        }
        watching.abort();
        watching.await.unwrap_err();
        assert_eq!(health.problem(), None, "the problem ends with the watch");
        problems
    }

    #[tokio::test(start_paused = true)]
    async fn a_list_that_hangs_is_a_problem_until_it_succeeds() {
        let hangs = Some("It cannot watch pods: no response within 30s".into());
        let steps = [((None, OK), 29), ((None, OK), 2), ((None, OK), 200), ((OK, OK), 60)];
        assert_eq!(problems(None, &steps).await, [None, hangs.clone(), hangs, None]);
    }

    #[tokio::test(start_paused = true)]
    async fn a_refused_watch_is_a_problem_only_if_the_refusals_continue() {
        let refused = (OK, Some(StatusCode::INTERNAL_SERVER_ERROR));
        let steps = [(refused, 5), ((OK, OK), 30), (refused, 60), ((OK, OK), 30)];
        let has_problem: Vec<_> = problems(None, &steps).await.iter().map(Option::is_some).collect();
        assert_eq!(has_problem, [false, false, true, false]);
    }

    #[tokio::test(start_paused = true)]
    async fn a_kind_may_be_missing_and_a_single_namespace_may_be_forbidden() {
        assert_eq!(problems(None, &[((Some(StatusCode::NOT_FOUND), OK), 60)]).await, [None]);
        let steps = [((Some(StatusCode::FORBIDDEN), OK), 60)];
        assert_eq!(problems(Some("team"), &steps).await, [None]);
        assert_eq!(problems(None, &steps).await, [Some("It cannot watch pods: refused".to_owned())]);
    }
}
