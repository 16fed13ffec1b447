//! Finds the initial members of a cluster by DNS.
//!
//! Source: RFC 2782; etcd `client/pkg/srv`, which defines the names of the services.
//!
//! - All members must get the same list. A member is named by its address until it publishes its own name.
//! - Only a member with an empty data directory queries DNS.

use hickory_resolver::{
    ResolverBuilder, TokioResolver,
    config::{ConnectionConfig, NameServerConfig, ResolverConfig},
    net::{DnsError, NetError, runtime::TokioRuntimeProvider},
    proto::rr::{Name, RData, RecordType},
};
use tokio::time::timeout;

use crate::{
    config::{DnsDiscovery, InitialMember},
    error::discovery::{DiscoveryError, RESPONSE_TIMEOUT},
};

/// Service names of members with TLS, and of those without.
const SECURE: &str = "etcd-server-ssl";
const PLAINTEXT: &str = "etcd-server";

impl DnsDiscovery {
    /// All initial members. One of them must have the URLs `own`.
    pub(crate) async fn initial_members(&self, own: &[String]) -> Result<Vec<InitialMember>, DiscoveryError> {
        let secure = self.record(SECURE);
        let plain = self.record(PLAINTEXT);
        let resolver = self.resolver()?;
        let hosts = look_up(&resolver, &secure).await?;
        if hosts.is_empty() {
            let is_plaintext = !look_up(&resolver, &plain).await?.is_empty();
            return Err(if is_plaintext {
                DiscoveryError::Plaintext { plain, secure }
            } else {
                DiscoveryError::Missing { record: secure }
            });
        }
        initial_members(hosts, own).map_err(|published| {
            let own = own.to_vec();
            DiscoveryError::NotListed { record: secure, published, own }
        })
    }

    fn record(&self, service: &str) -> String {
        let name = self.name.as_ref().map_or_else(String::new, |name| format!("-{name}"));
        format!("_{service}{name}._tcp.{}.", self.domain.trim_end_matches('.'))
    }

    fn resolver(&self) -> Result<TokioResolver, DiscoveryError> {
        let built = match self.server {
            None => TokioResolver::builder_tokio(),
            Some(server) => {
                let connections = [ConnectionConfig::udp(), ConnectionConfig::tcp()].map(|mut connection| {
                    connection.port = server.port();
                    connection
                });
                let server = NameServerConfig::new(server.ip(), true, connections.into());
                let config = ResolverConfig::from_parts(None, Vec::new(), vec![server]);
                Ok(TokioResolver::builder_with_config(config, TokioRuntimeProvider::default()))
            }
        };
        built.and_then(ResolverBuilder::build).map_err(DiscoveryError::NoServer)
    }
}

/// `HOST:PORT` of each record; empty if the name does not exist.
async fn look_up(resolver: &TokioResolver, record: &str) -> Result<Vec<String>, DiscoveryError> {
    let name = Name::from_utf8(record);
    let name = name.map_err(|source| DiscoveryError::Name { name: record.to_owned(), source })?;
    let lookup = timeout(RESPONSE_TIMEOUT, resolver.lookup(name, RecordType::SRV)).await;
    let record = || record.to_owned();
    let response = match lookup.map_err(|_| DiscoveryError::Timeout { record: record() })? {
        Ok(response) => response,
        Err(NetError::Dns(DnsError::NoRecordsFound(_))) => return Ok(Vec::new()),
        Err(source) => return Err(DiscoveryError::Lookup { record: record(), source }),
    };
    let host = |data: &RData| match data {
        RData::SRV(srv) => Some(format!("{}:{}", srv.target.to_utf8().trim_end_matches('.'), srv.port)),
        _ => None,
    };
    Ok(response.answers().iter().filter_map(|record| host(&record.data)).collect())
}

/// The members at these hosts, in the same order on every member. If none of them has the URLs `own`, the error lists
/// all URLs.
fn initial_members(mut hosts: Vec<String>, own: &[String]) -> Result<Vec<InitialMember>, Vec<String>> {
    hosts.sort_unstable();
    hosts.dedup();
    let member = |host: String| InitialMember { peer_urls: vec![format!("https://{host}")], name: host };
    let members: Vec<_> = hosts.into_iter().map(member).collect();
    if members.iter().any(|member| member.peer_urls == own) {
        return Ok(members);
    }
    Err(members.into_iter().flat_map(|member| member.peer_urls).collect())
}

#[cfg(test)]
mod tests {
    use super::*;

    fn discovery(domain: &str, name: Option<&str>) -> DnsDiscovery {
        DnsDiscovery { domain: domain.to_owned(), name: name.map(str::to_owned), server: None }
    }

    #[test]
    fn dns_records_have_etcds_names() {
        assert_eq!(discovery("example.com", None).record(SECURE), "_etcd-server-ssl._tcp.example.com.");
        assert_eq!(discovery("example.com.", Some("blue")).record(PLAINTEXT), "_etcd-server-blue._tcp.example.com.");
    }

    #[test]
    fn all_members_get_the_same_list() {
        let hosts = |hosts: &[&str]| hosts.iter().map(|host| (*host).to_owned()).collect::<Vec<_>>();
        let own = |url: &str| vec![url.to_owned()];
        let one =
            initial_members(hosts(&["b:2380", "a:2380", "b:2380"]), &own("https://a:2380")).expect("it is one of them");
        let other = initial_members(hosts(&["a:2380", "b:2380"]), &own("https://b:2380")).expect("it is one of them");
        assert_eq!(one, other);
        assert_eq!(one.iter().map(|member| member.name.as_str()).collect::<Vec<_>>(), ["a:2380", "b:2380"]);
        let unlisted = initial_members(hosts(&["a:2380"]), &own("https://a:2381")).expect_err("it is none of them");
        assert_eq!(unlisted, ["https://a:2380"]);
    }
}
