//! Connects the administrative calls of both ports with the mesh's history.

use client::Client;
use control::{Attribution, Caller, History};
use member::{AuditLog, AuditRecord};
use resources::Author;
use tls::PeerInfo;
use tracing::error;

/// An audit log that writes to the history. If the store cannot take an event, the member logs the event instead.
pub(super) fn in_history(store: Client) -> AuditLog {
    let history = History::new(store);
    AuditLog::new(move |record| {
        let history = history.clone();
        Box::pin(async move {
            let author = author(&record);
            if let Err(error) = history.record_event(author.clone(), record.event.clone()).await {
                error!(%error, ?author, event = record.event, "cannot add an audit event to the history");
            }
        })
    })
}

/// The caller's identity in the mesh, else its user in the store, else what its connection reveals.
fn author(record: &AuditRecord) -> Attribution {
    if let Ok(caller) = Caller::of_request(&record.request) {
        return (&caller).into();
    }
    let name = match (&record.user, record.request.get::<PeerInfo>()) {
        (Some(user), _) => format!("store-user/{user}"),
        (None, Some(PeerInfo { common_name: Some(name), .. })) => format!("certificate/{name}"),
        (None, Some(peer)) => format!("anonymous/{}", peer.addr.ip()),
        (None, None) => "anonymous".to_owned(),
    };
    Author::Administrator(name).into()
}
