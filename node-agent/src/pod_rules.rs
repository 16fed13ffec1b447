//! Keeps the nftables rules of one network namespace as they should be.
//!
//! - The rules are verified after each change of the namespace's ruleset, and periodically.
//! - Verifying compares the listing of our table with the listing of the same rules in an empty namespace. Other tables
//!   are left alone.

use std::{
    convert::Infallible,
    io,
    net::IpAddr,
    path::PathBuf,
    sync::Arc,
    time::{Duration, SystemTime},
};

use parking_lot::Mutex;
use run::pod::{NodeProxy, Redirect, list_rules, remove_rules};
use rustix::net::{
    AddressFamily, RecvFlags, SocketFlags, SocketType, bind,
    netlink::{NETFILTER, SocketAddrNetlink},
    recv, socket_with,
};
use serde::{Deserialize, Serialize};
use tokio::{
    net::UnixDatagram,
    task::block_in_place,
    time::{Instant, sleep_until, timeout_at},
};
use tracing::{info, warn};

use crate::{context::Context, files, plaintext::EarlierConnections, pod_network::PodNetwork};

/// The shortest time between two verifications of the rules. It bounds the work for a pod that keeps changing a
/// firewall of its own.
const VERIFY_INTERVAL_MIN: Duration = Duration::from_millis(500);
const VERIFY_INTERVAL_MAX: Duration = Duration::from_mins(1);
/// The bit of the multicast group `NFNLGRP_NFTABLES`. Source: `linux/netfilter/nfnetlink.h`.
const NFTABLES_GROUP: u32 = 1 << 6;
/// The most netlink events that are discarded at a time. It is more than the socket's buffer holds.
const EVENTS_MAX: usize = 4_096;

/// The rules that a namespace should have.
#[derive(Clone, PartialEq, Eq)]
pub(crate) struct Rules {
    pub(crate) redirect: Redirect,
    /// The proxy that the agent runs for the pod. `None` if the pod has a sidecar.
    pub(crate) node_proxy: Option<NodeProxy>,
}

pub(crate) struct PodRules {
    pub(crate) network: Arc<PodNetwork>,
    pod_uid: String,
    context: Arc<Context>,
    /// Tokio has no type for a netlink socket, whose messages are read as datagrams are.
    events: UnixDatagram,
    state: Mutex<State>,
}

/// What lets the next agent notice that the rules were changed while no agent ran.
#[derive(Deserialize, Serialize)]
struct RulesRecord {
    network: u32,
    addresses: Vec<IpAddr>,
    /// The `nft` of another release may list the same rules differently.
    release: PathBuf,
    listing: String,
}

struct State {
    /// The rules that were installed last, and the listing that they should have. `None` after a failure.
    installed: Option<(Rules, String)>,
    verified: Instant,
    were_changed: bool,
}

impl PodRules {
    pub(crate) fn new(network: PodNetwork, pod_uid: String, context: Arc<Context>) -> io::Result<Self> {
        let flags = SocketFlags::CLOEXEC | SocketFlags::NONBLOCK;
        let events =
            network.enter(|| socket_with(AddressFamily::NETLINK, SocketType::DGRAM, flags, Some(NETFILTER)))??;
        bind(&events, &SocketAddrNetlink::new(0, NFTABLES_GROUP))?;
        let events = UnixDatagram::from_std(events.into())?;
        let state = State { installed: None, verified: Instant::now(), were_changed: false };
        Ok(Self { network: network.into(), pod_uid, context, events, state: state.into() })
    }

    /// Installs these rules, unless they are in effect. A pod that `is_in_mesh` should have had rules all along.
    pub(crate) fn apply(&self, rules: &Rules, is_in_mesh: bool) -> anyhow::Result<()> {
        let mut state = self.state.lock();
        if state.installed.as_ref().is_some_and(|(installed, _)| installed == rules) {
            return Ok(());
        }
        let network = &*self.network;
        let file = files::rules_file(&self.pod_uid);
        let found = network.enter(list_rules)??;
        let earlier = files::load::<RulesRecord>(&file)
            .filter(|one| one.network == network.id && one.addresses == network.addresses);
        let were_changed = earlier
            .is_some_and(|one| found.is_empty() || (one.release == self.context.release && one.listing != found));
        state.were_changed |= were_changed;
        state.installed = None;
        let mut record = RulesRecord {
            network: network.id,
            addresses: network.addresses.clone(),
            release: self.context.release.clone(),
            listing: String::new(),
        };
        let was_open = were_changed || (is_in_mesh && found.is_empty());
        if was_open {
            // The record is saved with an empty listing, which matches no installed rules. So a retry after a failure
            // still knows that the pod was unprotected.
            files::save(&file, &record)?;
        } else {
            files::remove(&file)?;
        }
        self.install(rules, was_open)?;
        record.listing = block_in_place(|| rules.redirect.listing(&network.resolv_conf, rules.node_proxy.as_ref()))?;
        files::save(&file, &record)?;
        state.installed = Some((rules.clone(), record.listing));
        Ok(())
    }

    pub(crate) fn remove(&self) -> anyhow::Result<()> {
        self.state.lock().installed = None;
        files::remove(&files::rules_file(&self.pod_uid))?;
        self.network.enter(remove_rules)?
    }

    /// Whether another process has changed the rules since the last call.
    pub(crate) fn take_changed(&self) -> bool {
        std::mem::take(&mut self.state.lock().were_changed)
    }

    /// Restores the rules whenever they differ. It is cancel-safe.
    pub(crate) async fn enforce(&self) -> Infallible {
        loop {
            let verified = self.state.lock().verified;
            sleep_until(verified + VERIFY_INTERVAL_MIN).await;
            // An error means that the kernel has dropped events.
            let _any_outcome = timeout_at(verified + VERIFY_INTERVAL_MAX, self.events.recv(&mut [0])).await;
            let mut state = self.state.lock();
            if let Err(error) = self.verify(&mut state) {
                warn!(%error, "cannot verify or restore the rules");
                // The next `apply` then installs the rules, and its error reaches the pod's condition.
                state.installed = None;
            }
            state.verified = Instant::now();
        }
    }

    fn verify(&self, state: &mut State) -> anyhow::Result<()> {
        // The listing will reflect all events up to now, so they are discarded.
        for _ in 0..EVENTS_MAX {
            if recv(&self.events, &mut [0], RecvFlags::empty()) == Err(rustix::io::Errno::AGAIN) {
                break;
            }
        }
        if let Some((rules, listing)) = &state.installed
            && self.network.enter(list_rules)?? != *listing
        {
            state.were_changed = true;
            self.install(rules, true)?;
        }
        Ok(())
    }

    /// Installs the rules. If the pod `was_open`, because its rules were missing or changed, this also resets the
    /// inbound connections from that time.
    fn install(&self, Rules { redirect, node_proxy }: &Rules, was_open: bool) -> anyhow::Result<()> {
        let network = &*self.network;
        network.enter(|| redirect.install(&network.resolv_conf, node_proxy.as_ref()))??;
        info!("installed the rules");
        if was_open {
            EarlierConnections::close_unrecorded(&self.pod_uid, network, redirect)?;
        }
        // Installing the same rules again, as each new agent does, must not extend the deadline.
        if node_proxy.is_some() && (was_open || !EarlierConnections::are_recorded(&self.pod_uid, redirect)) {
            let grace = if was_open { Duration::ZERO } else { self.context.settings.plaintext_timeout };
            EarlierConnections::record(&self.pod_uid, network, redirect, SystemTime::now() + grace)?;
        }
        Ok(())
    }
}
