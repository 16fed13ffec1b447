//! The member's disk: the layout of the data directory, free space, and the handling of corruption.

pub(crate) mod ca_keys;
pub(crate) mod corruption;
pub(crate) mod data_dir;
pub(crate) mod log_dir;
pub(crate) mod quota;
pub(crate) mod recovery;
pub(crate) mod simulated_disk;
