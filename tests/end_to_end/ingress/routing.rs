//! Which backend gets a request, with which path and which headers.

use super::{serve, service, settings};

#[tokio::test(flavor = "multi_thread")]
async fn paths_are_matched_and_rewritten_as_by_nginx() {
    let table = "
        plain.test/segments v1: {}
        plain.test/chars v2: {type: ImplementationSpecific}
        plain.test/a/ v3: {}
        regex.test/item/[0-9]+ v1: {use-regex: true, type: ImplementationSpecific}
        regex.test/item v2: {type: Exact}
        regex.test/old/(?!private) v2: {type: ImplementationSpecific}
        whole.test/app v1: {rewrite-target: /}
        whole.test/api(/|$)(.*) v1: {rewrite-target: /$2, type: ImplementationSpecific}
        whole.test/other v2: {type: Exact}";
    let gateway = serve(table).await;
    let cases = "
        GET plain.test/segments/x => 200 v1
        GET plain.test/segmentsx => 404
        GET plain.test/charsx => 200 v2
        GET plain.test/CHARS => 404
        GET plain.test/a?q => 301 location:http://plain.test/a/?q
        GET plain.test/x/../%73egments => 200 v1
        GET plain.test//segments/a%2Fb => 200 v1 >path://segments/a%2Fb
        GET regex.test/ITEM/12/more => 200 v1
        GET regex.test/Items => 200 v2
        GET regex.test/x/item => 404
        GET regex.test/old/private => 503 upstreams:none
        GET whole.test/app/x.css?v=1 => 200 >path:/?v=1
        GET whole.test/apple => 200 >path:/
        GET whole.test/api => 200 >path:/
        GET whole.test/api/a%2Fb//c?d=%2F => 200 >path:/a/b/c?d=%2F
        GET whole.test/OTHERS => 200 v2 >path:/OTHERS";
    gateway.expect(cases).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_tls_entry_redirects_to_https_and_any_name_gets_a_certificate() {
    let table = "
        shop.test/ v1: {tls: shop}
        pending.test/ v1: {tls: missing}
        secure.test/ secure: {ssl-passthrough: true}";
    let gateway = serve(table).await;
    let cases = "
        POST shop.test/cart/ => 308 location:https://shop.test/cart <strict-transport-security
        GET shop.test/cart?a=b => 308 location:https://shop.test/cart?a=b
        GET pending.test/a => 308
        GET pending.test/a x-forwarded-proto:https => 308
        GET pending.test/.well-known/acme-challenge/token => 200
        GET https://shop.test/ => 200 cert:shop 'strict-transport-security:max-age=31536000; includeSubDomains'
        GET https://pending.test/ => 200 cert:unknown
        GET https://shop.test/ sni:127.0.0.1 => 200 cert:unknown
        GET https://secure.test/ => 200 secure cert:secure
        GET https://secure.test/ sni:shop.test => 421";
    gateway.expect(cases).await;
    gateway.apply(&[&settings("default-ssl-certificate: default/shop, hsts: 'false', ssl-redirect: 'false'")]).await;
    let cases = "
        GET https://unknown.test/ => 404 cert:shop
        GET https://shop.test/ sni:127.0.0.1 => 200 cert:shop <strict-transport-security
        GET shop.test/ => 200";
    gateway.expect(cases).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn redirects_are_sent_and_edited() {
    let table = "
        moved.test/ v1: {permanent-redirect: 'https://new.example$request_uri'}
        root.test/ v1: {app-root: /app, from-to-www-redirect: true}
        edited.test/ v1: {proxy-redirect-from: 'http://inner:8080/', proxy-redirect-to: 'https://$host/app/'}";
    let gateway = serve(table).await;
    let cases = "
        GET moved.test/a?b => 301 location:https://new.example/a?b
        GET root.test/ => 302 location:http://root.test/app
        GET www.root.test/a => 308 location:http://root.test/a
        GET edited.test/ x-do:302@v1,location=http://inner:8080/login@v1 => 302 location:https://edited.test/app/login
        GET edited.test/ x-do:302@v1,location=http://other/@v1 => 302 location:http://other/";
    gateway.expect(cases).await;
}

/// The backends do not record `X-Forwarded-For`, so a snippet copies it.
#[tokio::test(flavor = "multi_thread")]
async fn forwarded_headers_are_overwritten_unless_a_proxy_is_trusted() {
    let table = "
        a.test/ v1: {configuration-snippet: 'proxy_set_header X-Hops $http_x_forwarded_for;'}
        vhost.test/ v1: {upstream-vhost: inner.example}";
    let gateway = serve(table).await;
    let cases = "
        GET vhost.test/ => 200 >host:inner.example >x-forwarded-host:vhost.test
        GET a.test/ x-forwarded-for:6.6.6.6 x-real-ip:6.6.6.6 => 200 >x-hops:127.0.0.1 >x-real-ip:127.0.0.1
        GET a.test/ x-forwarded-host:evil x-forwarded-port:1 => 200 >x-forwarded-host:a.test >x-forwarded-port:PORT
        GET a.test/ x-forwarded-host:evil => 200 >host:a.test
        GET a.test/ x-forwarded-proto:https => 200 >x-forwarded-proto:http >x-scheme:http
        GET a.test/ x_user:root ssl-client-verify:SUCCESS => 200 >x_user >ssl-client-verify";
    gateway.expect(cases).await;
    gateway.apply(&[&settings("use-forwarded-headers: 'true', enable-underscores-in-headers: 'true'")]).await;
    let cases = "
        GET a.test/ x-forwarded-for:6.6.6.6 x-real-ip:7.7.7.7 => 200 >x-hops:6.6.6.6 >x-real-ip:6.6.6.6
        GET a.test/ x-forwarded-host:b.test x-forwarded-proto:https => 200 >x-forwarded-host:b.test >x-scheme:https
        GET a.test/ x-forwarded-host:b.test,c.test => 200 >host:b.test
        GET a.test/ x-forwarded-host:a.test@b.test => 200 >host:a.test
        GET a.test/ x-forwarded-host:vhost.test => 200 >host:vhost.test
        GET vhost.test/ x-forwarded-host:b.test => 200 >host:inner.example >x-forwarded-host:b.test
        GET a.test/ x_user:ann => 200 >x_user:ann";
    gateway.expect(cases).await;
    let policy = |selector: &str| {
        format!(
            "{{apiVersion: security.istio.io/v1, kind: AuthorizationPolicy, metadata: {{name: host}}, spec: {{action: DENY, \
             selector: {{matchLabels: {{{selector}}}}}, rules: [{{to: [{{operation: {{hosts: [b.test]}}}}]}}]}}}}"
        )
    };
    for (selector, host) in [("app: any", "a.test"), ("meshstore.io/ingress-class: ours", "b.test")] {
        gateway.apply(&[&policy(selector)]).await;
        gateway.expect(&format!("GET a.test/ x-forwarded-host:b.test => 200 >host:{host}")).await;
    }
    gateway.apply(&[&settings("use-forwarded-headers: 'true', proxy-real-ip-cidr: 10.0.0.0/8")]).await;
    gateway.expect("GET a.test/ x-forwarded-for:10.0.0.1 => 200 >x-real-ip:127.0.0.1").await;
    gateway.expect("GET a.test/ x-forwarded-host:b.test => 200 >host:a.test >x-forwarded-host:a.test").await;
    gateway.expect("GET a.test/ x-forwarded-proto:https => 200 >x-scheme:http").await;
    gateway.apply(&[&settings("enable-real-ip: 'true', proxy-real-ip-cidr: '10.0.0.0/8,127.0.0.1'")]).await;
    gateway.expect("GET a.test/ x-forwarded-for:1.1.1.1,6.6.6.6,10.0.0.1 => 200 >x-real-ip:6.6.6.6").await;
    gateway.apply(&[&settings("use-forwarded-headers: 'true', forwarded-for-header: X-Real-IP")]).await;
    gateway.expect("GET a.test/ x-forwarded-for:1.1.1.1 x-real-ip:6.6.6.6 => 200 >x-real-ip:6.6.6.6").await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_canary_gets_requests_only_while_it_has_an_endpoint() {
    let gateway = serve("{c.test/ v1: {}, c.test/ next: {canary: true, canary-weight: 100}}").await;
    gateway.apply(&[&service("next", "{v2}")]).await;
    gateway.expect("GET c.test/ => 200 v2").await;
    gateway.mesh.mesh(&["delete", "workloadentry", "next", "--wait"]).await.unwrap();
    gateway.expect("GET c.test/ => 200 v1").await;
}
