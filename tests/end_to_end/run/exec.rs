//! `meshstore exec`: commands in the namespaces of a running instance.

use super::host::{Host, USERS, User, exited};

/// Serves a port on loopback only, besides its public one.
const ADMIN_PORT: &str = "sh -c 'python3 -m http.server --bind 127.0.0.1 8001 & exec python3 -m http.server 8080'";

#[tokio::test(flavor = "multi_thread")]
async fn a_command_shares_the_loopback_and_the_masked_paths_of_an_instance() {
    for user in USERS {
        let Some(mut host) = Host::new(user) else { return };
        host.start("server", "meshstore server");
        host.serve("web", &format!("--name web-0 --port 8080 -- {ADMIN_PORT}")).await;
        let curl = "curl --silent --output /dev/null --write-out '%{http_code}'";
        for instance in ["web", "web-0", "web-0.web", "-it -n default web", &host.pid("web").to_string()] {
            host.expect(&format!("meshstore exec {instance} -- {curl} 127.0.0.1:8001"), "200").await;
        }
        host.expect(&format!("meshstore exec web -- {curl} web:8080"), "200").await;
        let script = "id -u; ls credentials; test -S ${SPIFFE_ENDPOINT_SOCKET#unix://} && cat; exit 3";
        let output = host.run(&format!("echo input | meshstore exec web -- sh -c '{script}'; echo $?")).await.unwrap();
        assert_eq!(output, format!("{}\ninput\n3\n", user.id()));
        host.expect("meshstore exec web -- ./no-such-command; echo $?", "127").await;

        let unknown = host.run("meshstore exec -n shop web -- true").await.unwrap_err();
        assert!(
            unknown.contains("no instance \"web\" in the namespace shop") && unknown.contains("web-0"),
            "{unknown}"
        );
        host.start("second", "meshstore run --service web --name web-1 -- sleep 1000");
        host.run("meshstore exec --wait 1m web-1 -- true").await.unwrap();
        let ambiguous = host.run("meshstore exec web -- true").await.unwrap_err();
        assert!(ambiguous.contains("2 instances") && ambiguous.contains("web-1"), "{ambiguous}");

        host.reload(host.pid("web")).await;
        host.expect(&format!("meshstore exec web-0 -- {curl} web:8080"), "200").await;
    }
}

/// Prints whether the only instance describes itself to this user.
const DESCRIBE: &str = "import re, socket
client = socket.socket(socket.AF_UNIX)
client.connect('\\0' + re.search('meshstore-exec-.*', open('/proc/net/unix').read())[0])
print(bool(client.recv(1)))
";

#[tokio::test(flavor = "multi_thread")]
async fn users_do_not_enter_each_others_instances() {
    let Some(mut host) = Host::new(User::Root) else { return };
    host.start("server", "meshstore server");
    host.serve("web", "--user nobody --port 8080 -- python3 -m http.server 8080").await;
    host.expect("meshstore exec web -- id -u; meshstore exec --user root web -- id -u", "65534\n0").await;
    let as_nobody = "chmod a+rx . && setpriv --reuid 65534 --regid 65534 --clear-groups meshstore exec web -- true";
    let refusal = host.run(as_nobody).await.unwrap_err();
    assert!(refusal.contains("for an instance of root, use sudo"), "{refusal}");
    host.write("describe.py", DESCRIBE);
    host.expect("python3 describe.py", "True").await;
    host.expect("setpriv --reuid 65534 /usr/bin/python3 describe.py", "False").await;

    let Some(mut host) = Host::new(User::Nobody) else { return };
    host.start("server", "meshstore server");
    host.serve("web", "--port 8080 -- python3 -m http.server 8080").await;
    let refusal = host.run_as_root(&format!("{} exec web -- true", harness::meshstore())).await.unwrap_err();
    assert!(refusal.contains("sudo -u '#65534'"), "{refusal}");
}

#[tokio::test(flavor = "multi_thread")]
async fn a_command_does_not_keep_an_instance_running() {
    let Some(mut host) = Host::new(User::Nobody) else { return };
    host.start("server", "meshstore server");
    let program = "python3 -c \"import socket; socket.create_server(('', 6379)).accept()\"";
    host.serve("cache", &format!("--port 6379 -- {program}")).await;
    host.start("shell", "meshstore exec cache -- sh -c 'env -i sh -c \"echo entered; exec sleep 1000\"; true'");
    host.printed("shell", "entered").await;
    let _maybe_terminated = host.run("meshstore exec cache -- curl --silent 127.0.0.1:6379").await;
    exited(host.pid("shell")).await;
    assert!(host.process("cache").wait().success());
}

/// As sshd does, serves each connection in a process that outlives the server. The client calls before and after a
/// restart.
const SESSIONS: &str = "import os, socket, sys, time
if sys.argv[1] == 'call':
    session = socket.create_connection(('login', 2222))
    for word in b'before', b'after':
        session.sendall(word)
        print('echoed', session.recv(9).decode(), flush=True)
        while not os.path.exists('restarted'):
            time.sleep(0.1)
    sys.exit()
listener = socket.create_server(('', 2222))
while True:
    client = listener.accept()[0]
    if not os.fork():
        listener.close()
        os.setsid()
        while client.send(client.recv(9)):
            pass
        sys.exit()
    client.close()
";

#[tokio::test(flavor = "multi_thread")]
async fn a_session_outlives_the_restart_of_its_server() {
    let Some(mut host) = Host::new(User::Nobody) else { return };
    host.write("sessions.py", SESSIONS);
    host.start("server", "meshstore server");
    host.start("sidecar", "meshstore run --service login --port 2222 --protocol tcp -- sleep infinity");
    let serve = "meshstore exec --wait 1m login -- python3 sessions.py serve";
    host.start("first", serve);
    host.registered("login").await;
    host.start("client", "meshstore run --service shop -- python3 sessions.py call");
    host.printed("client", "echoed before").await;
    host.terminate("first").await;
    host.expect("meshstore mesh get workloadentries | grep -c login- || true", "0").await;
    host.start("second", serve);
    host.registered("login").await;
    host.write("restarted", "");
    host.printed("client", "echoed after").await;
}
