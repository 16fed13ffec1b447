//! Publishes the name and the addresses of this member to the cluster.
//!
//! - The name and the client URLs come from the current settings. The peer URLs do too, if they differ from those of
//!   the last boot. Otherwise the cluster's own record is left unchanged, because an operator may have changed it with
//!   `member update`.
//! - The task retries until the cluster has the data. If another member has the same name, this member stops.

use std::{sync::Arc, time::Duration};

use raft::{MembershipChangeError, Node};
use tokio::time::sleep;
use tracing::{info, warn};

use crate::{core::Core, identity::member_file::Identity};

/// Retry interval, while there is no leader or this member has not received the log yet.
const RETRY: Duration = Duration::from_millis(200);

/// Retries until the cluster has this member's data.
pub(crate) async fn run(core: Arc<Core>, identity: Identity) {
    let mut has_warned = false;
    loop {
        // The read index comes first, because the applied state may be older than the last change of this member's
        // record.
        let outcome =
            if core.wait_for_read_index().await.is_ok() { publish(&core, &identity).await } else { Err(None) };
        match outcome {
            Ok(()) => return,
            Err(Some(error @ MembershipChangeError::NameTaken { .. })) => {
                // Setting the error cannot fail, because only this task sets it, and only once.
                let _set = core.name_rejected.set(error);
                return;
            }
            Err(Some(error)) if !has_warned => {
                warn!(%error, "cannot update the name and addresses of this member, will try again");
                has_warned = true;
            }
            Err(_) => {}
        }
        sleep(RETRY).await;
    }
}

/// Updates this member's record if it differs. The error is `None` if this member is not in the applied membership.
pub(crate) async fn publish(core: &Core, identity: &Identity) -> Result<(), Option<MembershipChangeError>> {
    let members = core.raft.members();
    let known = members.iter().find(|member| member.id == core.member).ok_or(None)?;
    let node = current_node(core, identity, &known.node);
    if node != known.node {
        core.raft.update(core.member, node).await.map_err(Some)?;
        info!(member = %core.member, "updated the name and addresses of this member");
    }
    save_settings(core, identity);
    Ok(())
}

fn current_node(core: &Core, identity: &Identity, known: &Node) -> Node {
    let config = &core.config;
    let moved = config.advertise_peer_urls != identity.peer_urls || known.peer_urls.is_empty();
    Node {
        name: config.name.clone(),
        peer_urls: if moved { config.advertise_peer_urls.clone() } else { known.peer_urls.clone() },
        client_urls: config.advertise_client_urls.clone(),
        ..known.clone()
    }
}

/// Saves the settings that the next boot is compared with.
fn save_settings(core: &Core, identity: &Identity) {
    let name = core.config.name.clone();
    let peer_urls = core.config.advertise_peer_urls.clone();
    let now = identity.started_with(name, peer_urls);
    if now != *identity
        && let Err(error) = now.save(&core.config.data_dir)
    {
        warn!(%error, "cannot save the settings of this boot");
    }
}
