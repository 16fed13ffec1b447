//! One request and its response, on their way through the steps of a role.

use std::{pin::Pin, sync::Arc};

use codecs::http1;
use filters::{ContentCoding, FilterRequest};
use http::StatusCode;
use http_body::Body;
use lua::{Metadata, Script};
use message::RequestHead;
use parking_lot::Mutex;
use proto::mesh::Outcome;
use xds::{Action, ClusterEntry, Forward, Route};

use super::{
    access::Grant,
    connection::HttpConnection,
    failure::Failure,
    record::RequestRecord,
    reply::{Response, ResponseResult},
};
use crate::{
    body::{BodyStats, ClientBody, RequestBody, StreamingBody},
    in_box::in_box,
    overload::ScriptReservation,
    snapshot::Snapshot,
    upstream::{Cluster, InterimResponses, Multiplexing},
};

/// One thing that the proxy does with a request.
pub(super) type Step = fn(&mut Exchange) -> Flow<'_>;
/// One thing that the proxy does with a response. A local reply replaces the response, and passes the remaining steps.
/// A step that waits needs a timeout of its own, because the request's timeouts do not cover it.
pub(super) type ResponseStep = for<'a> fn(&'a mut Exchange, &'a mut Response) -> Flow<'a>;

/// How a request goes on after a step.
pub(super) enum Flow<'a> {
    /// The next step follows.
    Continue,
    /// The client gets a local reply, and no further step sees the request.
    Respond(ResponseResult),
    /// The step has to wait. Few requests do, so only those pay for a future. An error is a local reply.
    Wait(Pin<Box<dyn Future<Output = Result<(), Failure>> + Send + 'a>>),
}

impl From<Failure> for Flow<'_> {
    fn from(failure: Failure) -> Self {
        Self::Respond(Err(failure))
    }
}

impl From<Result<(), Failure>> for Flow<'_> {
    fn from(result: Result<(), Failure>) -> Self {
        result.map_or_else(Self::from, |()| Self::Continue)
    }
}

/// A request, and what its steps have decided so far.
pub(super) struct Exchange {
    /// The client's connection, with the configuration under which the request has begun.
    pub(super) connection: Arc<HttpConnection>,
    pub(super) snapshot: Arc<Snapshot>,
    pub(super) head: RequestHead,
    pub(super) body: RequestBody,
    pub(super) interim: Arc<InterimResponses>,
    /// The record for metrics, logs and traces. It outlives the exchange, as a part of the response's body.
    pub(super) record: Box<RequestRecord>,
    /// The content coding that the client accepts for the response.
    pub(super) coding: Option<ContentCoding>,
    /// The protocol that the client wants to switch to.
    pub(super) upgrade: Option<Vec<u8>>,
    /// The `cookie` metadata of a gRPC call, if it has several values. Routes and policies see them concatenated.
    pub(super) cookies: Vec<Vec<u8>>,
    /// The number of gateways that the request has passed, with this one. An inbound listener with scripts counts as
    /// one.
    pub(super) hops: Option<u8>,
    pub(super) routed: Option<Routed>,
    /// Whether a filter has changed the request so that it has another route, or a script has changed its target.
    pub(super) is_rerouted: bool,
    /// What has to stay true for the request to continue.
    pub(super) grant: Grant,
    /// Whether the request must not share an upstream HTTP/2 connection with other clients.
    pub(super) is_exclusive: bool,
    pub(super) multiplexing: Multiplexing,
    /// What scripts keep from the request to its response. `None` until a script has run.
    pub(super) scripts: Option<Box<ScriptState>>,
}

/// What scripts keep from a request to its response.
#[derive(Default)]
pub(super) struct ScriptState {
    /// The authority that the client has called. Its port selects the scripts, even after a script or a route has
    /// changed the host.
    pub(super) called: String,
    pub(super) metadata: Metadata,
    pub(super) reserved: ScriptReservation,
    pub(super) verdicts: Arc<Mutex<ScriptVerdicts>>,
    /// Only while the request passes its filters.
    pub(super) tokens: Option<super::limits::ReservedTokens>,
}

/// What the scripts have decided about a request. A script that reads chunks shares this, because it still runs after
/// the request has passed it.
#[derive(Default)]
pub(super) struct ScriptVerdicts {
    /// A mesh-wide script that has read the request's target.
    pub(super) guard: Option<Arc<Script>>,
    /// How often a namespace's script has changed that target.
    pub(super) moves: usize,
    /// The local reply of a script that has aborted the request's body.
    pub(super) late_reply: Option<Failure>,
}

