//! Which clients get in.

use futures_util::future::join_all;
use harness::eventually;

use super::{ingresses, open_stream, receives, serve};

#[tokio::test(flavor = "multi_thread")]
async fn a_password_protects_a_path_and_a_setting_that_is_not_enforced_closes_it() {
    let table = "
        a.test/ v2: {}
        a.test/admin v1: {auth-type: basic, auth-secret: users, auth-realm: Staff}
        regex.test/ v2: {use-regex: true}
        regex.test/büro v1: {auth-type: basic, auth-secret: users}
        target.test/ v2: {}
        target.test/admin/(.*) v1: {rewrite-target: /$1$is_args$args, type: ImplementationSpecific}
        either.test/ v2: {use-regex: true}
        either.test/api(?!/public)|/admin v1: {type: ImplementationSpecific}";
    let gateway = serve(table).await;
    let cases = "
        GET a.test/admin => 401 'www-authenticate:Basic realm=\"Staff\"' upstreams:none
        GET a.test/admin 'authorization:Basic YW5uOnNlY3JldA==' => 200 v1 >authorization
        GET a.test/admin 'authorization:Basic YW5uOndyb25n' => 401
        GET a.test//%61dmin%2Fusers => 401
        GET a.test/admin;x => 400
        GET regex.test/b%c3%bcro => 401
        GET target.test/admin/x => 503
        GET either.test/admin => 503";
    gateway.expect(cases).await;
    gateway.mesh.mesh(&["delete", "secret", "users", "--wait"]).await.unwrap();
    gateway.expect("GET a.test/admin 'authorization:Basic YW5uOnNlY3JldA==' => 503").await;
}

