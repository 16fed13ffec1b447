//! Translates a cluster and its endpoints.
//!
//! - gRPC has one transport for a whole cluster. With automatic mTLS, it uses plaintext only if no endpoint accepts
//!   mTLS.
//! - A cluster whose transport or discovery type gRPC lacks has no endpoints. It never falls back to plaintext.

use std::collections::BTreeSet;

use compiler::messages::{from_ads, number};
use proto::envoy::config::{
    cluster::v3::{
        Cluster, OutlierDetection,
        cluster::{ClusterDiscoveryType, DiscoveryType, EdsClusterConfig, LbConfig, LbPolicy},
    },
    core::v3::{HealthStatus, TransportSocket},
    endpoint::v3::{ClusterLoadAssignment, LbEndpoint, LocalityLbEndpoints},
};
use types::names::{PEER_KEY, TLS_MODE_KEY};

use crate::{
    tls,
    translation::{Translation, TranslationBuilder},
};

/// Envoy's default of `consecutive_5xx`.
const CONSECUTIVE_ERRORS: u32 = 5;

pub(crate) fn translate(name: &str, mut builder: TranslationBuilder<'_>) -> Translation {
    let (mut cluster, endpoints) = supported(name, &mut builder).unwrap_or_default();
    name.clone_into(&mut cluster.name);
    if cluster.cluster_discovery_type.is_none() {
        // The endpoints for plaintext have an EDS name of their own, so a client never combines a new transport with
        // the endpoints of the old one.
        let service_name =
            if cluster.transport_socket.is_some() { name.to_owned() } else { format!("{name}|plaintext") };
        builder.write(&service_name, &assignment(&service_name, endpoints));
        cluster.cluster_discovery_type = Some(ClusterDiscoveryType::Type(DiscoveryType::Eds.into()));
        cluster.eds_cluster_config = Some(EdsClusterConfig { eds_config: Some(from_ads()), service_name });
    }
    builder.write(name, &cluster);
    builder.finish()
}

/// The cluster's settings, and the endpoints to send by EDS. `None` if it is missing, or gRPC cannot use it.
fn supported(name: &str, builder: &mut TranslationBuilder<'_>) -> Option<(Cluster, Vec<LocalityLbEndpoints>)> {
    let mut sidecar: Cluster = builder.read(name)?;
    let Some(ClusterDiscoveryType::Type(discovery)) = sidecar.cluster_discovery_type else { return None };
    let (mut localities, uses_dns) = match DiscoveryType::try_from(discovery).ok()? {
        DiscoveryType::Eds => (builder.read::<ClusterLoadAssignment>(name)?.endpoints, false),
        DiscoveryType::StrictDns | DiscoveryType::LogicalDns => (sidecar.load_assignment.take()?.endpoints, true),
        DiscoveryType::Static | DiscoveryType::OriginalDst => return None,
    };
    retain(&mut localities, |one| !matches!(one.health_status(), HealthStatus::Unhealthy | HealthStatus::Draining));
    // Endpoints in other clusters are dropped, because an east-west gateway needs an SNI and another cluster's roots.
    retain(&mut localities, |one| !has_label(one, PEER_KEY));
    let transport_socket = match choose_transport(&sidecar, &mut localities) {
        Some(socket) if socket.name != "envoy.transport_sockets.raw_buffer" => {
            Some(tls::upstream(tls::accepted_peers(socket)?))
        }
        _ => None,
    };
    let hashes = matches!(sidecar.lb_policy(), LbPolicy::RingHash | LbPolicy::Maglev);
    let mut cluster = Cluster {
        transport_socket,
        lb_policy: if hashes { LbPolicy::RingHash } else { LbPolicy::RoundRobin }.into(),
        lb_config: sidecar.lb_config.filter(|config| matches!(config, LbConfig::RingHashLbConfig(_))),
        circuit_breakers: sidecar.circuit_breakers,
        outlier_detection: sidecar.outlier_detection.as_ref().and_then(outlier_detection),
        ..Default::default()
    };
    if uses_dns {
        // gRPC resolves exactly one name.
        let mut first = localities.drain(..).next()?;
        first.lb_endpoints.truncate(1);
        cluster.cluster_discovery_type = Some(ClusterDiscoveryType::Type(DiscoveryType::LogicalDns.into()));
        cluster.load_assignment = Some(assignment(name, vec![first]));
    }
    Some((cluster, localities))
}

