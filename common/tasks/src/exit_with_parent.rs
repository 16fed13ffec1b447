//! Stops a child process when its parent exits, even by SIGKILL.
//!
//! The parent holds a pipe to the child's standard input and never writes to it. When the parent exits, the kernel
//! closes the pipe. The child reads EOF, and sends itself SIGTERM for a graceful shutdown.
//!
//! - Without [`VARIABLE`] in its environment, a process does not read standard input.

use std::{io::Read, thread, time::Duration};

use rustix::process::{Signal, getpid, kill_process};

/// The environment variable that turns this on.
pub const VARIABLE: &str = "MESHSTORE_EXIT_WITH_PARENT";
/// The variable's only value, which says that the pipe is standard input.
pub const STDIN: &str = "stdin";
/// The grace period of the shutdown after the parent has exited. Then the process exits immediately.
const STOP_DEADLINE: Duration = Duration::from_secs(10);

/// Watches the parent from a thread, if the environment enables it. `main` calls this first.
pub fn watch() {
    if std::env::var(VARIABLE).is_ok_and(|value| value == STDIN) {
        thread::spawn(wait_for_parent_exit);
    }
}

fn wait_for_parent_exit() {
    let mut ignored = [0; 64];
    // An error means the same as EOF.
    while std::io::stdin().read(&mut ignored).is_ok_and(|read| read > 0) {}
    if kill_process(getpid(), Signal::TERM).is_ok() {
        thread::sleep(STOP_DEADLINE);
    }
    std::process::exit(1);
}
