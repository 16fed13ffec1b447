//! Runs the HTTP filters of a request, and performs their effects. `xds` has the filters and their runner, and says how
//! to add one.

use std::{sync::Arc, time::Duration};

use filters::{
    ApiProducts, ClientLimits, Decision, EXPANDED_BYTES_MAX, Effects, ExtAuthzCheck, FilterContext, FilterRequest,
    FilterRun, GrpcWebCall, HeaderMutation, HttpFilter, LocalReply, PasswordCheck, RateLimits, RecordedAttributes,
    ResponseFlags, apply_response_mutations,
};
use lua::Script;
use message::known::SERVER;
use proto::mesh::Outcome;
use types::rate::Charge;

use super::{encodings, login, route, scripts};
use crate::{
    body::RequestBody,
    http::{
        access::ExtAuthzResult,
        exchange::{Exchange, Flow, Routed},
        ext_authz::{body_for, check_request},
        failure::Failure,
        limits,
        record::RequestRecord,
        reply::Response,
    },
};

/// Removes API keys from the request, before anything can log them.
pub(in crate::http) fn take_credentials(exchange: &mut Exchange) -> Flow<'_> {
    let Exchange { connection, head, snapshot, .. } = exchange;
    for filter in connection.config.filters.of_route(None) {
        filter.take_credentials(head, &|authority, head| {
            let table = snapshot.route_table(&connection.config.routes, authority)?;
            table
                .route_to(authority, &filters::RequestView::new(head, &connection.downstream.info))
                .map(|route| route.namespace().to_owned())
        });
    }
    Flow::Continue
}

/// Passes the request to each filter, until one of them sends a local reply. Filters may change the request and its
/// route.
pub(in crate::http) fn run(exchange: &mut Exchange) -> Flow<'_> {
    match FilterRun::begin(exchange) {
        None => conclude(exchange, Ok(())).into(),
        Some(begun) => Flow::Wait(Box::pin(async move {
            let mut result = begun.finish(exchange).await;
            if let Some(reserved) = exchange.scripts.as_mut().and_then(|scripts| scripts.tokens.take()) {
                limits::end_reservation(reserved, &mut exchange.head);
            }
            if scripts::needs_authorization(exchange, result.as_ref().err()) {
                result = Box::pin(scripts::authorize_move(exchange)).await.and(result);
            }
            conclude(exchange, result)
        })),
    }
}

impl Effects for Exchange {
    type Error = Failure;

    #[inline]
    fn context(&mut self) -> FilterContext<'_, impl FnMut(&dyn HttpFilter, &mut FilterRequest<'_>) -> bool> {
        let Self { connection, head, record, routed, .. } = self;
        let route = routed.as_ref().map(|routed| &*routed.route);
        FilterContext {
            listener: &connection.config.filters,
            route: route.map(|route| &route.filters),
            route_source: route.and_then(|route| route.source.as_deref()),
            sanitizer: &connection.config.sanitizer,
            request: FilterRequest { head, connection: &connection.downstream.info, client: record.client },
            prepare: move |filter: &dyn HttpFilter, request: &mut FilterRequest<'_>| {
                if let Some(mutation) = filter.header_mutation() {
                    mutate_request(mutation, request, record);
                }
                true
            },
        }
    }

    async fn delay(&mut self, time: Duration) {
        self.record.flag(ResponseFlags::DELAY_INJECTED);
        tokio::time::sleep(time).await;
    }

    async fn call_authorizer(&mut self, check: &ExtAuthzCheck) -> Result<Decision, Failure> {
        Box::pin(ask_authorizer(self, check)).await
    }

    async fn run_script(&mut self, script: &Arc<Script>) -> Result<(), Failure> {
        Box::pin(scripts::on_request(self, script)).await
    }

    async fn verify_password(&mut self, check: PasswordCheck) -> bool {
        let client = self.filter_request().client();
        let namespace = self.routed.as_ref().map_or("", |routed| routed.route.namespace());
        Box::pin(self.connection.shared.password_checks.verify(namespace, client, move || check.verify())).await
    }

    fn authorize_api_client(&mut self, products: &ApiProducts) -> Result<Vec<Charge>, Box<LocalReply>> {
        let namespace = self.routed.as_ref().map(|routed| routed.route.namespace());
        products.authorize(&mut self.head, &self.connection.shared.snapshot.load().api_clients, namespace.as_slice())
    }

    fn charges(&mut self, limits: &RateLimits) -> Vec<Charge> {
        let route = self.routed.as_ref().map_or_default(|routed| routed.route.name.clone());
        limits.of_request(&self.filter_request(), &route)
    }

    async fn take_tokens(&mut self, charges: Vec<Charge>) -> Result<(), Failure> {
        Box::pin(limits::charge(&self.connection.shared, &charges, &mut self.head)).await.map(drop)
    }

    fn is_route_known(&mut self) -> bool {
        let Self { connection, head, snapshot, .. } = self;
        let request = filters::RequestView::new(head, &connection.downstream.info);
        let table = snapshot.route_table(&connection.config.routes, request.authority);
        table.is_some_and(|table| !table.is_indeterminate(request.authority, &request, RecordedAttributes::RequestLine))
    }

    async fn reserve_tokens(&mut self, charges: &[Charge]) -> Result<(), Failure> {
        let shared = self.connection.shared.clone();
        let receipts = Box::pin(limits::charge(&shared, charges, &mut self.head)).await?;
        self.scripts.get_or_insert_default().tokens = Some(limits::ReservedTokens { shared, receipts, denial: None });
        Ok(())
    }

    fn spend_tokens(&mut self, charges: Vec<Charge>) {
        if let Some(tokens) = self.scripts.as_mut().and_then(|scripts| scripts.tokens.as_mut()) {
            tokens.receipts.retain(|receipt| !charges.contains(&receipt.charge));
        }
    }

    async fn admit_client(&mut self, limits: &ClientLimits) -> bool {
        let client = self.filter_request().client();
        let shared = &self.connection.shared;
        if Box::pin(shared.limiter.charge(&limits.charges(client))).await.denial.is_some() {
            return false;
        }
        let Some(max) = limits.concurrent_requests_max else { return true };
        self.record.concurrency = shared.concurrency.acquire(&limits.id, client, max).map(Box::new);
        self.record.concurrency.is_some()
    }

    fn route_again(&mut self) -> Result<(), Failure> {
        route::find_again(self);
        login::check_new_route(self)
    }
}

