//! The commands that run a server or a proxy, which need Linux. All other commands also build for macOS.
//!
//! Both submodules have the same interface. `cluster` and `host` each have two more subcommands that need Linux.

#[cfg(target_os = "linux")]
mod linux;
#[cfg(not(target_os = "linux"))]
mod other;

#[cfg(target_os = "linux")]
pub(crate) use linux::{Command, prepare_process, prepare_words, proxy_parser, runtime};
#[cfg(not(target_os = "linux"))]
pub(crate) use other::{Command, prepare_process, prepare_words, proxy_parser, runtime};
