//! The client against a fake etcd that injects faults.

#![expect(clippy::unwrap_used, reason = "a test may panic")]

mod calls;
mod fake;
mod keep_alive;
mod login;
mod watch;
