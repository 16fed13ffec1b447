//! The entries of a gateway whose configuration has a secret in each place that can hold one.

use compiler::{
    Client, CompiledMesh, Proxy, ProxyConfig,
    testing::{gateway, mesh, script, secret, trust_domain},
};
use serde_json::{Value, json};

use super::*;

/// Each secret begins with `MARKER`. xDS has the bytes of an API key's digest, and those spell `MARKERapi`.
const MESH: &str = r#"
{apiVersion: v1, kind: Service, metadata: {name: web}, spec: {selector: {app: web}, ports: [{name: http, port: 80}]}}
---
{apiVersion: networking.istio.io/v1, kind: WorkloadEntry, metadata: {name: web}, spec: {address: 10.0.0.1, labels: {app: web}}}
---
{apiVersion: networking.istio.io/v1, kind: Gateway, metadata: {name: edge}, spec: {selector: {istio: ingressgateway}, servers: [
  {port: {name: https, number: 443, protocol: HTTPS}, hosts: ['*.test'], tls: {mode: SIMPLE, credentialName: tls}}]}}
---
{apiVersion: networking.istio.io/v1, kind: VirtualService, metadata: {name: shop}, spec: {hosts: [shop.test], gateways: [edge], http: [
  {match: [{uri: {exact: /body}, headers: {x-a: {exact: MARKERmatch}}, queryParams: {b: {exact: MARKERquery}}}],
   directResponse: {status: 200, body: {string: MARKERbody}}},
  {match: [{uri: {exact: /away}}], redirect: {uri: /MARKERredirect}},
  {headers: {request: {set: {x-plain: MARKERheader}}}, timeout: 1.5s, route: [{destination: {host: web}}]}]}}
---
{apiVersion: networking.istio.io/v1, kind: VirtualService, metadata: {name: basic}, spec: {hosts: [basic.test], gateways: [edge],
  http: [{route: [{destination: {host: web}}]}]}}
---
{apiVersion: networking.istio.io/v1, kind: VirtualService, metadata: {name: oidc}, spec: {hosts: [oidc.test], gateways: [edge],
  http: [{route: [{destination: {host: web}}]}]}}
---
{apiVersion: v1, kind: Secret, metadata: {name: keys}, stringData: {auth: 'ann:$apr1$MARKERpw$bankLtSh1DZaLN1LJW0jO.',
  client-secret: MARKERclient, cookie-secret: MARKERcookie-secret-with-at-least-32-bytes}}
---
{apiVersion: meshstore.io/v1, kind: RouteSettings, metadata: {name: basic}, spec: {
  targetRefs: [{kind: VirtualService, name: basic}], basicAuth: {secretName: keys}}}
---
{apiVersion: meshstore.io/v1, kind: RouteSettings, metadata: {name: oidc}, spec: {
  targetRefs: [{kind: VirtualService, name: oidc}], oidc: {issuer: 'https://login.test', clientId: a, secretName: keys}}}
---
{apiVersion: meshstore.io/v1, kind: ApiProduct, metadata: {name: api}, spec: {hosts: [api.test]}}
---
{apiVersion: meshstore.io/v1, kind: ApiClient, metadata: {name: ann}, spec: {products: [api]}}
---
{apiVersion: meshstore.io/v1, kind: ApiKey, metadata: {name: ann}, spec: {client: ann,
  sha256: '4d41524b45526170696161616161616161616161616161616161616161616161'}}
---
{apiVersion: security.istio.io/v1, kind: RequestAuthentication, metadata: {name: jwt}, spec: {jwtRules: [
  {issuer: a, jwks: '{"keys": [{"kty": "oct", "alg": "HS256", "k": "MARKERjwksAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAA"}]}'},
  {issuer: b, jwksUri: 'https://ann:MARKERuser@login.test/keys?key=MARKERurl'}]}}
---
{apiVersion: meshstore.io/v1, kind: TelemetryBackend, metadata: {name: otel}, spec: {
  otlp: {endpoint: 'http://otel.test:4317', headers: {authorization: MARKERbackend}}}}
---
{apiVersion: telemetry.istio.io/v1, kind: Telemetry, metadata: {name: all}, spec: {tracing: [
  {providers: [{name: otel}], randomSamplingPercentage: 1, customTags: {key: {literal: {value: MARKERtag}}}}]}}
---
"#;

const TYPES: [&str; 5] = ["listeners", "routes", "clusters", "endpoints", "secrets"];

/// The built-in proxy without and with VHDS, and an Envoy.
fn gateways() -> [Proxy; 3] {
    let mut all = [gateway(), gateway(), gateway()];
    all[1].uses_vhds = true;
    all[2].client = Client::Envoy;
    all
}

