//! Starts the real binary on the disks that a crash can leave, and on damaged files. `README.md` says how to run it.
//!
//! The crate depends on no other crate of the workspace, so it can test the binary of any release.

#![cfg(test)]

mod crash_sweep;
mod damage_sweep;
mod disk;
mod files;
mod member;
mod recorder;
mod sweep;
mod workload;
