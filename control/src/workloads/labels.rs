//! The hook by which the CA checks the labels of a workload.

use std::{collections::BTreeMap, fmt, future::ready, pin::Pin, sync::Arc};

use tls::PeerInfo;
use tonic::Status;

type Checking = Pin<Box<dyn Future<Output = Result<(), Status>> + Send>>;
type Check = dyn Fn(PeerInfo, BTreeMap<String, String>) -> Checking + Send + Sync;

/// Decides whether a workload may have its labels. By default all labels are allowed.
#[derive(Clone)]
pub struct LabelPolicy(Arc<Check>);

impl LabelPolicy {
    /// `check`: gets the proxy that registers the workload, and the labels.
    pub fn new<F>(check: impl Fn(PeerInfo, BTreeMap<String, String>) -> F + Send + Sync + 'static) -> Self
    where
        F: Future<Output = Result<(), Status>> + Send + 'static,
    {
        Self(Arc::new(move |peer, labels| Box::pin(check(peer, labels))))
    }

    pub(super) async fn check(&self, peer: &PeerInfo, labels: &BTreeMap<String, String>) -> Result<(), Status> {
        (self.0)(peer.clone(), labels.clone()).await
    }
}

impl Default for LabelPolicy {
    fn default() -> Self {
        Self::new(|_, _| ready(Ok(())))
    }
}

impl fmt::Debug for LabelPolicy {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("LabelPolicy")
    }
}
