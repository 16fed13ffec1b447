//! The proxy's DNS: its own lookups, and the protocol that it speaks with a captured application.
//!
//! Owns: the proxy's view of resolv.conf, the lookups of DNS clusters, and the virtual IPs of an application's mesh
//!       hostnames.
//! In:   host names, DNS clusters, and the responses of the system's DNS servers.
//! Out:  addresses and endpoints, DNS messages, and where the search of an application's own resolver has to end.
//!
//! Which names the mesh has depends on the proxy's snapshot. `proxy/core/src/capture/dns_proxy/` decides that.

mod clusters;
mod message;
mod query_names;
mod searches;
mod stub;
mod transport;
mod virtual_ips;

pub use clusters::{DnsClusters, is_on_loopback};
pub use message::{is_success, local_response, name_of};
pub use query_names::{is_external_with_suffix, is_subdomain, port_and_host, possible_hosts};
pub use searches::EndedSearches;
pub use stub::{DnsResponse, LookupFailure, Resolver};
pub use transport::{DnsTransport, MESSAGE_BYTES_MAX, query_tcp, query_udp, read_message, write_message};
pub use virtual_ips::AddressAllocator;
