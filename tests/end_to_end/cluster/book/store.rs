//! The commands of `docs/start/store.md`.

use super::{
    commands::Commands,
    testbed::{Testbed, stop},
};

pub(super) async fn follow(book: &mut Commands) {
    let testbed = Testbed::with_defaults();
    let server = testbed.serve(1, &in_foreground(&book.next("meshstore server"))).await;
    testbed.retry(1, &book.next("meshstore put greeting hello")).await;
    assert_eq!(testbed.run_ok(1, &book.next("meshstore get greeting")).await, "greeting\nhello\n");
    // The watch runs until it is stopped.
    let watch = format!("! timeout 2 {}", book.next("etcdctl watch greeting"));
    testbed.retry_until(1, &watch, "PUT\ngreeting\nhello\n").await;
    stop(server).await;

    testbed.write_config("default.meshstore");
    let _server = testbed.serve(1, &book.next("meshstore server --config-file")).await;
    for response in [r#""value":"aGVsbG8=""#, r#""health":"true""#, "etcd_server_has_leader 1"] {
        testbed.retry_until(1, &book.next("curl"), response).await;
    }
}

/// The command without the `&` at its end.
fn in_foreground(command: &str) -> String {
    command.strip_suffix(" &").expect("a command in the background").to_owned()
}
