//! Runs scripts through all steps of a role.

use std::{future::ready, pin::pin};

use http_body_util::BodyExt;
use proto::{
    envoy::{
        config::{
            core::v3::{DataSource, data_source::Specifier},
            rbac::v3::{
                Permission, Policy, Principal, Rbac as Rules, permission::Rule, principal::Identifier, rbac::Action,
            },
        },
        extensions::filters::http::{buffer::v3::Buffer, lua::v3::Lua, rbac::v3::Rbac},
        r#type::matcher::v3::{PathMatcher, StringMatcher, path_matcher, string_matcher::MatchPattern},
    },
    google::protobuf::{Any, Struct, UInt32Value, Value, value::Kind},
};
use types::names::{CALLED_PORTS_KEY, SKIPS_ERRORS_KEY};

use super::{super::testing::*, *};
use crate::{
    body::tests::upload,
    http::{HttpConnection, Role, access::RequestAuthorization, reply::direct_reply},
};

const GET: &str = "GET /public HTTP/1.1\nhost: a";

/// The script `shop/NAME`, whose function `envoy_on_ENTRY` has the handle `h`.
fn script(name: &str, entry: &str, code: &str) -> Any {
    let specifier = Some(Specifier::InlineString(format!("function envoy_on_{entry}(h) {code} end")));
    let default_source_code = Some(DataSource { specifier, ..Default::default() });
    pack(&Lua { default_source_code, stat_prefix: format!("shop/{name}"), ..Default::default() })
}

fn move_to(path: &str) -> Any {
    script("move", "request", &format!("h:headers():replace(':path', '{path}')"))
}

fn deny(path: &str) -> Any {
    let exact = StringMatcher { match_pattern: Some(MatchPattern::Exact(path.to_owned())), ignore_case: false };
    let rule = Some(Rule::UrlPath(PathMatcher { rule: Some(path_matcher::Rule::Path(exact)) }));
    let principals = vec![Principal { identifier: Some(Identifier::Any(true)) }];
    let policy = Policy { permissions: vec![Permission { rule }], principals, ..Default::default() };
    let rules =
        Rules { action: Action::Deny.into(), policies: [("a".to_owned(), policy)].into(), ..Default::default() };
    pack(&Rbac { rules: Some(rules), ..Default::default() })
}

fn inbound(filters: Vec<Any>) -> HttpConnection {
    TestListener { filters, ..TestListener::inbound() }.connection()
}

async fn pass_all(request: &mut Exchange) -> Option<u16> {
    let steps = Role::of(&request.connection.config).steps;
    pass(request, steps).await
}

#[tokio::test]
async fn a_script_moves_no_request_past_a_policy() {
    for (filters, status) in [
        (vec![deny("/admin"), move_to("/a/../admin")], Some(403)),
        (vec![move_to("/a/../admin"), deny("/admin")], Some(403)),
        (vec![deny("/public"), move_to("/other")], Some(403)),
        (vec![deny("/admin"), move_to("/other"), deny("/public")], None),
    ] {
        assert_eq!(pass_all(&mut exchange(inbound(filters), GET)).await, status);
    }
}

#[tokio::test]
async fn a_recheck_replays_edits_and_runs_no_script() {
    let failing = |name: &str| script(name, "request", "error('ran')");
    for (filters, is_allowed) in [
        (vec![failing("new"), failing("move"), deny("/public")], true),
        (vec![failing("move"), deny("/admin")], false),
        (vec![deny("/admin"), failing("move")], false),
        (vec![deny("/admin")], false),
        (vec![], true),
    ] {
        let mut request = exchange(inbound(vec![move_to("/admin")]), GET);
        assert_eq!(pass_all(&mut request).await, None);
        let versions = crate::http::ConnectionVersions::new(request.connection.clone());
        let mut access = RequestAuthorization::new(versions.clone());
        access.watch(request.grant);
        versions.publish(Arc::new(HttpConnection { policy_version: 1, ..inbound(filters) }));
        assert_eq!(access.guard(pin!(ready(()))).await.is_ok(), is_allowed);
    }
}

