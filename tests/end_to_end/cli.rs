//! Compares our CLI with etcdctl: the same arguments must give the same output and exit code.
//!
//! `MESHSTORE_TEST_ETCDCTL` names another etcdctl than the one in the path. With `MESHSTORE_TEST_ETCD` both servers are
//! etcd.

use std::{
    env,
    ffi::OsStr,
    fmt::Debug,
    io::{BufRead, BufReader, Write},
    os::unix::ffi::OsStrExt,
    process::{Child, Command, Stdio},
    sync::mpsc,
    thread,
    time::Duration,
};

use harness::{Log, Server, assert_no_panic, meshstore};

const ETCDCTL: &str = "MESHSTORE_TEST_ETCDCTL";
/// Maximum number of output lines that a test has not read yet.
const LINES_MAX: usize = 1024;
/// A command that prints nothing for this long counts as hung.
const OUTPUT_TIMEOUT: Duration = Duration::from_mins(1);

/// The output of a call. Of its stderr, only the line with the error.
#[derive(Debug, PartialEq, Eq)]
struct CommandOutput {
    out: String,
    error: Option<String>,
    code: i32,
}

/// Which parts of the results of the two CLIs must be equal.
#[derive(Clone, Copy, PartialEq)]
enum Comparison {
    /// The output and the exit code.
    All,
    /// Only the exit code: errors in the command line have different messages.
    Code,
}

/// Both CLIs, each with its own server.
struct CliPair {
    etcd: Server,
    ours: Server,
    etcdctl: String,
}

impl CliPair {
    async fn start() -> Self {
        let etcdctl = env::var(ETCDCTL).unwrap_or_else(|_| "etcdctl".to_owned());
        // On a busy machine, a password hash of the default cost can outlast the timeout of a command.
        let flags = ["--bcrypt-cost=4"];
        Self { etcd: Server::start_with(&flags).await, ours: Server::start_with(&flags).await, etcdctl }
    }

    /// Whether this etcdctl is of version 3.5 or newer.
    fn is_recent(&self) -> bool {
        !run(Command::new(&self.etcdctl).env("ETCDCTL_API", "3").arg("version"), "").out.contains("version: 3.4")
    }

    fn theirs(&self) -> Command {
        let mut command = Command::new(&self.etcdctl);
        command.env("ETCDCTL_API", "3").env("ETCDCTL_ENDPOINTS", self.etcd.endpoint());
        command
    }

    fn own(&self) -> Command {
        let mut command = Command::new(meshstore());
        command.env("ETCDCTL_ENDPOINTS", self.ours.endpoint());
        command
    }

    #[track_caller]
    fn compare(&self, comparison: Comparison, arguments: &[impl AsRef<OsStr> + Debug], input: &str) {
        let (mut theirs, mut ours) =
            (run(self.theirs().args(arguments), input), run(self.own().args(arguments), input));
        theirs.out = theirs.out.replace(&self.etcd.endpoint(), &self.ours.endpoint());
        if comparison == Comparison::Code {
            (theirs.error, ours.error) = (None, None);
            (theirs.out, ours.out) = (String::new(), String::new());
        }
        assert_eq!(theirs, ours, "etcdctl (left) and meshstore (right): {arguments:?} {input:?}");
    }

    #[track_caller]
    fn same(&self, lines: &[&str]) {
        for line in lines {
            self.compare(Comparison::All, &args(line), "");
        }
    }

    #[track_caller]
    fn same_code(&self, lines: &[&str]) {
        for line in lines {
            self.compare(Comparison::Code, &args(line), "");
        }
    }

    #[track_caller]
    fn same_with_input(&self, cases: &[(&str, &str)]) {
        for (line, input) in cases {
            self.compare(Comparison::All, &args(line), input);
        }
    }
}

/// The arguments of a line. `''` is an empty argument.
fn args(line: &str) -> Vec<&str> {
    line.split_whitespace().map(|word| if word == "''" { "" } else { word }).collect()
}

fn run(command: &mut Command, input: &str) -> CommandOutput {
    let mut child = command.stdin(Stdio::piped()).stdout(Stdio::piped()).stderr(Stdio::piped()).spawn().unwrap();
    // A command that does not read its input may have exited already.
    let _ = child.stdin.take().unwrap().write_all(input.as_bytes());
    let output = child.wait_with_output().unwrap();
    assert_no_panic(&format!("{command:?}"), &output.stderr);
    let error = String::from_utf8_lossy(&output.stderr);
    let error = error.lines().rfind(|line| line.starts_with("Error: ")).map(str::to_owned);
    let out = String::from_utf8_lossy(&output.stdout).into_owned();
    CommandOutput { out, error, code: output.status.code().unwrap_or(-1) }
}

