//! Connections to the other members, for requests outside of the replicated log.

use std::{collections::BTreeMap, sync::Arc};

use parking_lot::Mutex;
use proto::member::peers_client::PeersClient;
use raft::{ConnectionClass, Dialer, Member, MemberId};
use tonic::transport::Channel;

/// One connection to each member. It is replaced when the member's addresses change.
#[derive(derive_more::Debug)]
#[debug("Connections {{ can_dial: {}, .. }}", dialer.is_some())]
pub(crate) struct Connections {
    dialer: Option<Arc<dyn Dialer>>,
    channels: Mutex<BTreeMap<MemberId, (Vec<String>, Channel)>>,
}

impl Connections {
    pub(crate) fn new(dialer: Option<Arc<dyn Dialer>>) -> Self {
        Self { dialer, channels: Mutex::default() }
    }

    /// Whether this member can connect to others at all.
    pub(crate) fn can_dial(&self) -> bool {
        self.dialer.is_some()
    }

    /// A client for a member; `None` if this member cannot connect to it.
    pub(crate) fn to(&self, member: &Member) -> Option<PeersClient<Channel>> {
        let dialer = self.dialer.as_ref()?;
        let addresses = &member.node.peer_urls;
        let mut channels = self.channels.lock();
        match channels.get(&member.id) {
            Some((known, channel)) if known == addresses => Some(PeersClient::new(channel.clone())),
            _ => {
                let channel = dialer.dial(member.id, &member.node, ConnectionClass::Log).ok()?;
                channels.insert(member.id, (addresses.clone(), channel.clone()));
                Some(PeersClient::new(channel))
            }
        }
    }
}
