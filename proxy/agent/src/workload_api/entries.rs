//! The registration entries for this proxy: which workloads of its host get which identity from it.
//!
//! Owns: the entries, in memory and on disk.
//! In:   the control plane's list, again after each change.
//!
//! - Before the first list, no caller can be matched. Later the last one is used, also after a restart.

use std::{io, sync::Arc};

use prost::Message;
use proto::mesh::{RegistrationEntriesRequest, RegistrationEntriesResponse, workloads_client::WorkloadsClient};
use tokio::sync::watch;
use tonic::Status;
use types::SpiffeId;

use crate::{
    servers::{ServerConnection, ServerConnections},
    state_dir::StateDir,
};

const FILE: &str = "registration-entries";

/// An identity for workloads.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) struct RegistrationEntry {
    /// `NAMESPACE/NAME`.
    pub(super) name: String,
    pub(super) identity: SpiffeId,
    /// The selectors, all of which a workload must match to get this identity.
    pub(super) selectors: Vec<String>,
}

/// The entries, oldest first. `None` before the first list.
pub(super) type KnownEntries = Option<Arc<[RegistrationEntry]>>;

/// Watches the control plane's list.
pub(super) struct RegistrationEntries {
    known: watch::Sender<KnownEntries>,
    dir: StateDir,
}

impl RegistrationEntries {
    /// Reads the list of an earlier run.
    pub(super) fn load(dir: StateDir) -> io::Result<Self> {
        let saved = dir.read(FILE)?.and_then(|saved| RegistrationEntriesResponse::decode(&saved[..]).ok());
        Ok(Self { known: watch::Sender::new(saved.map(read)), dir })
    }

    pub(super) fn known(&self) -> watch::Receiver<KnownEntries> {
        self.known.subscribe()
    }

    /// Watches the list forever.
    pub(super) async fn subscribe(self, mut connections: ServerConnections) {
        loop {
            let connection = connections.next().await;
            if let Some(Err(status)) = connection.lost.run_until_cancelled(self.receive(&connection)).await {
                tracing::debug!(error = net::call_error(&status), "the stream of registration entries was closed");
            }
            connection.lost.cancel();
        }
    }

    async fn receive(&self, connection: &ServerConnection) -> Result<(), Status> {
        let mut client = WorkloadsClient::new(connection.channel.clone());
        let mut lists = client.registration_entries(RegistrationEntriesRequest {}).await?.into_inner();
        while let Some(list) = lists.message().await? {
            self.replace(list).await;
        }
        Ok(())
    }

    async fn replace(&self, list: RegistrationEntriesResponse) {
        let dir = self.dir.clone();
        let bytes = list.encode_to_vec();
        self.known.send_replace(Some(read(list)));
        let saved = tokio::task::spawn_blocking(move || dir.write(FILE, &bytes)).await;
        if let Ok(Err(error)) = saved {
            tracing::warn!(%error, "cannot save the registration entries to the state directory");
        }
    }
}

/// An entry of a newer release may have an identity that this one cannot parse. It counts as missing.
fn read(list: RegistrationEntriesResponse) -> Arc<[RegistrationEntry]> {
    let entries = list.entries.into_iter().filter_map(|entry| {
        let identity = SpiffeId::parse(&entry.spiffe_id).ok()?;
        Some(RegistrationEntry { name: entry.name, identity, selectors: entry.selectors })
    });
    entries.collect()
}
