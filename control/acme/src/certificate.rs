//! Reconciles one certificate's Secret and `AcmeCertificate`.

use std::{
    collections::BTreeMap,
    sync::atomic::Ordering,
    time::{Duration, Instant},
};

use client::ClientError;
use compiler::AcmeRequest;
use control::Change;
use resources::{
    Record, Resource, Spec, StoredResource,
    kinds::{acme_certificate::AcmeCertificate, acme_issuer::AcmeIssuer, secret::Secret},
};
use tokio::{sync::Mutex, time::timeout};
use tracing::{info, warn};
use types::Revision;

use crate::{
    Leader, author,
    error::OrderError,
    schedule::{self, Lifetime, ServedCertificate, rfc3339},
    state_id,
};

/// The annotation of a Secret with the directory and the hosts of its certificate's order.
const ORDER_ANNOTATION: &str = "meshstore.io/acme-order";
/// The deadline of an order. It is shorter than the backoff.
const ORDER_TIMEOUT: Duration = Duration::from_secs(100);

impl Leader<'_> {
    /// Orders a certificate, unless the Secret has a current one or the backoff has not elapsed.
    ///
    /// # Errors
    /// The store has failed. A failed order is no error: it is logged, and stored in the `AcmeCertificate`.
    pub(crate) async fn reconcile(&self, request: &AcmeRequest, account_lock: &Mutex<()>) -> Result<(), ClientError> {
        // The snapshot may lack the last writes, and each order counts against the CA's rate limits.
        let store = &self.config.config_store;
        let stored = store.get(&state_id(&request.secret), None).await?.and_then(Record::into_stored);
        let earlier = stored.and_then(|stored| stored.spec::<AcmeCertificate>().cloned()).unwrap_or_default();
        let record = store.get(&request.secret, None).await?;
        let foreign_owner = record.as_ref().map(Record::owner).filter(|owner| *owner != author().owner());
        let secret = record.and_then(Record::into_stored);
        let revisions = schedule::revisions(request, secret.as_ref().map(|secret| secret.modified));
        let now = schedule::now();
        if !schedule::is_due(&earlier, &revisions, now) {
            return self.put_state(request, AcmeCertificate { challenges: BTreeMap::new(), ..earlier }).await.map(drop);
        }
        let current = secret.as_ref().and_then(lifetime_of);
        let served = secret.as_ref().and_then(|secret| served_certificate(secret, request));
        let is_ordered = foreign_owner.is_none() && secret.is_some_and(|secret| is_ordered_for(&secret, request));
        let lifetime = current.filter(|_| is_ordered);
        if let Some(lifetime) = lifetime.filter(|lifetime| now < lifetime.renew_at) {
            return self.put_state(request, issued(request, lifetime, revisions)).await.map(drop);
        }
        let attempts = if earlier.observed_revisions == revisions { earlier.attempts.saturating_add(1) } else { 1 };
        let not_after = current.map_or_default(|lifetime| rfc3339(lifetime.not_after));
        let pending = AcmeCertificate {
            hosts: request.hosts.iter().cloned().collect(),
            // A state with an expiry and without an error counts as `Ready`. So the expiry of a certificate for other
            // hosts is left out.
            not_after: if is_ordered || !earlier.error.is_empty() { not_after.clone() } else { String::new() },
            next_order: rfc3339(schedule::retry_at(attempts, current, now)),
            attempts,
            error: earlier.error,
            challenges: BTreeMap::new(),
            observed_revisions: revisions,
        };
        self.put_state(request, pending.clone()).await?;
        let outcome = match foreign_owner {
            Some(owner) => Err(OrderError::ForeignSecret(request.secret.clone(), owner)),
            None => self.issue_for_valid_hosts(request, served.as_ref(), &pending, account_lock).await,
        };
        self.is_cut_off.store(outcome.as_ref().is_err_and(OrderError::is_unreachable), Ordering::Relaxed);
        let state = outcome.unwrap_or_else(|error| {
            let error = error.excerpt();
            warn!(secret = %request.secret, %error, retry_at = %pending.next_order, "cannot get an ACME certificate");
            AcmeCertificate { not_after, error, ..pending }
        });
        self.put_state(request, state).await.map(drop)
    }

    /// Orders a certificate for all hosts, and then without those whose authorization fails. Returns the new state.
    async fn issue_for_valid_hosts(
        &self,
        request: &AcmeRequest,
        served: Option<&ServedCertificate>,
        pending: &AcmeCertificate,
        account_lock: &Mutex<()>,
    ) -> Result<AcmeCertificate, OrderError> {
        let mut narrowed = request.clone();
        let mut failed = BTreeMap::<String, String>::new();
        let (lifetime, revision) = loop {
            match self.issue(&narrowed, pending, account_lock).await {
                Err(OrderError::Hosts(reasons)) if reasons.keys().any(|host| narrowed.hosts.contains(host)) => {
                    failed.extend(reasons);
                }
                outcome => break outcome?,
            }
            narrowed.hosts.retain(|host| !failed.contains_key(host));
            let is_needed =
                served.is_none_or(|served| served.is_replaced_by(&narrowed.hosts, pending.attempts, schedule::now()));
            if narrowed.hosts.is_empty() || !is_needed {
                return Err(OrderError::Hosts(failed));
            }
        };
        let mut state = issued(request, lifetime, schedule::revisions(request, revision));
        info!(secret = %request.secret, hosts = ?narrowed.hosts, not_after = %state.not_after, "got an ACME certificate");
        if !failed.is_empty() {
            state.error = OrderError::Hosts(failed).excerpt();
            state.attempts = pending.attempts;
            state.next_order = rfc3339(schedule::retry_at(pending.attempts, Some(lifetime), schedule::now()));
            warn!(secret = %request.secret, error = %state.error, retry_at = %state.next_order, "an ACME certificate lacks hosts");
        }
        Ok(state)
    }

    /// Orders a certificate and stores it in the Secret. Returns its lifetime, and the Secret's revision.
    async fn issue(
        &self,
        request: &AcmeRequest,
        pending: &AcmeCertificate,
        account_lock: &Mutex<()>,
    ) -> Result<(Lifetime, Option<Revision>), OrderError> {
        let namespace = &request.secret.namespace;
        let taken = self.rate_limiter.lock().await.take(namespace, 1, Instant::now());
        taken.map_err(|_| OrderError::RateLimited(namespace.clone()))?;
        let ordered = timeout(ORDER_TIMEOUT, Box::pin(self.order(request, pending, account_lock))).await;
        let (chain, key) = ordered.map_err(|_| OrderError::Timeout(ORDER_TIMEOUT))??;
        tls::web::check_certificate(chain.as_bytes(), key.as_bytes())?;
        // A certificate that is already due for renewal is an error, because it would be ordered again immediately,
        // without a backoff.
        let lifetime = Lifetime::of(chain.as_bytes()).filter(|lifetime| schedule::now() < lifetime.renew_at);
        let lifetime = lifetime.ok_or(OrderError::Protocol("sent a certificate that is already due for renewal"))?;
        let mut secret = Resource::new(request.secret.clone(), Spec::Secret(Secret::tls(chain, key)));
        secret.annotations.insert(ORDER_ANNOTATION.to_owned(), order_annotation(request));
        Ok((lifetime, self.commit(Change::put(secret)).await?))
    }

    /// Stores the `AcmeCertificate` of a request. Returns the revision, or `None` if it is unchanged.
    pub(crate) async fn put_state(
        &self,
        request: &AcmeRequest,
        state: AcmeCertificate,
    ) -> Result<Option<Revision>, ClientError> {
        self.commit(Change::put(Resource::new(state_id(&request.secret), Spec::AcmeCertificate(state)))).await
    }
}