#[tokio::test(flavor = "multi_thread")]
async fn an_auth_url_is_called_as_written_and_a_401_redirects_to_the_login() {
    let table = "
        a.test/ v1:
          auth-url: http://v3.default.svc/check?realm=a
          auth-signin: https://$host/oauth2/start
          auth-response-headers: X-User
          auth-snippet: proxy_set_header X-Tenant blue;
        b.test/ v1: {auth-url: 'http://login.invalid/'}";
    let gateway = serve(table).await;
    let cases = "
        POST a.test/x body:5 x-user:root x-do:202@v3,x-user=ann@v3 => 200 v1 >x-user:ann upstreams:v1,v3
        GET a.test/x x-user:root => 200 v1 >x-user
        GET a.test/x?y x-do:403@v3 => 403 upstreams:v3 >path:/check?realm=a >x-original-url:http://a.test/x?y
        PUT a.test/x x-original-method:GET x-do:403@v3 => 403 >x-original-method:PUT >x-tenant:blue >host:v3.default.svc
        GET a.test/x?y&z x-do:401@v3 => 302 location:https://a.test/oauth2/start?rd=http://a.test%2Fx%3Fy%26z
        GET a.test/x%2Fy x-do:403@v3 => 403 >x-original-uri:/x%2Fy
        GET a.test/x x-do:404@v3 => 500 upstreams:v3
        GET b.test/ => 500 upstreams:none";
    gateway.expect(cases).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn client_certificates_are_verified_for_a_whole_host() {
    let table = "
        a.test/ v1: {tls: shop, auth-tls-secret: default/shop, auth-tls-match-cn: CN=alice}
        a.test/more v2: {ssl-redirect: false}
        optional.test/ v1: {auth-tls-secret: shop, auth-tls-verify-client: optional}
        open.test/ v1: {}
        '*.any.test/ v1': {auth-tls-secret: shop, auth-tls-verify-client: optional_no_ca}
        own.any.test/ v2: {auth-tls-secret: shop, auth-tls-verify-client: optional}
        page.test/ v1: {auth-tls-secret: shop, auth-tls-verify-depth: 2, auth-tls-error-page: 'https://help.example/'}";
    let gateway = serve(table).await;
    let cases = "
        GET https://a.test/ cert:alice => 200 >ssl-client-verify:SUCCESS >ssl-client-subject-dn:O=Partner,CN=alice
        GET https://a.test/ cert:bob => 403
        GET https://a.test/ cert:untrusted => closed
        GET https://a.test/more => 400
        GET a.test/more => 400
        GET https://a.test/ cert:alice sni:optional.test => 421
        GET https://open.test/ cert:alice sni:optional.test => 421
        GET https://open.test/ cert:alice => 200 >x-forwarded-client-cert
        GET https://a.any.test/ cert:untrusted => 200
        GET https://own.any.test/ cert:untrusted sni:a.any.test => 421
        GET https://optional.test/ ssl-client-subject-dn:CN=root => 200 >ssl-client-verify:NONE >ssl-client-subject-dn
        GET https://page.test/ => 302 location:https://help.example/";
    gateway.expect(cases).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn source_ranges_apply_to_new_requests_and_to_open_streams() {
    let table = "
        in.test/ v1: {whitelist-source-range: '10.0.0.0/8, 127.0.0.1'}
        out.test/ v1: {whitelist-source-range: 10.0.0.0/8}
        denied.test/ v1: {denylist-source-range: 127.0.0.0/8}
        stream.test/ manual: {proxy-read-timeout: 3600}";
    let gateway = serve(table).await;
    let cases = "
        GET in.test/ => 200
        GET out.test/ x-forwarded-for:10.0.0.1 => 403
        GET denied.test/ => 403";
    gateway.expect(cases).await;
    let [mut client, _backend] = open_stream(&gateway, "stream.test", true).await;
    gateway.apply(&[&ingresses("stream.test/ manual: {whitelist-source-range: 10.0.0.0/8}")]).await;
    assert!(!receives(&mut client, "").await);
}

#[tokio::test(flavor = "multi_thread")]
async fn a_client_has_limits_of_rate_and_of_open_requests() {
    let table = "
        second.test/ v1: {limit-rps: 1}
        minute.test/ v1: {limit-rpm: 1}
        open.test/ manual: {limit-connections: 1, proxy-read-timeout: 3600}";
    let gateway = serve(table).await;
    let cases = "
        5x GET minute.test/ => 200
        5x GET second.test/ => 200";
    gateway.expect(cases).await;
    for request in ["GET minute.test/", "GET second.test/"] {
        let responses = join_all((0..30).map(|_| gateway.send(request))).await;
        assert!(responses.iter().any(|(status, _)| *status == 503), "{request}");
    }
    let stream = open_stream(&gateway, "open.test", false).await;
    gateway.apply(&[&super::service("manual", "{v1}")]).await;
    gateway.expect("GET open.test/ => 503 upstreams:none").await;
    drop(stream);
    eventually("the stream no longer counts", || async {
        (gateway.send("GET open.test/").await.0 == 200).then_some(())
    })
    .await;
}

#[tokio::test(flavor = "multi_thread")]
async fn cors_allows_any_origin_by_default_but_echoes_only_a_listed_one() {
    let table = "
        any.test/ v1: {enable-cors: true, auth-type: basic, auth-secret: users}
        some.test/ v1: {enable-cors: true, cors-allow-origin: 'https://*.b', cors-allow-methods: PUT, cors-max-age: 5}";
    let gateway = serve(table).await;
    let cases = "
        GET any.test/ origin:https://a.b => 401 access-control-allow-origin:* access-control-allow-credentials:true
        OPTIONS any.test/ origin:https://a.b access-control-request-method:PUT => 204 access-control-allow-origin:*
        OPTIONS some.test/ origin:https://a.b access-control-request-method:PUT => 204 access-control-max-age:5
        GET some.test/ origin:https://a.b => 200 access-control-allow-origin:https://a.b
        GET some.test/ origin:https://a.c => 200 <access-control-allow-origin";
    gateway.expect(cases).await;
}
