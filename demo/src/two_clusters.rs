//! `meshstore demo --clusters 2`: Bookinfo in two federated clusters, one of which loses its reviews.

use std::{
    net::{Ipv4Addr, SocketAddr},
    path::Path,
    time::Instant,
};

use serde_json::Value;

use super::{
    Args, background_traffic,
    bookinfo::{Bookinfo, eventually},
    command_lines, examples, page_url, report_exits, sign_in_link, stop_signal,
    terminal::Terminal,
    topology::{EAST, WEST},
    tour,
};

/// Runs both clusters with their files below `root`, and stops them.
pub(super) async fn run(root: &Path, terminal: Terminal, args: &Args) -> anyhow::Result<()> {
    let page = |port| SocketAddr::from((Ipv4Addr::LOCALHOST, port));
    let mut east = Bookinfo::prepare(&root.join(EAST), page(args.port), Some(EAST)).await?;
    let mut west = Bookinfo::prepare(&root.join(WEST), page(0), Some(WEST)).await?;
    let result = tokio::select! {
        result = Box::pin(show(&mut east, &mut west, terminal, args)) => result,
        () = stop_signal()? => Ok(()),
    };
    let since = Instant::now();
    let (east, west) = tokio::join!(east.stop(), west.stop());
    terminal.done("all processes stopped", since);
    result.and(east).and(west)
}

async fn show(east: &mut Bookinfo, west: &mut Bookinfo, terminal: Terminal, args: &Args) -> anyhow::Result<()> {
    for (name, cluster) in [(EAST, &mut *east), (WEST, &mut *west)] {
        terminal.heading(&format!("Cluster {name}"));
        cluster.start(terminal).await?;
    }
    federate(east, west, terminal).await?;
    tour::fail_over(east, terminal).await?;
    if args.tour {
        return Ok(());
    }
    let api_keys = east.add_showcase().await?;
    print_suggestions([(EAST, east), (WEST, west)], terminal)?;
    if let Some(open) = args.open {
        open(&sign_in_link(east).await?);
    }
    tokio::select! {
        exited = background_traffic::run(east.topology.clone(), api_keys), if !args.no_traffic => exited,
        exited = report_exits(east, terminal) => exited,
        exited = report_exits(west, terminal) => exited,
    }
}

async fn federate(east: &mut Bookinfo, west: &mut Bookinfo, terminal: Terminal) -> anyhow::Result<()> {
    terminal.heading("One mesh");
    let since = Instant::now();
    let token = east.command(&["federation", "generate-token", WEST]).await?;
    west.command(&["federation", "join", token.trim()]).await?;
    terminal.done("joined: 'federation generate-token west' in the east, 'federation join' in the west", since);

    let since = Instant::now();
    for cluster in [&mut *east, &mut *west] {
        cluster.start_east_west_gateway().await?;
        cluster.apply(examples::SHARED_REVIEWS).await?;
    }
    for cluster in [&*east, &*west] {
        eventually("the other cluster's reviews", async || reaches_peer(cluster).await).await?;
    }
    terminal.done("east-west gateways started, reviews exported and merged", since);
    Ok(())
}

async fn reaches_peer(cluster: &Bookinfo) -> anyhow::Result<bool> {
    let status =
        command_lines::administration(&cluster.dir, &cluster.topology, &["federation", "status", "-o", "json"]);
    let peer = &serde_json::from_str::<Value>(&status.run().await?)?["peers"][0];
    Ok(peer["reachableGateways"] == 1 && peer["imports"][0].is_string())
}

fn print_suggestions(clusters: [(&str, &Bookinfo); 2], terminal: Terminal) -> anyhow::Result<()> {
    for (name, cluster) in clusters {
        let enter = cluster.dir.write_cli(cluster.topology.mesh)?;
        terminal.heading(&format!("Cluster {name}"));
        terminal.line(&format!("  page       {}", page_url(cluster)));
        terminal.line(&format!("  dashboard  http://{}/dashboard/", cluster.topology.etcd));
        terminal.line(&format!("  peering\n    {enter}\n    ./meshstore federation status"));
    }
    terminal.line("\n  The page shows which cluster has served its reviews. Press Ctrl-C to stop.");
    Ok(())
}
