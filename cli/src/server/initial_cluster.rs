//! The flags for the first start of a member: whether it creates a cluster, and with which other members.

use std::{collections::BTreeMap, net::SocketAddr};

use clap::builder::BoolishValueParser;
use member::{DnsDiscovery, InitialCluster, InitialMember};

use super::{renamed_variable, variable};
use crate::failure::Failure;

/// Flags for the first start of a member.
#[derive(Debug, Default, clap::Args)]
#[command(next_help_heading = "Cluster")]
pub(super) struct InitialClusterFlags {
    /// Members of the cluster, for the first start of this one, all with https URLs [default: this member alone]
    #[arg(long, value_name = "NAME=URL,…", value_delimiter = ',', env = variable("initial-cluster"))]
    initial_cluster: Option<Vec<String>>,
    /// new: create the cluster; existing: join it, after 'member add'. Has no effect on an existing member, but with
    /// existing and without --initial-cluster, the server only starts if the data directory has one [default: new]
    #[arg(long, value_enum, env = variable("initial-cluster-state"))]
    initial_cluster_state: Option<ClusterState>,
    /// Domain with SRV records _etcd-server-ssl._tcp of the members, instead of --initial-cluster
    #[arg(long, value_name = "DOMAIN", env = variable("discovery-srv"))]
    discovery_srv: Option<String>,
    /// Name of the cluster, if the domain has several: its records are _etcd-server-ssl-NAME._tcp
    #[arg(long, value_name = "NAME", env = variable("discovery-srv-name"))]
    discovery_srv_name: Option<String>,
    /// DNS server for --discovery-srv [default: those of resolv.conf]
    #[arg(long, value_name = "IP:PORT", env = variable("dns-resolver"))]
    dns_resolver: Option<SocketAddr>,
    /// Continue as the only member with the data of this one, after the quorum is lost permanently [default: false]
    #[arg(long, value_name = "BOOL", env = variable("force-new-cluster"), value_parser = BoolishValueParser::new(),
        num_args = 0..=1, require_equals = true, default_missing_value = "true")]
    force_new_cluster: Option<bool>,
    /// Maximum number of learners that are not promoted automatically [default: 1]
    #[arg(long, value_name = "COUNT", alias = "experimental-max-learners", env = renamed_variable("max-learners"))]
    max_learners: Option<usize>,
}

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, clap::ValueEnum)]
enum ClusterState {
    #[default]
    New,
    Existing,
}

impl InitialClusterFlags {
    /// Adds these flags to the member's configuration.
    pub(super) fn resolve(&self, mut member: member::Config) -> Result<member::Config, Failure> {
        member.initial_cluster = self.initial_members(&member)?;
        member.force_new_cluster = self.force_new_cluster.unwrap_or(member.force_new_cluster);
        member.learners_max = self.max_learners.unwrap_or(member.learners_max);
        Ok(member)
    }

    fn initial_members(&self, member: &member::Config) -> Result<InitialCluster, Failure> {
        let named = members(self.initial_cluster.iter().flatten().filter(|one| !one.is_empty()))?;
        let is_existing = self.initial_cluster_state == Some(ClusterState::Existing);
        let domain = self.discovery_srv.as_ref().filter(|domain| !domain.is_empty());
        if let Some(domain) = domain {
            return self.discovery(domain, &named, is_existing);
        }
        if named.is_empty() && is_existing {
            return Ok(InitialCluster::AlreadyFormed);
        }
        if named.is_empty() {
            // As in etcd, the default is a cluster of this member alone.
            return Ok(InitialCluster::Single);
        }
        let local_member = named.iter().find(|one| one.name == member.name).ok_or_else(|| {
            let failure = Failure::bad_args(format!("--initial-cluster does not have this member, {:?}", member.name));
            failure.hint("give the name of this member by --name")
        })?;
        let sorted = |urls: &[String]| {
            let mut urls = urls.to_vec();
            urls.sort_unstable();
            urls
        };
        if sorted(&local_member.peer_urls) != sorted(&member.advertise_peer_urls) {
            let failure = Failure::bad_args(format!(
                "--initial-cluster has {} at {}, but --initial-advertise-peer-urls has {}",
                local_member.name,
                local_member.peer_urls.join(","),
                member.advertise_peer_urls.join(",")
            ));
            return Err(failure.hint("both must have the same URLs"));
        }
        if named.len() == 1 && !is_existing {
            return Ok(InitialCluster::Single);
        }
        if let Some(url) = named.iter().flat_map(|member| &member.peer_urls).find(|url| !url.starts_with("https://")) {
            let failure =
                Failure::bad_args(format!("--initial-cluster has the plaintext URL {url}, but members require TLS"));
            return Err(failure.hint("use https:// in --initial-cluster and --initial-advertise-peer-urls"));
        }
        Ok(if is_existing { InitialCluster::Existing(named) } else { InitialCluster::Members(named) })
    }

    fn discovery(&self, domain: &str, named: &[InitialMember], is_existing: bool) -> Result<InitialCluster, Failure> {
        if !named.is_empty() {
            let failure = Failure::bad_args("--initial-cluster and --discovery-srv cannot be used together");
            return Err(failure.hint("remove one of them"));
        }
        if is_existing {
            let failure = Failure::bad_args("--discovery-srv only works for a new cluster");
            return Err(failure
                .hint("join an existing one with 'meshstore cluster join', or give its members by --initial-cluster"));
        }
        let name = self.discovery_srv_name.clone().filter(|name| !name.is_empty());
        Ok(InitialCluster::Dns(DnsDiscovery { domain: domain.to_owned(), name, server: self.dns_resolver }))
    }
}

/// Parses NAME=URL pairs. A member may have several.
fn members<'a>(named: impl Iterator<Item = &'a String>) -> Result<Vec<InitialMember>, Failure> {
    let mut members: BTreeMap<&str, Vec<String>> = BTreeMap::new();
    for one in named {
        let (name, url) =
            one.split_once('=').filter(|(name, url)| !name.is_empty() && !url.is_empty()).ok_or_else(|| {
                Failure::bad_args(format!("--initial-cluster: {one:?} is not NAME=URL"))
                    .hint("example: a=https://10.0.0.1:2380")
            })?;
        members.entry(name).or_default().push(url.to_owned());
    }
    let member = |(name, peer_urls): (&str, _)| InitialMember { name: name.to_owned(), peer_urls };
    Ok(members.into_iter().map(member).collect())
}
