//! Earlier releases: the files that they have written, and the binary of the previous one.

use std::{env, fs, path::PathBuf, sync::LazyLock};

use serde_json::Value;
use tempfile::TempDir;
use types::Release;

use super::{commands::run, repository};

/// A temporary copy of the files that one release has written. `tests/releases/README.md` lists them.
pub struct ReleaseFiles {
    /// What that release has reported about their content.
    pub expected: Value,
    dir: TempDir,
}

impl ReleaseFiles {
    /// The files of each directory in `tests/releases/`. Prints each release when its turn comes, so that the output of
    /// a failed test names it.
    pub fn all() -> impl Iterator<Item = Self> {
        let entries = fs::read_dir(repository().join("tests/releases")).unwrap();
        let mut releases: Vec<_> = entries.map(|entry| entry.unwrap().path()).filter(|path| path.is_dir()).collect();
        releases.sort();
        let previous = format!("{}.0", Release::CURRENT.previous());
        let has_previous = releases.iter().any(|path| path.ends_with(&previous));
        assert!(has_previous, "release {previous} is not recorded: see tests/releases/README.md");
        releases.into_iter().map(|release| {
            eprintln!("opening {}", release.display());
            let dir = tempfile::tempdir().unwrap();
            let archive = release.join("files.tar.gz");
            run("tar", &["--no-same-owner", "-xf", archive.to_str().unwrap(), "-C", dir.path().to_str().unwrap()])
                .unwrap();
            Self { expected: serde_json::from_slice(&fs::read(release.join("expected.json")).unwrap()).unwrap(), dir }
        })
    }

    /// The path of one of the files, or of a new one beside them.
    pub fn path(&self, name: &str) -> PathBuf {
        self.dir.path().join(name)
    }
}

/// The binary of the previous release, which `MESHSTORE_PREVIOUS_RELEASE` names. Without it, the test fails.
pub fn previous_release() -> &'static str {
    static BINARY: LazyLock<String> = LazyLock::new(|| {
        let binary =
            env::var("MESHSTORE_PREVIOUS_RELEASE").expect("MESHSTORE_PREVIOUS_RELEASE, which `make test-upgrade` sets");
        let version = run(&binary, &["--version"]).unwrap();
        let previous = Release::CURRENT.previous();
        assert!(
            version.starts_with(&format!("meshstore {previous}.")),
            "{binary} is {version}, and not release {previous}"
        );
        binary
    });
    &BINARY
}
