//! Long-running tasks: their supervision, and the backoff between their attempts.
//!
//! Owns: the [`Supervisor`] of a process, which knows each task by name.
//! Out:  the first fatal [`TaskFailure`], the tasks that are down for `/health`, and metrics.
//!       The state of the whole process goes to [`systemd`].
//!
//! - A task that panics or returns early is restarted, or makes the process exit. It never just disappears.
//! - Tasks of one connection or one request are not supervised: their owner closes what they served.

mod children;
mod command;
pub mod exit_with_parent;
mod supervisor;
pub mod systemd;
mod tick;

pub use children::propagate_failure;
pub use command::{CommandError, command_output};
pub use dial::Backoff;
pub use supervisor::{Supervisor, TaskFailure, TaskGroup};
pub use tick::next_tick;
