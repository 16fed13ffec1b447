//! Check requests, and the effects of their responses. `tests/end_to_end/envoy/ext_authz.rs` compares both with Envoy.

mod caching;

use http::{Extensions, Request, StatusCode};
use message::{Headers, RequestHead};
use proto::{
    envoy::{
        config::core::v3::{
            GrpcService, HeaderValue, HeaderValueOption, HttpUri, QueryParameter,
            grpc_service::{EnvoyGrpc, TargetSpecifier},
            http_uri::HttpUpstreamType,
        },
        extensions::filters::http::ext_authz::v3::{
            AuthorizationResponse, BufferSettings, ExtAuthz, HttpService, ext_authz::Services,
        },
        service::auth::v3::{
            CheckRequest, CheckResponse, DeniedHttpResponse, OkHttpResponse, check_response::HttpResponse,
        },
        r#type::{
            matcher::v3::{ListStringMatcher, StringMatcher, string_matcher::MatchPattern},
            v3::HttpStatus,
        },
    },
    google::{protobuf::BoolValue, rpc::Status},
};

use super::*;
use crate::{ConnectionInfo, FilterRequest, Sanitizer, grpc};

const LOCAL_ID: &str = "spiffe://cluster.local/ns/default/sa/web";

fn by_grpc(settings: ExtAuthz) -> Authorizer {
    let target = EnvoyGrpc { cluster_name: "opa".to_owned(), ..EnvoyGrpc::default() };
    let service = GrpcService { target_specifier: Some(TargetSpecifier::EnvoyGrpc(target)), ..GrpcService::default() };
    Authorizer::compile(ExtAuthz { services: Some(Services::GrpcService(service)), ..settings }).expect("valid")
}

fn list(names: &[&str]) -> ListStringMatcher {
    let exact = |name: &&str| StringMatcher {
        match_pattern: Some(MatchPattern::Exact((*name).to_owned())),
        ..StringMatcher::default()
    };
    ListStringMatcher { patterns: names.iter().map(exact).collect() }
}

fn by_http(path_prefix: &str, response: AuthorizationResponse) -> Authorizer {
    let server =
        HttpUri { http_upstream_type: Some(HttpUpstreamType::Cluster("login".to_owned())), ..HttpUri::default() };
    let service = HttpService {
        server_uri: Some(server),
        path_prefix: path_prefix.to_owned(),
        authorization_response: Some(response),
        ..HttpService::default()
    };
    let settings = ExtAuthz {
        services: Some(Services::HttpService(service)),
        allowed_headers: Some(list(&["cookie"])),
        ..ExtAuthz::default()
    };
    Authorizer::compile(settings).expect("valid")
}

