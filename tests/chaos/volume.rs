//! File systems for a test: small ones that fill up, and ones that can lose power.

use std::{
    fs::File,
    path::{Path, PathBuf},
};

use harness::{
    Requirement,
    commands::{or_skip, run},
};
use tempfile::TempDir;

/// A mounted file system, unmounted when dropped.
pub(crate) struct Volume {
    dir: TempDir,
    kind: Kind,
}

enum Kind {
    /// A tmpfs of a fixed size.
    Tmpfs,
    /// ext4 on a loop device.
    Ext4 { device: String },
}

/// Mount options of an ext4: without them, its journal would write unsynced data after five seconds.
const EXT4_OPTIONS: &str = "commit=300";
/// Size of an ext4 image. It is sparse: only written data takes space.
const EXT4_BYTES: u64 = 512 << 20;

impl Volume {
    /// Mounts a tmpfs of this size. If that fails, it reports the skipped test and returns `None`.
    pub(crate) fn tmpfs(bytes: u64) -> Option<Self> {
        let dir = tempfile::tempdir().unwrap();
        let mounted = run("mount", &["-t", "tmpfs", "-o", &format!("size={bytes}"), "tmpfs", text(dir.path())]);
        or_skip(Requirement::MOUNT, mounted).map(|_| Self { dir, kind: Kind::Tmpfs })
    }

    /// Mounts an ext4 whose power can be cut. Without loop devices, it reports the skipped test and returns `None`.
    pub(crate) fn ext4() -> Option<Self> {
        let dir = tempfile::tempdir().unwrap();
        let image = dir.path().join("image");
        let mount = dir.path().join("mounted");
        File::create(&image).unwrap().set_len(EXT4_BYTES).unwrap();
        std::fs::create_dir(&mount).unwrap();
        let device = or_skip(Requirement::LOOP, run("losetup", &["--find", "--show", text(&image)]))?;
        let mounted =
            run("mkfs.ext4", &["-q", &device]).and_then(|_| run("mount", &["-o", EXT4_OPTIONS, &device, text(&mount)]));
        let volume = Self { dir, kind: Kind::Ext4 { device } };
        or_skip(Requirement::LOOP, mounted).map(|_| volume)
    }

    /// The mount point.
    pub(crate) fn path(&self) -> PathBuf {
        match self.kind {
            Kind::Tmpfs => self.dir.path().to_owned(),
            Kind::Ext4 { .. } => self.dir.path().join("mounted"),
        }
    }

    /// Simulates a power loss. From now on nothing reaches the disk: unsynced writes are lost, and all operations on
    /// the file system fail.
    pub(crate) fn cut_power(&self) {
        // EXT4_IOC_SHUTDOWN with EXT4_GOING_FLAGS_NOLOGFLUSH does not even write the journal. Python makes this system
        // call without unsafe code in the tests.
        const SHUTDOWN: &str = "import fcntl, os, struct, sys\n\
            fcntl.ioctl(os.open(sys.argv[1], os.O_RDONLY), 0x8004587D, struct.pack('I', 2))";
        run("python3", &["-c", SHUTDOWN, text(&self.path())]).unwrap();
    }

    /// Mounts the disk again, with what had reached it. No process may use it meanwhile.
    pub(crate) fn power_on(&self) {
        let Kind::Ext4 { device } = &self.kind else { panic!("only an ext4 volume can lose power") };
        run("umount", &[text(&self.path())]).unwrap();
        run("mount", &["-o", EXT4_OPTIONS, device, text(&self.path())]).unwrap();
    }
}

impl Drop for Volume {
    fn drop(&mut self) {
        // An error is ignored, because the volume may never have been mounted. The unmount is lazy, because processes
        // that are exiting may still have files open.
        let _ = run("umount", &["--lazy", text(&self.path())]);
        if let Kind::Ext4 { device } = &self.kind {
            let _ = run("losetup", &["--detach", device]);
        }
    }
}

fn text(path: &Path) -> &str {
    path.to_str().unwrap()
}

#[test]
fn a_power_loss_loses_unsynced_files() {
    let Some(volume) = Volume::ext4() else { return };
    let synced = volume.path().join("synced");
    let unsynced = volume.path().join("unsynced");
    std::fs::write(&synced, "1").unwrap();
    File::open(&synced).unwrap().sync_all().unwrap();
    File::open(volume.path()).unwrap().sync_all().unwrap();
    std::fs::write(&unsynced, "1").unwrap();
    volume.cut_power();
    assert!(std::fs::write(volume.path().join("later"), "1").is_err());
    volume.power_on();
    assert!(synced.exists() && !unsynced.exists());
}