fn mutate_request(
    mutation: &HeaderMutation,
    FilterRequest { head, .. }: &mut FilterRequest<'_>,
    record: &mut RequestRecord,
) {
    if mutation.has_operators {
        record.keep_details(head);
    }
    let mut budget = EXPANDED_BYTES_MAX;
    for operation in &mutation.request {
        operation.apply_within(&mut head.headers, &mut budget, |headers| record.with_request(headers));
    }
    if !mutation.request.is_empty() {
        // As in Envoy, access logs and the operations on the response see the changed request.
        record.with_request(&head.headers);
    }
}

/// Calls an external authorization service, with the beginning of the body if the service wants that.
async fn ask_authorizer(exchange: &mut Exchange, check: &ExtAuthzCheck) -> Result<Decision, Failure> {
    let Exchange { connection, head, body, interim, record, grant, .. } = exchange;
    let authorizer = &check.authorizer;
    let buffered = match body_for(authorizer, body, interim).await {
        // The runner names the source of this denial.
        Err(Failure::Filter(reply)) => return Ok(Decision::LocalReply(*reply)),
        read => read?,
    };
    let mut request = FilterRequest { head, connection: &connection.downstream.info, client: record.client };
    let response = record.await_provider(check_request(connection, authorizer, &request, buffered)).await;
    if let Some(authorized) = &mut grant.authorized {
        authorized.checks.push(ExtAuthzResult { check: check.clone(), response: response.clone() });
    }
    Ok(check.decide(&mut request, response))
}

/// Applies what the filters have left in the request's extensions, and records their verdict.
fn conclude(exchange: &mut Exchange, result: Result<(), Failure>) -> Result<(), Failure> {
    let Exchange { connection, head, body, record, routed, .. } = exchange;
    let result = result.and_then(|()| match routed {
        Some(Routed { route, .. }) => connection.config.check_path(route, head).map_err(Failure::Malformed),
        None => Ok(()),
    });
    if let (Some(routed), RequestBody::Streaming(upload)) = (&routed, &mut *body)
        && let Some(own) = &routed.route.filters.own
    {
        upload.sanitizer = own.sanitizer.clone();
    }
    if let Some(call) = head.extensions.get::<GrpcWebCall>() {
        encodings::from_grpc_web(body, call.request);
        record.translated_to_grpc();
    }
    let cluster = routed.as_ref().and_then(Routed::forward).map_or("", |(_, entry)| &entry.cluster);
    // Rate limits follow the authorization, so a limited request has passed it.
    let is_denied =
        matches!(&result, Err(Failure::Filter(reply)) if reply.denial.is_some() && reply.outcome != Outcome::Limited);
    record.filtered(head, cluster, is_denied || routed.is_none());
    result
}

