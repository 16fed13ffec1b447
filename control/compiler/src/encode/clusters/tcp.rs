//! The TCP proxy settings of a destination rule.
//!
//! Envoy has these settings in the TCP proxy of a listener. Our proxy also forwards connections that have no such
//! listener: those of CONNECT and of captured applications. It reads the same message from the metadata of the cluster.

use std::collections::HashMap;

use model::{Backend, Destination, Feature};
use proto::{
    envoy::{
        extensions::filters::network::tcp_proxy::v3::{TcpProxy, tcp_proxy::TunnelingConfig},
        r#type::v3::{
            HashPolicy,
            hash_policy::{PolicySpecifier, SourceIp},
        },
    },
    google::protobuf::Any,
};

use super::limits::optional_duration;
use crate::{
    encode::wire::any,
    mesh::{
        Mesh,
        destination_rules::{MergedRules, Policy},
    },
    proxy::Proxy,
};

/// The typed metadata of a cluster.
pub(super) fn metadata(policy: &Policy) -> HashMap<String, Any> {
    let settings = settings(policy);
    let entry = (settings != TcpProxy::default()).then(|| ("meshstore.tcp_proxy".to_owned(), any(&settings)));
    entry.into_iter().collect()
}

/// The settings that an Envoy needs in the TCP proxy for these backends. Among several, the first wins, as in Istio.
pub(in crate::encode) fn of_listener(backends: &[Backend], mesh: &Mesh, proxy: &Proxy) -> TcpProxy {
    let first = backends.iter().find(|backend| backend.weight > 0).and_then(Backend::destination);
    let first = first.filter(|to| to.is_in_registry() && !proxy.client.has(Feature::ClusterTcpSettings));
    first.and_then(|destination| policy_of(destination, mesh, proxy)).as_ref().map_or_default(settings)
}

fn policy_of(destination: &Destination, mesh: &Mesh, proxy: &Proxy) -> Option<Policy> {
    let host = mesh.registry.find(&destination.host, &proxy.namespace)?;
    let port = host.ports.iter().find(|port| port.number == destination.port)?;
    let rules = mesh.destination_rules.effective(&host.name, host.namespace(), &mesh.caller(proxy));
    let merged = MergedRules(&rules);
    Some(merged.policy(
        host,
        port,
        merged.subsets().into_iter().find(|known| Some(&*known.name) == destination.subset()),
    ))
}

fn settings(policy: &Policy) -> TcpProxy {
    let mut tcp = TcpProxy::default();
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
    tcp
}
