use clap::{Args, FromArgMatches};
use serde_json::json;

use super::{report::Report, *};

/// Runs the command line, whose file has this text.
async fn try_script(line: &str, text: &str) -> Result<Report, Failure> {
    let command = TryScriptArgs::augment_args(clap::Command::new("try-script").no_binary_name(true));
    let matches = command.try_get_matches_from(shlex::split(line).unwrap()).unwrap();
    let arguments = TryScriptArgs::from_arg_matches(&matches).unwrap();
    let filters = arguments.filters(vec![Source { name: "file".to_owned(), text: text.to_owned() }])?;
    Ok(Box::pin(arguments.simulation()?.run(&filters)).await)
}

fn extension(name: &str, phase: &str, on_request: &str) -> String {
    let resource = json!({
        "apiVersion": "extensions.istio.io/v1alpha1",
        "kind": "TrafficExtension",
        "metadata": {"name": name},
        "spec": {"phase": phase, "lua": {"inlineCode": format!("function envoy_on_request(h) {on_request} end")}},
    });
    format!("---\n{resource}\n")
}

#[tokio::test]
async fn scripts_run_by_phase_until_one_responds() {
    let claims = "h:streamInfo():dynamicMetadata():get('envoy.filters.http.jwt_authn')";
    let respond = format!("assert({claims}) h:respond({{[':status'] = h:headers():get('x-status')}})");
    let file = [
        extension("a", "STATS", "error('unreachable')"),
        extension("b", "AUTHZ", &respond),
        extension("c", "AUTHN", &format!("assert(not {claims}) h:headers():add('x-status', '402')")),
    ];
    let report = try_script("a.yaml --claims {}", &file.concat()).await.unwrap();
    let order: Vec<_> = report.runs.iter().map(|run| run.script.trim_start_matches("default/")).collect();
    assert_eq!(order, ["c", "b", "a", "b", "c"], "{report:?}");
    assert_eq!((report.is_forwarded, report.status, report.failure()), (false, 402, None));
}

#[tokio::test]
async fn a_script_sees_what_the_flags_describe() {
    let code = "function envoy_on_request(h)
          local head = {[':method'] = 'PUT', [':path'] = '/b', [':authority'] = h:headers():get(':authority')}
          local _, body = h:httpCall('outbound|80||b', head, h:body():getBytes(0, 2), 1000)
          h:logWarn(body .. h:streamInfo():downstreamSslConnection():uriSanPeerCertificate()[1])
          h:headers():remove('x-a')
        end";
    let line = "a.lua 'POST /a' -H 'host: shop' -H 'x-a: 1' --body hi --call-body 'to ' --peer spiffe://a/b";
    let report = try_script(line, code).await.unwrap();
    let expected = json!([
        {
            "action": "call", "cluster": "outbound|80||b", "request": "PUT /b", "headers": ["host: shop"],
            "body": "hi", "asynchronous": false,
        },
        {"action": "log", "level": "warn", "message": "to spiffe://a/b"},
        {"action": "removeHeader", "name": "x-a"},
    ]);
    assert_eq!(json!(report.runs[0].actions), expected);
}

#[tokio::test]
async fn a_failure_names_the_script_and_the_line() {
    let file = extension("forge", "AUTHZ", "\nh:headers():add('x-forwarded-client-cert', 'a')\n");
    let report = try_script("a.yaml -n shop", &file).await.unwrap();
    assert!(report.failure().unwrap().starts_with("shop/forge fails: line 2: "), "{report:?}");
    assert_eq!((report.is_forwarded, report.status), (false, 500));
}

#[tokio::test]
async fn invalid_input_runs_no_script() {
    for (line, file, exit) in [
        ("a.yaml", String::new(), Exit::InvalidInput),
        ("a.yaml", extension("a", "AUTHZ", "if"), Exit::InvalidInput),
        ("a.lua TCP", String::new(), Exit::BadArgs),
    ] {
        assert_eq!(try_script(line, &file).await.unwrap_err().exit, exit, "{line}: {file}");
    }
}
