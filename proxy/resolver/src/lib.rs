//! DNS lookups and search lists, as the system's resolver has them.
//!
//! Owns: the proxy's view of resolv.conf, and the virtual IPs of an application's mesh hostnames.
//! In:   host names, and the responses of the system's DNS servers.
//! Out:  their addresses, and where the search of an application's own resolver has to end.

mod searches;
mod stub;
mod virtual_ips;

pub use searches::EndedSearches;
pub use stub::{DnsResponse, LookupFailure, Resolver};
pub use virtual_ips::AddressAllocator;
