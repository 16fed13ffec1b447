//! The `PeerAuthentication` with which a new mesh requires mutual TLS.
//!
//! - It is an ordinary resource. Nothing restores it after an administrator has changed or deleted it.
//! - On Kubernetes, the servers replace it by a policy that follows the chart's value.
//! - Its annotation lets any other mesh-wide policy take precedence, although that is newer.
//! - It is written before the mesh has a CA. Without a CA no proxy gets a certificate, and so no configuration.

use client::{Client, ClientError};
use resources::{Author, ParsedResource, ROOT_NAMESPACE, Resource, SourceText};
use tokio::sync::watch;
use types::{SpiffeId, TrustDomain};

use crate::{
    Attribution, Change, Cipher, ConfigStore, Metrics, Mode, source::ConfigWatcher, tenant_quota::TenantQuota,
};

const DOCUMENT: &str = "
apiVersion: security.istio.io/v1
kind: PeerAuthentication
metadata: {name: default, annotations: {meshstore.io/default-policy: 'true'}}
spec: {mtls: {mode: STRICT}}";

/// The mesh-wide `PeerAuthentication` of a new mesh, `istio-system/default`.
#[derive(Debug)]
pub struct DefaultPolicy(ParsedResource);

impl Default for DefaultPolicy {
    fn default() -> Self {
        let source = SourceText { name: "default policy".to_owned(), text: DOCUMENT.to_owned() };
        Self(resources::parse(&[source], ROOT_NAMESPACE).0.pop().expect("the document is valid"))
    }
}

impl DefaultPolicy {
    /// Its key in the store.
    pub fn key(&self) -> String {
        self.0.resource.id.key()
    }

    /// The policy as a resource.
    pub fn into_resource(self) -> Resource {
        self.0.resource
    }

    /// Writes the policy. The control plane need not run.
    ///
    /// # Errors
    /// The store has failed.
    pub async fn create(self, client: Client, trust_domain: &TrustDomain) -> Result<(), ClientError> {
        commit(Change::put(self.0), client, trust_domain).await
    }

    /// Deletes the policy, if it exists.
    ///
    /// # Errors
    /// The store has failed.
    pub async fn delete(self, client: Client, trust_domain: &TrustDomain) -> Result<(), ClientError> {
        commit(Change::delete(&self.0.resource.id), client, trust_domain).await
    }
}

async fn commit(change: Change, client: Client, trust_domain: &TrustDomain) -> Result<(), ClientError> {
    let source = ConfigWatcher {
        client,
        cipher: Cipher::default(),
        trust_domain: trust_domain.clone(),
        metrics: Metrics::default(),
        quota: TenantQuota::new(&crate::Limits::default()),
        publish: watch::Sender::new(None),
    };
    let author = Attribution::unrecorded(Author::Administrator(SpiffeId::admin(trust_domain.clone()).to_string()));
    // A per-object commit suffices, because there is no other resource to validate the policy against.
    ConfigStore::new(&source, 1).commit(vec![change], author, Mode::PER_OBJECT).await?.into_result().map(drop)
}
