//! Root trusts no directory, link or socket name that another user controls.

use super::{AS_SERVICE, host_and_external_client, start_sidecar};

/// A directory of `nobody`, and a link of that user in a sticky directory. Both links lead to a directory of root.
const TRAPS: &str = "mkdir -m 755 victim theirs && mkdir -m 1777 shared && ln -s ../victim theirs/link \
    && ln -s ../victim shared/link && chown -h nobody theirs theirs/link shared/link";

#[tokio::test(flavor = "multi_thread")]
async fn root_refuses_a_directory_that_another_user_controls() {
    let Some([host, _outside]) = host_and_external_client().await else { return };
    host.run(TRAPS).await.unwrap();
    host.run("meshstore cluster token create default/web --labels app=web > token").await.unwrap();
    let join = host.run("meshstore host add vm --service-accounts web").await.unwrap();
    let identity = "--trust-bundle credentials/ca.crt --token-file token";
    let sidecar = format!("meshstore proxy sidecar --service-account web {identity}");
    for path in ["theirs", "theirs/link/new", "shared/link", "shared/link/new"] {
        for (command, flag) in [
            (format!("{sidecar} --state-dir {path}"), "--state-dir"),
            (format!("{sidecar} --workload-api {path}/api.sock"), "--workload-api"),
            (format!("meshstore run --service web {identity} --state-dir {path} -- true"), "--state-dir"),
            (format!("{} --host-dir {path}", join.trim()), "--host-dir"),
        ] {
            let error = host.run(&command).await.expect_err(&command);
            assert!(error.contains(&format!("belongs to the user with UID 65534: give {flag}")), "{command}: {error}");
        }
    }
    assert_eq!(host.run("stat -c %a victim theirs; ls victim; ls theirs").await.unwrap(), "755\n755\nlink\n");
}

#[tokio::test(flavor = "multi_thread")]
async fn root_keeps_no_state_in_the_working_directory_of_another_user() {
    let Some([mut host, _outside]) = host_and_external_client().await else { return };
    host.run("meshstore cluster token create default/web > token && mkdir lib && chown nobody .").await.unwrap();
    let sidecar =
        "meshstore proxy sidecar --name web --service-account web --trust-bundle credentials/ca.crt --token-file token";
    host.start("web", &format!("unshare --mount sh -c 'mount --bind lib /var/lib && exec {sidecar}'"));
    host.expect("ls lib/meshstore-proxy/web/identity.pem | wc -l", "1").await;
    host.reload(host.pid("web")).await;
    host.run("test ! -e meshstore-proxy").await.unwrap();
}

/// Takes the names by which sidecars reserve a captured port and a privileged port.
const SQUATTER: &str = "import signal, socket
names = ['meshstore-capture port 8001', 'meshstore-run-port-80']
sockets = [socket.create_server('\\0' + name, family=socket.AF_UNIX) for name in names]
print('taken', flush=True)
signal.pause()
";

#[tokio::test(flavor = "multi_thread")]
async fn another_user_cannot_reserve_what_only_root_may_take() {
    let Some([mut host, _outside]) = host_and_external_client().await else { return };
    host.write("squatter.py", SQUATTER);
    host.start("squatter", &format!("{AS_SERVICE} python3 squatter.py"));
    host.printed("squatter", "taken").await;
    host.start("service", "python3 peer.py 0.0.0.0 8001");
    start_sidecar(&mut host, "captured", "--capture 8001").await;
    host.registered("captured").await;
    host.serve("web", "--port 80 -- python3 peer.py 0.0.0.0 80").await;
    host.expect("ss -Htln sport 80 | grep -q . && echo open", "open").await;
}