#[tokio::test]
async fn later_filters_see_a_replaced_body() {
    let append = "local b = h:body(true) b:setBytes(b:getBytes(0, b:length()) .. '!')";
    for (sent, expected) in [("", Some("!!")), ("ab", Some("ab!!")), ("abc", None)] {
        let limit = pack(&Buffer { max_request_bytes: Some(UInt32Value { value: 4 }) });
        let filters = vec![script("a", "request", append), script("b", "request", append), limit];
        let mut request = exchange(inbound(filters), GET);
        if !sent.is_empty() {
            request.body = RequestBody::Streaming(upload(sent.as_bytes(), 1).into());
        }
        assert_eq!(pass_all(&mut request).await, expected.is_none().then_some(413));
        if let Some(expected) = expected {
            assert_eq!(request.head.headers.get_number::<usize>(CONTENT_LENGTH), Some(expected.len()));
            assert_eq!(request.body.collect().await.unwrap().to_bytes(), expected);
        }
    }
}

#[tokio::test]
async fn the_proxy_frames_a_changed_response_and_the_next_script_sees_it() {
    for (method, code, status, length, body) in [
        ("GET", "h:body()", "200", Some("3"), "old"),
        ("GET", "h:body():setBytes('newer')", "200", Some("5"), "newer"),
        ("HEAD", "h:body(true):setBytes('newer')", "200", Some("5"), ""),
        ("GET", "h:headers():replace(':status', '204')", "204", None, ""),
        ("GET", "error('secret')", "500", None, "Internal Server Error"),
    ] {
        let next = script("a", "response", "h:headers():add('x-saw', h:headers():get(':status'))");
        let connection = inbound(vec![next, script("b", "response", code)]);
        let mut request = exchange(connection, &format!("{method} / HTTP/1.1\nhost: a"));
        assert_eq!(pass_all(&mut request).await, None);
        let response = request
            .finish(Ok(direct_reply(proto::mesh::Outcome::Responded, StatusCode::OK, "old".into(), false)))
            .await;
        let headers = ["x-saw", "content-length"].map(|name| response.head.headers.get_str(name));
        assert_eq!(headers, [Some(status), length], "{code}");
        assert_eq!(response.body.collect().await.unwrap().to_bytes(), body, "{code}");
    }
}

#[tokio::test]
async fn no_script_runs_in_a_loop_or_beyond_the_budget() {
    for (hops, is_admitted, status) in [(4, true, 500), (5, true, 508), (0, false, 503)] {
        let filters = vec![script("a", "request", "error('ran')"), script("b", "response", "error('ran')")];
        let mut request = exchange(
            TestListener { filters, ..TestListener::gateway() }.connection(),
            &format!("{GET}\nx-meshstore-hops: {hops}"),
        );
        request.record.reserved.is_admitted = is_admitted;
        let steps = Role::of(&request.connection.config).steps;
        let outcome = request.pass_steps(steps).await.unwrap();
        assert_eq!(request.finish(outcome).await.head.status.as_u16(), status);
    }
}

#[tokio::test]
async fn an_error_status_is_a_denial_by_the_resource() {
    for (status, expected) in [(302, None), (401, Some("TrafficExtension shop/a"))] {
        let code = format!("h:respond({{[':status'] = '{status}'}}, 'no')");
        let mut request = exchange(inbound(vec![script("a", "request", &code)]), GET);
        let steps = Role::of(&request.connection.config).steps;
        let failure = request.pass_steps(steps).await.and_then(Result::err).unwrap();
        assert_eq!(failure.denial().and_then(|denial| denial.source).as_deref(), expected);
    }
}

#[tokio::test]
async fn a_call_needs_an_outbound_cluster_and_at_a_sidecar_a_route() {
    for (listener, cluster, hops, status) in [
        (TestListener::gateway as fn() -> TestListener, "outbound|80||b", 4, None),
        (TestListener::gateway, "provider", 0, Some(500)),
        (TestListener::inbound, "outbound|80||b", 0, Some(500)),
        (TestListener::inbound, "inbound|80||", 0, Some(500)),
    ] {
        let headers = "{[':method'] = 'GET', [':path'] = '/', [':authority'] = 'b'}";
        let filters = vec![script("a", "request", &format!("h:httpCall('{cluster}', {headers}, '', 100, true)"))];
        let mut request = exchange(
            TestListener { filters, cluster, ..listener() }.connection(),
            &format!("{GET}\nx-meshstore-hops: {hops}"),
        );
        assert_eq!(pass_all(&mut request).await, status, "{cluster}");
    }
}

