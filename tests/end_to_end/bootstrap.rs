//! `cluster bootstrap` and `server` on a data directory without a mesh.

use client::{Client, Config, Put};
use harness::{Server, meshstore};

async fn bootstrap(data: &str, dir: &str) -> (bool, String) {
    run(&["cluster", "bootstrap", "--data-dir", data, "--credentials-dir", dir]).await
}

async fn server(data: &str, flags: &[&str]) -> (bool, String) {
    run(&[&["server", "--data-dir", data, "--listen-client-urls", "http://127.0.0.1:1"], flags].concat()).await
}

async fn run(args: &[&str]) -> (bool, String) {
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

#[tokio::test]
async fn a_store_without_a_mesh_rejects_the_flags_of_a_mesh() {
    let dir = tempfile::tempdir().unwrap();
    let data = dir.path().join("data");
    for flags in [
        &["--backup-url", "s3://backups/mesh", "--backup-passphrase-file", "passphrase"][..],
        &["--ca-command", "/bin/true"],
        &["--listen-dashboard-addr", "127.0.0.1:2"],
    ] {
        let (succeeded, text) = server(data.to_str().unwrap(), flags).await;
        assert!(!succeeded && text.contains(&format!("{} needs a mesh", flags[0])), "{text}");
        assert!(!data.exists());
    }
}

#[tokio::test]
async fn no_member_starts_on_the_data_directory_of_etcd() {
    let dir = tempfile::tempdir().unwrap();
    let [data, credentials] = ["data", "credentials"].map(|name| format!("{}/{name}", dir.path().display()));
    std::fs::create_dir_all(format!("{data}/member/snap")).unwrap();
    std::fs::write(format!("{data}/member/snap/db"), "keys").unwrap();
    for (succeeded, text) in [server(&data, &[]).await, bootstrap(&data, &credentials).await] {
        assert!(!succeeded && text.contains("snapshot import"), "{text}");
    }
    assert_eq!(std::fs::read_dir(data).unwrap().count(), 1);
}

#[tokio::test(flavor = "multi_thread")]
async fn the_trust_domain_that_cannot_federate_gets_a_warning() {
    let dir = tempfile::tempdir().unwrap();
    let [data, credentials] = ["data", "credentials"].map(|name| dir.path().join(name).display().to_string());
    let flags = ["--trust-domain", "cluster.local", "--data-dir", &data, "--credentials-dir", &credentials];
    let (succeeded, text) = run(&[&["cluster", "bootstrap"], &flags[..]].concat()).await;
    assert!(succeeded && text.contains("can never federate"), "{text}");
}
