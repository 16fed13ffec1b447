//! Chaos tests: three real members and real clients, while members are killed, paused or partitioned and disks fail.
//!
//! - Clients record their requests and responses, watchers their events. After the faults, the whole history is checked
//!   against what a correct store may return (`tests/history`). All members must serve again and have equal hashes.
//! - Members connect to each other through a TCP relay that delays, blocks and resets connections. One test uses
//!   network namespaces instead, where the kernel does it.
//! - A failing test prints the command that repeats it, and where it saved the history and the members' logs. A seed
//!   repeats the same faults, but their timing depends on the machine.
//!
//! `cargo test --test chaos NAME` runs one test. Variables:
//! - `MESHSTORE_TEST_LONG=1` runs each test in long mode, with more rounds of faults.
//! - `MESHSTORE_CHAOS_SEED=7` chooses other faults.
//! - `MESHSTORE_CHAOS_HISTORY=FILE cargo test --test chaos -- --ignored saved_history` checks a saved history again.
//!
//! Some tests need root, loop devices, namespaces or strace. Without them, a test is skipped, or fails if `CI` is set
//! and `MESHSTORE_MAY_SKIP` does not name what is missing, as in `loop,strace`.

mod conversion;
mod disk_errors;
mod full_disk;
mod kills;
mod membership;
mod network;
mod partitions;
mod pauses;
mod power_loss;
mod relay;
mod run;
mod socket_owner;
mod volume;
mod watchers;
mod workload;