#[tokio::test]
async fn an_outbound_script_gets_only_the_requests_to_its_ports() {
    let ports = Value { kind: Some(Kind::StringValue("80,8080".to_owned())) };
    let filter_context = Some(Struct { fields: [(CALLED_PORTS_KEY.to_owned(), ports)].into() });
    let failing =
        pack(&Lua { filter_context, ..filters::protobuf::unpack(&script("a", "request", "error()")).unwrap() });
    for (host, status) in [("a", Some(500)), ("a:8080", Some(500)), ("a:81", None)] {
        let connection = TestListener { filters: vec![failing.clone()], ..TestListener::outbound() }.connection();
        assert_eq!(
            pass_all(&mut exchange(connection, &format!("GET / HTTP/1.1\nhost: {host}"))).await,
            status,
            "{host}"
        );
    }
}

#[tokio::test]
async fn a_sidecar_refuses_the_call_that_continues_a_loop() {
    let call = "h:httpCall('outbound|80||b', {[':method'] = 'GET', [':path'] = '/', host = 'b'}, '', 100)";
    for (hops, is_loop) in [(5, false), (6, true), (255, true)] {
        let mut request =
            exchange(inbound(vec![script("a", "request", call)]), &format!("{GET}\nx-meshstore-hops: {hops}"));
        pass_all(&mut request).await;
        assert_eq!(request.connection.shared.scripts.problems(Instant::now())[0].contains("loop"), is_loop, "{hops}");
    }
}

#[tokio::test]
async fn a_script_moves_no_request_past_a_mesh_wide_script_that_has_read_its_target() {
    for (namespace, header, status) in
        [(ROOT_NAMESPACE, ":path", Some(500)), (ROOT_NAMESPACE, "x-key", None), ("shop", ":path", None)]
    {
        let reading =
            filters::protobuf::unpack(&script("a", "request", &format!("h:headers():get('{header}')"))).unwrap();
        let guard = pack(&Lua { stat_prefix: format!("{namespace}/guard"), ..reading });
        assert_eq!(
            pass_all(&mut exchange(inbound(vec![guard, move_to("/admin")]), GET)).await,
            status,
            "{namespace} {header}"
        );
    }
}

/// A limit of two requests an hour, with a bucket for each value of the attributes `by`.
fn two_requests(by: &[&str], routes: &[&str]) -> Any {
    let principals = vec![Principal { identifier: Some(Identifier::Any(true)) }];
    let all =
        Policy { permissions: vec![Permission { rule: Some(Rule::Any(true)) }], principals, ..Default::default() };
    let limit = proto::ratelimit::Limit {
        id: "ratelimit/shop/logins".to_owned(),
        rate: Some(proto::ratelimit::Rate { requests: 2, per: "hour".to_owned(), burst: 0 }),
        rules: pack(&Rules { policies: [("0".to_owned(), all)].into(), ..Default::default() }).value.into(),
        costs: vec![1],
        routes: routes.iter().map(|name| (*name).to_owned()).collect(),
        by: by.iter().map(|name| (*name).to_owned()).collect(),
        ..Default::default()
    };
    pack(&proto::ratelimit::RateLimitFilter { limits: vec![limit] })
}

#[tokio::test]
async fn a_limit_counts_the_requests_that_a_script_denies() {
    const PREFLIGHT: &str = "OPTIONS /right HTTP/1.1\norigin: http://b\naccess-control-request-method: PUT";
    let check = "if h:headers():get(':path') == '/wrong' then h:respond({[':status'] = '401'}, '') end";
    let [right, wrong, denied] = ["right", "wrong", "denied"].map(|path| format!("GET /{path} HTTP/1.1"));
    for (by, requests) in [
        (&[][..], [(&*wrong, Some(401)), (&wrong, Some(401)), (&wrong, Some(429)), (&right, Some(429))]),
        (&["remote.ip"], [(&right, None), (&wrong, Some(401)), (&right, Some(429)), (PREFLIGHT, Some(200))]),
        (&[], [(&denied, Some(403)), (PREFLIGHT, Some(200)), (&right, None), (&right, None)]),
        // The script might set this header, so the limit has to follow it.
        (&["request.headers[x-user]"], [(&wrong, Some(401)), (&right, None), (&right, None), (&right, Some(429))]),
    ] {
        let cors = proto::envoy::extensions::filters::http::cors::v3::CorsPolicy {
            allow_origin_string_match: vec![StringMatcher {
                match_pattern: Some(MatchPattern::Prefix("http".to_owned())),
                ignore_case: false,
            }],
            ..Default::default()
        };
        let filters = vec![script("login", "request", check), deny("/denied"), pack(&cors), two_requests(by, &[])];
        let shared = inbound(Vec::new()).shared;
        for (head, status) in requests {
            let connection = HttpConnection { shared: shared.clone(), ..inbound(filters.clone()) };
            assert_eq!(pass_all(&mut exchange(connection, &format!("{head}\nhost: a"))).await, status, "{by:?} {head}");
        }
    }
}

