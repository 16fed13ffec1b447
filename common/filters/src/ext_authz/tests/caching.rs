//! Which checks share a cached response, and how long a response lives.

use std::time::{Instant, SystemTime, UNIX_EPOCH};

use base64::{Engine, engine::general_purpose::URL_SAFE_NO_PAD};
use proto::authz::CachingExtAuthz;

use super::*;

type Change = fn(&mut RequestHead, &mut ConnectionInfo);

/// With a TTL of 60 seconds.
fn cached(mut authorizer: Authorizer, stale_if_error_millis: u32) -> Authorizer {
    let settings = CachingExtAuthz { ttl_millis: 60_000, stale_if_error_millis, ..CachingExtAuthz::default() };
    authorizer.cache = Some(CachePolicy::new(&settings));
    authorizer
}

fn over_http(stale_if_error_millis: u32) -> Authorizer {
    cached(by_http("", AuthorizationResponse::default()), stale_if_error_millis)
}

fn over_grpc(stale_if_error_millis: u32) -> Authorizer {
    let body = BufferSettings { max_request_bytes: 4, allow_partial_message: true, pack_as_bytes: true };
    cached(by_grpc(ExtAuthz { with_request_body: Some(body), ..ExtAuthz::default() }), stale_if_error_millis)
}

/// The key of the usual request after a change.
fn key_of(authorizer: &Authorizer, local_id: &str, body: &'static str, change: Change) -> CacheKey {
    let (key, _) = with_request(|request| {
        let mut connection = request.connection.clone();
        change(request.head, &mut connection);
        let request = FilterRequest { head: &mut *request.head, connection: &connection, client: None };
        let body = BufferedBody { bytes: body.into(), received: 4, is_partial: false };
        let check = authorizer.check_request(&request, local_id, Some(body)).expect("a check request");
        authorizer.cache_key(&check, &request, local_id)
    });
    key.expect("a key")
}

#[test]
fn a_cached_response_never_serves_another_caller_or_request() {
    let changes: [(&str, Change); 8] = [
        ("cookie", |head, _| head.headers.insert("cookie", "session=8")),
        ("token", |head, _| head.headers.insert("authorization", "Bearer u")),
        ("host", |head, _| head.headers.insert("host", "bank.example.com")),
        ("method", |head, _| head.method = http::Method::DELETE),
        ("query", |head, _| head.uri = http::Uri::from_static("/a/b?c=1&d=3")),
        ("caller", |_, connection| connection.peer_identity = Some(LOCAL_ID.into())),
        ("no caller", |_, connection| connection.peer_identity = None),
        ("a header inside another", |head, _| {
            head.headers.remove("cookie");
            head.headers.insert("authorization", "Bearer tcookiesession=7");
        }),
    ];
    for (authorizer, reconfigured) in [(over_http(0), over_http(1)), (over_grpc(0), over_grpc(1))] {
        let usual = key_of(&authorizer, LOCAL_ID, "body", |_, _| ());
        for (what, change) in changes {
            assert_ne!(key_of(&authorizer, LOCAL_ID, "body", change), usual, "{what}");
        }
        assert_ne!(key_of(&authorizer, LOCAL_ID, "bodz", |_, _| ()), usual);
        assert_ne!(key_of(&authorizer, "spiffe://cluster.local/ns/default/sa/db", "body", |_, _| ()), usual);
        assert_ne!(key_of(&reconfigured, LOCAL_ID, "body", |_, _| ()), usual);
    }
}

#[test]
fn equal_requests_have_one_key_at_all_replicas() {
    for authorizer in [over_http(0), over_grpc(0)] {
        let usual = key_of(&authorizer, LOCAL_ID, "body", |_, _| ());
        // Each round has other orders of hash maps.
        for _ in 0..20 {
            let key = key_of(&authorizer, LOCAL_ID, "body", |head, connection| {
                for name in ["x-request-id", "traceparent", "x-b3-spanid"] {
                    head.headers.insert(name, "1");
                }
                connection.peer_address.set_port(4321);
                connection.local_address.set_ip([10, 0, 0, 9].into());
            });
            assert_eq!(key, usual);
        }
    }
}

/// For how many seconds the response is fresh, and for how many it may be served stale. `None` if the service has
/// failed.
fn lifetimes(authorizer: &Authorizer, response: &AuthzResponse, authorization: &str) -> Option<(u64, u64)> {
    let sent = Instant::now();
    let (entry, _) = with_request(|request| {
        request.head.headers.insert("authorization", authorization);
        authorizer.cache_entry(request, response, sent)
    });
    let seconds = |end: Instant| end.duration_since(sent).as_secs();
    entry.map(|entry| (seconds(entry.fresh_until), seconds(entry.stale_until)))
}

