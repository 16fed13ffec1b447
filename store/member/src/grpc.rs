//! The middleware in front of every gRPC service: counters, deadline, access control, and the check for a leader.

pub(crate) mod access_control;
pub(crate) mod require_leader;
pub(crate) mod server;
