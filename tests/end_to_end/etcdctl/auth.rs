//! Users and roles: etcdctl as root, as a user with a role, and without a user.
//!
//! Expected output and exit codes come from etcd 3.5.30.

use super::*;

const DENIED: &str = "etcdserver: permission denied";
const FAILED: &str = "etcdserver: authentication failed, invalid user ID or password";
const ROOT: &str = "root:rootpw";
const ALICE: &str = "alice:secret";

/// etcdctl with a user's credentials.
struct UserSession<'a> {
    etcdctl: &'a Etcdctl,
    user: Option<&'a str>,
}

impl UserSession<'_> {
    fn run(&self, arguments: &[&str], input: &str) -> CommandOutput {
        let user = self.user.map(|user| ["--user", user]);
        self.etcdctl.run_with_input(&[user.as_ref().map_or(&[][..], |user| &user[..]), arguments].concat(), input)
    }

    #[track_caller]
    fn ok(&self, arguments: &[&str], expected: &str) {
        let printed = self.run(arguments, "");
        assert_eq!(
            (printed.code, printed.out.as_str()),
            (0, expected),
            "{:?} {arguments:?}: {}",
            self.user,
            printed.error
        );
    }

    #[track_caller]
    fn fails(&self, arguments: &[&str], expected: &str) {
        let printed = self.run(arguments, "");
        // If the login fails, etcdctl exits with another code.
        let code = if expected == FAILED { 2 } else { 1 };
        let last = printed.error.lines().last().unwrap_or_default();
        assert_eq!(
            (printed.code, last),
            (code, format!("Error: {expected}").as_str()),
            "{:?} {arguments:?}",
            self.user
        );
    }
}

/// Creates root and alice, who may change `app/…` and read `shared`. Enables auth.
fn enable(anonymous: &UserSession<'_>) {
    anonymous.ok(&["user", "add", ROOT], "User root created\n");
    anonymous.ok(&["user", "add", ALICE], "User alice created\n");
    anonymous.ok(&["role", "add", "app"], "Role app created\n");
    anonymous.ok(&["role", "grant-permission", "app", "readwrite", "app/", "app0"], "Role app updated\n");
    anonymous.ok(&["role", "grant-permission", "app", "read", "shared"], "Role app updated\n");
    anonymous.ok(&["user", "grant-role", "alice", "app"], "Role app is granted to user alice\n");
    anonymous.ok(&["auth", "enable"], "Authentication Enabled\n");
}

const APP: &str =
    "Role app\nKV Read:\n\t[app/, app0) (prefix app/)\n\tshared\nKV Write:\n\t[app/, app0) (prefix app/)\n";

#[tokio::test]
async fn users_do_what_their_roles_permit() {
    let server = Server::start().await;
    let etcdctl = Etcdctl::new(&server);
    let by = |user| UserSession { etcdctl: &etcdctl, user };
    let anonymous = by(None);
    let alice = by(Some(ALICE));
    let root = by(Some(ROOT));
    enable(&anonymous);

    anonymous.fails(&["get", "app/x"], "etcdserver: user name is empty");
    by(Some("alice:wrong")).fails(&["get", "app/x"], FAILED);
    by(Some("nobody:secret")).fails(&["get", "app/x"], FAILED);

    alice.ok(&["put", "app/x", "1"], "OK\n");
    alice.ok(&["get", "--prefix", "app/"], "app/x\n1\n");
    alice.ok(&["get", "shared"], "");
    alice.fails(&["put", "shared", "1"], DENIED);
    alice.fails(&["get", "app/", "app1"], DENIED);
    alice.fails(&["get", "--prefix", ""], DENIED);
    alice.ok(&["del", "--prefix", "app/", "--prev-kv"], "1\napp/x\n1\n");
    let hidden = alice.run(&["txn"], "\nput app/x 2\n\nget secret\n\n");
    assert_eq!(hidden.error.lines().last(), Some("Error: etcdserver: permission denied"));
    let watch = alice.run(&["watch", "other"], "");
    let expected = "watch was canceled (rpc error: code = PermissionDenied desc = etcdserver: permission denied)";
    assert!(watch.error.contains(expected), "{watch:?}");

    alice.ok(&["user", "get", "alice"], "User: alice\nRoles: app\n");
    alice.ok(&["role", "get", "app"], APP);
    for admin_command in [
        &["user", "list"][..],
        &["role", "list"],
        &["user", "get", "root"],
        &["role", "get", "root"],
        &["user", "add", "eve:x"],
        &["compact", "1"],
        &["auth", "disable"],
    ] {
        alice.fails(admin_command, DENIED);
    }
    root.ok(&["put", "secret", "1"], "OK\n");
    root.ok(&["get", "secret"], "secret\n1\n");
}

#[tokio::test]
async fn root_administers_and_cannot_be_removed() {
    let server = Server::start().await;
    let etcdctl = Etcdctl::new(&server);
    let by = |user| UserSession { etcdctl: &etcdctl, user };
    let anonymous = by(None);
    let alice = by(Some(ALICE));
    let root = by(Some(ROOT));
    anonymous.fails(&["user", "grant-role", "alice", "app"], "etcdserver: user name not found");
    anonymous.fails(&["role", "get", "app"], "etcdserver: role name not found");
    enable(&anonymous);

    root.ok(&["user", "list"], "alice\nroot\n");
    root.ok(&["role", "list"], "app\nroot\n");
    root.fails(&["user", "add", "alice:other"], "etcdserver: user name already exists");
    root.fails(&["role", "add", "app"], "etcdserver: role name already exists");
    for remove_root in
        [&["user", "delete", "root"][..], &["user", "revoke-role", "root", "root"], &["role", "delete", "root"]]
    {
        root.fails(remove_root, "etcdserver: invalid auth management");
    }
    root.ok(&["user", "revoke-role", "alice", "app"], "Role app is revoked from user alice\n");
    alice.fails(&["get", "app/x"], DENIED);
    root.fails(&["user", "revoke-role", "alice", "app"], "etcdserver: role is not granted to the user");
    let revoke = ["role", "revoke-permission", "app", "shared"];
    root.ok(&revoke, "Permission of key shared is revoked from role app\n");
    root.fails(&revoke, "etcdserver: permission is not granted to the role");
    root.ok(&["role", "delete", "app"], "Role app deleted\n");
    root.ok(&["user", "delete", "alice"], "User alice deleted\n");
    alice.fails(&["get", "app/x"], FAILED);
    root.ok(&["auth", "disable"], "Authentication Disabled\n");
    anonymous.ok(&["put", "app/x", "1"], "OK\n");
}

#[tokio::test]
async fn users_survive_a_crash() {
    let mut server = Server::start().await;
    enable(&UserSession { etcdctl: &Etcdctl::new(&server), user: None });
    server.crash_and_restart().await;
    let etcdctl = Etcdctl::new(&server);
    UserSession { etcdctl: &etcdctl, user: Some(ALICE) }.ok(&["put", "app/x", "1"], "OK\n");
    UserSession { etcdctl: &etcdctl, user: Some(ALICE) }.fails(&["get", "secret"], DENIED);
    UserSession { etcdctl: &etcdctl, user: None }.fails(&["get", "secret"], "etcdserver: user name is empty");
}
