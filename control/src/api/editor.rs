//! Changes the configuration, one call at a time.
//!
//! - A change is validated against the configuration that this member has compiled, once that has the last change. So its
//!   cost does not depend on the size of the mesh.
//! - If the compiled configuration stays behind, all resources are read from the store. A configuration that cannot be
//!   compiled can still be repaired.

use std::{sync::Arc, time::Duration};

use client::{Client, ClientError, Code};
use config::{Compiled, Dependents, Mesh};
use tokio::{
    sync::{Mutex, watch},
    time::timeout,
};
use types::{Revision, TrustDomain};

use super::{
    change::{Change, Outcome, Plan},
    transactions::{batches, last_change, store},
};
use crate::{cipher::Cipher, source};

/// How often a change is validated again because of other clients' changes, before it fails.
const ATTEMPTS: usize = 16;
/// How long a call waits until this member has compiled the last change.
const COMPILE_TIMEOUT: Duration = Duration::from_secs(3);
/// A call that writes this many resources indexes them itself, so that the next small change does not pay for that.
const MANY_WRITES: usize = 100;

/// Validates and stores changes. Clones take turns.
#[derive(Clone, Debug)]
pub(super) struct Editor {
    pub(super) client: Client,
    pub(super) cipher: Cipher,
    /// The most comparisons, and the most operations, in one transaction of the store.
    pub(super) txn_ops_max: usize,
    pub(super) trust_domain: TrustDomain,
    pub(super) compiled: watch::Receiver<Option<Arc<Compiled>>>,
    /// The compiled configuration that the last call used. The lock is the queue of calls: of two at once, one would fail.
    pub(super) known: Arc<Mutex<Option<Arc<Dependents>>>>,
}

impl Editor {
    /// Stores `changes` if all are valid. `dry_run`: only validates them.
    pub(super) async fn change(&self, changes: Vec<Change>, dry_run: bool) -> Result<Outcome, ClientError> {
        let (changes, mut known) = (Arc::new(changes), self.known.lock().await);
        let mut outdated = None;
        for _ in 0..ATTEMPTS {
            let revision = last_change(&self.client).await?.max(outdated.map(Revision::next));
            let before = match self.compiled_at(revision, &mut known).await? {
                Some(compiled) => compiled,
                None => self.load().await?,
            };
            let (changes, cipher, validated) = (changes.clone(), self.cipher.clone(), before.mesh.snapshot.revision);
            let plan = match blocking(move || Plan::new(&changes, &before, &cipher)).await? {
                Ok(plan) => plan,
                Err(problems) => return Ok(Outcome { problems, ..Outcome::default() }),
            };
            let batches = batches(&plan.writes, self.txn_ops_max);
            if dry_run {
                return Ok(plan.outcome(&batches, &[]));
            }
            if let Some(revisions) = store(&self.client, &batches, validated).await? {
                if plan.writes.len() >= MANY_WRITES {
                    // The change is stored. If indexing fails, the next call says so.
                    let _indexed = self.compiled_at(revisions.last().copied(), &mut known).await;
                }
                return Ok(plan.outcome(&batches, &revisions));
            }
            outdated = Some(validated);
        }
        let text = "other clients kept changing the configuration at the same time, try again".to_owned();
        Err(ClientError::Refused { code: Code::Aborted, text })
    }

    /// Brings `known` to `revision` or a later one, and returns it. `None` if that is not compiled in time.
    async fn compiled_at(
        &self,
        revision: Option<Revision>,
        known: &mut Option<Arc<Dependents>>,
    ) -> Result<Option<Arc<Dependents>>, ClientError> {
        let mut compiled = self.compiled.clone();
        let is_recent = |now: &Option<Arc<Compiled>>| now.as_ref().is_some_and(|now| Some(now.revision()) >= revision);
        let recent = timeout(COMPILE_TIMEOUT, async { compiled.wait_for(is_recent).await.ok()?.clone() }).await;
        let Ok(Some(compiled)) = recent else { return Ok(None) };
        let (earlier, trust_domain) = (known.take().and_then(Arc::into_inner), self.trust_domain.clone());
        let followed = blocking(move || match earlier {
            Some(mut dependents) => {
                dependents.follow(Mesh::clone(&compiled));
                dependents
            }
            None => Dependents::new(Mesh::clone(&compiled), &trust_domain),
        });
        *known = Some(Arc::new(followed.await?));
        Ok(known.clone())
    }

    async fn load(&self) -> Result<Arc<Dependents>, ClientError> {
        let (snapshot, trust_domain) = (source::load(&self.client, &self.cipher).await?, self.trust_domain.clone());
        blocking(move || Arc::new(Dependents::new(Mesh::new(snapshot, None), &trust_domain))).await
    }
}

/// Runs work that takes seconds for a large file, without delaying the proxies' streams.
pub(super) async fn blocking<T: Send + 'static>(work: impl FnOnce() -> T + Send + 'static) -> Result<T, ClientError> {
    let failed =
        |error| ClientError::Refused { code: Code::Internal, text: format!("cannot check the change: {error}") };
    tokio::task::spawn_blocking(work).await.map_err(failed)
}
