//! The background tasks of a member, one per file.
//!
//! - Most tasks run on every member and act only while their member is the leader.
//! - Each task is supervised, and dropped when the member stops.

pub(crate) mod auto_compaction;
pub(crate) mod cluster_version;
pub(crate) mod corruption_check;
pub(crate) mod disk_space;
pub(crate) mod learner_promotion;
pub(crate) mod publish_member;
