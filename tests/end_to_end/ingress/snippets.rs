//! Each form of the subset of snippets gives the same status and headers as in a real nginx.

use std::{collections::BTreeMap, fs, net::SocketAddr, path::Path};

use harness::{Process, Requirement, free_port, listening, skip};
use serde_json::json;

use super::{Gateway, ingresses, open_stream, receives, serve, settings};

const HEADERS_MORE: &str = "/usr/lib/nginx/modules/ngx_http_headers_more_filter_module.so";

type Annotations = BTreeMap<String, String>;

#[tokio::test(flavor = "multi_thread")]
async fn each_form_responds_as_in_nginx() {
    if !Path::new(HEADERS_MORE).exists() {
        return skip(Requirement::NGINX, "nginx with the module headers-more is not installed");
    }
    let mut hosts: BTreeMap<String, Annotations> = serde_saphyr::from_str(include_str!("snippets.yaml")).unwrap();
    let mut cases = Vec::new();
    let mut table = json!({});
    for (host, annotations) in &mut hosts {
        let requests = annotations.remove("requests").unwrap();
        cases.extend(requests.lines().map(|line| line.replacen(" /", &format!(" {host}/"), 1)));
        table[format!("{host}/ v1")] = json!(annotations);
        table[format!("{host}/a/b v2")] = json!({});
    }
    let mut gateway = serve(&table.to_string()).await;
    let ours = responses(&gateway, &cases).await;

    let address = free_port();
    let _nginx = start_nginx(&gateway, address, &hosts);
    listening(address).await;
    gateway.divert_requests(address);
    let of_nginx = responses(&gateway, &cases).await;
    let differences: Vec<_> = ours.iter().zip(&of_nginx).filter(|(ours, of_nginx)| ours != of_nginx).collect();
    assert!(differences.is_empty(), "{differences:#?}");
}

/// Checks the cases. Returns the status and the headers of each response, without those that describe the server or
/// its own error page.
async fn responses(gateway: &Gateway, cases: &[String]) -> Vec<String> {
    gateway.expect(&cases.join("\n")).await;
    let mut responses = Vec::new();
    for case in cases {
        let (status, mut headers) = gateway.send(case.split_once(" => ").unwrap().0).await;
        let of_server = ["server", "date", "connection", "content-length", "content-type"];
        headers.retain(|name, _| !of_server.contains(&name.as_str()) && !name.starts_with("x-envoy-"));
        responses.push(format!("{case}: {status} {headers:?}"));
    }
    responses
}

fn start_nginx(gateway: &Gateway, address: SocketAddr, hosts: &BTreeMap<String, Annotations>) -> Process {
    let servers: String = hosts.iter().map(|(host, annotations)| server(address, host, annotations)).collect();
    let temporary = ["client_body", "proxy", "fastcgi", "uwsgi", "scgi"].map(|name| format!("{name}_temp_path temp;"));
    let file = gateway.file(&[&format!(
        "load_module {HEADERS_MORE}; daemon off; master_process off; pid nginx.pid; events {{}}
         http {{ access_log off; port_in_redirect off; types {{ text/plain txt; }} default_type text/html; {} {servers} }}",
        temporary.concat()
    )]);
    let dir = gateway.mesh.path("");
    fs::write(gateway.mesh.path("users"), "ann:{PLAIN}secret").unwrap();
    Process::start("nginx", "/usr/sbin/nginx", ["-e", "stderr", "-p", &dir, "-c", &file], Path::new(&dir))
}

/// The `server` block of a host, with each setting where the template of ingress-nginx has it.
fn server(address: SocketAddr, host: &str, annotations: &Annotations) -> String {
    let [of_server, of_location] =
        ["server-snippet", "configuration-snippet"].map(|name| annotations.get(name).cloned().unwrap_or_default());
    let directives = [
        ("auth-url", "auth_request /check;"),
        ("auth-type", "auth_basic Staff; auth_basic_user_file users;"),
        ("satisfy", "satisfy any;"),
    ];
    let checks: String =
        directives.into_iter().filter(|(name, _)| annotations.contains_key(*name)).map(|(_, text)| text).collect();
    let [v1, v2, v3] = ["{v1}", "{v2}", "{v3}"]
        .map(|port| format!("proxy_set_header Host $http_host; proxy_pass http://127.0.0.1:{port};"));
    format!(
        "server {{ listen {address}; server_name {host}; {of_server}
           location = /check {{ internal; {v3} }}
           location /a/b/ {{ {v2} }}
           location = /a/b {{ {v2} }}
           location / {{ {checks} {of_location} {v1} }}
         }}"
    )
}

#[tokio::test(flavor = "multi_thread")]
async fn a_block_holds_for_each_spelling_for_aliases_and_for_open_streams() {
    let table = "
        a.test/ v1:
          server-alias: alias.test
          configuration-snippet: 'if ($uri = /home) { return 301 https://$server_name/; }'
          server-snippet: 'location = /metrics { deny all; } location /lua { content_by_lua_file a.lua; }'
        moved.test/(.*) v1: {rewrite-target: 'https://new.test/$1', type: ImplementationSpecific}
        secure.test/ v1: {force-ssl-redirect: true}
        stream.test/ manual: {proxy-read-timeout: 3600}";
    let gateway = serve(table).await;
    gateway.apply(&[&settings("block-user-agents: 'OldBot,~*spider'")]).await;
    let cases = "
        GET a.test/ => 200 v1
        GET a.test/lua => 503
        GET a.test/;x/lua => 400
        GET alias.test/home => 301 location:https://a.test/
        GET alias.test/metrics;x => 403
        GET alias.test/ user-agent:oldbot => 403
        GET a.test/ user-agent:OldBot/2 => 200
        GET secure.test/a%2Fb//c => 308 location:https://secure.test/a%2Fb//c
        GET moved.test/a?b => 302 location:https://new.test/a?b";
    gateway.expect(cases).await;
    let [mut client, _backend] = open_stream(&gateway, "stream.test", true).await;
    gateway.apply(&[&ingresses("stream.test/ manual: {server-snippet: 'return 403;'}")]).await;
    assert!(!receives(&mut client, "").await);
}
