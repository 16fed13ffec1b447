//! The TCP proxy settings of a destination rule.
//!
//! Envoy has these settings in the TCP proxy of a listener. Our proxy also forwards connections that have no such
//! listener: those of CONNECT and of captured applications. It reads the same message from the metadata of the cluster.

use std::collections::HashMap;

use model::Feature;
use proto::{
    envoy::{
        config::listener::v3::{Listener, filter::ConfigType},
        extensions::filters::network::tcp_proxy::v3::{
            TcpProxy,
            tcp_proxy::{ClusterSpecifier, TunnelingConfig},
        },
        r#type::v3::{
            HashPolicy,
            hash_policy::{PolicySpecifier, SourceIp},
        },
    },
    google::protobuf::Any,
};

use super::limits::optional_duration;
use crate::{
    encode::wire::{any, edit},
    mesh::{
        Mesh,
        destination_rules::{MergedRules, Policy},
    },
    proxy::Proxy,
};

/// The typed metadata of a cluster.
pub(super) fn metadata(policy: &Policy) -> HashMap<String, Any> {
    let mut settings = TcpProxy::default();
    apply(policy, &mut settings);
    let entry = (settings != TcpProxy::default()).then(|| ("meshstore.tcp_proxy".to_owned(), any(&settings)));
    entry.into_iter().collect()
}

/// Gives each TCP proxy of an Envoy the settings of its destination. Among weighted destinations the first wins, as in
/// Istio.
pub(crate) fn add_to_listeners(listeners: &mut [Listener], mesh: &Mesh, proxy: &Proxy) {
    if proxy.client.has(Feature::ClusterTcpSettings) {
        return;
    }
    let chains = listeners.iter_mut().flat_map(|one| one.filter_chains.iter_mut().chain(&mut one.default_filter_chain));
    for filter in chains.flat_map(|chain| &mut chain.filters) {
        let Some(ConfigType::TypedConfig(config)) = &mut filter.config_type else { continue };
        edit(config, |tcp: &mut TcpProxy| {
            if let Some(policy) = policy_of(tcp, mesh, proxy) {
                apply(&policy, tcp);
            }
        });
    }
}

fn policy_of(tcp: &TcpProxy, mesh: &Mesh, proxy: &Proxy) -> Option<Policy> {
    let cluster = match tcp.cluster_specifier.as_ref()? {
        ClusterSpecifier::Cluster(name) => name,
        ClusterSpecifier::WeightedClusters(weighted) => &weighted.clusters.first()?.name,
    };
    let ["outbound", number, subset, host] = cluster.split('|').collect::<Vec<_>>()[..] else { return None };
    let host = mesh.registry.find(host, &proxy.namespace)?;
    let port = host.ports.iter().find(|port| number.parse() == Ok(port.number))?;
    let rules = mesh.destination_rules.effective(&host.name, host.namespace(), &mesh.caller(proxy));
    let merged = MergedRules(&rules);
    Some(merged.policy(host, port, merged.subsets().into_iter().find(|known| known.name == subset)))
}

fn apply(policy: &Policy, tcp: &mut TcpProxy) {
    if let Some(pool) = &policy.pool.tcp {
        tcp.idle_timeout = optional_duration(pool.idle_timeout);
        tcp.max_downstream_connection_duration = optional_duration(pool.max_connection_duration);
    }
    if policy.load_balancer.consistent_hash.as_ref().is_some_and(|hash| hash.use_source_ip) {
        tcp.hash_policy = vec![HashPolicy { policy_specifier: Some(PolicySpecifier::SourceIp(SourceIp {})) }];
    }
    tcp.tunneling_config = policy.tunnel.as_ref().map(|tunnel| {
        let host = &tunnel.target_host;
        let port = tunnel.target_port;
        let hostname = if host.contains(':') { format!("[{host}]:{port}") } else { format!("{host}:{port}") };
        TunnelingConfig { hostname, ..Default::default() }
    });
}
