//! The timeouts that both the control plane and the proxy depend on.

use std::time::Duration;

/// How long a proxy that stops waits for its open requests and connections, if nothing sets a drain time. Source:
/// Kubernetes' default grace period.
pub const DRAIN_TIME_DEFAULT: Duration = Duration::from_secs(30);
/// The longest drain time that the configuration can set.
pub const DRAIN_TIME_MAX: Duration = Duration::from_hours(24);
/// The default idle timeout of a UDP session. Source: RFC 4787, REQ-5, on which devices behind a NAT rely.
pub const UDP_IDLE_TIMEOUT: Duration = Duration::from_mins(2);
