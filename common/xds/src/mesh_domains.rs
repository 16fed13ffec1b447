//! The domains whose routes a sidecar loads by on-demand xDS. All other names are outside the mesh.

use std::{collections::HashSet, net::Ipv4Addr};

use filters::protobuf::XdsError;
use proto::{envoy::config::core::v3::Metadata, google::protobuf::value::Kind};
use types::{ip_of_host, on_demand_range};

/// The metadata of a route table that lacks the routes of the mesh's hosts.
const METADATA: &str = "meshstore.on_demand";
/// The longest name of a host. Source: RFC 1035.
const NAME_BYTES_MAX: usize = 253;

/// The domains of the mesh.
#[derive(Debug, Default)]
pub struct MeshDomains {
    /// Names, single addresses, and IPv6 ranges as [`on_demand_range`] writes them.
    exact: HashSet<Box<str>>,
    /// `*.PARENT` without the `*.`. The wildcard matches one label.
    parents: HashSet<Box<str>>,
    /// `10.96.*` without the `.*`: the first octets of IPv4 addresses.
    ranges: HashSet<Box<str>>,
}

impl MeshDomains {
    /// Parses the metadata of a route table. `None` if the table is complete.
    pub(super) fn compile(metadata: Option<&Metadata>) -> Result<Option<Self>, XdsError> {
        let Some(settings) = metadata.and_then(|metadata| metadata.filter_metadata.get(METADATA)) else {
            return Ok(None);
        };
        let malformed = || XdsError::invalid(METADATA, "domains is not a list of names");
        let Some(Kind::ListValue(list)) = settings.fields.get("domains").and_then(|value| value.kind.as_ref()) else {
            return Err(malformed());
        };
        let mut domains = Self::default();
        for value in &list.values {
            let Some(Kind::StringValue(domain)) = &value.kind else { return Err(malformed()) };
            domains.add(domain);
        }
        Ok(Some(domains))
    }

    fn add(&mut self, domain: &str) {
        match (domain.strip_prefix("*."), domain.strip_suffix(".*")) {
            (Some(parent), _) => self.parents.insert(parent.into()),
            (None, Some(range)) => self.ranges.insert(range.into()),
            (None, None) => self.exact.insert(domain.into()),
        };
    }

    /// Whether `host` may be a host of the mesh. A single label may be a Service of the workload's namespace.
    pub fn contains(&self, host: &str) -> bool {
        let may_be_service = match host.split_once('.') {
            Some((_, parent)) => {
                let is_in_range = || host.match_indices('.').any(|(dot, _)| self.ranges.contains(&host[..dot]));
                self.parents.contains(parent) || (host.parse::<Ipv4Addr>().is_ok() && is_in_range())
            }
            None if host.starts_with('[') => {
                ip_of_host(host).is_some_and(|ip| self.exact.contains(on_demand_range(ip).as_str()))
            }
            None => !host.is_empty() && !host.contains(':'),
        };
        host.len() <= NAME_BYTES_MAX && (may_be_service || self.exact.contains(host))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn mesh_names_are_distinguished_from_others() {
        let mut domains = MeshDomains::default();
        domains.add("*.shop");
        domains.add("10.96.*");
        domains.add("10.0.3.*");
        domains.add("240.*");
        domains.add("fd00:244::/56");
        domains.add("api.example.com");
        for (host, expected) in [
            ("reviews", true),
            ("reviews.shop", true),
            ("api.example.com", true),
            ("www.example.shop", false),
            ("www.example.com", false),
            ("10.96.0.1", true),
            ("10.0.0.1", false),
            ("10.0.3.1", true),
            ("240.1.2.3", true),
            ("240.example.com", false),
            ("[::1]", false),
            ("[fd00:244:0:ff::7]", true),
            ("[fd00:244:0:100::7]", false),
            ("", false),
            (&"a".repeat(300), false),
        ] {
            assert_eq!(domains.contains(host), expected, "{host}");
        }
    }
}