/// The route of a request, and the cluster that was chosen among those of the route.
pub(super) struct Routed {
    pub(super) route: Arc<Route>,
    pub(super) cluster_index: usize,
    /// The chosen cluster, or the status of the response if that cluster does not exist. It has no meaning if the route
    /// does not forward.
    pub(super) cluster: Result<Arc<Cluster>, StatusCode>,
    /// The hash and the `set-cookie` header of a new affinity cookie, if that has chosen the cluster.
    pub(super) new_session: Option<Box<(u64, http::HeaderValue)>>,
    /// The key of the endpoint that the client's session names, if the route has session persistence.
    pub(super) session: Option<u64>,
}

impl Routed {
    /// The route's forwarding action, and its entry for the chosen cluster. `None` if the route does not forward, but
    /// redirects or responds directly.
    pub(super) fn forward(&self) -> Option<(&Forward, &ClusterEntry)> {
        let Action::Forward(forward) = &self.route.action else { return None };
        Some((forward, forward.cluster_entry(self.cluster_index)?))
    }
}

impl Exchange {
    /// Begins the exchange for a request whose head has arrived. The endpoint's interim responses will be put into
    /// `interim`.
    pub(super) fn new(
        connection: Arc<HttpConnection>,
        account: &net::Account,
        head: RequestHead,
        body: ClientBody,
        interim: Arc<InterimResponses>,
    ) -> Box<Self> {
        let body_stats = (!body.is_end_stream()).then(Arc::<BodyStats>::default);
        interim.begin(body_stats.is_some() && http1::expects_continue(&head));
        let record = RequestRecord::begin(connection.clone(), account, &head, body_stats.clone());
        let body = body_stats.map_or(RequestBody::Empty, |stats| {
            let sanitizer = connection.config.sanitizer.clone();
            let idle_timeout = connection.shared.limits.body_timeout;
            RequestBody::Streaming(
                StreamingBody::new(body, stats, sanitizer, account.clone(), idle_timeout, record.grpc).into(),
            )
        });
        let snapshot = connection.shared.snapshot.load_full();
        in_box(|| Self {
            snapshot,
            connection,
            head,
            body,
            interim,
            record,
            coding: None,
            upgrade: None,
            cookies: Vec::new(),
            hops: None,
            routed: None,
            is_rerouted: false,
            grant: Grant::default(),
            is_exclusive: false,
            multiplexing: Multiplexing::Off,
            scripts: None,
        })
    }

    /// Returns the local reply, if one of the steps has responded.
    pub(super) async fn pass_steps(&mut self, steps: &[Step]) -> Option<ResponseResult> {
        for step in steps {
            match step(self) {
                Flow::Continue => {}
                Flow::Respond(local_reply) => return Some(local_reply),
                Flow::Wait(waiting) => {
                    if let Err(failure) = waiting.await {
                        return Some(Err(failure));
                    }
                }
            }
        }
        None
    }

    /// Lets each step change or replace the response.
    pub(super) async fn pass_response_steps(&mut self, steps: &[ResponseStep], response: &mut Response) {
        for step in steps {
            let replacement = match step(self, response) {
                Flow::Continue => continue,
                Flow::Respond(local_reply) => local_reply,
                Flow::Wait(waiting) => match waiting.await {
                    Ok(()) => continue,
                    Err(failure) => Err(failure),
                },
            };
            *response = *replacement.unwrap_or_else(|failure| self.local_reply(&failure));
        }
    }

    /// Records a failure, and returns its response.
    pub(super) fn local_reply(&mut self, failure: &Failure) -> Box<Response> {
        // The reader of a body that a script has aborted sees only a broken body. A filter's own denial stays.
        let scripts = self.scripts.as_ref().filter(|_| !matches!(failure, Failure::Filter(_)));
        let late_reply = scripts.and_then(|scripts| scripts.verdicts.lock().late_reply.take());
        let failure = late_reply.as_ref().unwrap_or(failure);
        tracing::debug!(?failure, "request not forwarded");
        let is_waiting_for_provider = self.record.outcome == Outcome::ProviderFailed;
        self.record.failed(failure);
        let is_of_route = matches!(failure, Failure::NoCluster(_)) || failure.outcome() == Outcome::Aborted;
        if let Some(routed) = self.routed.as_ref().filter(|_| is_of_route) {
            self.record.replied_by(&routed.route);
        }
        let mut reply = failure.reply(self.record.grpc);
        if is_waiting_for_provider && matches!(failure, Failure::DeadlineExceeded) {
            reply.outcome = Outcome::ProviderFailed;
        }
        reply
    }

    /// The request as filters see it.
    pub(super) fn filter_request(&mut self) -> FilterRequest<'_> {
        let connection = &self.connection.downstream.info;
        FilterRequest { head: &mut self.head, connection, client: self.record.client }
    }
}
