//! The member's disk: where things are in the data directory, how much space is left, and what to do about corruption.

pub(crate) mod ca_keys;
pub(crate) mod corruption;
pub(crate) mod data_dir;
pub(crate) mod free_space;
pub(crate) mod log_dir;
pub(crate) mod quota;
pub(crate) mod simulated_disk;