#[test]
fn an_http_service_limits_the_lifetime_of_its_response() {
    let cases = [
        (200, "x-user", "alice", Some((60, 660))),
        (403, "x-user", "alice", Some((60, 660))),
        (429, "x-user", "alice", Some((0, 0))),
        (503, "x-user", "alice", None),
        (200, "set-cookie", "a=1", Some((0, 0))),
        (302, "set-cookie", "a=1", Some((0, 0))),
        (200, "cache-control", "No-Store", Some((0, 0))),
        (200, "cache-control", "max-age=9, private", Some((0, 0))),
        (200, "cache-control", "public, max-age=9", Some((9, 9))),
        (200, "cache-control", "max-age=100", Some((60, 100))),
        (200, "cache-control", "max-age=18446744073709551615", Some((60, 660))),
        (200, "cache-control", "max-age=soon", Some((0, 0))),
        (200, "cache-control", "must-revalidate", Some((60, 60))),
    ];
    for (status, name, value, expected) in cases {
        let status = StatusCode::from_u16(status).expect("a status");
        let mut response = AuthzResponse { status, ..AuthzResponse::default() };
        response.headers.insert(name, value.parse().expect("a value"));
        assert_eq!(lifetimes(&over_http(600_000), &response, "Basic a"), expected, "{status} {name}: {value}");
    }
    assert_eq!(lifetimes(&over_http(0), &AuthzResponse::default(), "Basic a"), Some((60, 0)));
    let large = AuthzResponse { body: vec![0; CacheEntry::RESPONSE_BYTES_MAX].into(), ..AuthzResponse::default() };
    assert_eq!(lifetimes(&over_http(0), &large, "Basic a"), Some((0, 0)));
}

#[test]
fn a_grpc_service_limits_the_lifetime_of_its_response() {
    for (name, value, expected) in [("x-a", "1", 60), ("Set-Cookie", "a=1", 0), ("cache-control", "max-age=9", 9)] {
        let headers = vec![option(name, value, None)];
        let ok = OkHttpResponse { response_headers_to_add: headers.clone(), ..OkHttpResponse::default() };
        let denied = DeniedHttpResponse { headers, ..DeniedHttpResponse::default() };
        for (code, response) in [(0, HttpResponse::OkResponse(ok)), (7, HttpResponse::DeniedResponse(denied))] {
            let status = Some(Status { code, ..Status::default() });
            let response = reply(&CheckResponse { status, http_response: Some(response), ..CheckResponse::default() });
            assert_eq!(lifetimes(&over_grpc(0), &response, "Basic a"), Some((expected, 0)), "{code} {name}");
        }
    }
    assert_eq!(lifetimes(&over_grpc(0), &AuthzResponse::default(), "Basic a"), None);
}

#[test]
fn a_cached_allow_never_outlives_its_jwt() {
    let now = SystemTime::now().duration_since(UNIX_EPOCH).expect("after 1970").as_secs();
    let until = |expires: u64| {
        let payload = URL_SAFE_NO_PAD.encode(format!(r#"{{"exp":{expires}}}"#));
        let bearer = format!("Bearer e30.{payload}.c2ln");
        lifetimes(&over_http(600_000), &AuthzResponse::default(), &bearer).expect("an entry")
    };
    assert_eq!(until(now - 1), (0, 0));
    assert!(matches!(until(now + 30), (..=30, ..=30)));
    assert!(matches!(until(now + 300), (60, ..=300)));
    assert_eq!(until(now + 86_400), (60, 660));
}

#[test]
fn the_operator_can_leave_the_path_out_of_the_key() {
    for mut authorizer in [over_http(0), over_grpc(0)] {
        authorizer.cache = Some(CachePolicy::new(&CachingExtAuthz { ignore_path: true, ..CachingExtAuthz::default() }));
        let usual = key_of(&authorizer, LOCAL_ID, "body", |_, _| ());
        assert_eq!(key_of(&authorizer, LOCAL_ID, "body", |head, _| head.uri = http::Uri::from_static("/x?y")), usual);
        assert_ne!(key_of(&authorizer, LOCAL_ID, "body", |head, _| head.headers.insert("cookie", "session=8")), usual);
    }
}
