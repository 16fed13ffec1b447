//! Clusters of real processes: forming, growing, upgrading, faults and recovery.

mod book;
mod bursts;
mod copied_disk;
mod corrupt_check;
mod corrupt_disk;
mod deadlines;
mod dns_discovery;
mod force_new_cluster;
mod initial_cluster;
mod joining;
mod large_clusters;
mod load;
mod lost_quorum;
mod member_tokens;
mod restarts;
mod revoked_tokens;
mod sidecars;
mod snapshot_transfer;
mod upgrades;
