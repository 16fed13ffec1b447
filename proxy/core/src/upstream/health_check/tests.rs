//! When an endpoint loses its connections.

use std::net::SocketAddr;

use proto::{
    envoy::config::{
        cluster::v3::Cluster as Wire,
        core::v3::{
            HealthCheck,
            health_check::{HealthChecker, HttpHealthCheck},
        },
    },
    google::protobuf::Duration as WireDuration,
};
use tokio::{io::AsyncReadExt, net::TcpListener};
use xds::{ClusterConfig, EndpointConfig, Locality};

use super::*;
use crate::fuzzing::cluster_builder;

/// A check has two seconds, and the next one follows two seconds later.
fn config(is_checked: bool) -> Arc<ClusterConfig> {
    let http = HttpHealthCheck { host: "app".to_owned(), path: "/".to_owned(), ..Default::default() };
    let seconds = Some(WireDuration { seconds: 2, nanos: 0 });
    let health_checker = Some(HealthChecker::HttpHealthCheck(http));
    let check = HealthCheck { interval: seconds, timeout: seconds, health_checker, ..Default::default() };
    let health_checks = Vec::from_iter(is_checked.then_some(check));
    Arc::new(ClusterConfig::compile(Wire { health_checks, ..Default::default() }).unwrap())
}

fn endpoints(address: SocketAddr) -> Arc<Vec<EndpointConfig>> {
    Arc::new(vec![EndpointConfig {
        address,
        weight: 1,
        locality: Locality::default(),
        healthy: true,
        transport_labels: <_>::default(),
        workload: Arc::default(),
        app_port: None,
        second_ip: None,
        is_address_unverified: false,
        is_plaintext_proxy: false,
        is_terminating: false,
        sni: None,
        hostname: None,
    }])
}

#[test]
fn only_consecutive_unanswered_checks_of_a_punctual_proxy_count() {
    let settings = config(true).health_check.clone().unwrap();
    let timed_out = || ProbeFailure::Timeout(settings.timeout);
    for (third, seconds, expected) in [
        (timed_out(), 2, 6),
        (ProbeFailure::Io(ErrorKind::HostUnreachable.into()), 2, 6),
        (ProbeFailure::Io(ErrorKind::ConnectionRefused.into()), 0, 9),
        (ProbeFailure::Io(ErrorKind::AddrNotAvailable.into()), 0, 9),
        (ProbeFailure::NotServing, 0, 9),
        (timed_out(), 60, 9),
    ] {
        let case = format!("{third} after {seconds} s");
        let others = || std::iter::repeat_with(|| (timed_out(), 2));
        let mut checks = others().take(2).chain([(third, seconds)]).chain(others());
        let mut silence = Silence::default();
        let last =
            checks.position(|(failure, took)| silence.record(&settings, &Err(failure), Duration::from_secs(took)));
        assert_eq!(last, Some(expected - 1), "{case}");
    }
}

#[tokio::test]
async fn a_silent_endpoint_loses_its_streams_also_after_its_removal() {
    for (is_checked, is_removed, expected) in
        [(true, false, true), (true, true, true), (false, false, false), (false, true, false)]
    {
        // The kernel accepts the connections of a process that hangs.
        let hung = TcpListener::bind("127.0.0.1:0").await.unwrap();
        let listed = endpoints(hung.local_addr().unwrap());
        let builder = cluster_builder();
        let first = builder.cluster(&config(true), &listed, None);
        let endpoint = first.all_endpoints().next().unwrap().clone();
        let _in_flight = endpoint.track_in_flight();
        let mut stream = endpoint.connect(None, None).await.unwrap().io;
        let listed = if is_removed { Arc::default() } else { listed };
        let _second = builder.cluster(&config(is_checked), &listed, Some(&first));
        drop(first);
        tokio::time::pause();
        let read = timeout(3 * SILENCE_MAX, stream.read_u8()).await;
        tokio::time::resume();
        assert_eq!(read.is_ok_and(|read| read.is_err_and(|error| error.to_string().contains("health"))), expected);
    }
}
