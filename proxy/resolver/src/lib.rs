//! DNS lookups and search lists, as the system's resolver has them.
//!
//! Owns: the proxy's view of resolv.conf.
//! In:   host names, and the responses of the system's DNS servers.
//! Out:  their addresses, and where the search of an application's own resolver has to end.

mod searches;
mod stub;

pub use searches::EndedSearches;
pub use stub::{DnsResponse, LookupFailure, Resolver};
