//! The CA renews itself by a command, with OpenSSL as the company's PKI.

use std::{fs, os::unix::fs::PermissionsExt};

use harness::{Mesh, eventually};

/// A script that signs a certificate as an external PKI would. It prints the root certificate first.
const SIGN: &str = r#"#!/bin/sh -e
cd "$(dirname "$0")"
[ -e unsealed ] || { echo 'the PKI is sealed' >&2; exit 1; }
openssl req -x509 -newkey rsa:2048 -nodes -keyout root.key -subj '/CN=Example Root' | tee root.pem
openssl x509 -req -copy_extensions copy -CA root.pem -CAkey root.key -days 2
"#;

#[tokio::test(flavor = "multi_thread")]
async fn a_failing_command_is_a_problem_until_a_retry_succeeds() {
    let pki = tempfile::tempdir().unwrap();
    let command = pki.path().join("sign");
    fs::write(&command, SIGN).unwrap();
    fs::set_permissions(&command, fs::Permissions::from_mode(0o700)).unwrap();
    let mesh = Mesh::start_with(&[], &["--ca-command", command.to_str().unwrap()]).await;
    let problems = async || String::from_utf8(mesh.mesh_output(&["alerts"]).await.stdout).unwrap();
    eventually("the problem", || async { problems().await.contains("the PKI is sealed").then_some(()) }).await;

    fs::write(pki.path().join("unsealed"), "").unwrap();
    eventually("the new CA", || async {
        let cas = mesh.json("identity", &["rotate", "--status"]).await;
        let active = cas["cas"].as_array()?.iter().find(|ca| ca["phase"] == "active")?;
        active["externalRoot"].as_str()?.contains("Example Root").then_some(())
    })
    .await;
    assert!(!problems().await.contains("MeshCA"));
}