/// The settings of a request's issuer.
pub(crate) fn issuer(request: &AcmeRequest) -> &AcmeIssuer {
    request.issuer.spec().expect("a request's issuer is an AcmeIssuer")
}

fn order_annotation(request: &AcmeRequest) -> String {
    let hosts: Vec<_> = request.hosts.iter().map(String::as_str).collect();
    format!("{} {}", issuer(request).directory(), hosts.join(","))
}

/// Whether the Secret's certificate has the requested hosts and is from the requested server.
fn is_ordered_for(secret: &StoredResource, request: &AcmeRequest) -> bool {
    secret.resource.annotations.get(ORDER_ANNOTATION) == Some(&order_annotation(request))
}

fn served_certificate(secret: &StoredResource, request: &AcmeRequest) -> Option<ServedCertificate> {
    let (directory, hosts) = secret.resource.annotations.get(ORDER_ANNOTATION)?.rsplit_once(' ')?;
    Some(ServedCertificate {
        lifetime: lifetime_of(secret)?,
        hosts: hosts.split(',').filter(|host| request.hosts.contains(*host)).map(str::to_owned).collect(),
        is_from_issuer: directory == issuer(request).directory(),
    })
}

fn lifetime_of(secret: &StoredResource) -> Option<Lifetime> {
    Lifetime::of(&secret.spec::<Secret>()?.certificate()?.chain)
}

/// The state of a current certificate.
fn issued(request: &AcmeRequest, lifetime: Lifetime, observed_revisions: String) -> AcmeCertificate {
    AcmeCertificate {
        hosts: request.hosts.iter().cloned().collect(),
        not_after: rfc3339(lifetime.not_after),
        next_order: rfc3339(lifetime.renew_at),
        observed_revisions,
        ..AcmeCertificate::default()
    }
}
