//! Re-authorizes an in-flight request when policies or routes change, its API key expires, or its session ends.
//!
//! - When the listener or the route's own filters change, the request's original head passes the new filters that
//!   control access. The request pauses meanwhile, and is aborted if they deny it. The other requests of its connection
//!   are not affected.
//! - An external authorization service is called again only if it did not check the request before, or if its
//!   settings have changed. It then gets no body.
//! - A script never runs again, because it may have side effects. `scripted` has its recorded edits.
//! - When routes change, an outbound request is aborted if they have revoked its access: see
//!   `Snapshot::revokes_request`.

mod scripted;

use std::{
    future::{poll_fn, ready},
    pin::Pin,
    sync::Arc,
    task::Poll,
    time::{Duration, Instant, SystemTime},
};

use bytes::Bytes;
use filters::{
    ApiProducts, AuthzError, AuthzResponse, BufferedBody, ClientLimits, CredentialExpiry, Decision, Effects,
    ExtAuthzCheck, FilterContext, FilterRequest, HttpFilter, LocalReply, LoggedIn, PasswordCheck, RateLimits,
    RequestAge, RequestView, ResponseFlags, run_filters,
};
use http::{Method, StatusCode};
use lua::Script;
use message::RequestHead;
use proto::mesh::Outcome;
use types::{names::ClusterName, rate::Charge};
use xds::Route;

use self::scripted::ScriptedRequest;
use super::{
    connection::{ConnectionVersions, HttpConnection},
    ext_authz::{body_for, check_request},
    failure::Failure,
};
use crate::{body::RequestBody, login::STREAM_CHECK_INTERVAL, upstream::InterimResponses};

/// For this long, a request may finish although its new route denies it. So such a route truncates no short response.
const ROUTE_GRACE: Duration = Duration::from_secs(1);

/// The authorization state of one request in flight.
pub(super) struct RequestAuthorization {
    versions: ConnectionVersions,
    /// The version of the filters that the request has passed last.
    policy_version: u64,
    grant: Grant,
}

/// What has allowed a request, and must stay true for the request to continue. A grant is empty before the request is
/// forwarded.
#[derive(Default)]
pub(super) struct Grant {
    /// What the filters have allowed. `None` on a listener that no policy protects.
    pub(super) authorized: Option<Box<AuthorizedRequest>>,
    /// How the request was routed. `None` if no change of routes can revoke the request.
    pub(super) forwarded: Option<ForwardedRequest>,
}

/// What the filters saw when they passed a request.
pub(super) struct AuthorizedRequest {
    /// The request's head after normalization, before any filter has changed it.
    pub(super) head: RequestHead,
    /// Whether the endpoint may have received a path that differs from the normalized one.
    pub(super) has_original_path: bool,
    pub(super) route: Option<Arc<Route>>,
    pub(super) has_body: bool,
    pub(super) started: Instant,
    pub(super) checks: Vec<ExtAuthzResult>,
    pub(super) key_expiry: Option<CredentialExpiry>,
    /// The end of [`ROUTE_GRACE`], if the configuration has changed within that time.
    pub(super) grace_end: Option<SystemTime>,
    /// The edits of scripts, which a recheck replays. `None` if no script has changed the head.
    pub(super) scripted: Option<Box<ScriptedRequest>>,
}

/// The response of an external authorization service. Later filters may depend on the headers that it sets.
#[derive(Clone)]
pub(super) struct ExtAuthzResult {
    pub(super) check: ExtAuthzCheck,
    pub(super) response: Result<AuthzResponse, AuthzError>,
}

/// The cluster to which a request was forwarded, and the part of the request that has chosen its route.
pub(super) struct ForwardedRequest {
    pub(super) cluster: Arc<str>,
    pub(super) routed_by: RoutedBy,
}

/// The part of a request that is routed again.
pub(super) enum RoutedBy {
    /// At a gateway: the head of its [`AuthorizedRequest`].
    OriginalHead,
    /// At a gateway: the head for which a filter has chosen another route.
    FilteredHead(Box<RequestHead>),
    /// At a sidecar, which keeps no copy of the head: the request's `host` header.
    Authority { is_connect: bool, host: Box<[u8]> },
}

impl RequestAuthorization {
    pub(super) fn new(versions: ConnectionVersions) -> Self {
        Self { versions, policy_version: 0, grant: Grant::default() }
    }