#[tokio::test]
async fn keys_and_values_may_be_binary() {
    let pair = CliPair::start().await;
    let lines: [&[&[u8]]; 5] = [
        &[b"put", b"a\xff", b"\x01\xff\xfe"],
        &[b"get", b"a\xff", b"-w", b"json"],
        &[b"get", b"a\xfe", b"b\xff", b"--hex"],
        &[b"del", b"a\xff", b"--prev-kv", b"--hex"],
        &[b"get", b"a\xff"],
    ];
    for line in lines {
        let arguments: Vec<_> = line.iter().map(|word| OsStr::from_bytes(word)).collect();
        pair.compare(Comparison::All, &arguments, "");
    }
}

#[tokio::test]
async fn keys_are_put_read_and_deleted() {
    let pair = CliPair::start().await;
    pair.same(&[
        "put a 1",
        "put b 2 --prev-kv",
        "put b 3 --prev-kv",
        "put b 4 --prev-kv -w json",
        "put c -- -1",
        "put d 4 --lease 0",
        "put d 5 --lease 123",
        "put nothing --ignore-value",
        "put a --ignore-value",
        "get a",
        "get a -w json",
        "get a --hex",
        "get --prefix ''",
        "get --prefix=true ''",
        "get --prefix=false a",
        "get a c",
        "get a c -w json",
        "get --from-key b",
        "get --from-key ''",
        "get --prefix --limit 2 '' -w json",
        "get --prefix --keys-only ''",
        "get --prefix --print-value-only ''",
        "get --prefix --sort-by MODIFY --order DESCEND ''",
        "get --prefix --sort-by version --order ascend ''",
        "get --rev 3 a b",
        "get --rev 1000 a",
        "get --consistency s a",
        "get ''",
        "get nothing",
        "get nothing -w json",
        "del nothing",
        "del a --prev-kv",
        "del b --prev-kv -w json",
        "del --prefix c",
        "del --from-key ''",
        "compaction 3",
        "compaction 3",
        "compaction 1000",
        "compact 1000",
        "compaction --physical 5",
        "get --rev 2 a",
        "--write-out=json get b",
    ]);
    pair.same_with_input(&[("put piped", "from standard input"), ("get piped", "")]);
    if pair.is_recent() {
        pair.same(&["get --prefix --print-value-only '' -w json"]);
    }
}

#[tokio::test]
async fn transactions_are_parsed_and_printed() {
    let pair = CliPair::start().await;
    let writes = "\nput a b\nput c d\nget a\ndel q\n\n\n";
    pair.same_with_input(&[
        ("txn", ""),
        ("txn", "mod(\"a\") > \"0\"\n\nput a b\n\n"),
        ("txn", "\n\n\n"),
        ("txn -w json", "\n\n\n"),
        ("txn", "foo\n\n\n"),
        ("txn", "xx(\"a\") > \"0\"\n\n\n"),
        ("txn", "mod(\"a\") > \"x\"\n\n\n"),
        ("txn", "\nfoo a\n\n"),
        ("txn", writes),
        ("txn --interactive", writes),
        ("txn --hex", "\nput a b --prev-kv\nget a --keys-only\n\n\n"),
        ("txn", "\nput z 1\nput z 2\n\n\n"),
        ("txn", "value(\"a\") = \"b\"\nversion(\"a\") != \"0\"\n\nget a\n\nget c\n\n"),
        ("txn", "create(\"a\") = \"0\"\n\nput a \"x y\"\n\nput a \"\\x41\\n\"\nget a\n\n"),
    ]);
    if pair.is_recent() {
        pair.same_with_input(&[("txn -w json", writes)]);
    }
}

#[tokio::test]
async fn leases_print_the_same() {
    let pair = CliPair::start().await;
    pair.same(&[
        "lease list",
        "lease list -w json",
        "lease timetolive 1234",
        "lease timetolive 1234 -w json",
        "lease revoke 1234",
        "lease keep-alive 1234",
        "lease keep-alive --once 1234",
    ]);
    pair.same_code(&["lease grant", "lease grant x", "lease revoke zz", "lease timetolive"]);
}

#[tokio::test]
async fn members_and_endpoints_print_the_same() {
    let pair = CliPair::start().await;
    pair.same(&[
        "put a 1",
        "member remove 12",
        "member promote 12",
        "alarm list",
        "alarm list -w json",
        "alarm disarm",
        "defrag",
        "endpoint hashkv",
        "move-leader 12",
    ]);
    pair.same_code(&["member remove zz", "member update 12", "member add n", "move-leader zz", "move-leader"]);
    let own = pair.ours.endpoint();
    let members = run(pair.own().args(["member", "list"]), "").out;
    assert!(
        members.ends_with(&format!(", started, default, http://localhost:2380, http://{own}, false\n")),
        "{members}"
    );
}

