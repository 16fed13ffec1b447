//! Runs the Lua scripts of users in a sandbox, with a subset of the API of Envoy's Lua filter. The engine is Luau.
//!
//! Owns: the virtual machines (VMs), their limits, and the API that a script sees.
//! In:   a [`Script`], the head of a request or a response, and a [`Host`] that does all I/O.
//! Out:  an [`Outcome`] with the script's changes, or a [`ScriptError`] with its line.
//!
//! - A *run* is one call of `envoy_on_request` or `envoy_on_response`. A run has a VM to itself, so it can neither use
//!   up the memory of another request nor change that request's globals.
//! - A script works on a copy of the message. A run that fails changes nothing in it, unless the script skips errors.
//! - A run that calls `bodyChunks()` is *suspended* until the caller has the next chunk. Its head is final by then.
//! - All checks that protect the proxy are written in Rust. A script that tampers with its VM can only harm itself.

mod api;
mod call;
mod clock;
#[cfg(any(test, feature = "fuzzing"))]
pub mod fuzzing;
mod head;
mod host;
mod metadata;
mod sandbox;
mod scan;
mod script;
#[cfg(test)]
mod tests;
mod tokens;
mod vm;

pub use head::{Edits, Head};
pub use host::{Host, HttpCall, Limits, LogLevel, Reply, Stream, Target};
pub use metadata::Metadata;
pub use sandbox::{Outcome, Sandbox, SuspendedRun};
pub use scan::Scan;
pub use script::{CODE_BYTES_MAX, LIMIT_EXCEEDED, Script, ScriptError, check_syntax};
