//! Graceful shutdown of an application: it leaves load balancing, drains its requests, and then gets the signal.

use super::{
    host::{Host, User, signal},
    transparency::two_hosts,
};
use harness::eventually;
use rustix::process::Signal;

/// Takes two seconds for a request, and calls another service when it gets SIGTERM.
const SLOW: &str = "import http.server, signal, sys, time, urllib.request
class Slow(http.server.BaseHTTPRequestHandler):
    def do_GET(self):
        print('requested', flush=True)
        time.sleep(2)
        self.send_response(200)
        self.end_headers()
        self.wfile.write(b'responded')
def on_sigterm(*_):
    print('reviews returned', urllib.request.urlopen('http://reviews:9080/').status, flush=True)
    sys.exit(3)
signal.signal(signal.SIGTERM, on_sigterm)
http.server.ThreadingHTTPServer(('', 8000), Slow).serve_forever()
";

#[tokio::test(flavor = "multi_thread")]
async fn an_application_is_drained_and_may_call_others_until_it_exits() {
    let Some(mut host) = Host::new(User::Nobody) else { return };
    host.write("slow.py", SLOW);
    host.start("server", "meshstore server");
    host.start("reviews", "meshstore run --service reviews --port 9080 -- python3 -m http.server 9080");
    let call = "meshstore run --service shop -- curl --fail --silent http://reviews:9080/";
    eventually("reviews responds", || async { host.run(call).await.ok() }).await;
    host.start("slow", "meshstore run --service slow --port 8000 -- python3 slow.py");
    let registered =
        || async { host.run("meshstore mesh get workloadentries").await.ok().filter(|all| all.contains("slow")) };
    eventually("slow is registered", registered).await;

    host.start("caller", "meshstore run --service shop -- curl --fail --silent http://slow:8000/");
    eventually("slow has a request", || async { host.log("slow").contains("requested").then_some(()) }).await;
    host.process("slow").terminate();
    assert!(host.process("caller").wait().success());
    assert_eq!(host.log("caller"), "responded");
    assert_eq!(host.process("slow").wait().code(), Some(3), "the program's exit status");
    assert!(host.log("slow").contains("reviews returned 200"), "{}", host.log("slow"));
}

#[tokio::test(flavor = "multi_thread")]
async fn a_join_token_authenticates_an_application_without_admin_credentials() {
    let Some(mut host) = Host::new(User::Nobody) else { return };
    host.start("server", "meshstore server");
    let create = "meshstore cluster token create default/shop --labels app=shop > shop.token";
    eventually("a token", || async { host.run(create).await.ok() }).await;
    let flags = "--service shop --server 127.0.0.1:15012 --trust-bundle credentials/ca.crt --token-file shop.token";
    let run = format!("MESHSTORE_CREDENTIALS=/nowhere meshstore run {flags} -- echo joined");
    assert_eq!(host.run(&run).await.unwrap(), "joined\n");
    let rejection = host.run("MESHSTORE_CREDENTIALS=/nowhere meshstore run --service shop -- true").await.unwrap_err();
    assert!(rejection.contains("there are no administrator's credentials here"), "{rejection}");
}

/// Daemonizes, and records its signals. It writes a final message to a connection that is still open.
const DAEMON: &str = "import os, signal, socket, sys
if os.fork():
    sys.exit()
os.setsid()
listener = socket.create_server(('', 8000))
clients = []
def on_sigterm(*_):
    clients[-1].sendall(b'goodbye')
    sys.exit()
signal.signal(signal.SIGWINCH, lambda *_: print('got WINCH', flush=True))
signal.signal(signal.SIGTERM, on_sigterm)
while True:
    client = listener.accept()[0]
    if client.recv(1):
        clients.append(client)
        print('connected', flush=True)
";

#[tokio::test(flavor = "multi_thread")]
async fn a_daemon_gets_its_signals_while_its_connections_are_open() {
    let Some(mut host) = Host::new(User::Nobody) else { return };
    host.write("daemon.py", DAEMON);
    host.start("server", "meshstore server");
    host.serve("daemon", "--protocol tcp --port 8000 --proxy-ports 20000-20001 -- python3 daemon.py").await;
    host.expect("meshstore mesh get workloadentries -o yaml | grep -c ': 20000$'", "1").await;
    let client = "import socket; c = socket.create_connection(('daemon', 8000)); c.send(b'!'); print(c.recv(9))";
    host.start("client", &format!("meshstore run --service shop -- python3 -c \"{client}\""));
    eventually("a connection", || async { host.log("daemon").contains("connected").then_some(()) }).await;
    signal(host.process("daemon").id(), Signal::WINCH);
    eventually("the signal", || async { host.log("daemon").contains("got WINCH").then_some(()) }).await;
    host.terminate("daemon").await;
    assert!(host.process("client").wait().success());
    assert_eq!(host.log("client"), "b'goodbye'\n");
}

