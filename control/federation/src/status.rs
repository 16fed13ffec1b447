//! The state of the links, for people.
//!
//! - A link writes its record when something changes, never for a heartbeat. So an idle federation adds nothing to the log.

use std::time::SystemTime;

use client::{Client, ClientError, Get};
use control::federation::{FederationWatch, Peer};
use proto::federation::{ListPeersResponse, PeerStatus};
use serde::{Deserialize, Serialize};

use crate::{KEY_PREFIX, ledger::KnownLedger};

/// What the link to a peer tells all members.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub(crate) struct Record {
    /// Tells the record from that of an earlier peer with the same name.
    trust_domain: String,
    pub(crate) connected: bool,
    pub(crate) problem: String,
    /// When the last update before this record arrived, in Unix seconds.
    pub(crate) heard_at: Option<u64>,
    pub(crate) ledger: KnownLedger,
}

impl Record {
    pub(crate) fn key(peer: &str) -> String {
        format!("{KEY_PREFIX}links/{peer}")
    }

    /// Reads this member's copy, so it works without a leader.
    pub(crate) async fn read(store: &Client, peer: &Peer) -> Result<Self, ClientError> {
        let found = store.get(Get { serializable: true, ..Get::key(Self::key(peer.name())) }).await?;
        let stored = found.kvs.first().and_then(|kv| serde_json::from_slice::<Self>(&kv.value).ok());
        let new = Self { trust_domain: peer.trust_domain().to_string(), ..Self::default() };
        Ok(stored.filter(|stored| stored.trust_domain == new.trust_domain).unwrap_or(new))
    }
}

/// The time in Unix seconds.
pub(crate) fn now() -> u64 {
    SystemTime::UNIX_EPOCH.elapsed().unwrap_or_default().as_secs()
}

/// Describes the peers of a cluster.
#[derive(Clone, Debug)]
pub struct Statuses {
    store: Client,
    configuration: FederationWatch,
}

impl Statuses {
    /// `store`: the local store.
    pub fn new(store: Client, configuration: FederationWatch) -> Self {
        Self { store, configuration }
    }

    /// All peers, and this cluster's own gateways. It asks no peer.
    pub async fn read(&self) -> Result<ListPeersResponse, ClientError> {
        let (view, mut peers) = (self.configuration.clone().current().await, Vec::new());
        for peer in view.peers() {
            let Record { trust_domain, connected, problem, heard_at, ledger } =
                Record::read(&self.store, &peer).await?;
            peers.push(PeerStatus {
                name: peer.name().to_owned(),
                trust_domain,
                connected,
                problem,
                lag_seconds: heard_at.map(|heard_at| if connected { 0 } else { now().saturating_sub(heard_at) }),
                gateways: peer.learned().gateways,
                imports: view.imports(&peer).into_iter().map(|import| import.host).collect(),
                exports: view.export_names(&peer),
                ledger_size: ledger.size,
                ledger_problem: ledger.problem,
            });
        }
        Ok(ListPeersResponse { peers, gateways: view.gateways() })
    }
}

/// A peer, as the command line and the dashboard show it.
#[derive(Clone, Debug, Serialize)]
#[serde(rename_all = "camelCase")]
pub struct PeerDescription {
    /// What this cluster calls it.
    pub name: String,
    /// Its trust domain.
    pub trust_domain: String,
    /// `connected`, `unreachable`, or `connecting` if it has never answered.
    pub state: &'static str,
    /// The age of what this cluster knows of it.
    pub lag_seconds: Option<u64>,
    /// The addresses of its east-west gateways.
    pub gateways: Vec<String>,
    /// How many of them have passed the last probe.
    pub reachable_gateways: usize,
    /// The hosts that it exports to this cluster.
    pub imports: Vec<String>,
    /// The services that it may call.
    pub exports: Vec<String>,
    /// The entries of its ledger at the last check.
    pub ledger_size: u64,
    /// Everything that needs attention.
    pub problems: Vec<String>,
}

impl From<PeerStatus> for PeerDescription {
    fn from(peer: PeerStatus) -> Self {
        let PeerStatus { name, trust_domain, lag_seconds, gateways, imports, exports, ledger_size, .. } = peer;
        let mut problems: Vec<_> =
            [peer.problem, peer.ledger_problem].into_iter().filter(|one| !one.is_empty()).collect();
        let lost = gateways.iter().filter(|gateway| gateway.unreachable);
        problems.extend(lost.map(|gateway| format!("its gateway {} does not answer", gateway.address)));
        if gateways.is_empty() && !imports.is_empty() {
            problems.push("it exports services, but has no east-west gateway at an address for other hosts".to_owned());
        }
        let state = match (peer.connected, lag_seconds) {
            (true, _) => "connected",
            (false, Some(_)) => "unreachable",
            (false, None) => "connecting",
        };
        let reachable_gateways = gateways.iter().filter(|gateway| !gateway.unreachable).count();
        let gateways = gateways.into_iter().map(|gateway| gateway.address).collect();
        Self {
            name,
            trust_domain,
            state,
            lag_seconds,
            gateways,
            reachable_gateways,
            imports,
            exports,
            ledger_size,
            problems,
        }
    }
}