#[tokio::test]
async fn users_and_roles_print_the_same() {
    let pair = CliPair::start().await;
    pair.same(&[
        "user add root:secret",
        "user add ann:first",
        "user add ann:first",
        "user add :x",
        "user add client.example --no-password",
        "user list",
        "user list -w json",
        "user get nobody",
        "role add r",
        "role add r",
        "role add other",
        "role list",
        "role get nothing",
        "role grant-permission r readwrite foo",
        "role grant-permission r READ a b",
        "role grant-permission r write --prefix pp",
        "role grant-permission r read --from-key zz",
        "role grant-permission nothing read k",
        "role get r",
        "role get r -w json",
        "user grant-role ann r",
        "user grant-role ann nothing",
        "user grant-role ann other",
        "user get ann",
        "user get ann -w json",
        "user get ann --detail",
        "role revoke-permission r --prefix pp",
        "role revoke-permission r --from-key zz",
        "role revoke-permission r a b",
        "role revoke-permission r a b",
        "user revoke-role ann other",
        "user revoke-role ann other",
        "role delete other",
        "role delete other",
    ]);
    pair.same_with_input(&[
        ("user passwd ann --interactive=false", "second\n"),
        ("user add bob --interactive=false", "third\n"),
    ]);
    pair.same(&[
        "auth enable",
        "get foo",
        "--user ann:first get foo",
        "--user ann:second get foo",
        "--user ann:second put foo 1",
        "--user ann --password second get foo",
        "--user ann:second get other",
        "--user ann:second user list",
        "--user bob:third get foo",
        "--user root:secret put other 1",
        "--user root:secret user delete bob",
        "--user root:secret auth disable",
        "get foo",
    ]);
}

#[tokio::test]
async fn errors_have_the_same_exit_code() {
    let pair = CliPair::start().await;
    pair.same_code(&[
        "get",
        "get a --unknown",
        "get a --order x",
        "get a --sort-by x",
        "get a --consistency x",
        "get a --prefix --from-key",
        "get a b --prefix",
        "get a -w unknown",
        "put",
        "put a x --lease zz",
        "put a b --ignore-value",
        "del",
        "compaction",
        "watch",
        "watch a b --prefix",
        "lock",
        "elect",
        "elect a",
        "elect -l a b",
        "make-mirror",
        "snapshot save",
        "snapshot save /nonexistent/file",
        "user add",
        "user get",
        "role grant-permission r read",
    ]);
}

/// A command that keeps running. It is killed on drop.
struct RunningCommand {
    child: Child,
    lines: mpsc::Receiver<String>,
    _errors: Log,
}

impl RunningCommand {
    fn start(command: &mut Command) -> Self {
        let errors = Log::temporary();
        let mut child = command.stdin(Stdio::piped()).stdout(Stdio::piped()).stderr(errors.stdio()).spawn().unwrap();
        let printed = BufReader::new(child.stdout.take().unwrap()).lines();
        let (sender, lines) = mpsc::sync_channel(LINES_MAX);
        thread::spawn(move || printed.map_while(Result::ok).try_for_each(|line| sender.send(line)));
        Self { child, lines, _errors: errors }
    }

    /// Waits for `count` lines of output.
    fn lines(&mut self, count: usize) -> Vec<String> {
        let mut lines = Vec::new();
        while lines.len() < count {
            match self.lines.recv_timeout(OUTPUT_TIMEOUT) {
                Ok(line) => lines.push(line),
                Err(error) => panic!("{error}: expected {count} lines, got {lines:?}"),
            }
        }
        lines
    }

    /// Sends SIGINT, like Ctrl-C. Returns the exit code.
    fn interrupt(&mut self) -> Option<i32> {
        let id = self.child.id().to_string();
        assert!(Command::new("kill").args(["-INT", &id]).status().unwrap().success());
        self.child.wait().unwrap().code()
    }
}

impl Drop for RunningCommand {
    fn drop(&mut self) {
        // `kill` and `wait` fail only if the process has exited already.
        let _ = self.child.kill();
        let _ = self.child.wait();
    }
}

