//! The binary on the data directories of earlier releases. `server/src/release_tests.rs` compares their whole content.

use client::{Client, ClientError, Config, Get, Password, Put, User};
use harness::{Process, ReleaseFiles, WAIT_TIMEOUT, free_port, listening, meshstore};

/// Only the client port is used. The control plane port opens once the CA log's time has caught up, which takes longer
/// with each year since the release.
#[tokio::test]
async fn a_server_continues_on_the_data_directory_of_each_release() {
    for files in ReleaseFiles::all() {
        let address = free_port();
        let flags = [
            format!("--data-dir={}", files.path("data").display()),
            format!("--listen-client-urls=http://{address}"),
            format!("--listen-mesh-addr={}", free_port()),
        ];
        let start = || {
            let arguments = ["server"].into_iter().chain(flags.iter().map(String::as_str));
            Process::start("server", meshstore(), arguments, &files.path(""))
        };
        let log_in = |name: &str, password: &str| {
            let user = Some(User { name: name.to_owned(), password: Password::new(password.to_owned()) });
            Client::connect(&Config { user, request_timeout: WAIT_TIMEOUT, ..Config::new([address.to_string()]) })
                .unwrap()
        };

        let mut server = start();
        listening(address).await;
        log_in("root", "root").put(Put::new("app/new", "written now")).await.unwrap();
        server.kill();
        let _restarted = start();
        listening(address).await;

        let alice = log_in("alice", "wonderland");
        let kvs = alice.get(Get::prefix("app/")).await.unwrap().kvs;
        assert_eq!(kvs.iter().map(|kv| &kv.value).collect::<Vec<_>>(), ["third", "held", "written now"]);
        let refused = alice.put(Put::new("app/new", "by a reader")).await;
        assert!(matches!(refused, Err(ClientError::Denied { .. })), "{refused:?}");
    }
}
