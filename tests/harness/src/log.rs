//! Captures the output of processes. A test fails if that output has a panic.

use std::{
    fs::{self, File},
    os::unix::fs::FileExt,
    path::{Path, PathBuf},
    process::Stdio,
    thread,
};

/// Bytes of the log that a failed test prints.
const TAIL_BYTES: usize = 4_000;
/// What Rust's panic hook writes after the name of the thread.
const PANIC: &str = " panicked at ";

/// A file with the output of a process and its children. On drop, it fails the test if there is a panic in it, and
/// prints its tail if the test fails.
#[derive(Debug)]
pub struct Log {
    /// The open log file. It stays readable when another log replaces this one, or its directory is deleted.
    file: File,
    path: PathBuf,
    expects_panic: bool,
}

impl Log {
    /// An empty log in place of the file at `path`.
    pub fn create(path: PathBuf) -> Self {
        // An error is ignored, because there may be no earlier file.
        let _ = fs::remove_file(&path);
        let file = File::options().create_new(true).read(true).append(true).open(&path).unwrap();
        Self { file, path, expects_panic: false }
    }

    /// An empty log without a file name.
    pub fn temporary() -> Self {
        Self { file: tempfile::tempfile().unwrap(), path: "a temporary log".into(), expects_panic: false }
    }

    /// A handle that sends a command's standard output or standard error to this log.
    pub fn stdio(&self) -> Stdio {
        self.file.try_clone().unwrap().into()
    }

    /// The output so far.
    pub fn text(&self) -> String {
        let mut bytes = vec![0; usize::try_from(self.file.metadata().unwrap().len()).unwrap()];
        self.file.read_exact_at(&mut bytes, 0).unwrap();
        String::from_utf8_lossy(&bytes).into_owned()
    }

    pub(crate) fn expect_panic(&mut self) {
        self.expects_panic = true;
    }
}

impl Drop for Log {
    fn drop(&mut self) {
        let text = self.text();
        if thread::panicking() {
            let tail = &text[text.floor_char_boundary(text.len().saturating_sub(TAIL_BYTES))..];
            eprintln!("---- end of {}:\n{tail}", self.path.display());
            // A panic of the process is printed too, because it may be the cause of the failure, and lie before the
            // tail.
            eprint!("{}", find_panic(&text).unwrap_or_default());
        } else if !self.expects_panic {
            assert_no_panic(&self.path.to_string_lossy(), text.as_bytes());
        }
    }
}

/// Fails the test if `output` has a panic. `source`: the name of a log, or a command.
pub fn assert_no_panic(source: &str, output: &[u8]) {
    if let Some(found) = find_panic(&String::from_utf8_lossy(output)) {
        panic!("a process has logged a panic, in {source}:\n{found}");
    }
}

/// Fails the test if there is a panic in a file of a directory named `logs`, at any depth.
pub(crate) fn assert_no_panic_below(dir: &Path) {
    for path in fs::read_dir(dir).into_iter().flatten().flatten().map(|entry| entry.path()) {
        if path.is_dir() {
            assert_no_panic_below(&path);
        } else if dir.ends_with("logs") {
            assert_no_panic(&path.to_string_lossy(), &fs::read(&path).unwrap_or_default());
        }
    }
}

/// The first panic: its location, its message, and the lines after it.
fn find_panic(text: &str) -> Option<&str> {
    let found = text.find(PANIC)?;
    let start = text[..found].rfind('\n').map_or(0, |newline| newline + 1);
    Some(&text[start..text.floor_char_boundary(found + TAIL_BYTES)])
}
