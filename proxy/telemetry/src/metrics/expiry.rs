//! Removes idle series, and the label sets that nothing uses any more.
//!
//! - A count stays for a whole interval after its last change, so that a scrape can read it.
//! - The counter of a series never falls while the series exists.

use std::time::Duration;

use super::KeyedCounts;
use crate::Telemetry;

impl Telemetry {
    /// After each `interval`, removes the series that were idle throughout it. It never returns.
    pub async fn expire_idle_series(&self, interval: Duration) {
        loop {
            tokio::time::sleep(interval).await;
            self.expire();
        }
    }

    fn expire(&self) {
        let mut carried_over = self.carried_over.lock();
        let mut expired = KeyedCounts::default();
        for shard in &self.shards {
            shard.lock().expire(&mut expired);
        }
        let remaining = self.counts();
        self.keep_labels_of(&remaining);
        self.carry_over(expired, remaining, &mut carried_over);
        self.peers.lock().expire(|_| false);
        // A connection has the ID of its listener's tags without values, and may be idle for any time.
        self.tags.lock().expire(|tags| tags.values == tags.overrides.unknown_values());
    }

    fn keep_labels_of(&self, counts: &KeyedCounts) {
        let requests = counts.requests.iter().map(|(key, _)| (key.source, key.destination, key.tags));
        let streams = counts.streams.iter().map(|(key, _)| (key.source, key.destination, key.tags));
        let connections = counts.connections.iter().map(|(key, _)| (key.source, key.destination, key.tags));
        for (source, destination, tags) in requests.chain(streams).chain(connections) {
            self.peers.lock().keep(source.0);
            self.peers.lock().keep(destination.0);
            self.tags.lock().keep(tags.0);
        }
    }
}

#[cfg(test)]
mod tests {
    use std::sync::Arc;

    use agent::Config;
    use filters::{Direction, PeerLabels, ResponseFlags, Workload};
    use proto::mesh::Outcome;
    use types::prometheus::Exposition;

    use super::*;
    use crate::{InternedPeer, LocalWorkload, PeerLabelsId, RequestKey, RequestProtocol, RequestStats, TagsId, TcpKey};

    /// Telemetry whose label table has room for two peers.
    fn telemetry() -> Telemetry {
        let mut config = Config::default();
        config.limits.metric_label_sets_max = 3;
        Telemetry::new(LocalWorkload::default(), &config).unwrap()
    }

    fn peer(telemetry: &Telemetry, instance: &str) -> InternedPeer {
        let workload = Workload { name: instance.to_owned(), ..Workload::default() };
        telemetry.peer_labels(PeerLabels { workload, ..PeerLabels::default() })
    }

    fn call(telemetry: &Telemetry, destination: PeerLabelsId) {
        let key = RequestKey {
            direction: Direction::Outbound,
            source: PeerLabelsId::UNKNOWN,
            destination,
            protocol: RequestProtocol::Http,
            status: 200,
            grpc_status: None,
            flags: ResponseFlags::default(),
            tags: TagsId::default(),
            outcome: Outcome::Answered,
            routes: [0; 2],
        };
        telemetry.shard(0).request(None, key, ["", ""], &RequestStats::default());
    }

    fn report_and_expire(telemetry: &Telemetry) {
        telemetry.traffic_since_last();
        telemetry.expire();
    }

    /// The value of a metric for a destination workload.
    fn scraped(telemetry: &Telemetry, metric: &str, workload: &str) -> Option<u64> {
        let text = telemetry.render(Exposition::default());
        let label = format!("destination_workload={workload:?}");
        let line = text.lines().find(|line| line.starts_with(metric) && line.contains(&label))?;
        line.rsplit(' ').next()?.parse().ok()
    }

    fn requests(telemetry: &Telemetry, workload: &str) -> Option<u64> {
        scraped(telemetry, "istio_requests_total", workload)
    }

    #[test]
    fn an_idle_series_frees_its_slot_after_a_whole_interval() {
        let telemetry = telemetry();
        let [first, second] = ["a", "b"].map(|name| peer(&telemetry, name).id);
        call(&telemetry, first);
        call(&telemetry, second);
        assert_eq!(peer(&telemetry, "c").id, PeerLabelsId::UNKNOWN);
        report_and_expire(&telemetry);
        assert_eq!(requests(&telemetry, "a"), Some(1));
        call(&telemetry, second);
        report_and_expire(&telemetry);
        call(&telemetry, peer(&telemetry, "c").id);
        assert_eq!(["a", "b", "c"].map(|name| requests(&telemetry, name)), [None, Some(2), Some(1)]);
        call(&telemetry, first);
        assert_eq!(["c", "unknown"].map(|name| requests(&telemetry, name)), [Some(1); 2], "the ID has expired");
    }

    #[test]
    fn counts_stay_until_they_are_reported() {
        let telemetry = telemetry();
        call(&telemetry, peer(&telemetry, "a").id);
        telemetry.expire();
        telemetry.expire();
        let [edge] = <[_; 1]>::try_from(telemetry.traffic_since_last()).unwrap();
        assert_eq!(edge.peer.unwrap().workload, "a");
    }

    #[test]
    fn an_idle_connection_keeps_its_labels() {
        let telemetry = telemetry();
        let pooled = peer(&telemetry, "web");
        call(&telemetry, pooled.id);
        let key = TcpKey {
            direction: Direction::Outbound,
            source: PeerLabelsId::UNKNOWN,
            destination: peer(&telemetry, "db").id,
            flags: ResponseFlags::default(),
            tags: TagsId::default(),
            outcome: Outcome::Answered,
        };
        let open = telemetry.shard(0).tcp_opened(key, Arc::default());
        (0..3).for_each(|_| report_and_expire(&telemetry));
        assert_eq!(requests(&telemetry, "web"), None);
        call(&telemetry, pooled.id);
        assert_eq!(requests(&telemetry, "web"), Some(1));

        telemetry.shard(0).tcp_closed(open, false);
        for expected in [Some(1), None] {
            report_and_expire(&telemetry);
            assert_eq!(scraped(&telemetry, "istio_tcp_connections_closed_total", "db"), expected);
        }
    }

    #[test]
    fn a_counter_does_not_fall_when_one_of_its_instances_expires() {
        let telemetry = telemetry();
        call(&telemetry, peer(&telemetry, "web-x7k2p").id);
        let current = peer(&telemetry, "web-b2n5q");
        for expected in 2..5 {
            call(&telemetry, current.id);
            report_and_expire(&telemetry);
            assert_eq!(requests(&telemetry, "web"), Some(expected));
        }
        assert_eq!(telemetry.counts().requests.len(), 1);
        report_and_expire(&telemetry);
        assert_eq!(requests(&telemetry, "web"), None);
        call(&telemetry, current.id);
        assert_eq!(requests(&telemetry, "web"), Some(1), "an expired series starts again at zero");
    }
}