#[tokio::test(flavor = "multi_thread")]
async fn a_deregistration_that_times_out_uses_up_the_delay_of_the_stop_signal() {
    let Some(mut host) = Host::new(User::Nobody) else { return };
    host.write("daemon.py", DAEMON);
    host.start("server", "meshstore server");
    host.serve("daemon", "--log-level info --protocol tcp --port 8000 -- python3 daemon.py").await;
    let client = "import socket; c = socket.create_connection(('daemon', 8000)); c.send(b'!'); print(c.recv(9))";
    host.start("client", &format!("meshstore run --service shop -- python3 -c \"{client}\""));
    host.printed("daemon", "connected\n").await;
    // A caller that is suspended never ACKs the endpoint update.
    signal(host.pid("client"), Signal::STOP);
    host.process("daemon").terminate();
    assert!(host.process("daemon").wait().success());
    signal(host.pid("client"), Signal::CONT);
    assert!(host.log("daemon").contains("signal_delay=0ns"), "{}", host.log("daemon"));
    host.printed("client", "goodbye").await;
}

/// Prints the first notification that it gets, as systemd would.
const SYSTEMD: &str = "import socket
listener = socket.socket(socket.AF_UNIX, socket.SOCK_DGRAM)
listener.bind('notify')
print(listener.recv(100).decode(), flush=True)
";

#[tokio::test(flavor = "multi_thread")]
async fn readiness_is_notified_or_times_out() {
    let Some(mut host) = Host::new(User::Nobody) else { return };
    host.write("systemd.py", SYSTEMD);
    host.start("systemd", "python3 systemd.py");
    host.start("server", "meshstore server");
    host.expect("test -S notify && meshstore cluster token create default/shop > shop.token && echo up", "up").await;
    host.start("web", "env NOTIFY_SOCKET=$PWD/notify meshstore run --service web --port 8080 -- python3 web.py");
    assert!(host.process("systemd").wait().success());
    assert_eq!(host.log("systemd").trim(), "READY=1");
    host.run("meshstore mesh get workloadentries | grep web-").await.expect("it is registered by then");
    let api = "meshstore run --service shop -- sh -c 'test -S ${SPIFFE_ENDPOINT_SOCKET#unix://} && echo offered'";
    assert_eq!(host.run(api).await.unwrap(), "offered\n");

    let flags = "--server 127.0.0.1:1 --trust-bundle credentials/ca.crt --token-file shop.token --start-timeout 1s";
    let failure = host.run(&format!("meshstore run --service shop {flags} -- true")).await.unwrap_err();
    assert!(failure.contains("--start-timeout"), "{failure}");
}

#[tokio::test(flavor = "multi_thread")]
async fn an_unbound_label_fails_the_start_without_a_timeout() {
    let Some(mut host) = Host::new(User::Nobody) else { return };
    host.start("server", "meshstore server");
    host.expect("meshstore cluster token create default/shop > shop.token && echo up", "up").await;
    let flags = "--trust-bundle credentials/ca.crt --token-file shop.token --labels tier=gold --start-timeout 0s";
    let failure = host.run(&format!("meshstore run --service shop {flags} -- true")).await.unwrap_err();
    assert!(failure.contains("no administrator has bound the label tier=gold"), "{failure}");
}

const WATCHDOG: &str = "import os, signal, socket
assert os.environ['WATCHDOG_PID'] == str(os.getpid())
socket.socket(socket.AF_UNIX, socket.SOCK_DGRAM).sendto(b'MAINPID=1\\nWATCHDOG=1', os.environ['NOTIFY_SOCKET'])
signal.pause()
";

#[tokio::test(flavor = "multi_thread")]
async fn the_watchdog_of_an_application_reaches_systemd() {
    let Some(mut host) = Host::new(User::Nobody) else { return };
    host.write("systemd.py", SYSTEMD);
    host.write("watchdog.py", WATCHDOG);
    host.start("systemd", "python3 systemd.py");
    host.start("server", "meshstore server");
    host.expect("test -S notify && meshstore mesh get services >/dev/null && echo up", "up").await;
    // The application never opens its port, so it is never ready.
    let run = "meshstore run --service web --port 8080 -- python3 watchdog.py";
    host.start("web", &format!("env NOTIFY_SOCKET=$PWD/notify WATCHDOG_PID=$$ {run}"));
    assert!(host.process("systemd").wait().success());
    assert_eq!(host.log("systemd").trim(), "WATCHDOG=1");
}

