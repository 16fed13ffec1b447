//! No spelling of a path gets a file from nginx that a policy, a rate limit or a gateway's routes protect.

use harness::{Requirement, skip};

use super::host::{Host, User};

/// Responds with the path that it has resolved.
const NGINX: &str = "daemon off; pid nginx.pid; error_log stderr; events {}
http {
  access_log off; client_body_temp_path temp; proxy_temp_path temp; fastcgi_temp_path temp; uwsgi_temp_path temp; scgi_temp_path temp;
  server { listen 8000; return 200 $uri; }
}";

/// For nginx, each is `/admin/key`.
const SPELLINGS: &str = "/%2Fadmin/key /admin%2fkey /.%2Fadmin//key /public/..%2Fadmin/key /public/%2e%2e%2fadmin/key";

async fn nginx() -> Option<Host> {
    let mut host = Host::new(User::Nobody)?;
    if let Err(error) = host.run("/usr/sbin/nginx -v").await {
        skip(Requirement::NGINX, &error);
        return None;
    }
    host.start("server", "meshstore server");
    host.write("nginx.conf", NGINX);
    host.serve("web", "--port 8000 -- /usr/sbin/nginx -e stderr -p . -c nginx.conf").await;
    Some(host)
}

/// A command that prints the status for each of the paths, which spaces separate.
fn statuses(authority: &str, paths: &str) -> String {
    let urls: Vec<_> = paths.split(' ').map(|path| format!("--output /dev/null 'http://{authority}{path}'")).collect();
    format!("curl --silent --path-as-is --write-out '%{{http_code}} ' {}", urls.join(" "))
}

fn in_mesh(paths: &str) -> String {
    format!("meshstore run --service shop -- {}", statuses("web:8000", paths))
}

#[tokio::test(flavor = "multi_thread")]
async fn a_policy_holds_for_each_spelling() {
    let Some(host) = nginx().await else { return };
    for path in SPELLINGS.split(' ') {
        host.expect(&format!("meshstore run --service shop -- curl --silent http://web:8000{path}"), "/admin/key")
            .await;
    }
    for (action, operation) in [
        ("DENY", "paths: [/admin/*, /café/*]"),
        ("ALLOW", "notPaths: ['/admin/{**}', /café/*]"),
        ("ALLOW", "paths: [/public/*]"),
    ] {
        host.write(
            "policy.yaml",
            &format!(
                "{{apiVersion: security.istio.io/v1, kind: AuthorizationPolicy, metadata: {{name: paths}},
              spec: {{action: {action}, rules: [{{to: [{{operation: {{{operation}}}}}]}}]}}}}"
            ),
        );
        host.run("meshstore mesh apply -f policy.yaml --wait").await.unwrap();
        host.expect(&in_mesh(&format!("{SPELLINGS} /admin;x/key /caf%c3%a9/menu")), "403 403 403 403 403 403 403")
            .await;
        host.expect(&in_mesh(r"/public/group%2Fproject /public/a;v=1//b /public\x"), "200 200 400").await;
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn a_rate_limit_counts_each_spelling() {
    let Some(host) = nginx().await else { return };
    host.apply(
        "{apiVersion: meshstore.io/v1, kind: RateLimit, metadata: {name: admin}, spec: {selector: {matchLabels: {app: web}}, requests: 1, per: hour,
          rules: [{to: [{operation: {paths: [/public/*]}}], cost: 0}, {to: [{operation: {paths: [/admin/*]}}]}]}}",
    )
    .await;
    host.expect(&in_mesh(&format!("{SPELLINGS} /public/a%2Fb")), "429 429 429 429 429 200").await;
}

const GATEWAY: &str = "{apiVersion: networking.istio.io/v1, kind: Gateway, metadata: {name: edge},
 spec: {selector: {istio: ingressgateway}, servers: [{port: {number: 8080, name: http, protocol: HTTP}, hosts: ['*']}]}}
---
{apiVersion: networking.istio.io/v1, kind: VirtualService, metadata: {name: edge}, spec: {hosts: ['*'], gateways: [edge], http: [
  {match: [{uri: {prefix: /public/}}], route: [{destination: {host: web}}]},
  {match: [{uri: {prefix: /static}}], rewrite: {uri: /public/}, route: [{destination: {host: web}}]},
  {match: [{uri: {prefix: /admin/}}], directResponse: {status: 403}},
  {route: [{destination: {host: web}}]}]}}";

#[tokio::test(flavor = "multi_thread")]
async fn a_gateways_routes_hold_for_each_spelling() {
    let Some(mut host) = nginx().await else { return };
    let labels = "--labels istio=ingressgateway";
    host.run(&format!("meshstore cluster token create default/gateway {labels} > gateway.token")).await.unwrap();
    let identity = "--trust-bundle credentials/ca.crt --token-file gateway.token --service-account gateway";
    host.start("gateway", &format!("meshstore proxy gateway {identity} {labels}"));
    host.apply(GATEWAY).await;
    let paths = format!("{SPELLINGS} /static../admin/key /group%2Fproject");
    host.expect(&statuses("127.0.0.1:8080", &paths), "403 403 403 400 400 400 200").await;
}
