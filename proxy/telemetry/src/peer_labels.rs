//! The source and destination of a connection, as metrics label them.

use std::sync::Arc;

use filters::{Direction, PeerLabels, Workload};
use http::HeaderValue;
use types::pod::WorkloadNames;

use super::{Telemetry, peer_metadata};

/// This proxy's own workload.
#[derive(Clone, Debug, Default)]
pub struct LocalWorkload {
    /// Its names and labels.
    pub workload: Workload,
    /// Its SPIFFE ID.
    pub principal: String,
}

/// This proxy's own workload, and the metadata exchange header that describes it.
pub(crate) struct OwnWorkload {
    pub(crate) workload: Workload,
    pub(crate) principal: String,
    pub(crate) metadata: Option<HeaderValue>,
}

impl OwnWorkload {
    pub(crate) fn new(LocalWorkload { workload, principal }: LocalWorkload) -> Self {
        Self { metadata: peer_metadata::encode(&workload), workload, principal }
    }
}

impl Telemetry {
    /// Gives the proxy's own workload the names of its pod. Only the first call has an effect, because other names
    /// would move all counts so far to new series.
    pub fn name_workload(&self, names: &Arc<WorkloadNames>) {
        self.named.get_or_init(|| {
            let workload = Workload { names: Some(names.clone()), ..self.configured.workload.clone() };
            OwnWorkload::new(LocalWorkload { workload, principal: self.configured.principal.clone() })
        });
    }

    pub(crate) fn own(&self) -> &OwnWorkload {
        self.named.get().unwrap_or(&self.configured)
    }

    /// Interns a peer's labels. Called for each connection and cluster, not for each request.
    pub fn peer_labels(&self, labels: PeerLabels) -> InternedPeer {
        let mut peers = self.peers.lock();
        let Some(id) = peers.intern(labels) else { return InternedPeer::default() };
        // An expiry that is under way may have read the shards already, and would miss a short connection's series.
        peers.keep(id);
        InternedPeer { id: PeerLabelsId(id), _labels: Some(peers.get(id)) }
    }

    /// The labels with this ID.
    pub(crate) fn peer(&self, id: PeerLabelsId) -> Arc<PeerLabels> {
        self.peers.lock().get(id.0)
    }

    /// The source and the destination of a request. One of them is this proxy's workload.
    pub fn source_and_destination(
        &self,
        direction: Direction,
        source: PeerLabelsId,
        destination: PeerLabelsId,
    ) -> (Arc<PeerLabels>, Arc<PeerLabels>) {
        let source = self.peer(source);
        let destination = self.peer(destination);
        let own = Arc::new(PeerLabels {
            workload: self.own().workload.clone(),
            service: destination.service.clone(),
            principal: self.own().principal.clone(),
            mutual_tls: false,
        });
        match direction {
            Direction::Outbound => (own, destination),
            Direction::Inbound => (source, own),
        }
    }
}

/// Keeps the labels of a peer from expiring. Connections, clusters and endpoints hold one, because they may be idle for
/// any time. A request copies only the ID. The default has [`PeerLabelsId::UNKNOWN`].
#[derive(Clone, Debug, Default)]
pub struct InternedPeer {
    /// The ID by which the shards count the peer.
    pub id: PeerLabelsId,
    _labels: Option<Arc<PeerLabels>>,
}

/// The interned ID of a [`PeerLabels`]. The default is [`Self::UNKNOWN`].
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Hash)]
pub struct PeerLabelsId(pub(crate) u32);

impl PeerLabelsId {
    /// Nothing is known about the peer.
    pub const UNKNOWN: Self = Self(0);
}

#[cfg(test)]
mod tests {
    use agent::Config;

    use super::*;

    #[test]
    fn a_proxy_keeps_the_first_names_of_its_pod_and_sends_them_to_its_peers() {
        let workload = Workload { name: "db-0".to_owned(), ..Workload::default() };
        let telemetry =
            Telemetry::new(LocalWorkload { workload, ..LocalWorkload::default() }, &Config::default()).unwrap();
        for names in ["db;postgres;17", "other;;"] {
            telemetry.name_workload(&Arc::new(WorkloadNames::parse(names).unwrap()));
        }
        let unknown = PeerLabelsId::UNKNOWN;
        let (own, _) = telemetry.source_and_destination(Direction::Outbound, unknown, unknown);
        assert_eq!((own.workload.name.as_str(), own.workload.workload_name()), ("db-0", "db"));
        let sent = peer_metadata::decode(telemetry.own_metadata().unwrap().as_bytes()).unwrap();
        assert_eq!(
            [sent.workload_name(), sent.canonical_service(), sent.canonical_revision()],
            ["db", "postgres", "17"]
        );
    }
}