#[tokio::test(flavor = "multi_thread")]
async fn an_application_inherits_an_ignored_sighup() {
    let Some(mut host) = Host::new(User::Nobody) else { return };
    host.start("server", "meshstore server");
    host.expect("nohup meshstore run --service shop -- sh -c 'kill -HUP $$; echo alive'", "alive").await;
}

/// Prints each SIGTERM and real-time signal. It exits when the file `stop` exists.
const SIGNALS: &str = "import os, signal, socket, time
signal.signal(signal.SIGTERM, lambda *_: print('TERM', os.getpgrp() == os.getpid(), flush=True))
signal.signal(signal.SIGRTMIN + 3, lambda *_: print('RTMIN+3', flush=True))
signal.signal(signal.SIGABRT, lambda *_: print('ABRT', flush=True))
listener = socket.create_server(('', 8000))
while not os.path.exists('stop'):
    time.sleep(0.05)
";

#[tokio::test(flavor = "multi_thread")]
async fn signals_to_the_process_group_reach_the_application_once() {
    let Some(mut host) = Host::new(User::Nobody) else { return };
    host.write("signals.py", SIGNALS);
    host.start("server", "meshstore server");
    let run = "meshstore run --service web --protocol tcp --port 8000 -- python3 signals.py";
    host.start("web", &format!("setsid --wait sh -c 'echo $$ > group && exec {run}'"));
    host.registered("web").await;
    for name in ["RTMIN+3", "ABRT", "TERM"] {
        host.run(&format!("bash -c 'kill -s {name} -- -$(cat group)'")).await.unwrap();
        eventually(name, || async { host.log("web").contains(name).then_some(()) }).await;
    }
    host.write("stop", "");
    assert!(host.process("web").wait().success());
    assert_eq!(host.log("web"), "RTMIN+3\nABRT\nTERM True\n");
}

#[tokio::test(flavor = "multi_thread")]
async fn the_children_of_an_application_may_finish() {
    let Some(mut host) = Host::new(User::Nobody) else { return };
    host.start("server", "meshstore server");
    let run = "meshstore run --service shop -- sh -c";
    host.expect(&format!("{run} 'sleep 1000 & exit 3'; echo $?"), "3").await;
    host.expect(&format!("{run} 'setsid --fork sleep 1000'; echo $?"), "0").await;
    host.start("job", &format!("{run} '(sleep 5; echo child; sleep 1000) &'"));
    eventually("the child", || async { host.log("job").contains("child\n").then_some(()) }).await;
    assert_eq!(host.log("job").matches("waiting for its child processes").count(), 1);
    host.terminate("job").await;
    host.assert_no_leftover_processes().await;
}

/// Leaves an orphan, and waits until that is reaped: a zombie still has its directory in `/proc`.
const REAPED: &str = "orphan=$(sh -c 'sleep 0.1 & echo $!'); while test -e /proc/$orphan; do sleep 0.1; done; exit 3";

#[tokio::test(flavor = "multi_thread")]
async fn orphans_are_reaped_while_the_application_runs() {
    let Some(mut host) = Host::new(User::Nobody) else { return };
    host.write("reaped.sh", REAPED);
    host.start("server", "meshstore server");
    host.expect("meshstore run --service shop -- sh reaped.sh; echo $?", "3").await;
}

#[tokio::test(flavor = "multi_thread")]
async fn the_new_proxy_of_a_reload_is_no_daemon_of_the_application() {
    let Some(mut host) = Host::new(User::Nobody) else { return };
    host.start("server", "meshstore server");
    let daemon = "setsid --fork sh -c 'echo started; until test -e stop; do sleep 0.1; done'";
    host.start("job", &format!("meshstore run --service shop --wait-for-daemon -- {daemon}"));
    host.printed("job", "started").await;
    let replaced = host.reload(host.pid("job")).await;
    host.reload(host.pid("job")).await;
    eventually("the replaced proxy is reaped", || async { std::fs::metadata(format!("/proc/{replaced}")).err() }).await;
    host.write("stop", "");
    assert!(host.process("job").wait().success());
}

