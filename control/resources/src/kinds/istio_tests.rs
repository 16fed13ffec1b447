//! Validation results for input for which Istio's webhook, or the CRDs of the Gateway API, are the reference.

use crate::testing::parsed;

/// `error`, `warning` or `accepted`, with the first message.
fn validation_result(kind: &str, spec: &str) -> String {
    let [errors, warnings] = parsed(kind, &format!("{{{spec}}}")).validate();
    match (errors.first(), warnings.first()) {
        (Some(error), _) => format!("error: {} ({})", error.message, error.suggestion),
        (None, Some(warning)) => format!("warning: {}", warning.message),
        (None, None) => "accepted".to_owned(),
    }
}

fn assert_results(kind: &str, template: &str, cases: &[(&str, &str)]) {
    for (part, expected) in cases {
        let found = validation_result(kind, &template.replace("PART", part));
        let (level, text) = expected.split_once(' ').unwrap_or((expected, ""));
        assert!(found.starts_with(level) && found.contains(text), "{kind} {part}: {found}");
    }
}

#[test]
fn routes() {
    let cases = [
        ("match: [{withoutHeaders: {':method': {exact: DELETE}}, headers: {':path': {prefix: /a}}}]", "accepted"),
        ("match: [{headers: {':other': {exact: a}}}]", "error :authority"),
        ("match: [{headers: {a: {regex: '*'}}}]", "error RE2"),
        (r"match: [{uri: {regex: '/{id}/[\w-.]+'}}]", "accepted"),
        ("match: [{sourceNamespace: 'test-*'}]", "error no wildcard"),
        ("headers: {request: {set: {':path': /a}}}", "error header name"),
        ("rewrite: {uri: ' '}", "error uriRegexRewrite"),
        ("rewrite: {uri: api}", "error \"/api\""),
        ("retries: {attempts: 0}", "accepted"),
        ("retries: {retryOn: 5xx}", "error attempts"),
        ("retries: {attempts: 0, perTryTimeout: 1s}", "error attempts"),
    ];
    assert_results("VirtualService", "hosts: [a], http: [{route: [{destination: {host: a}}], PART}]", &cases);
    let cases = [
        ("http: [{redirect: {}}]", "error itself"),
        ("http: [{redirect: {redirectCode: 302}}]", "error itself"),
        ("http: [{redirect: {derivePort: FROM_PROTOCOL_DEFAULT}}]", "accepted"),
        ("http: [{match: [{uri: {exact: /a}}], redirect: {prefixRewrite: /b}}]", "error prefix"),
        ("tcp: [{match: [{sourceNamespace: 'a*'}], route: [{destination: {host: a}}]}]", "warning no wildcard"),
        ("exportTo: ['*', '.'], http: [{redirect: {uri: /}}]", "error only entry"),
        ("exportTo: ['.', default], http: [{redirect: {uri: /}}]", "error duplicate"),
    ];
    assert_results("VirtualService", "hosts: [a], PART", &cases);
    let cases = [
        ("headers: [{name: a, value: b}, {name: a, value: c}]", "error duplicate"),
        ("queryParams: [{name: a, value: b}, {name: a, value: c}]", "error duplicate"),
        ("headers: [{name: a, value: b}, {name: A, value: c}]", "accepted"),
    ];
    assert_results("HTTPRoute", "parentRefs: [{name: a}], rules: [{matches: [{PART}]}]", &cases);
}

#[test]
fn hosts_outside_the_mesh() {
    let cases = [
        ("subjectAltNames: [api.example.com, '*.example.com', 'spiffe://example.com/a']", "accepted"),
        ("subjectAltNames: ['a b']", "error URI"),
        ("endpoints: [{address: 192.0.2.1, ports: {HTTPS: 8443}}]", "accepted"),
        ("endpoints: [{address: 192.0.2.1, ports: {HTPS: 8443}}]", "error \"HTTPS\""),
        ("addresses: [192.0.2.0/24]", "error CIDR"),
    ];
    let entry = "hosts: [a.example], resolution: DNS, ports: [{name: HTTPS, number: 443}], PART";
    assert_results("ServiceEntry", entry, &cases);
    let cases = [
        ("mode: SIMPLE, subjectAltNames: ['*.example.com', 'spiffe://example.com/a', API.example.com]", "accepted"),
        ("mode: SIMPLE, subjectAltNames: [a.example], insecureSkipVerify: true", "error insecureSkipVerify"),
        ("mode: SIMPLE, clientCertificate: /a, privateKey: /b", "warning MUTUAL"),
        ("mode: MUTUAL, clientCertificate: /a", "error privateKey"),
        ("mode: DISABLE, sni: a.example, subjectAltNames: [a.example]", "warning DISABLE"),
        ("caCertificates: /a", "error SIMPLE"),
        ("mode: ISTIO_MUTUAL, caCertificates: /a", "warning mesh"),
        ("mode: ISTIO_MUTUAL, subjectAltNames: [a.example]", "error SPIFFE"),
    ];
    assert_results("DestinationRule", "host: a.example, trafficPolicy: {tls: {PART}}", &cases);
}

#[test]
fn gateway_servers() {
    let cases = [
        ("HTTP}, tls: {httpsRedirect: yes}", "accepted"),
        ("HTTP}, tls: {httpsRedirect: true, minProtocolVersion: TLSV1_2}", "warning httpsRedirect"),
        ("HTTP}, tls: {mode: SIMPLE, credentialName: a}", "error without TLS"),
        ("TCP}, tls: {}", "error without TLS"),
        ("REDIS}", "accepted"),
        ("MySQL}", "accepted"),
        ("TLS}, tls: {mode: PASSTHROUGH, credentialName: a}", "warning SIMPLE"),
        ("TLS}, tls: {mode: ISTIO_MUTUAL, credentialName: a}", "error SIMPLE"),
        (
            "TLS}, tls: {mode: SIMPLE, credentialName: a, cipherSuites: [TLS_ECDHE_RSA_WITH_AES_256_GCM_SHA384]}",
            "accepted",
        ),
        ("TLS}, tls: {mode: SIMPLE, credentialName: a, cipherSuites: [TLS_AES_256_GCM_SHA384]}", "warning TLS 1.3"),
        ("TLS}, tls: {mode: SIMPLE, credentialName: a, cipherSuites: [AES128-SHA]}", "warning forward secrecy"),
    ];
    assert_results("Gateway", "servers: [{hosts: ['*'], port: {number: 1, protocol: PART}]", &cases);
}

#[test]
fn policies_and_telemetry() {
    let cases = [(":authority", "accepted"), (":path", "accepted"), (":other", "error header name")];
    assert_results("AuthorizationPolicy", "rules: [{when: [{key: 'request.headers[PART]', values: ['*']}]}]", &cases);
    let cases = [
        ("jwksUri: 'https://a.example/keys'", "accepted"),
        ("audiences: [a]", "error issuer or jwksUri"),
        (r#"issuer: a, jwks: '{"keys":[{"kty":"oct","k":"c2VjcmV0"}]}'"#, "warning symmetric"),
    ];
    assert_results("RequestAuthentication", "jwtRules: [{PART}]", &cases);
    let cases = [
        ("filter_state.downstream_peer.app", "warning ignored"),
        ("upstream_peer.labels[\"app\"].value", "warning ignored"),
        ("reqest.host", "error request"),
    ];
    assert_results("Telemetry", "metrics: [{overrides: [{tagOverrides: {a: {value: 'PART'}}}]}]", &cases);
}