fn compiled(proxy: &Proxy) -> ProxyConfig {
    let lua = script("lua", "", r#"handle:logInfo("MARKERlua")"#);
    let snapshot = mesh(&[MESH, &secret("tls", "shop.test"), &lua].concat());
    CompiledMesh::new(snapshot, &trust_domain(), None).for_proxy(proxy, None)
}

/// All resources, as a stream has sent them. The proxy has rejected each type, with the reason that `reason` gives.
fn rejected(config: &ProxyConfig, reason: impl Fn(String) -> String) -> Vec<SentResources> {
    let sent = |resource_type| {
        let resources: Vec<_> = config.resources(resource_type).iter().cloned().collect();
        let text = resources.iter().map(|resource| String::from_utf8_lossy(&resource.body.value)).collect();
        let rejection = Some(reason(text));
        SentResources { resource_type, resources, revision: None, is_pending: false, rejection, rejected: Vec::new() }
    };
    ResourceType::all().map(sent).collect()
}

fn described(sent: &[SentResources], wanted: &str) -> XdsStream {
    describe(ProxyState::default(), Some(sent), wanted, &mut 0)
}

#[test]
fn no_entry_and_no_reason_has_a_secret() {
    let mut planted = String::new();
    for proxy in gateways() {
        // The proxy quotes all that it was sent, with escaped line breaks.
        let sent = rejected(&compiled(&proxy), |text| text.replace('\n', "\\n"));
        let quoted: String = sent.iter().filter_map(|one| one.rejection.clone()).collect();
        let (_, key) = quoted.split_once("PRIVATE KEY-----\\n").expect("a private key");
        let words_of_key: Vec<_> = key[..150].split(['+', '/', '\\']).filter(|word| word.len() > 8).collect();
        let shown = format!("{:?}", TYPES.map(|wanted| described(&sent, wanted)));
        for secret in words_of_key.iter().map(|word| &word[1..]).chain(["MARKER"]) {
            assert!(!shown.contains(secret), "{secret} in {shown}");
        }
        planted += &quoted;
    }
    // Without this, the test would pass if the compiler sent no secret. Servers alone use the other markers.
    let places = "match query body redirect header pw client cookie api jwks tag lua".split(' ');
    let missing: Vec<_> = places.filter(|place| !planted.contains(&format!("MARKER{place}"))).collect();
    assert_eq!(missing, [""; 0]);
}

#[test]
fn a_reason_keeps_the_names_that_the_entries_show() {
    let sent = rejected(&compiled(&gateway()), |_| "shop.test: MARKERheader is too long".to_owned());
    let routes = described(&sent, "").types.into_iter().find(|one| one.r#type == "routes").expect("routes");
    assert_eq!((&*routes.state, &*routes.reason), ("rejected", "shop.test: (redacted) is too long"));
}

#[test]
fn each_type_has_its_entries() {
    const WEB: &str = "outbound|80||web.default.svc.cluster.local";
    for proxy in gateways() {
        let sent = rejected(&compiled(&proxy), |_| String::new());
        for (wanted, expected) in [
            ("listeners", json!({"address": "0.0.0.0:443", "match": ["SNI *.test"], "tls": true})),
            ("routes", json!({"match": ["/body", "header x-a", "parameter b"], "destination": ["status 200"]})),
            ("routes", json!({"destination": [WEB], "timeoutSeconds": 1.5})),
            ("clusters", json!({"name": WEB, "type": "EDS"})),
            ("endpoints", json!({"cluster": WEB, "address": "10.0.0.1:80"})),
            ("secrets", json!({"type": "certificate", "notAfter": "4096-01-01T00:00:00Z"})),
        ] {
            let entries = described(&sent, wanted).entries;
            let has_fields = |entry: &String| {
                let entry: Value = serde_json::from_str(entry).expect("JSON");
                expected.as_object().expect("an object").iter().all(|(name, value)| entry[name] == *value)
            };
            assert!(entries.iter().any(has_fields), "{expected} in {entries:#?}");
        }
    }
}

#[test]
fn the_entries_of_a_response_are_bounded() {
    let sent = rejected(&compiled(&gateway()), |_| String::new());
    let all = described(&sent, "routes").entries;
    let mut bytes = ENTRIES_BYTES_MAX - all[0].len();
    assert_eq!(describe(ProxyState::default(), Some(&sent), "routes", &mut bytes).entries, all[..1]);
    assert!(bytes > ENTRIES_BYTES_MAX, "the response is marked as truncated");
}
