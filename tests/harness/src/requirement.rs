//! What a machine must support for some tests.

use std::{fs::File, io::Write};

/// Something that not every machine supports or allows.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Requirement(&'static str);

impl Requirement {
    /// System call fault injection, by strace.
    pub const STRACE: Self = Self("strace");
    /// tmpfs, by mount.
    pub const MOUNT: Self = Self("mount");
    /// File systems on loop devices, by losetup, mkfs.ext4 and mount.
    pub const LOOP: Self = Self("loop");
    /// Network namespaces, by ip and tc.
    pub const NAMESPACES: Self = Self("namespaces");
    /// The capability `CAP_NET_ADMIN`, which root has.
    pub const NET_ADMIN: Self = Self("net-admin");
    /// A Redis server and its client.
    pub const REDIS: Self = Self("redis");
    /// Gitea, a Git hosting service.
    pub const GITEA: Self = Self("gitea");
    /// `MinIO`, an object storage server.
    pub const MINIO: Self = Self("minio");
    /// A NATS server.
    pub const NATS: Self = Self("nats");
    /// nginx.
    pub const NGINX: Self = Self("nginx");
    /// oauth2-proxy, an external authorization provider.
    pub const OAUTH2_PROXY: Self = Self("oauth2-proxy");
    /// Pebble, an ACME server for tests, and its DNS server.
    pub const PEBBLE: Self = Self("pebble");
    /// Podman with a static busybox, on a machine that lets it run containers.
    pub const PODMAN: Self = Self("podman");
    /// A Postgres server and its client.
    pub const POSTGRESQL: Self = Self("postgresql");
    /// Vault, which unwraps keys, and issues and verifies OIDC tokens.
    pub const VAULT: Self = Self("vault");
}

/// Requirements that CI may lack, separated by commas.
const MAY_SKIP: &str = "MESHSTORE_MAY_SKIP";
/// A file that gets a line for each skipped test.
const SKIPPED_FILE: &str = "MESHSTORE_SKIPPED_FILE";

/// Reports why a test is skipped. In CI the test fails instead, unless `MESHSTORE_MAY_SKIP` names the requirement.
pub fn skip(requirement: Requirement, why: &str) {
    let is_ci = std::env::var("CI").is_ok_and(|ci| !matches!(ci.as_str(), "" | "0" | "false"));
    let allowed = std::env::var(MAY_SKIP).unwrap_or_default();
    let Requirement(name) = requirement;
    assert!(
        !is_ci || allows(&allowed, requirement),
        "this test needs {name}: {why}. Tests are not skipped in CI; set {MAY_SKIP}={name} to allow it"
    );
    let test = std::env::var("NEXTEST_TEST_NAME").unwrap_or_else(|_| "a test".to_owned());
    let line = format!("SKIPPED {test}, since it needs {name}: {}\n", why.lines().next().unwrap_or_default());
    eprint!("{line}");
    // nextest counts the test as passed, and hides its output. `scripts/nextest.sh` corrects the counts by this file.
    if let Some(file) = std::env::var_os(SKIPPED_FILE) {
        File::options().create(true).append(true).open(file).unwrap().write_all(line.as_bytes()).unwrap();
    }
}

fn allows(allowed: &str, Requirement(name): Requirement) -> bool {
    allowed.split(',').any(|one| one.trim() == name)
}

#[test]
fn ci_skips_only_what_it_may_lack() {
    let cases = [("", false), ("loop", true), ("strace, loop", true), ("loops", false), ("all", false)];
    for (allowed, expected) in cases {
        assert_eq!(allows(allowed, Requirement::LOOP), expected, "{allowed:?}");
    }
}
