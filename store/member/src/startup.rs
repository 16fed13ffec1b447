//! Member startup: opens everything that a member needs, from its configuration and data directory.

pub(crate) mod bootstrap;
pub(crate) mod dns_discovery;
pub(crate) mod repair;
pub(crate) mod resources;
