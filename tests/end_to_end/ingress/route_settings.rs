//! The features that Ingresses need, on the routes of the Gateway API and of Istio.

use super::{Gateway, SHARED, sticky_cookie};

const ROUTES: &str = "
apiVersion: gateway.networking.k8s.io/v1
kind: Gateway
metadata: {name: {proxy}}
spec: {gatewayClassName: istio, listeners: [{name: http, port: {port:8080}, protocol: HTTP}]}
---
apiVersion: gateway.networking.k8s.io/v1
kind: HTTPRoute
metadata: {name: shop}
spec:
  parentRefs: [{name: ours}]
  hostnames: [shop.test]
  rules:
  - {backendRefs: [{name: both, port: 80}], sessionPersistence: {cookie: {name: cart}}}
  - {name: admin, matches: [{path: {value: /admin}}], backendRefs: [{name: v1, port: 80}]}
  - matches: [{path: {value: /orders}}]
    backendRefs: [{name: v1, port: 80}]
    filters:
    - type: ExternalAuth
      externalAuth:
        protocol: HTTP
        backendRef: {name: v3, port: 80}
        http: {path: /check, allowedHeaders: [x-do, x-case], allowedResponseHeaders: [x-user]}
  - matches: [{path: {value: /broken}}]
    backendRefs: [{name: v1, port: 80}]
    filters: [{type: ExternalAuth, externalAuth: {protocol: GRPC, backendRef: {name: missing, port: 80}}}]
---
apiVersion: meshstore.io/v1
kind: RouteSettings
metadata: {name: admin}
spec: {targetRefs: [{kind: HTTPRoute, name: shop, sectionName: admin}], basicAuth: {secretName: users}}
---
apiVersion: networking.istio.io/v1
kind: Gateway
metadata: {name: {proxy}}
spec: {selector: {proxy: ours}, servers: [{port: {number: {port:8080}, protocol: HTTP}, hosts: [blog.test]}]}
---
apiVersion: networking.istio.io/v1
kind: VirtualService
metadata: {name: blog}
spec: {hosts: [blog.test], gateways: [ours], http: [{route: [{destination: {host: v1, port: {number: 80}}}]}]}
---
apiVersion: meshstore.io/v1
kind: RouteSettings
metadata: {name: blog}
spec:
  targetRefs: [{kind: VirtualService, name: blog}]
  externalAuth: {protocol: HTTP, backendRef: {name: v3, port: 80}, http: {allowedHeaders: [x-do]}}
  signInUrl: https://login.test/
  maxRequestBodyBytes: 10
  idleTimeout: 2s";

#[tokio::test(flavor = "multi_thread")]
async fn each_setting_applies_to_its_own_route() {
    let gateway = Gateway::start().await;
    gateway.apply(&[SHARED, ROUTES]).await;
    assert!(sticky_cookie(&gateway, "shop.test/").await.starts_with("cart="));
    let cases = "
        POST shop.test/ cookie:cart=forged body:11 => 200
        GET shop.test/admin => 401
        GET shop.test//admin => 401
        GET shop.test/admin 'authorization:Basic YW5uOnNlY3JldA==' => 200
        GET shop.test/orders x-user:root x-do:x-user=ann@v3 => 200 >x-user:ann
        GET shop.test/orders x-do:403@v3 => 403 upstreams:v3 >path:/check/orders
        GET shop.test/broken => 503 upstreams:none
        GET blog.test/a x-do:401@v3 => 302 location:https://login.test/?rd=http://blog.test%2Fa
        POST blog.test/ body:10 => 200
        POST blog.test/ body:11 => 413
        GET blog.test/ x-do:20000ms@v1 => 504";
    gateway.expect(cases).await;
    gateway.mesh.mesh(&["delete", "routesettings", "admin", "--wait"]).await.unwrap();
    gateway.expect("GET shop.test/admin => 200").await;
}

#[tokio::test(flavor = "multi_thread")]
async fn no_request_passes_while_a_protection_moves_between_the_listener_and_a_route() {
    let protections = |denied: &str, rule: &str| {
        format!(
            "
apiVersion: security.istio.io/v1
kind: AuthorizationPolicy
metadata: {{name: moving}}
spec: {{action: DENY, rules: [{{to: [{{operation: {{paths: [{denied}]}}}}]}}]}}
---
apiVersion: meshstore.io/v1
kind: RouteSettings
metadata: {{name: admin}}
spec: {{targetRefs: [{{kind: HTTPRoute, name: shop, sectionName: '{rule}'}}], basicAuth: {{secretName: users}}}}"
        )
    };
    let gateway = Gateway::start().await;
    gateway.apply(&[SHARED, ROUTES]).await;
    let moves = async {
        for (denied, rule) in [("/admin", "0"), ("/other", "admin")].repeat(10) {
            gateway.apply(&[&protections(denied, rule)]).await;
        }
    };
    let requests = async {
        loop {
            let (_, headers) = gateway.send("GET shop.test/admin").await;
            assert!(!headers.contains_key("backend"));
        }
    };
    tokio::select! {
        () = moves => {}
        () = requests => {}
    }
}
