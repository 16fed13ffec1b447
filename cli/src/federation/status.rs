//! `federation status`: the peerings, and the services that they share.

use std::io::{self, Write};

use client::federation::{ListPeersResponse, UnusedPeeringToken};
use observe::PeerDescription;
use serde::Serialize;

use crate::{
    document::Output,
    failure::Failure,
    mesh::{AdminFlags, failed},
    output::{cell::timestamp, table::columns},
};

pub(super) fn no_gateway() -> String {
    format!("no peer reaches this cluster's services yet: {}", compiler::east_west_gateway::NO_GATEWAY_HINT)
}

/// Shows each peering: its state, its lag, the peer's gateways, and the shared services; also the unused tokens
#[derive(Debug, clap::Args)]
#[command(after_help = "Example:\n  meshstore federation status")]
pub(crate) struct StatusArgs {
    #[command(flatten)]
    output: Output,
    #[command(flatten)]
    admin: AdminFlags,
}

#[derive(Serialize)]
struct FederationStatus {
    peers: Vec<PeerDescription>,
    /// The addresses of this cluster's east-west gateways.
    gateways: Vec<String>,
    tokens: Vec<UnusedToken>,
}

#[derive(Serialize)]
#[serde(rename_all = "camelCase")]
struct UnusedToken {
    name: String,
    /// The trust domain that the peer must have. Empty if the peer may have any trust domain that is new here.
    trust_domain: String,
    /// When the peering token expires, in RFC 3339.
    expires: String,
}

impl StatusArgs {
    pub(super) async fn run(self) -> Result<(), Failure> {
        let ListPeersResponse { peers, gateways, tokens } =
            self.admin.reader().await?.federation_peers().await.map_err(failed)?;
        let token = |UnusedPeeringToken { name, trust_domain, expires_at }| UnusedToken {
            name,
            trust_domain,
            expires: timestamp(expires_at),
        };
        let status = FederationStatus {
            peers: peers.into_iter().map(Into::into).collect(),
            gateways: gateways.into_iter().map(|gateway| gateway.address).collect(),
            tokens: tokens.into_iter().map(token).collect(),
        };
        self.output.print(&status, &mut io::stdout().lock(), |out| print(&status, out))
    }
}

/// Prints the tokens, one row for each peer, then the problems, and then the shared services.
fn print(FederationStatus { peers, gateways, tokens }: &FederationStatus, out: &mut dyn Write) -> io::Result<()> {
    if !tokens.is_empty() {
        let row = |token: &UnusedToken| {
            let trust_domain = if token.trust_domain.is_empty() { "any new one" } else { &token.trust_domain };
            vec![token.name.clone(), trust_domain.to_owned(), token.expires.clone()]
        };
        columns(&["UNUSED TOKEN FOR", "TRUST DOMAIN", "EXPIRES"], &tokens.iter().map(row).collect::<Vec<_>>(), out)?;
        writeln!(out)?;
    }
    if peers.is_empty() {
        return writeln!(io::stderr(), "No peers. 'meshstore federation generate-token NAME' creates a peering token.");
    }
    let row = |peer: &PeerDescription| {
        vec![
            peer.name.clone(),
            peer.state.to_string(),
            peer.lag_seconds.map_or_else(|| "-".to_owned(), |seconds| format!("{seconds}s")),
            format!("{}/{}", peer.reachable_gateways, peer.gateways.len()),
            peer.imports.len().to_string(),
            peer.exports.len().to_string(),
            format!("{} entries", peer.ca_log_size),
        ]
    };
    let header = ["PEER", "STATE", "LAG", "GATEWAYS", "IMPORTS", "EXPORTS", "CA LOG VERIFIED"];
    columns(&header, &peers.iter().map(row).collect::<Vec<_>>(), out)?;
    for peer in peers {
        peer.problems.iter().try_for_each(|problem| writeln!(out, "{}: {problem}", peer.name))?;
    }
    if gateways.is_empty() && peers.iter().any(|peer| !peer.exports.is_empty()) {
        writeln!(out, "{}", no_gateway())?;
    }
    writeln!(out)?;
    print_services(peers, out)
}

fn print_services(peers: &[PeerDescription], out: &mut dyn Write) -> io::Result<()> {
    let mut rows = Vec::new();
    for PeerDescription { name, trust_domain, imports, exports, .. } in peers {
        let row = |direction: &str, service: &str| [name, trust_domain, direction, service].map(str::to_owned).to_vec();
        rows.extend(exports.iter().map(|service| row("exported", service)));
        rows.extend(imports.iter().map(|host| row("imported", host)));
        rows.extend((imports.is_empty() && exports.is_empty()).then(|| row("nothing", "")));
    }
    columns(&["PEER", "TRUST DOMAIN", "SHARED", "SERVICE"], &rows, out)
}