/// Calls `test` with a request of a workload of the mesh.
fn with_request<T>(test: impl FnOnce(&mut FilterRequest<'_>) -> T) -> (T, RequestHead) {
    let request = Request::post("/a/b?c=1&d=2")
        .header("host", "shop.example.com")
        .header("cookie", "session=7")
        .header("x-user", "mallory")
        .header("x-tag", "1")
        .header("x-tag", "2")
        .header("authorization", "Bearer t");
    let mut head = RequestHead::from(request.body(()).expect("a request").into_parts().0);
    let connection = ConnectionInfo {
        load_balancer: None,
        peer_address: ([10, 0, 0, 7], 1234).into(),
        local_address: ([10, 0, 0, 8], 80).into(),
        peer_identity: Some("spiffe://cluster.local/ns/default/sa/caller".into()),
        certificate: None,
        tls: true,
        server_name: None,
    };
    let result = test(&mut FilterRequest { head: &mut head, connection: &connection, client: None });
    (result, head)
}

#[test]
fn added_headers_of_a_check_request_may_have_command_operators() {
    use proto::envoy::{config::core::v3::HeaderValue, extensions::filters::http::ext_authz::v3::AuthorizationRequest};
    for (format, expected) in [
        ("%REQ(:METHOD)% %REQ(:AUTHORITY)%%REQ(:PATH)%", "POST shop.example.com/a/b?c=1&d=2"),
        ("%REQ(x-user)% at %DOWNSTREAM_REMOTE_ADDRESS_WITHOUT_PORT%", "mallory at 10.0.0.7"),
        ("100%%", "100%"),
    ] {
        let added = HeaderValue { key: "x-added".to_owned(), value: format.to_owned(), ..Default::default() };
        let cluster = HttpUpstreamType::Cluster("login".to_owned());
        let service = HttpService {
            server_uri: Some(HttpUri { http_upstream_type: Some(cluster), ..HttpUri::default() }),
            authorization_request: Some(AuthorizationRequest { headers_to_add: vec![added], ..Default::default() }),
            ..HttpService::default()
        };
        let settings = ExtAuthz { services: Some(Services::HttpService(service)), ..ExtAuthz::default() };
        let authorizer = Authorizer::compile(settings).expect("valid");
        let (check, _) = with_request(|request| authorizer.check_request(request, LOCAL_ID, None).expect("a request"));
        assert_eq!(check.headers()["x-added"], expected);
    }
}

#[test]
fn a_grpc_service_receives_the_peer_and_the_request() {
    let settings = BufferSettings { max_request_bytes: 4, allow_partial_message: true, pack_as_bytes: false };
    let authorizer = by_grpc(ExtAuthz { with_request_body: Some(settings), ..ExtAuthz::default() });
    let body = Some(BufferedBody { bytes: b"a\xff".as_slice().into(), received: 7, is_partial: true });
    let (check_request, _) =
        with_request(|request| authorizer.check_request(request, LOCAL_ID, body).expect("a check request"));
    assert_eq!(check_request.uri(), "/envoy.service.auth.v3.Authorization/Check");
    let sent: CheckRequest = grpc::message(check_request.body()).expect("a message");
    let attributes = sent.attributes.expect("attributes");
    let principal =
        |peer: Option<proto::envoy::service::auth::v3::attribute_context::Peer>| peer.unwrap_or_default().principal;
    assert_eq!(principal(attributes.source), "spiffe://cluster.local/ns/default/sa/caller");
    assert_eq!(principal(attributes.destination), LOCAL_ID);
    let http = attributes.request.and_then(|request| request.http).expect("a request");
    assert_eq!((&*http.method, &*http.path, &*http.host), ("POST", "/a/b?c=1&d=2", "shop.example.com"));
    assert_eq!((&*http.protocol, &*http.scheme, &*http.body, http.size), ("HTTP/1.1", "https", "a!", 7));
    let expected = [
        (":authority", "shop.example.com"),
        (":method", "POST"),
        (":path", "/a/b?c=1&d=2"),
        (":scheme", "https"),
        ("authorization", "Bearer t"),
        ("cookie", "session=7"),
        ("x-envoy-auth-partial-body", "true"),
        ("x-tag", "1,2"),
        ("x-user", "mallory"),
    ];
    assert_eq!(http.headers, expected.map(|(name, value)| (name.to_owned(), value.to_owned())).into());
}

#[test]
fn an_http_service_gets_the_listed_headers() {
    let authorizer = by_http("/verify", AuthorizationResponse::default());
    let (check_request, _) =
        with_request(|request| authorizer.check_request(request, LOCAL_ID, None).expect("a check request"));
    assert_eq!(
        (check_request.method().as_str(), check_request.uri().to_string()),
        ("POST", "/verify/a/b?c=1&d=2".to_owned())
    );
    let text = |value: &http::HeaderValue| value.to_str().expect("text").to_owned();
    let headers: std::collections::BTreeMap<_, _> =
        check_request.headers().iter().map(|(name, value)| (name.as_str(), text(value))).collect();
    let expected =
        [("authorization", "Bearer t"), ("content-length", "0"), ("cookie", "session=7"), ("host", "shop.example.com")];
    assert_eq!(headers, expected.map(|(name, value)| (name, value.to_owned())).into());
}

fn reply(response: &CheckResponse) -> AuthzResponse {
    let trailers =
        [("grpc-status", "0")].map(|(name, value)| (name.parse().expect("a name"), value.parse().expect("a value")));
    AuthzResponse {
        status: StatusCode::OK,
        trailers: trailers.into_iter().collect(),
        body: grpc::frame(response),
        ..AuthzResponse::default()
    }
}

fn option(name: &str, value: &str, append: Option<bool>) -> HeaderValueOption {
    #[expect(deprecated, reason = "most services still use it")]
    HeaderValueOption {
        header: Some(HeaderValue { key: name.to_owned(), value: value.to_owned(), ..HeaderValue::default() }),
        append: append.map(|value| BoolValue { value }),
        ..HeaderValueOption::default()
    }
}

fn values<'a>(headers: &'a Headers, name: &'static str) -> Vec<&'a str> {
    headers.get_all(name).map(|value| str::from_utf8(value).expect("text")).collect()
}

fn mutated_response(filter_state: &Extensions) -> Headers {
    let mut headers = Headers::default();
    apply_response_mutations(filter_state, &mut headers);
    headers
}

#[test]
fn a_service_changes_the_request_that_it_allows() {
    let parameter = QueryParameter { key: "d".to_owned(), value: "3".to_owned() };
    let response = OkHttpResponse {
        headers: vec![
            option("x-user", "alice", Some(false)),
            option("x-tag", "3", Some(true)),
            option("x-new", "1", None),
        ],
        headers_to_remove: ["authorization", "host", ":path"].map(str::to_owned).into(),
        response_headers_to_add: vec![option("set-cookie", "seen=1", Some(true))],
        query_parameters_to_set: vec![parameter],
        query_parameters_to_remove: vec!["c".to_owned()],
        ..OkHttpResponse::default()
    };
    let response =
        CheckResponse { http_response: Some(HttpResponse::OkResponse(response)), ..CheckResponse::default() };
    for clears_route_cache in [false, true] {
        let authorizer = by_grpc(ExtAuthz { clear_route_cache: clears_route_cache, ..ExtAuthz::default() });
        let (decision, head) = with_request(|request| authorizer.decide(request, None, Ok(reply(&response))));
        assert_eq!(decision.expect("allowed"), clears_route_cache);
        assert_eq!(values(&head.headers, "x-user"), ["alice"]);
        assert_eq!(values(&head.headers, "x-tag"), ["1,2,3"]);
        assert_eq!(values(&head.headers, "x-new"), ["1"]);
        assert_eq!(values(&head.headers, "authorization"), [""; 0]);
        assert_eq!(
            (head.uri.to_string(), head.headers.get_str("host").expect("a host")),
            ("/a/b?d=3".to_owned(), "shop.example.com")
        );
        assert_eq!(values(&mutated_response(&head.extensions), "set-cookie"), ["seen=1"]);
    }
}

#[test]
fn a_client_cannot_forge_the_headers_of_a_service_by_underscores() {
    let response = OkHttpResponse {
        headers: vec![option("x-user", "alice", Some(false))],
        headers_to_remove: vec!["x-secret".to_owned()],
        ..OkHttpResponse::default()
    };
    let response =
        CheckResponse { http_response: Some(HttpResponse::OkResponse(response)), ..CheckResponse::default() };
    let names = ["x_user", "x.secret", "x_tag"];
    let (_, head) = with_request(|request| {
        for name in names {
            request.head.headers.insert(name, "forged");
        }
        by_grpc(ExtAuthz::default()).decide(request, None, Ok(reply(&response)))
    });
    assert_eq!(names.map(|name| head.headers.contains(name)), [false, false, true]);
}

/// Status, body and details of a denial; `None` for a request that continues.
fn denial(authorizer: &Authorizer, reply: Result<AuthzResponse, AuthzError>) -> Option<(u16, String, String)> {
    let (decision, _) = with_request(|request| authorizer.decide(request, Some("rule"), reply));
    match decision {
        Ok(false) => None,
        Err(local_reply) => {
            let details = local_reply.details.as_deref().unwrap_or_default().to_owned();
            Some((local_reply.status.as_u16(), String::from_utf8_lossy(&local_reply.body).into_owned(), details))
        }
        other => panic!("{other:?}"),
    }
}

#[test]
fn only_a_valid_allow_lets_a_request_pass() {
    let denied = |code| {
        let denied =
            DeniedHttpResponse { status: Some(HttpStatus { code }), body: "no".to_owned(), ..Default::default() };
        let status = Some(Status { code: 7, ..Status::default() });
        reply(&CheckResponse {
            status,
            http_response: Some(HttpResponse::DeniedResponse(denied)),
            ..Default::default()
        })
    };
    let invalid = || {
        let response = OkHttpResponse { headers: vec![option("a b", "1", None)], ..Default::default() };
        reply(&CheckResponse { http_response: Some(HttpResponse::OkResponse(response)), ..Default::default() })
    };
    let no_response = || Err(AuthzError::Unavailable("it is down".to_owned()));
    let malformed = || AuthzResponse { body: b"x".as_slice().into(), ..reply(&CheckResponse::default()) };
    let unavailable = || {
        let mut reply = reply(&CheckResponse::default());
        reply.trailers.insert("grpc-status", "14".parse().expect("a value"));
        reply
    };
    let strict = by_grpc(ExtAuthz { status_on_error: Some(HttpStatus { code: 503 }), ..ExtAuthz::default() });
    let open = by_grpc(ExtAuthz { failure_mode_allow: true, ..ExtAuthz::default() });
    let dry_run = by_grpc(ExtAuthz { shadow_mode: true, ..ExtAuthz::default() });
    let expected = |status, body: &str, details: &str| Some((status, body.to_owned(), details.to_owned()));
    assert_eq!(denial(&strict, Ok(reply(&CheckResponse::default()))), None);
    assert_eq!(denial(&strict, Ok(denied(0))), expected(403, "no", "ext_authz_denied[rule]"));
    assert_eq!(denial(&strict, Ok(denied(401))), expected(401, "no", "ext_authz_denied[rule]"));
    assert_eq!(denial(&strict, no_response()), expected(503, "", "ext_authz_error[rule]: it is down"));
    assert_eq!(denial(&strict, Ok(malformed())).map(|(status, ..)| status), Some(503));
    assert_eq!(denial(&strict, Ok(unavailable())).map(|(status, ..)| status), Some(503));
    assert_eq!(denial(&strict, Ok(invalid())).map(|(status, ..)| status), Some(500));
    assert_eq!(denial(&open, no_response()), None);
    assert_eq!(denial(&open, Ok(denied(0))).map(|(status, ..)| status), Some(403));
    assert_eq!(denial(&open, Ok(invalid())).map(|(status, ..)| status), Some(500));
    assert_eq!(denial(&dry_run, Ok(denied(0))), None);
}

#[test]
fn a_clients_value_of_a_header_that_the_service_may_set_reaches_only_the_service() {
    let response = AuthorizationResponse { allowed_upstream_headers: Some(list(&["x-user"])), ..Default::default() };
    let mut authorizer = by_http("", response);
    authorizer.allowed_headers = attributes::AllowedHeaders::default();
    for (is_dry_run, expected) in [(false, vec![]), (true, vec!["mallory"])] {
        authorizer.is_dry_run = is_dry_run;
        let mut sanitizer = Sanitizer::default();
        authorizer.reserve_headers(&mut sanitizer);
        let (check_request, head) = with_request(|request| {
            sanitizer.sanitize(request.head, false);
            authorizer.decide(request, None, Ok(AuthzResponse::default())).expect("a guest is allowed");
            authorizer.check_request(request, LOCAL_ID, None).expect("a check request")
        });
        assert_eq!(values(&check_request.headers().into(), "x-user"), ["mallory"]);
        assert_eq!(values(&head.headers, "x-user"), expected, "dry run: {is_dry_run}");
    }
}

#[test]
fn the_status_of_an_http_service_decides() {
    let response = AuthorizationResponse {
        allowed_upstream_headers: Some(list(&["x-user"])),
        allowed_client_headers: Some(list(&["set-cookie"])),
        allowed_client_headers_on_success: Some(list(&["x-left"])),
        ..AuthorizationResponse::default()
    };
    let authorizer = by_http("", response);
    let reply = |status| {
        let headers = [
            ("x-user", "alice"),
            ("set-cookie", "a=1"),
            ("set-cookie", "b=2"),
            ("x-left", "9"),
            ("location", "/login"),
            ("content-length", "4"),
            ("x-envoy-auth-headers-to-remove", "x-tag, authorization"),
        ];
        let headers = headers.map(|(name, value)| (name.parse().expect("a name"), value.parse().expect("a value")));
        let status = StatusCode::from_u16(status).expect("a status");
        AuthzResponse { status, headers: headers.into_iter().collect(), ..AuthzResponse::default() }
    };
    let (decision, head) = with_request(|request| authorizer.decide(request, None, Ok(reply(200))));
    assert!(matches!(decision, Ok(false)), "{decision:?}");
    assert_eq!((values(&head.headers, "x-user"), values(&head.headers, "cookie")), (vec!["alice"], vec!["session=7"]));
    assert!(!head.headers.contains("x-tag") && !head.headers.contains("authorization"));
    assert_eq!(values(&mutated_response(&head.extensions), "x-left"), ["9"]);
    for status in [202, 302, 401] {
        let (decision, _) = with_request(|request| authorizer.decide(request, None, Ok(reply(status))));
        let Err(local_reply) = decision else { panic!("{decision:?}") };
        assert_eq!(
            (local_reply.status.as_u16(), values(&Headers::from(&local_reply.headers), "set-cookie")),
            (status, vec!["a=1", "b=2"])
        );
        assert_eq!(
            (values(&Headers::from(&local_reply.headers), "location"), local_reply.headers.len()),
            (vec!["/login"], 3)
        );
    }
    assert_eq!(denial(&authorizer, Ok(reply(500))).map(|(status, ..)| status), Some(403));
}

#[test]
fn the_service_of_a_route_cannot_change_the_client_address() {
    const NAME: &str = "x-forwarded-for";
    let target = TargetSpecifier::EnvoyGrpc(EnvoyGrpc { cluster_name: "a".to_owned(), ..EnvoyGrpc::default() });
    let grpc = Services::GrpcService(GrpcService { target_specifier: Some(target), ..GrpcService::default() });
    let server = HttpUri { http_upstream_type: Some(HttpUpstreamType::Cluster("a".to_owned())), ..HttpUri::default() };
    let http = Services::HttpService(HttpService { server_uri: Some(server), ..HttpService::default() });
    let of_grpc = |name, append| {
        let allowed = OkHttpResponse { headers: vec![option(name, "6.6.6.6", append)], ..OkHttpResponse::default() };
        reply(&CheckResponse { http_response: Some(HttpResponse::OkResponse(allowed)), ..CheckResponse::default() })
    };
    let of_http = |name: &'static str, value| {
        let mut response = AuthzResponse::default();
        response.headers.insert(name, http::HeaderValue::from_static(value));
        response
    };
    for (services, response) in [
        (&grpc, of_grpc(NAME, None)),
        (&grpc, of_grpc(NAME, Some(true))),
        (&grpc, of_grpc("x_forwarded_for", None)),
        (&http, of_http(NAME, "6.6.6.6")),
        (&http, of_http("x-envoy-auth-headers-to-remove", NAME)),
    ] {
        let settings = ExtAuthz { services: Some(services.clone()), ..ExtAuthz::default() };
        let wire = proto::route::ExternalAuth {
            ext_authz: prost::Message::encode_to_vec(&settings).into(),
            copies_all_headers: true,
            derived_request_headers: vec![proto::route::Header { name: NAME.to_owned(), format: "7.7.7.7".to_owned() }],
            ..Default::default()
        };
        let derives_nothing = proto::route::ExternalAuth { derived_request_headers: Vec::new(), ..wire.clone() };
        for wire in [wire, derives_nothing] {
            let (decision, head) = with_request(|request| {
                request.head.headers.insert(NAME, "10.0.0.7");
                Authorizer::for_route(&wire).expect("valid").decide(request, None, Ok(response.clone()))
            });
            decision.expect("allowed");
            assert_eq!(values(&head.headers, NAME), ["10.0.0.7"]);
        }
    }
}
