//! `federation list` and `federation status`.

use std::io::{self, Write};

use client::federation::{ListPeersResponse, PeerStatus};
use observe::PeerDescription;
use serde_json::json;

use crate::{
    document::Output,
    failure::Failure,
    mesh::{AdminFlags, failed},
    output::table::columns,
};

pub(super) fn no_gateway() -> String {
    format!("no peer reaches this cluster's services yet: {}", config::east_west_gateway::NO_GATEWAY_HINT)
}

#[derive(Debug, clap::Args)]
pub(crate) struct ListArgs {
    /// Output format
    #[arg(short, long, value_enum, default_value_t = Output::Table)]
    output: Output,
    #[command(flatten)]
    admin: AdminFlags,
}

impl ListArgs {
    /// Prints everything as a document, or else a `table`.
    pub(super) async fn print(
        self,
        table: fn(&ListPeersResponse, &mut dyn Write) -> io::Result<()>,
    ) -> Result<(), Failure> {
        let all = self.admin.reader().await?.federation_peers().await.map_err(failed)?;
        let peers: Vec<_> = all.peers.iter().cloned().map(PeerDescription::from).collect();
        let gateways: Vec<_> = all.gateways.iter().map(|gateway| &gateway.address).collect();
        self.output.print(&json!({ "peers": peers, "gateways": gateways }), &mut io::stdout().lock(), |out| {
            if peers.is_empty() {
                return writeln!(
                    io::stderr(),
                    "No peers. 'meshstore federation generate-token NAME' creates a peering token."
                );
            }
            table(&all, out)
        })
    }
}

/// One row for each service that is shared with a peer.
pub(super) fn services(all: &ListPeersResponse, out: &mut dyn Write) -> io::Result<()> {
    let mut rows = Vec::new();
    for PeerStatus { name, trust_domain, imports, exports, .. } in &all.peers {
        let row = |direction: &str, service: &str| [name, trust_domain, direction, service].map(str::to_owned).to_vec();
        rows.extend(exports.iter().map(|service| row("exported", service)));
        rows.extend(imports.iter().map(|host| row("imported", host)));
        rows.extend((imports.is_empty() && exports.is_empty()).then(|| row("nothing", "")));
    }
    columns(&["PEER", "TRUST DOMAIN", "SHARED", "SERVICE"], &rows, out)
}

/// One row for each peer, and then the problems.
pub(super) fn peerings(all: &ListPeersResponse, out: &mut dyn Write) -> io::Result<()> {
    let peers: Vec<_> = all.peers.iter().cloned().map(PeerDescription::from).collect();
    let row = |peer: &PeerDescription| {
        vec![
            peer.name.clone(),
            peer.state.to_owned(),
            peer.lag_seconds.map_or_else(|| "-".to_owned(), |seconds| format!("{seconds}s")),
            format!("{}/{}", peer.reachable_gateways, peer.gateways.len()),
            peer.imports.len().to_string(),
            peer.exports.len().to_string(),
            format!("{} entries", peer.ca_log_size),
        ]
    };
    let header = ["PEER", "STATE", "LAG", "GATEWAYS", "IMPORTS", "EXPORTS", "CA LOG VERIFIED"];
    columns(&header, &peers.iter().map(row).collect::<Vec<_>>(), out)?;
    for peer in &peers {
        peer.problems.iter().try_for_each(|problem| writeln!(out, "{}: {problem}", peer.name))?;
    }
    if all.gateways.is_empty() && peers.iter().any(|peer| !peer.exports.is_empty()) {
        writeln!(out, "{}", no_gateway())?;
    }
    Ok(())
}