#[tokio::test]
async fn watches_print_events_and_run_commands() {
    let pair = CliPair::start().await;
    pair.same(&["put k1 v1", "put k2 v2", "del k1", "put k3 quo\"te"]);
    // Formats that show batches get one event: a server may split past events into any number of batches.
    let cases: [(&str, usize); 5] = [
        ("watch --rev 2 --prefix k", 12),
        ("watch --rev 4 k1 k3 -w json", 1),
        ("watch --rev 4 --prefix --prev-kv k1 -w json", 1),
        ("watch --rev 4 --prev-kv k1", 5),
        ("watch --rev 2 --prefix k --hex", 12),
    ];
    for (line, count) in cases {
        let mut theirs = RunningCommand::start(pair.theirs().args(args(line)));
        let mut ours = RunningCommand::start(pair.own().args(args(line)));
        assert_eq!(theirs.lines(count), ours.lines(count), "{line}");
    }
    let variables = |command: &mut Command| {
        let line = ["watch", "--rev", "5", "k3", "--", "sh", "-c", "env | grep ETCD_WATCH | sort"];
        let mut running = RunningCommand::start(command.args(line));
        running.lines(3 + 4)
    };
    assert_eq!(variables(&mut pair.theirs()), variables(&mut pair.own()));
    pair.same(&["compaction 4", "watch --rev 2 k1"]);
    pair.same_code(&["watch --rev 5 --prefix k -- sh -c false"]);
}

#[tokio::test]
async fn both_clis_respect_the_same_lock() {
    let server = Server::start().await;
    let own = || {
        let mut command = Command::new(meshstore());
        command.env("ETCDCTL_ENDPOINTS", server.endpoint());
        command
    };
    let etcdctl = || {
        let mut command = Command::new(env::var(ETCDCTL).unwrap_or_else(|_| "etcdctl".to_owned()));
        command.env("ETCDCTL_API", "3").env("ETCDCTL_ENDPOINTS", server.endpoint());
        command
    };
    let mut first = RunningCommand::start(own().args(["lock", "l"]));
    let key = first.lines(2)[0].clone();
    assert!(key.starts_with("l/"), "{key}");
    let mut second = RunningCommand::start(etcdctl().args(["lock", "l"]));
    let mut third = RunningCommand::start(own().args(["lock", "l", "--", "sh", "-c", "echo $ETCD_LOCK_KEY; exit 7"]));
    assert_eq!(run(own().args(["get", &key, "--keys-only"]), "").out, format!("{key}\n\n"));
    assert_eq!(first.interrupt(), Some(0));
    let key = second.lines(2)[0].clone();
    assert_eq!(second.interrupt(), Some(0));
    let last = third.lines(1)[0].clone();
    assert!(last.starts_with("l/") && last != key, "{last}");
    assert_eq!(third.child.wait().unwrap().code(), Some(7));
    assert_eq!(run(own().args(["get", "--prefix", "l/"]), "").out, "");
}

#[tokio::test]
async fn election_observers_see_the_leader() {
    let server = Server::start().await;
    let own = || {
        let mut command = Command::new(meshstore());
        command.env("ETCDCTL_ENDPOINTS", server.endpoint());
        command
    };
    let mut observer = RunningCommand::start(own().args(["elect", "-l", "e"]));
    let mut first = RunningCommand::start(own().args(["elect", "e", "one"]));
    let won = first.lines(2);
    assert_eq!((won[0].starts_with("e/"), won[1].as_str()), (true, "one"));
    assert_eq!(observer.lines(2), won);
    let mut second = RunningCommand::start(own().args(["elect", "e", "two"]));
    assert_eq!(first.interrupt(), Some(0));
    let next = second.lines(2);
    assert_eq!(next[1], "two");
    assert_eq!(observer.lines(2), next);
    assert_eq!((second.interrupt(), observer.interrupt()), (Some(0), Some(0)));
}

#[tokio::test]
async fn a_mirror_copies_follows_and_resumes() {
    let pair = CliPair::start().await;
    let source = |args: &[&str]| run(pair.own().args(args), "").out;
    let copy = || run(pair.theirs().args(["get", "--prefix", ""]), "").out;
    for key in ["m/1", "m/2", "other"] {
        source(&["put", key, "v"]);
    }
    let destination = pair.etcd.endpoint();
    let follow = |rev: &str, last: &str| {
        let args = ["make-mirror", "--prefix", "m/", "--dest-prefix", "c/", "--rev", rev, &destination];
        let mut mirror = RunningCommand::start(pair.own().args(args));
        while !copy().contains(last) {
            thread::yield_now();
        }
        assert_eq!(mirror.interrupt(), Some(0));
    };
    follow("0", "c/2\nv\n");
    assert_eq!(copy(), "c/1\nv\nc/2\nv\n");
    source(&["del", "m/1"]);
    source(&["put", "m/3", "new"]);
    follow("5", "c/3\nnew\n");
    assert_eq!(copy(), "c/2\nv\nc/3\nnew\n");
}
