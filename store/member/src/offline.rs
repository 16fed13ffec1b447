//! Commands for a member that is not running: restore a snapshot, export one, show the status of one.

pub(crate) mod export;
pub(crate) mod restore;
pub(crate) mod snapshot_status;

#[cfg(test)]
mod tests;