    /// Begins a request. Returns its connection with the current configuration.
    pub(super) fn begin(&mut self) -> Arc<HttpConnection> {
        let connection = self.versions.latest();
        self.policy_version = connection.policy_version;
        connection
    }

    /// Watches the grant of a request that is forwarded. An empty grant ends the watch.
    pub(super) fn watch(&mut self, grant: Grant) {
        self.grant = grant;
    }

    /// Runs a part of the request, such as sending its response, for as long as the policies and routes allow the
    /// request.
    ///
    /// # Errors
    /// [`Failure::Filter`] with the local reply that a new request would get from a policy, or with one for a revoked
    /// route.
    pub(super) async fn guard<T>(&mut self, mut part: Pin<&mut impl Future<Output = T>>) -> Result<T, Failure> {
        let is_watched = self.grant.authorized.is_some() || self.grant.forwarded.is_some();
        loop {
            let next_check = self.grant.authorized.as_deref().and_then(AuthorizedRequest::next_check);
            let mut expiry = next_check.map(|time| Box::pin(net::expiry(Some(time))));
            let done = poll_fn(|cx| {
                let is_due = expiry.as_mut().is_some_and(|expiry| expiry.as_mut().poll(cx).is_ready());
                if is_due || (is_watched && self.versions.has_changed()) {
                    return Poll::Ready(None);
                }
                part.as_mut().poll(cx).map(Some)
            });
            if let Some(done) = done.await {
                return Ok(done);
            }
            // Boxed, so that the future of every request does not grow by it.
            Box::pin(self.check()).await?;
        }
    }

    async fn check(&mut self) -> Result<(), Failure> {
        let policy_version = self.policy_version;
        let connection = self.begin();
        // After a denial, new routes must not interrupt the local reply.
        let forwarded = self.grant.forwarded.take();
        let has_other_filters = self
            .grant
            .authorized
            .as_mut()
            .zip(forwarded.as_ref())
            .is_some_and(|(authorized, forwarded)| authorized.follow_route(&connection, forwarded));
        let has_other_credentials =
            self.grant.authorized.as_mut().is_some_and(|authorized| authorized.update_credentials(&connection));
        let needs_filters = has_other_credentials || has_other_filters || connection.policy_version != policy_version;
        if let Some(authorized) = self.grant.authorized.as_mut().filter(|_| needs_filters) {
            authorized.authorize(&connection).await?;
        }
        if let Some(authorized) = &mut self.grant.authorized {
            authorized.grace_end =
                ROUTE_GRACE.checked_sub(authorized.started.elapsed()).map(|left| SystemTime::now() + left);
        }
        let original = self.grant.authorized.as_deref();
        if forwarded.as_ref().is_some_and(|forwarded| forwarded.is_revoked(&connection, original)) {
            return Err(Failure::Filter(Box::new(LocalReply {
                flags: ResponseFlags::NO_ROUTE_FOUND,
                details: Some("route_revoked".into()),
                ..LocalReply::new(
                    Outcome::NoRoute,
                    StatusCode::SERVICE_UNAVAILABLE,
                    "no route allows this request any more",
                )
            })));
        }
        self.grant.forwarded = forwarded;
        Ok(())
    }
}

impl ForwardedRequest {
    fn is_revoked(&self, connection: &HttpConnection, original: Option<&AuthorizedRequest>) -> bool {
        let is_long_lived = original.is_some_and(|request| request.grace_end.is_none());
        let snapshot = connection.shared.snapshot.load();
        let routes = &connection.config.routes;
        let revokes = |head: &RequestHead| {
            snapshot.revokes_request(
                routes,
                &RequestView::new(head, &connection.downstream.info),
                &self.cluster,
                is_long_lived,
            )
        };
        match &self.routed_by {
            RoutedBy::OriginalHead => original.is_some_and(|request| revokes(&request.head)),
            RoutedBy::FilteredHead(head) => revokes(head),
            RoutedBy::Authority { is_connect, host } => {
                let authority = connection.called_authority(str::from_utf8(host).unwrap_or_default());
                let method = if *is_connect { Method::CONNECT } else { Method::GET };
                snapshot.revokes_egress(routes, &method, authority, &self.cluster)
            }
        }
    }
}

impl AuthorizedRequest {
    /// When the request has to be authorized again even if the configuration does not change. A login session is
    /// checked periodically, because it can end before its expiry.
    fn next_check(&self) -> Option<SystemTime> {
        let Some(CredentialExpiry(expiry)) = self.key_expiry else { return self.grace_end };
        let of_session = self.head.extensions.get::<LoggedIn>().map(|_| SystemTime::now() + STREAM_CHECK_INTERVAL);
        [Some(expiry), of_session, self.grace_end].into_iter().flatten().min()
    }