/// Lets the filters change the response, in reverse order.
pub(in crate::http) fn respond<'a>(
    Exchange { connection, head, routed, .. }: &'a mut Exchange,
    response: &'a mut Response,
) -> Flow<'a> {
    let filter_state = &head.extensions;
    let headers = &mut response.head.headers;
    apply_response_mutations(filter_state, headers);
    connection.config.sanitizer.restrict_caching(headers);
    if let Some(own) = routed.as_ref().and_then(|routed| routed.route.filters.own.as_ref()) {
        own.sanitizer.restrict_caching(headers);
    }
    if let Some(decision) = filter_state.get() {
        limits::add_headers(decision, headers);
    }
    for filter in connection.config.filters.of_route(routed.as_ref().map(|routed| &routed.route.filters)).rev() {
        filter.response(filter_state, headers);
    }
    if let Some(call) = filter_state.get::<GrpcWebCall>() {
        encodings::to_grpc_web(response, call.response);
    }
    Flow::Continue
}

/// Applies the listener's header operations, also to the response to a request that no filter has seen.
pub(in crate::http) fn mutate_response<'a>(
    Exchange { connection, record, .. }: &'a mut Exchange,
    response: &'a mut Response,
) -> Flow<'a> {
    let status = response.head.status;
    let headers = &mut response.head.headers;
    let mut budget = EXPANDED_BYTES_MAX;
    for mutation in connection.config.filters.of_route(None).rev().filter_map(|filter| filter.header_mutation()) {
        for operation in &mutation.response {
            operation.apply_within(headers, &mut budget, |headers| record.with_response(status, headers));
        }
    }
    if let Some(server) = &connection.config.headers.server {
        headers.insert(SERVER, server);
    }
    Flow::Continue
}

/// Compresses the body, if the listener's filters say so. This is the last change to a response.
pub(in crate::http) fn compress<'a>(exchange: &'a mut Exchange, response: &'a mut Response) -> Flow<'a> {
    if exchange.connection.config.filters.has_compressors {
        encodings::compress(&exchange.connection, exchange.coding, response);
    }
    Flow::Continue
}

#[cfg(test)]
mod tests {
    use proto::{
        envoy::{
            extensions::filters::{
                common::fault::v3::{FaultDelay, fault_delay::FaultDelaySecifier},
                http::{buffer::v3::Buffer, fault::v3::HttpFault, grpc_web::v3::GrpcWeb},
            },
            r#type::v3::FractionalPercent,
        },
        google::protobuf::{Duration, UInt32Value},
    };

    use super::{super::testing::*, *};

    const WEB_CALL: &str = "POST / HTTP/1.1\nhost: a\ncontent-type: application/grpc-web\ncontent-length: 9";

    #[tokio::test]
    async fn filters_that_only_continue_need_no_future() {
        let listener = TestListener { filters: vec![pack(&GrpcWeb::default())], ..TestListener::gateway() };
        let mut request = exchange(listener.connection(), WEB_CALL);
        assert!(matches!(run(&mut request), Flow::Continue));
        assert!(request.record.grpc);
        let mut response = Failure::NoRoute.reply(true);
        respond(&mut request, &mut response);
        assert_eq!(lines(&response.head.headers), "content-type: application/grpc-web+proto|grpc-status: 12");
    }

    #[tokio::test(start_paused = true)]
    async fn the_chain_resumes_after_a_wait_and_ends_at_a_local_reply() {
        let delay = FaultDelay {
            percentage: Some(FractionalPercent { numerator: 100, denominator: 0 }),
            fault_delay_secifier: Some(FaultDelaySecifier::FixedDelay(Duration { seconds: 7, nanos: 0 })),
        };
        let filters = vec![
            pack(&HttpFault { delay: Some(delay), ..Default::default() }),
            pack(&Buffer { max_request_bytes: Some(UInt32Value { value: 8 }) }),
            pack(&GrpcWeb::default()),
        ];
        let mut request = exchange(TestListener { filters, ..TestListener::gateway() }.connection(), WEB_CALL);
        let start = tokio::time::Instant::now();
        assert_eq!(pass(&mut request, &[route::find, run]).await, Some(413));
        assert_eq!((start.elapsed().as_secs(), request.record.grpc), (7, false));
    }

    #[tokio::test(start_paused = true)]
    async fn a_response_step_may_wait_and_later_steps_see_its_local_reply() {
        fn time_out<'a>(_: &'a mut Exchange, _: &'a mut Response) -> Flow<'a> {
            Flow::Wait(Box::pin(async {
                tokio::task::yield_now().await;
                Err(Failure::Timeout)
            }))
        }
        let listener = TestListener { filters: vec![pack(&GrpcWeb::default())], ..TestListener::gateway() };
        let mut request = exchange(listener.connection(), WEB_CALL);
        assert_eq!(pass(&mut request, &[run]).await, None);
        let mut response = Failure::NoRoute.reply(true);
        request.pass_response_steps(&[time_out, respond], &mut response).await;
        assert!(lines(&response.head.headers).starts_with("content-type: application/grpc-web+proto|grpc-status: 14"));
    }
}