/// Chooses one of the sidecar's transport sockets, and removes the endpoints that need another.
fn choose_transport<'a>(
    sidecar: &'a Cluster,
    localities: &mut Vec<LocalityLbEndpoints>,
) -> Option<&'a TransportSocket> {
    let socket_for = |labels: &[&str]| {
        let mut matches = sidecar.transport_socket_matches.iter();
        let found =
            matches.find(|one| one.r#match.iter().flat_map(|all| all.fields.keys()).eq(labels.iter().copied()))?;
        found.transport_socket.as_ref()
    };
    let accepts_mtls = |endpoint: &LbEndpoint| has_label(endpoint, TLS_MODE_KEY);
    if let Some(mutual_tls) = socket_for(&[TLS_MODE_KEY])
        && (localities.is_empty() || localities.iter().flat_map(|locality| &locality.lb_endpoints).any(accepts_mtls))
    {
        retain(localities, accepts_mtls);
        return Some(mutual_tls);
    }
    socket_for(&[]).or(sidecar.transport_socket.as_ref())
}

fn has_label(endpoint: &LbEndpoint, key: &str) -> bool {
    let labels = endpoint.metadata.as_ref().and_then(|all| all.filter_metadata.get("envoy.transport_socket_match"));
    labels.is_some_and(|labels| labels.fields.contains_key(key))
}

fn retain(localities: &mut Vec<LocalityLbEndpoints>, keep: impl Fn(&LbEndpoint) -> bool) {
    localities.retain_mut(|locality| {
        locality.lb_endpoints.retain(&keep);
        !locality.lb_endpoints.is_empty()
    });
}

fn assignment(name: &str, mut endpoints: Vec<LocalityLbEndpoints>) -> ClusterLoadAssignment {
    let priorities: BTreeSet<_> = endpoints.iter().map(|locality| locality.priority).collect();
    for locality in &mut endpoints {
        // gRPC rejects a gap in the priorities.
        locality.priority = priorities.range(..locality.priority).map(|_| 1).sum();
        locality.lb_endpoints.iter_mut().for_each(|endpoint| endpoint.metadata = None);
    }
    ClusterLoadAssignment { cluster_name: name.to_owned(), endpoints, ..Default::default() }
}

/// gRPC has one failure percentage, and does not count consecutive errors. Unless the sidecar has a percentage of its
/// own, gRPC ejects an endpoint that has failed all calls of an interval, and at least that many. Source: gRFC A50.
fn outlier_detection(sidecar: &OutlierDetection) -> Option<OutlierDetection> {
    let thresholds = [
        (sidecar.enforcing_consecutive_5xx, sidecar.consecutive_5xx),
        (sidecar.enforcing_consecutive_gateway_failure, sidecar.consecutive_gateway_failure),
    ];
    let enforced = thresholds.into_iter().filter(|(percent, _)| percent.is_some_and(|percent| percent.value > 0));
    let errors = enforced.map(|(_, errors)| errors.map_or(CONSECUTIVE_ERRORS, |errors| errors.value)).min();
    let (percent, request_volume) = match sidecar.failure_percentage_threshold {
        Some(percent) => (percent.value, None),
        None => (100, number(errors?)),
    };
    Some(OutlierDetection {
        interval: sidecar.interval,
        base_ejection_time: sidecar.base_ejection_time,
        max_ejection_percent: sidecar.max_ejection_percent,
        enforcing_success_rate: number(0),
        enforcing_failure_percentage: number(100),
        // gRPC ejects above its threshold, and Envoy at it.
        failure_percentage_threshold: number(percent.saturating_sub(1)),
        failure_percentage_request_volume: request_volume,
        // Ejection needs at least two endpoints. gRPC counts every status but OK as a failure, so a few NOT_FOUND would
        // eject the only endpoint.
        failure_percentage_minimum_hosts: number(2),
        ..Default::default()
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_failure_percentage_replaces_the_rule_for_consecutive_errors() {
        for (percent, enforcing_errors, expected) in
            [(None, 0, None), (None, 100, Some((number(99), number(5)))), (number(40), 100, Some((number(39), None)))]
        {
            let sidecar = OutlierDetection {
                failure_percentage_threshold: percent,
                enforcing_consecutive_5xx: number(enforcing_errors),
                ..Default::default()
            };
            let grpc = outlier_detection(&sidecar);
            let found = grpc.map(|grpc| (grpc.failure_percentage_threshold, grpc.failure_percentage_request_volume));
            assert_eq!(found, expected, "{sidecar:?}");
        }
    }
}
