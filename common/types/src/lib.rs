//! Basic types that all crates share: identities, revisions, leases, key ranges, releases, dates, limits, regular
//! expressions, metrics, text formatting.
//!
//! - Every value is valid: only `parse` and `new` create one, so that no other code checks it again.
//! - Nothing here does IO, reads a clock or uses random numbers.

pub mod access;
mod address_limits;
mod attested_jwt;
mod bug;
#[cfg(feature = "full")]
mod date;
mod duration;
mod error_chain;
mod filter_type;
#[cfg(any(test, feature = "fuzzing"))]
pub mod fuzzing;
mod histogram;
mod identity;
pub mod istio_labels;
mod key_range;
mod limits;
pub mod names;
mod network;
pub mod pod;
mod printable;
pub mod prometheus;
#[cfg(feature = "full")]
pub mod rate;
mod rate_limiter;
#[cfg(feature = "full")]
mod re2;
mod release;
mod revision;
pub mod secrets;
pub mod sidecar_protocol;
pub mod store_grant;
mod time_units;
mod timeouts;
#[cfg(feature = "full")]
pub mod virtual_ip;

pub use address_limits::{AddressLimits, effective_address, special_address_kind};
pub use attested_jwt::AttestedJwt;
pub use bug::Bug;
#[cfg(feature = "full")]
pub use date::rfc3339;
pub use duration::{DurationError, format_duration, parse_duration, rounded_duration};
pub use error_chain::error_chain;
pub use filter_type::FilterType;
pub use histogram::{DurationHistogram, HistogramSnapshot};
pub use identity::{
    ClusterDomain, HOSTS_NAMESPACE, IdentityError, LOGIN_PREFIX, Namespace, RESERVED_NAMESPACES, SYSTEM_NAMESPACE,
    ServiceAccount, SpiffeId, TrustDomain, UserRole, is_dns_name, is_dns_subdomain,
};
pub use key_range::KeyRange;
pub use limits::{Limit, LimitError, LimitValue, Limits, limit_name};
pub use network::{host_of_ip, host_prefix, ip_of_host, on_demand_range, parse_range};
pub use printable::printable;
pub use rate_limiter::RateLimiter;
#[cfg(feature = "full")]
pub use re2::{Regex, RegexCost, RegexError, RegexUse, Substitution};
pub use release::Release;
pub use revision::{LeaseId, Revision};
pub use time_units::{micros, millis, unix_micros, unix_nanos, unix_seconds};
pub use timeouts::{DRAIN_TIME_DEFAULT, DRAIN_TIME_MAX, UDP_IDLE_TIMEOUT};