#[tokio::test]
async fn a_request_that_ends_before_its_script_decides_costs_no_token() {
    let shared = inbound(Vec::new()).shared;
    let reads_body = script("login", "request", "h:body()");
    let connection =
        || HttpConnection { shared: shared.clone(), ..inbound(vec![reads_body.clone(), two_requests(&[], &[])]) };
    for _ in 0..3 {
        let mut request = exchange(connection(), GET);
        let limits = request.connection.config.filters.of_route(None).find_map(HttpFilter::rate_limits).cloned();
        let charges = request.charges(&limits.unwrap());
        request.reserve_tokens(&charges).await.unwrap();
    }
    assert_eq!(pass_all(&mut exchange(connection(), GET)).await, None);
}

#[tokio::test]
async fn a_limit_of_a_route_follows_the_scripts_if_they_could_choose_another_route() {
    use proto::envoy::config::route::v3::HeaderMatcher;
    let denies = script("login", "request", "h:respond({[':status'] = '401'}, '')");
    for (headers, last) in
        [(vec![], 429), (vec![HeaderMatcher { name: "x-plan".to_owned(), ..Default::default() }], 401)]
    {
        let shared = inbound(Vec::new()).shared;
        for status in [401, 401, last] {
            let filters = vec![denies.clone(), two_requests(&[], &["free"])];
            let mut listener = TestListener { filters, ..TestListener::gateway() };
            listener.route.name = "free".to_owned();
            listener.route.r#match.as_mut().unwrap().headers.clone_from(&headers);
            let connection = HttpConnection { shared: shared.clone(), ..listener.connection() };
            assert_eq!(pass_all(&mut exchange(connection, &format!("{GET}\nx-plan: free"))).await, Some(status));
        }
    }
}

#[tokio::test]
async fn a_request_that_a_script_denies_by_its_body_is_counted_once() {
    let shared = inbound(Vec::new()).shared;
    let denies = script("login", "request", "h:body() h:respond({[':status'] = '401'}, '')");
    for status in [401, 401, 429] {
        let connection =
            HttpConnection { shared: shared.clone(), ..inbound(vec![denies.clone(), two_requests(&[], &[])]) };
        let mut request = exchange(connection, GET);
        request.body = RequestBody::Streaming(upload(b"guess", 1).into());
        assert_eq!(pass_all(&mut request).await, Some(status));
    }
}

/// A request with the chunks `a`, `b` and `c`, which has passed these scripts.
async fn streamed(codes: &[&str]) -> Box<Exchange> {
    let filters = codes.iter().enumerate().map(|(at, code)| script(&at.to_string(), "request", code)).collect();
    let mut request = exchange(inbound(filters), GET);
    request.body = RequestBody::Streaming(upload(b"abc", 1).into());
    assert_eq!(pass_all(&mut request).await, None);
    request
}

/// The chunks of a body, and `!` for an error.
async fn chunks(body: &mut RequestBody) -> String {
    let mut all = Vec::new();
    while let Some(frame) = body.frame().await {
        let Ok(frame) = frame else {
            assert!(!body.is_end_stream() && body.frame().await.unwrap().is_err(), "a retry fails, too");
            return all.join(" ") + "!";
        };
        all.push(String::from_utf8(frame.into_data().unwrap().into()).unwrap());
    }
    all.join(" ")
}

#[tokio::test]
async fn chunks_pass_the_scripts_in_their_order() {
    let double = "for c in h:bodyChunks() do c:setBytes(c:getBytes(0, c:length()):rep(2)) end";
    let only_last = "local last for c in h:bodyChunks() do c:setBytes('') last = c end last:setBytes('z')";
    for (codes, expected) in [
        (&["for c in h:bodyChunks() do end"][..], "a b c"),
        (&[double, double], "aaaa bbbb cccc"),
        (&["for c in h:bodyChunks() do c:setBytes('x') return end"], "x b c"),
        (&[only_last], "z"),
        (&[double, "h:body()"], "aabbcc"),
        (&["h:body()", double], "abcabc"),
    ] {
        let mut request = streamed(codes).await;
        assert_eq!(chunks(&mut request.body).await, expected, "{codes:?}");
    }
}

