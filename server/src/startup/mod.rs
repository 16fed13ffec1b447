//! Member startup: opens everything that a member needs, from its configuration and data directory.

pub(crate) mod dns_discovery;
pub(crate) mod formation;
pub(crate) mod resources;
