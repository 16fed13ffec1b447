//! Opens connections to other members.
//!
//! - Each new connection uses the current certificates, and accepts only the member that it is meant for.

use std::{
    error::Error,
    sync::{Arc, atomic::Ordering::Relaxed},
};

use http::Uri;
use hyper_util::rt::TokioIo;
use net::{ClientStream, Connector};
use raft::{ConnectionClass, DialError, MemberId, Node};
use tonic::transport::{Channel, Endpoint};
use tower::Service;

use crate::peers::{
    certificates::PeerSecurity,
    traffic::{CountedStream, PeerTraffic},
};

/// Opens connections to members.
#[derive(Clone, derive_more::Debug)]
#[debug("PeerDialer {{ security: {security:?}, .. }}")]
pub(crate) struct PeerDialer {
    security: PeerSecurity,
    config: Arc<raft::Config>,
    traffic: Arc<PeerTraffic>,
}

impl PeerDialer {
    /// Creates a dialer. The timeouts in `config` determine how soon a dead connection is noticed.
    pub(crate) fn new(security: PeerSecurity, config: raft::Config, traffic: Arc<PeerTraffic>) -> Self {
        Self { security, config: Arc::new(config), traffic }
    }

    /// A channel that connects on first use, and reconnects when necessary. It tries the addresses in order. With
    /// `None` it accepts any member.
    pub(crate) fn channel(&self, to: Option<MemberId>, addresses: &[String], class: ConnectionClass) -> Channel {
        let addresses: Vec<Uri> = addresses.iter().filter_map(|address| address.parse().ok()).collect();
        let traffic = Arc::clone(&self.traffic);
        let connector = PeerConnector { security: self.security.clone(), to, addresses, traffic };
        // The connector dials the member's real addresses. This placeholder URL appears only as `:authority`.
        raft::tune_endpoint(Endpoint::from_static("https://member"), &self.config, class)
            .connect_with_connector_lazy(tower::service_fn(move |_: Uri| connector.clone().connect()))
    }
}

impl raft::Dialer for PeerDialer {
    fn dial(&self, member: MemberId, node: &Node, class: ConnectionClass) -> Result<Channel, DialError> {
        if node.peer_urls.is_empty() {
            return Err("the member has no peer URL yet".into());
        }
        Ok(self.channel(Some(member), &node.peer_urls, class))
    }
}

/// Opens connections to one member.
#[derive(Clone)]
struct PeerConnector {
    security: PeerSecurity,
    to: Option<MemberId>,
    addresses: Vec<Uri>,
    traffic: Arc<PeerTraffic>,
}

type Connected = TokioIo<CountedStream<ClientStream>>;
type BoxError = Box<dyn Error + Send + Sync>;

impl PeerConnector {
    async fn connect(self) -> Result<Connected, BoxError> {
        let mut connector = Connector::tls(self.security.client_config(self.to)?);
        let mut failed: BoxError = "the member has no peer URL".into();
        let counts = self.traffic.with(self.to.unwrap_or(MemberId(0)));
        for address in self.addresses {
            match connector.call(address).await {
                Ok(connected) => return Ok(TokioIo::new(CountedStream::new(connected.into_inner(), counts))),
                Err(error) => failed = error.into(),
            }
            counts.failures.fetch_add(1, Relaxed);
        }
        Err(failed)
    }
}
