//! What all sweeps share: their settings, their private namespaces, and the report of their failures.

use std::{
    env,
    fs::{self, File},
    io::Write,
    path::{Path, PathBuf},
    process::Command,
};

use anyhow::{Context, Result, ensure};
use nix::{
    mount::{MsFlags, mount},
    sched::{CloneFlags, unshare},
};
use rand::{SeedableRng, rngs::StdRng};
use tempfile::TempDir;

use crate::member::binary;

/// A failed disk can have 100 MB, so only the first ones are kept.
const KEPT_DISKS_MAX: usize = 5;

/// One test, which checks many disks.
pub(crate) struct Sweep {
    pub(crate) seed: u64,
    /// The size of the sample. Each sweep checks a multiple or a fraction of it.
    pub(crate) count: usize,
    work: TempDir,
    checked: usize,
    failures: Vec<String>,
}

impl Sweep {
    /// Moves this thread into a new network and mount namespace, so members can use the default ports. If the machine
    /// does not allow that or lacks FUSE, it reports the skipped test and returns `None`.
    pub(crate) fn begin() -> Option<Self> {
        if let Err(error) = isolate() {
            skip(&format!("{error:#}"));
            return None;
        }
        Some(Self {
            seed: env::var("MESHSTORE_CRASH_SEED").map_or(1, |seed| seed.parse().unwrap()),
            count: env::var("MESHSTORE_CRASH_COUNT").map_or(24, |count| count.parse().unwrap()),
            work: TempDir::with_prefix("meshstore-crash-").unwrap(),
            checked: 0,
            failures: Vec::new(),
        })
    }

    /// A path in the sweep's temporary directory.
    pub(crate) fn path(&self, name: &str) -> PathBuf {
        self.work.path().join(name)
    }

    /// Builds a disk in a new directory and checks it. `build` must give the same disk for the same random numbers.
    /// `flags` are those with which `check` starts the member.
    pub(crate) fn check(
        &mut self,
        name: &str,
        flags: &str,
        build: impl Fn(&Path, &mut StdRng),
        check: impl FnOnce(&Path) -> Result<()>,
    ) {
        self.checked += 1;
        let random = || StdRng::seed_from_u64(self.seed.rotate_left(32) ^ self.checked as u64);
        let case = TempDir::with_prefix("meshstore-crash-failed-").unwrap();
        let disk = case.path().join("disk");
        build(&disk, &mut random());
        let Err(error) = check(&disk) else { return println!("ok: {name}") };
        let mut failure = format!("{name}: {error:#}");
        if self.failures.len() < KEPT_DISKS_MAX {
            // The member may have changed the disk.
            fs::remove_dir_all(&disk).unwrap();
            build(&disk, &mut random());
            let start = format!("{} server --data-dir data {flags}", binary().display());
            failure = format!("{failure}\n  replay: cd {}/disk && {start}", case.keep().display());
        }
        println!("FAILED: {failure}");
        self.failures.push(failure);
    }

    /// Fails the test if a disk has failed.
    pub(crate) fn finish(self) {
        let Self { seed, count, checked, failures, .. } = self;
        assert!(checked > 0, "MESHSTORE_CRASH_COUNT is too small");
        assert!(
            failures.is_empty(),
            "{} of {checked} disks have failed:\n{}\n\
             Repeat the sweep: make test-crash MESHSTORE_CRASH_SEED={seed} MESHSTORE_CRASH_COUNT={count}",
            failures.len(),
            failures.join("\n"),
        );
        println!("all {checked} disks have passed");
    }
}

fn isolate() -> Result<()> {
    File::options().read(true).write(true).open("/dev/fuse").context("cannot open /dev/fuse")?;
    unshare(CloneFlags::CLONE_NEWNET | CloneFlags::CLONE_NEWNS).context("cannot create namespaces")?;
    mount(None::<&str>, "/", None::<&str>, MsFlags::MS_REC | MsFlags::MS_PRIVATE, None::<&str>)?;
    ensure!(Command::new("ip").args(["link", "set", "lo", "up"]).status()?.success(), "cannot set up the loopback");
    Ok(())
}

/// Reports a skipped test by the rules of `tests/harness/src/requirement.rs`, whose crate depends on the product.
fn skip(why: &str) {
    let is_ci = env::var("CI").is_ok_and(|ci| !matches!(ci.as_str(), "" | "0" | "false"));
    let is_allowed = env::var("MESHSTORE_MAY_SKIP").is_ok_and(|all| all.split(',').any(|one| one.trim() == "fuse"));
    assert!(
        !is_ci || is_allowed,
        "this test needs fuse: {why}. Tests are not skipped in CI; set MESHSTORE_MAY_SKIP=fuse to allow it"
    );
    let test = env::var("NEXTEST_TEST_NAME").unwrap_or_else(|_| "a test".to_owned());
    let line = format!("SKIPPED {test}, since it needs fuse: {why}\n");
    eprint!("{line}");
    if let Some(file) = env::var_os("MESHSTORE_SKIPPED_FILE") {
        File::options().create(true).append(true).open(file).unwrap().write_all(line.as_bytes()).unwrap();
    }
}
