//! Commands typed in the style of kubectl or istioctl delete no data, and print a hint.

use std::process::Command;

use harness::{Server, assert_no_panic, meshstore};

#[tokio::test]
async fn a_kind_and_a_name_are_not_a_range_of_keys() {
    let server = Server::start().await;
    let run = |args: &str| {
        let output =
            Command::new(meshstore()).args(["--server", &server.endpoint()]).args(args.split(' ')).output().unwrap();
        assert_no_panic(args, &output.stderr);
        let [out, error] = [output.stdout, output.stderr].map(|text| String::from_utf8(text).unwrap());
        (output.status.success(), out, error)
    };
    assert!(run("put session/42 kept").0);
    for args in [
        "del service web",
        "del pod web",
        "del host web",
        "del certificate web",
        "del certificates.cert-manager.io web",
        "del certificate/web service/web",
        "del s web",
        "del deploy/a vs/b",
        "del service web api",
    ] {
        let (succeeded, _, error) = run(args);
        assert!(!succeeded && error.contains("'meshstore mesh delete "), "{args}: {error}");
    }
    let (succeeded, out, error) = run("get services");
    assert!(succeeded && out.is_empty() && error.contains("'meshstore mesh get services'"), "{error}");
    let (succeeded, _, error) = run("get vs -o yaml --endpoints 127.0.0.1:1");
    assert!(!succeeded && error.contains("'meshstore mesh get vs'"), "{error}");
    for args in ["del service web --range", "store del service web"] {
        assert!(run("put session/42 deleted").0);
        assert_eq!(run(args), (true, "1\n".to_owned(), String::new()), "{args}");
    }
}
