//! `cluster bootstrap` on a store that has been used already.

use client::{Client, Config, Put};
use harness::{Server, meshstore};

async fn bootstrap(data: &str, dir: &str) -> (bool, String) {
    let args = ["cluster", "bootstrap", "--data-dir", data, "--credentials-dir", dir];
    let output = harness::output(tokio::process::Command::new(meshstore()).args(args)).await;
    (output.status.success(), String::from_utf8_lossy(&output.stderr).into_owned())
}

#[tokio::test(flavor = "multi_thread")]
async fn keys_that_no_mesh_api_has_checked_do_not_become_configuration() {
    let mut server = Server::start().await;
    let client = Client::connect(&Config::new([server.endpoint()])).unwrap();
    client.put(Put::new("/mesh/VirtualService/default/web", "{}")).await.unwrap();
    client.put(Put::new("own", "1")).await.unwrap();
    server.terminate();
    server.exit_code().await;
    let data = server.file("");
    let credentials = server.file("../credentials");
    let data = data.to_str().unwrap();
    let credentials = credentials.to_str().unwrap();
    let (succeeded, text) = bootstrap(data, credentials).await;
    assert!(!succeeded && text.contains("/mesh/VirtualService/default/web") && text.contains("del --prefix"), "{text}");
    assert!(!text.contains("own,"), "{text}");

    server.crash_and_restart().await;
    client.delete(client::Delete::prefix("/mesh/")).await.unwrap();
    server.terminate();
    server.exit_code().await;
    let (succeeded, text) = bootstrap(data, credentials).await;
    assert!(succeeded, "{text}");
}