/// Accepts a single connection, as `nc -l` does. It responds three seconds after SIGTERM.
const SINGLE_CONNECTION: &str = "import signal, socket, time
signal.pthread_sigmask(signal.SIG_BLOCK, [signal.SIGTERM])
listener = socket.create_server(('', 8000))
client = listener.accept()[0]
print('received', client.recv(1), flush=True)
signal.sigwait([signal.SIGTERM])
time.sleep(3)
client.sendall(b'goodbye')
";

#[tokio::test(flavor = "multi_thread")]
async fn an_application_gets_no_probe_and_its_connections_outlast_the_drain_timeout() {
    let Some(mut host) = Host::new(User::Nobody) else { return };
    host.write("single.py", SINGLE_CONNECTION);
    host.start("server", "meshstore server");
    host.serve("db", "--protocol tcp --port 8000 --limit drain-timeout=1s -- python3 single.py").await;
    let client = "import socket; c = socket.create_connection(('db', 8000)); c.send(b'!'); print(c.recv(9))";
    host.start("client", &format!("meshstore run --service shop -- python3 -c \"{client}\""));
    eventually("the client is first", || async { host.log("db").contains("received b'!'").then_some(()) }).await;
    host.terminate("db").await;
    assert!(host.process("client").wait().success());
    assert_eq!(host.log("client"), "b'goodbye'\n");
}

/// As gunicorn does on SIGUSR2, forks a successor and exits. The successor takes a while to stop. Its
/// background job ignores SIGQUIT.
const SUCCESSOR: &str = "import os, signal, socket, sys, time
def stop(*_):
    time.sleep(2)
    sys.exit('stopped gracefully')
signal.signal(signal.SIGQUIT, stop)
listener = socket.create_server(('', 8000))
os.system('sleep 1000 &')
signal.pthread_sigmask(signal.SIG_BLOCK, [signal.SIGUSR2])
print('started', flush=True)
signal.sigwait([signal.SIGUSR2])
if os.fork():
    sys.exit()
time.sleep(4)
print('replaced', flush=True)
signal.pause()
";

