//! The drain time: how long a proxy that stops waits for its open requests and connections.

use std::time::Duration;

/// The drain time if nothing sets one. Source: Kubernetes' default grace period.
pub const DRAIN_TIME_DEFAULT: Duration = Duration::from_secs(30);
/// The longest drain time that the configuration can set.
pub const DRAIN_TIME_MAX: Duration = Duration::from_hours(24);