    /// Returns whether a credential has expired, or its session has changed.
    fn update_credentials(&mut self, connection: &HttpConnection) -> bool {
        let Some(CredentialExpiry(expiry)) = self.key_expiry else { return false };
        if expiry <= SystemTime::now() {
            // If the route no longer requires a login, the filters allow the request. The past expiry is removed, so
            // that its timer does not fire again.
            if self.head.extensions.get::<CredentialExpiry>().is_some_and(|of_session| of_session.0 <= expiry) {
                self.head.extensions.remove::<CredentialExpiry>();
            }
            return true;
        }
        connection.shared.logins.update_stream(&mut self.head)
    }

    /// Takes the route that the request would get now, if that route has other filters of its own. Returns whether it
    /// has.
    ///
    /// If the backends of its rule have a route each, the request follows its own backend. Another backend's filters
    /// apply only once that backend is removed, and no other backend has its filters.
    fn follow_route(&mut self, connection: &HttpConnection, forwarded: &ForwardedRequest) -> bool {
        let head = if let RoutedBy::FilteredHead(head) = &forwarded.routed_by { head } else { &self.head };
        let request = RequestView::new(head, &connection.downstream.info);
        let snapshot = connection.shared.snapshot.load();
        let table = snapshot.route_table(&connection.config.routes, request.authority);
        let shares = table.map_or_default(|table| table.shares(request.authority, &request));
        let version = |route: &Arc<Route>| route.filters.own.as_ref().map(|own| own.version);
        let is_unchanged = |route: &Arc<Route>| version(route) == self.route.as_ref().and_then(version);
        // A rollout replaces the cluster of a backend, but not its host.
        let host = |cluster| ClusterName::parse(cluster).and_then(ClusterName::host);
        let now = shares.into_iter().max_by_key(|route| {
            let clusters = || route.action.cluster_entries().map(|entry| &*entry.cluster);
            let has_host = clusters().any(|name| host(name) == host(&forwarded.cluster));
            (
                clusters().any(|name| *name == *forwarded.cluster),
                has_host,
                is_unchanged(route),
                clusters().next().is_some(),
            )
        });
        let changed = now.filter(|now| !is_unchanged(now));
        changed.inspect(|now| self.route = Some(Arc::clone(now))).is_some()
    }

    async fn authorize(&mut self, connection: &HttpConnection) -> Result<(), Failure> {
        // After a denial, the expiry must not interrupt the local reply, too.
        self.key_expiry = None;
        self.grace_end = None;
        let of_route = self.route.as_ref().map(|route| &route.filters);
        // A new policy on paths cannot know how the endpoint has interpreted the original one.
        if (self.has_original_path || self.head.method == Method::CONNECT)
            && connection.config.filters.of_route(of_route).any(|filter| filter.is_rechecked() && filter.reads_path())
        {
            let details = Some("path_not_normalized_before_the_policy".into());
            let denial = LocalReply {
                details,
                ..LocalReply::new(Outcome::Denied, StatusCode::FORBIDDEN, "RBAC: access denied")
            };
            return Err(Failure::Filter(Box::new(denial)));
        }
        let mut head = self.head.clone();
        let earlier = std::mem::take(&mut self.checks);
        self.checks = Recheck::new(connection, self, &mut head, earlier).run().await?;
        self.authorize_move(connection, &mut head, None).await?;
        self.key_expiry = head.extensions.get().copied();
        Ok(())
    }
}

/// A request in flight that passes the filters again. Limits have counted it when it began, so they do not count it
/// now.
struct Recheck<'a> {
    connection: &'a HttpConnection,
    authorized: &'a AuthorizedRequest,
    request: FilterRequest<'a>,
    /// The responses that authorization services have already given for this request.
    earlier: Vec<ExtAuthzResult>,
    /// The responses that this recheck has used.
    checks: Vec<ExtAuthzResult>,
    /// The body for authorization services, if the request is not forwarded yet.
    upload: Option<(&'a mut RequestBody, &'a InterimResponses)>,
    scope: Scope<'a>,
}

/// The filters that a recheck has yet to run.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Scope<'a> {
    All,
    /// The filters before the script of this name. The head has its final target, so scripts replay only their header
    /// edits.
    Before(&'a str),
    Finished,
}