#[tokio::test(flavor = "multi_thread")]
async fn the_successor_of_an_application_gets_the_stop_signal_and_its_grace_period() {
    let Some(mut host) = Host::new(User::Nobody) else { return };
    host.write("successor.py", SUCCESSOR);
    host.start("server", "meshstore server");
    for received in [Signal::TERM, Signal::QUIT] {
        host.serve("web", "--port 8000 --stop-signal SIGQUIT -- python3 successor.py").await;
        host.printed("web", "started").await;
        signal(host.pid("web"), Signal::USR2);
        host.printed("web", "replaced").await;
        signal(host.pid("web"), received);
        assert!(host.process("web").wait().success());
        assert!(host.log("web").contains("stopped gracefully"), "{}", host.log("web"));
        host.expect("meshstore mesh get workloadentries | grep -c web- || true", "0").await;
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn a_helper_daemon_does_not_count_as_a_server_that_has_exited() {
    let Some(mut host) = Host::new(User::Nobody) else { return };
    host.start("server", "meshstore server");
    let serve = "python3 -m http.server 8000 & until test -e stop; do sleep 0.1; done; kill $!; wait";
    host.serve("broker", &format!("--port 8000 -- sh -c 'setsid --fork sleep 1000; {serve}'")).await;
    // The control plane may list the workload before its sidecar knows that.
    host.expect("meshstore run --service shop -- curl --silent --output /dev/null broker:8000 && echo up", "up").await;
    host.write("stop", "");
    assert!(host.process("broker").wait().success());
}

/// As nginx during an upgrade of its binary, a daemon with a successor that is its child.
const TWO_MASTERS: &str = "import os, signal, socket, sys
if os.fork():
    sys.exit()
os.setsid()
def stop(*_):
    print('stopped', flush=True)
    os._exit(0)
signal.signal(signal.SIGQUIT, stop)
if os.fork():
    listener = socket.create_server(('', 8000))
signal.pause()
";

#[tokio::test(flavor = "multi_thread")]
async fn the_child_of_a_daemon_is_stopped_after_it() {
    let Some(mut host) = Host::new(User::Nobody) else { return };
    host.write("masters.py", TWO_MASTERS);
    host.start("server", "meshstore server");
    host.serve("web", "--port 8000 --stop-signal QUIT -- python3 masters.py").await;
    host.process("web").terminate();
    host.assert_no_leftover_processes().await;
    assert_eq!(host.log("web").matches("stopped\n").count(), 2, "{}", host.log("web"));
}

/// After SIGTERM it serves until it has the file `close`, and exits when it has `exit`.
const LEAVING: &str = "import http.server, os, signal, threading, time
signal.pthread_sigmask(signal.SIG_BLOCK, [signal.SIGTERM])
server = http.server.HTTPServer(('', 8000), http.server.SimpleHTTPRequestHandler)
threading.Thread(target=server.serve_forever).start()
def wait_for(name):
    while not os.path.exists(name):
        time.sleep(0.05)
signal.sigwait([signal.SIGTERM])
print('leaving', flush=True)
wait_for('close')
server.shutdown()
server.server_close()
wait_for('exit')
";

#[tokio::test(flavor = "multi_thread")]
async fn peers_reach_a_terminating_instance_until_it_closes_its_ports() {
    for protocol in ["http", "tcp"] {
        let Some([mut first, mut second]) = two_hosts(User::Nobody).await else { return };
        first.write("leaving.py", LEAVING);
        first.write("index.html", "old");
        second.write("index.html", "peer");
        let member = |name| format!("meshstore run --service shop --name {name} --protocol {protocol} --port 8000 --");
        first.start("old", &format!("{} python3 leaving.py", member("old")));
        second.start("peer", &format!("{} python3 -m http.server 8000", member("peer")));
        let call = |application: &str, host: &str| {
            format!("meshstore {application} -- curl --silent {host}:8000 || {{ [ $? = 7 ] && echo refused; }}")
        };
        second.expect(&call("exec peer", "old.shop"), "old").await;

        first.process("old").terminate();
        first.printed("old", "leaving").await;
        first.expect("meshstore mesh get workloadentries | grep -c '(terminating)'", "1").await;
        for host in ["old.shop", "10.0.0.1"] {
            assert_eq!(second.run(&call("exec peer", host)).await.unwrap(), "old", "{protocol} {host}");
        }
        let balanced = "meshstore exec peer -- curl --silent 'shop:8000/?[1-8]'";
        assert_eq!(second.run(balanced).await.unwrap(), "peer".repeat(8));
        for host in ["old.shop", "10.0.0.1"] {
            assert_eq!(first.run(&call("run --service client", host)).await.unwrap(), "refused\n", "it is no peer");
        }

        first.write("close", "");
        first.expect("meshstore mesh get workloadentries -o name | wc -l", "1").await;
        second.expect(&call("exec peer", "old.shop"), "refused").await;
        first.run("python3 -c \"import socket; socket.create_server(('', 8000))\"").await.expect("its port is free");
        first.write("exit", "");
        assert!(first.process("old").wait().success());
    }
}

/// Prints each SIGTERM, and exits on SIGUSR2.
const SIGNAL_COUNTER: &str = "import signal, socket
listener = socket.create_server(('', 8000))
watched = [signal.SIGTERM, signal.SIGUSR2]
signal.pthread_sigmask(signal.SIG_BLOCK, watched)
while signal.sigwait(watched) == signal.SIGTERM:
    print('got TERM', flush=True)
if signal.SIGTERM in signal.sigpending():
    print('got TERM')
";

#[tokio::test(flavor = "multi_thread")]
async fn an_application_gets_one_sigterm_whichever_processes_are_signalled() {
    let Some(mut host) = Host::new(User::Nobody) else { return };
    host.write("counter.py", SIGNAL_COUNTER);
    host.start("server", "meshstore server");
    // This test is the user's service manager in the first case, and `pkill meshstore` in the second.
    for (name, manager) in [("unit", std::process::id()), ("pkill", 1)] {
        let run = format!("meshstore run --service {name} --port 8000 -- python3 counter.py");
        host.start(name, &format!("env MANAGERPID={manager} {run}"));
        host.registered(name).await;
        let is_helper = |process: &u32| {
            std::fs::read_to_string(format!("/proc/{process}/comm")).is_ok_and(|name| name.trim() == "meshstore")
        };
        let children = host.children(name).into_iter().filter(|child| name == "unit" || is_helper(child));
        for process in children.chain([host.pid(name)]) {
            signal(process, Signal::TERM);
        }
        host.printed(name, if name == "unit" { "KillMode=mixed" } else { "got TERM" }).await;
        signal(host.pid(name), Signal::USR2);
        assert!(host.process(name).wait().success());
        assert_eq!(host.log(name).matches("got TERM").count(), 1, "{}", host.log(name));
    }
}
