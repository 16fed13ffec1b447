//! Detects when the configuration shows the termination of a Kubernetes pod.

use std::sync::Arc;

use compiler::{CompiledMesh, Snapshot};
use resources::{Id, Kind, kinds::workload_entry::WorkloadEntry};
use tokio::sync::watch;
use tonic::Status;
use types::{
    Revision,
    pod::{NAME_LABEL, NODE_UNREADY, STATE_LABEL, UID_LABEL, UNREADY, entry_name},
};

use crate::{certificates::IssuedCertificate, stream_limiter::stopping};

/// Waits for a revision in which the pod of `certificate` is terminating or deleted.
pub(super) async fn revision(
    mut compiled: watch::Receiver<Option<Arc<CompiledMesh>>>,
    certificate: Option<IssuedCertificate>,
) -> Result<Revision, Status> {
    let pod = certificate.as_ref().and_then(|certificate| {
        let (namespace, service_account) = certificate.spiffe_id.service_account()?;
        let name = entry_name(certificate.labels.get(NAME_LABEL)?, service_account.as_str());
        Some((Id::new(Kind::WorkloadEntry, namespace.as_str(), &name), certificate.labels.get(UID_LABEL)?))
    });
    let (id, uid) = pod.ok_or_else(|| Status::failed_precondition("the certificate is not that of a pod"))?;
    let found = compiled.wait_for(|now| now.as_ref().is_some_and(|now| !is_serving(&now.snapshot, &id, uid))).await;
    found.ok().and_then(|now| now.as_ref().map(|now| now.revision())).ok_or_else(stopping)
}

/// A `StatefulSet` reuses the names of its pods, so the UID has to match.
fn is_serving(snapshot: &Snapshot, id: &Id, uid: &str) -> bool {
    snapshot.get(id).and_then(|stored| stored.spec::<WorkloadEntry>()).is_some_and(|entry| {
        let label = |name: &str| entry.labels.get(name).map(String::as_str);
        label(UID_LABEL) == Some(uid) && matches!(label(STATE_LABEL), None | Some(UNREADY | NODE_UNREADY))
    })
}

#[cfg(test)]
mod tests {
    use compiler::testing::{istio, mesh};

    use super::*;

    #[test]
    fn a_pod_serves_until_it_terminates_or_is_replaced() {
        let id = Id::new(Kind::WorkloadEntry, "default", "db-0.db");
        for (labels, expected) in [
            (format!("{UID_LABEL}: a, {STATE_LABEL}: unready"), true),
            (format!("{UID_LABEL}: a, {STATE_LABEL}: node-unready"), true),
            (format!("{UID_LABEL}: a, {STATE_LABEL}: terminating"), false),
            (format!("{UID_LABEL}: b"), false),
        ] {
            let entry = istio("WorkloadEntry", "db-0.db", &format!("address: 10.0.0.1, labels: {{{labels}}}"));
            assert_eq!(is_serving(&mesh(&entry), &id, "a"), expected, "{labels}");
        }
        assert!(!is_serving(&mesh(""), &id, "a"));
    }
}