#[tokio::test]
async fn a_mesh_wide_script_that_streams_guards_only_a_target_that_it_reads() {
    let reads = "for c in h:bodyChunks() do h:headers():get(':path') end";
    let moves_late = script("move", "request", "h:body() h:headers():replace(':path', '/admin')");
    for (code, later, expected) in [
        ("for c in h:bodyChunks() do end", move_to("/admin"), Ok("a b c")),
        (reads, script("other", "request", ""), Ok("a b c")),
        (reads, move_to("/admin"), Ok("!")),
        (reads, moves_late, Err(500)),
    ] {
        let streaming = filters::protobuf::unpack(&script("a", "request", code)).unwrap();
        let guard = pack(&Lua { stat_prefix: format!("{ROOT_NAMESPACE}/guard"), ..streaming });
        let mut request = exchange(inbound(vec![guard, later]), GET);
        request.body = RequestBody::Streaming(upload(b"abc", 1).into());
        let found = match pass_all(&mut request).await {
            Some(status) => Err(status),
            None => Ok(chunks(&mut request.body).await),
        };
        assert_eq!(found, expected.map(str::to_owned), "{code}");
    }
}

#[tokio::test]
async fn a_script_reads_no_chunk_ahead_of_the_endpoint() {
    let code = "h:headers():add('x-a', 1) for c in h:bodyChunks() do assert(c:getBytes(0, 1) == 'a') end";
    let mut request = streamed(&[code]).await;
    assert_eq!(request.head.headers.get_str("x-a"), Some("1"));
    request.body.frame().await.unwrap().unwrap();
    assert_eq!(request.connection.shared.scripts.problems(Instant::now()).len(), 0);
    request.body.frame().await.unwrap().unwrap_err();
}

#[tokio::test]
async fn the_endpoint_never_gets_the_whole_of_a_rejected_body() {
    for (code, expected, status) in [
        ("for c in h:bodyChunks() do h:respond({[':status'] = 403}) end", "!", 403),
        ("for c in h:bodyChunks() do end h:respond({[':status'] = 403})", "a b!", 403),
        ("for c in h:bodyChunks() do end error()", "a b!", 500),
    ] {
        let mut request = streamed(&[code]).await;
        assert_eq!(chunks(&mut request.body).await, expected, "{code}");
        assert_eq!(request.finish(Err(Failure::Reset)).await.head.status.as_u16(), status, "{code}");
    }
}

#[tokio::test]
async fn a_response_streams_through_its_script() {
    for (code, expected) in [
        ("h:headers():remove('content-length') for c in h:bodyChunks() do c:setBytes('newer') end", Some("newer")),
        ("h:headers():replace(':status', 204) for c in h:bodyChunks() do error() end", Some("")),
        ("for c in h:bodyChunks() do error() end", None),
    ] {
        let mut request = exchange(inbound(vec![script("a", "response", code)]), GET);
        assert_eq!(pass_all(&mut request).await, None);
        let response = request
            .finish(Ok(direct_reply(proto::mesh::Outcome::Responded, StatusCode::OK, "old".into(), false)))
            .await;
        let body = response.body.collect().await.ok().map(http_body_util::Collected::to_bytes);
        assert_eq!(body.as_deref(), expected.map(str::as_bytes), "{code}");
    }
}

#[tokio::test]
async fn a_skipped_error_is_reported_and_a_client_cannot_cause_one_by_its_hops() {
    let call = "h:httpCall('outbound|80||b', {[':method'] = 'GET', [':path'] = '/', host = 'b'}, '', 100)";
    let setting = Value { kind: Some(Kind::StringValue("true".to_owned())) };
    let filter_context = Some(Struct { fields: [(SKIPS_ERRORS_KEY.to_owned(), setting)].into() });
    let skipping = pack(&Lua { filter_context, ..filters::protobuf::unpack(&script("a", "request", call)).unwrap() });
    for (hops, status) in [(0, None), (6, Some(500))] {
        let mut request = exchange(inbound(vec![skipping.clone()]), &format!("{GET}\nx-meshstore-hops: {hops}"));
        assert_eq!(pass_all(&mut request).await, status);
        assert_eq!(request.connection.shared.scripts.problems(Instant::now()).len(), 1);
    }
}