impl<'a> Recheck<'a> {
    /// A recheck by all filters. `head` is a copy of the request's original head.
    fn new(
        connection: &'a HttpConnection,
        authorized: &'a AuthorizedRequest,
        head: &'a mut RequestHead,
        earlier: Vec<ExtAuthzResult>,
    ) -> Self {
        // The new filters may reserve other headers.
        connection.config.sanitizer.sanitize(head, connection.downstream.is_gateway);
        head.extensions.insert(RequestAge(authorized.started.elapsed()));
        let client = (connection.client_address)(connection, &head.headers);
        let request = FilterRequest { head, connection: &connection.downstream.info, client };
        Self { connection, authorized, request, earlier, checks: Vec::new(), upload: None, scope: Scope::All }
    }

    /// Returns the responses of authorization services, for the next recheck.
    async fn run(mut self) -> Result<Vec<ExtAuthzResult>, Failure> {
        run_filters(&mut self).await?;
        Ok(self.checks)
    }
}

impl Effects for Recheck<'_> {
    type Error = Failure;

    fn context(&mut self) -> FilterContext<'_, impl FnMut(&dyn HttpFilter, &mut FilterRequest<'_>) -> bool> {
        let is_finished = self.scope == Scope::Finished;
        let request = &mut self.request;
        let route = self.authorized.route.as_deref();
        FilterContext {
            listener: &self.connection.config.filters,
            route: route.map(|route| &route.filters),
            route_source: route.and_then(|route| route.source.as_deref()),
            sanitizer: &self.connection.config.sanitizer,
            request: FilterRequest { head: request.head, connection: request.connection, client: request.client },
            prepare: move |filter: &dyn HttpFilter, _: &mut FilterRequest<'_>| {
                !is_finished && (filter.is_rechecked() || filter.script().is_some())
            },
        }
    }

    fn delay(&mut self, _time: Duration) -> impl Future<Output = ()> + Send {
        ready(())
    }

    async fn call_authorizer(&mut self, check: &ExtAuthzCheck) -> Result<Decision, Failure> {
        let authorizer = &check.authorizer;
        let earlier = self.earlier.iter().find(|earlier| earlier.check.authorizer == *authorizer);
        let response = if let Some(earlier) = earlier {
            earlier.response.clone()
        } else {
            let body = if let Some((body, interim)) = &mut self.upload {
                body_for(authorizer, body, interim).await?
            } else {
                let is_missing = self.authorized.has_body && authorizer.body.is_some();
                is_missing.then(|| BufferedBody { bytes: Bytes::new(), received: 0, is_partial: true })
            };
            check_request(self.connection, authorizer, &self.request, body).await
        };
        self.checks.push(ExtAuthzResult { check: check.clone(), response: response.clone() });
        Ok(check.decide(&mut self.request, response))
    }

    fn run_script(&mut self, script: &Arc<Script>) -> impl Future<Output = Result<(), Failure>> + Send {
        ready(self.replay(script.name()))
    }

    async fn verify_password(&mut self, check: PasswordCheck) -> bool {
        let namespace = self.authorized.route.as_deref().map_or("", Route::namespace);
        self.connection.shared.password_checks.verify(namespace, self.request.client(), move || check.verify()).await
    }

    fn authorize_api_client(&mut self, products: &ApiProducts) -> Result<Vec<Charge>, Box<LocalReply>> {
        let namespace = self.authorized.route.as_deref().map(Route::namespace);
        products.authorize(self.request.head, &self.connection.shared.snapshot.load().api_clients, namespace.as_slice())
    }

    fn charges(&mut self, _limits: &RateLimits) -> Vec<Charge> {
        Vec::new()
    }

    fn take_tokens(&mut self, _charges: Vec<Charge>) -> impl Future<Output = Result<(), Failure>> + Send {
        ready(Ok(()))
    }

    fn is_route_known(&mut self) -> bool {
        true
    }

    fn reserve_tokens(&mut self, _charges: &[Charge]) -> impl Future<Output = Result<(), Failure>> + Send {
        ready(Ok(()))
    }

    fn spend_tokens(&mut self, _charges: Vec<Charge>) {}

    fn admit_client(&mut self, _limits: &ClientLimits) -> impl Future<Output = bool> + Send {
        ready(true)
    }

    /// [`AuthorizedRequest::follow_route`] has already found the route, by the head as the filters had changed it.
    fn route_again(&mut self) -> Result<(), Failure> {
        Ok(())
    }
}
