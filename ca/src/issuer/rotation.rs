//! CA rotation: replaces the CA that issues certificates, without interrupting traffic.
//!
//! - A rotation takes four steps, each an entry in the CA log: the new CA is prepared, then active; the previous one
//!   is old, and stays trusted until its certificates are renewed; then it is removed.
//! - It begins when an administrator requests it, or automatically when a self-signed CA reaches the limit `ca-ttl`.
//! - The new CA issues nothing until all connected proxies have acknowledged its root: a proxy without the root would
//!   reject every peer with a new certificate. An administrator can force the step. A proxy that never acknowledges
//!   delays it only by the limit `ca-acknowledgement-timeout`.
//! - Every member runs this loop, so a rotation survives a change of leader. The CA log accepts only the first proposal
//!   of each step.

use std::{
    collections::{BTreeSet, HashMap, HashSet},
    sync::Arc,
    time::{Duration, Instant},
};

use futures_util::future::BoxFuture;
use tokio::time::{MissedTickBehavior, interval};
use tracing::{info, warn};

use super::{IssueError, Issuer};
use crate::{
    ca_log::{AdvanceRotation, CaLogCommand, CaPhase, IssuedRecord, PrepareCa, Rejection, RotationStep, TrustedCa},
    signer::KeyStore,
    time::Time,
};

/// How often the next step is considered.
const PERIOD: Duration = Duration::from_secs(1);
/// How long all connected proxies must have acknowledged a root before it signs anything. A proxy that fails over to
/// another member is briefly connected to none, and a single check would miss it.
const SETTLE_TIME: Duration = Duration::from_secs(3);
/// How long no certificate of a previous CA must have been in use before it is removed. The removal closes the
/// connections that still depend on it. Proxies reauthenticate or replace theirs within two seconds of a renewal.
const REMOVAL_DELAY: Duration = Duration::from_secs(6);
/// Looking for certificates in use reads the whole CA log: after a search, the next one waits this many times its
/// duration.
const SEARCH_PAUSE_FACTOR: u32 = 50;
/// A CA that is replaced with less validity left than this may have left proxies with expired certificates.
const LATE_REPLACEMENT: Duration = Duration::from_mins(1);
/// A user's certificate that expires within this time counts as that of a session. The user of a kubeconfig gets a new
/// one for each session, and renews none. So any certificate of the active CA shows that such a user has moved.
const SESSION_TTL_MAX: Duration = Duration::from_hours(12);
/// How often a rotation that does not advance is reported.
const REPORT_INTERVAL: Duration = Duration::from_hours(1);

/// Lists the connected proxies, of all members, that have not acknowledged the trust bundle at a given CA log size. On
/// an error the rotation waits, because an unreachable member may have lagging proxies.
pub type LaggingProxies =
    Arc<dyn Fn(u64) -> BoxFuture<'static, Result<Vec<String>, LaggingProxiesError>> + Send + Sync>;

/// Why [`LaggingProxies`] cannot determine which proxies lag.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum LaggingProxiesError {
    /// A member has not reported its proxies.
    #[error("member {name} {problem}")]
    Member {
        /// The member's name.
        name: String,
        /// What is wrong with the member, such as "does not respond".
        problem: String,
    },
    /// This member cannot query the peer clusters now, or some of them lack the root.
    #[error("{0}")]
    Peers(String),
}

/// A CA, and what its next step waits for.
#[derive(Clone, Debug)]
pub struct CaStatus {
    /// The CA.
    pub ca: TrustedCa,
    /// The proxies that have not acknowledged its root, or the identities that use its certificates.
    pub waits_for: Vec<String>,
    /// The hosts and users that its removal would lock out now.
    pub locks_out: BTreeSet<String>,
    /// Until when its activation waits for the clients of the SPIFFE bundle endpoint.
    pub bundle_refresh_until: Option<Time>,
}

/// Keeps this member's keys up to date, and takes the steps of a rotation that are due. Runs until it is dropped.
pub async fn run_rotation(issuer: Arc<Issuer>, keys: KeyStore, proxies: LaggingProxies) {
    let mut ticks = interval(PERIOD);
    ticks.set_missed_tick_behavior(MissedTickBehavior::Delay);
    let mut stored = Vec::new();
    let mut acknowledged_since = None;
    let mut unused_since = HashMap::new();
    let mut reported = None;
    let mut next_search = Instant::now();
    loop {
        ticks.tick().await;
        let step = async {
            let trusted = issuer.ca_log.trusted_cas()?;
            // Any member may have activated a CA, and each keeps the active key on its own disk.
            if trusted != stored {
                issuer.store_keys(&keys, trusted.clone()).await?;
                stored.clone_from(&trusted);
            }
            issuer.record_bundle_fetch().await?;
            let Some(latest) = trusted.last() else { return Ok(None) };
            if latest.phase == CaPhase::Prepared {
                if latest.issuer_not_after <= Time::now() {
                    issuer
                        .advance_rotation(latest.issuer_key_id, RotationStep::Remove, "it has expired".to_owned())
                        .await?;
                    return Ok(None);
                }
                if trusted.iter().any(|one| one.phase == CaPhase::Active && cannot_wait(one, latest, Time::now())) {
                    let reason = "the active CA expires".to_owned();
                    issuer.advance_rotation(latest.issuer_key_id, RotationStep::Activate, reason).await?;
                    return Ok(None);
                }
                if issuer.bundle_refresh_until(latest)?.is_some() {
                    acknowledged_since = None;
                    return Ok(None);
                }
                // A bundle's version is a CA log size, so the first one with this root is the entry's leaf index plus
                // one.
                let lagging = proxies(latest.leaf_index.get() + 1)
                    .await
                    .map_err(|unknown| IssueError::Invalid(unknown.to_string()))?;
                // One lagging proxy restarts the settling time.
                let since = acknowledged_since.take().filter(|_| lagging.is_empty()).unwrap_or_else(Instant::now);
                acknowledged_since = lagging.is_empty().then_some(since);
                if issuer.is_acknowledged(latest, acknowledged_since) {
                    let reason = "all connected proxies have acknowledged its root".to_owned();
                    issuer.advance_rotation(latest.issuer_key_id, RotationStep::Activate, reason).await?;
                }
                if !lagging.is_empty() && issuer.is_overdue(latest) {
                    warn!(
                        proxies = lagging.join(", "),
                        "activating the new CA, although proxies have not acknowledged its root"
                    );
                    let reason = format!("{} proxies did not acknowledge its root in time", lagging.len());
                    issuer.advance_rotation(latest.issuer_key_id, RotationStep::Activate, reason).await?;
                    return Ok(None);
                }
                return Ok(Some(lagging));
            }
            acknowledged_since = None;
            if let Some(reason) = issuer.is_due(latest) {
                issuer.prepare_ca(false, reason).await?;
            }
            if next_search <= Instant::now() {
                let searched = issuer.remove_unused_cas(&trusted, &mut unused_since).await?;
                next_search = Instant::now() + searched * SEARCH_PAUSE_FACTOR;
            }
            Ok::<_, IssueError>(None)
        };
        let problem = match step.await {
            // Another member has taken this step first.
            Ok(None) | Err(IssueError::Rejected(Rejection::StepAlreadyDone | Rejection::RotationInProgress)) => {
                continue;
            }
            Ok(Some(lagging)) if lagging.is_empty() => continue,
            Ok(Some(lagging)) => {
                format!("these proxies have not acknowledged the new root yet: {}", lagging.join(", "))
            }
            Err(error) => error.to_string(),
        };
        if reported.is_none_or(|reported: Instant| reported.elapsed() > REPORT_INTERVAL) {
            reported = Some(Instant::now());
            warn!(problem, "CA rotation cannot proceed yet");
        }
    }
}

/// Whether the new CA has waited for half of the time that the active one had left. If the active one expired, all
/// proxies would fail, and not only those that lack the new root.
fn cannot_wait(active: &TrustedCa, new: &TrustedCa, now: Time) -> bool {
    let waited = now.since(new.since);
    waited >= SETTLE_TIME && active.has_expired(now.saturating_add(waited))
}

impl Issuer {
    /// Prepares the next CA. `requested`: an administrator requested it, so it is activated as soon as possible;
    /// otherwise all workloads first get a new certificate, and with it the new root. `reason`: for the CA log.
    ///
    /// # Errors
    /// [`Rejection::RotationInProgress`] if there is one already; otherwise see [`IssueError`].
    pub async fn prepare_ca(&self, requested: bool, reason: String) -> Result<(), IssueError> {
        let ca_init = self.ca_init()?;
        let ca = Arc::clone(&self.ca);
        let new = self.run_blocking(move || ca.successor(&ca_init, Time::now(), requested, reason)).await??;
        self.propose_ca(new).await
    }

    pub(super) async fn propose_ca(&self, new: PrepareCa) -> Result<(), IssueError> {
        let key = const_hex::encode(new.issuer_key_id);
        let reason = new.reason.clone();
        self.log.propose(CaLogCommand::PrepareCa(new)).await??;
        info!(ca = key, reason, "new CA prepared");
        Ok(())
    }

    /// Continues with the CA on this member's disk if the CA log has only earlier ones, since it was restored from an
    /// older backup: all workloads trust the later one. The call is idempotent.
    ///
    /// # Errors
    /// See [`IssueError`].
    pub async fn adopt_newer_ca(&self, keys: &KeyStore) -> Result<(), IssueError> {
        let find = |active| {
            let ca = Arc::clone(&self.ca);
            let keys = keys.clone();
            self.run_blocking(move || ca.newer_on_disk(&keys, &active, Time::now()))
        };
        if find(self.ca_init()?).await??.is_some() {
            // The CA log may lack the newer CA only because this member is behind, so it catches up and looks again.
            self.log.read_barrier().await?;
            if let Some(new) = find(self.ca_init()?).await?? {
                let later = new.issuer_key_id;
                let reason = new.reason.clone();
                if !self.ca_log.trusted_cas()?.iter().any(|one| one.issuer_key_id == later) {
                    self.log.propose(CaLogCommand::PrepareCa(new)).await??;
                }
                self.advance_rotation(later, RotationStep::Activate, reason).await?;
            }
        }
        for lost in self.ca_log.trusted_cas()?.into_iter().filter(TrustedCa::is_key_lost) {
            self.advance_rotation(lost.issuer_key_id, RotationStep::Remove, "its key is lost".to_owned()).await?;
        }
        Ok(())
    }

    /// Takes the next step of a CA. `reason`: for the CA log.
    ///
    /// # Errors
    /// [`Rejection::StepAlreadyDone`] if the CA is in another phase; otherwise see [`IssueError`].
    pub async fn advance_rotation(
        &self,
        issuer_key_id: [u8; 20],
        step: RotationStep,
        reason: String,
    ) -> Result<(), IssueError> {
        let command = AdvanceRotation { time: Time::now(), issuer_key_id, step, reason: reason.clone() };
        self.log.propose(CaLogCommand::AdvanceRotation(command)).await??;
        let ca = const_hex::encode(issuer_key_id);
        match step {
            RotationStep::Activate => info!(ca, reason, "new CA activated"),
            RotationStep::Remove => info!(ca, reason, "CA removed from the trust bundle"),
        }
        Ok(())
    }

    /// All CAs that are trusted, oldest first, and what the next step of each waits for.
    ///
    /// # Errors
    /// [`IssueError::CaLog`] if the CA log cannot be read.
    pub async fn rotation_status(&self, proxies: &LaggingProxies) -> Result<Vec<CaStatus>, IssueError> {
        let mut all = Vec::new();
        for ca in self.ca_log.trusted_cas()? {
            let mut locks_out = BTreeSet::new();
            let waits_for = match ca.phase {
                CaPhase::Active => Vec::new(),
                CaPhase::Prepared => {
                    proxies(ca.leaf_index.get() + 1).await.unwrap_or_else(|unknown| vec![unknown.to_string()])
                }
                CaPhase::Old => {
                    let in_use = self.awaited(ca.issuer_key_id).await?;
                    locks_out = self.hosts_and_users(&in_use).await?;
                    let holders = in_use.iter().map(|one| (one.spiffe_id.to_string(), one.not_after));
                    let jwt_svids = self.jwt_svids_valid_until(&ca).map(|until| ("JWT-SVIDs".to_owned(), until));
                    holders.chain(jwt_svids).map(|(name, until)| format!("{name} until {}", until.rfc3339())).collect()
                }
            };
            all.push(CaStatus { bundle_refresh_until: self.bundle_refresh_until(&ca)?, ca, waits_for, locks_out });
        }
        Ok(all)
    }

    /// The hosts and users among the holders of an old CA's certificates. A user may have several credentials, but a
    /// host that has joined again has only its new certificate.
    async fn hosts_and_users(&self, old: &[IssuedRecord]) -> Result<BTreeSet<String>, IssueError> {
        let active = self.in_use(self.ca_init()?.issuer_key_id).await?;
        let rejoined: HashSet<_> = active.iter().filter_map(|record| record.spiffe_id.host()).collect();
        let hosts = old.iter().filter_map(|record| record.spiffe_id.host()).filter(|host| !rejoined.contains(host));
        let users = old
            .iter()
            .filter(|record| record.spiffe_id.user().is_some())
            .filter_map(|record| record.spiffe_id.service_account());
        Ok(hosts
            .map(|host| format!("host {host}"))
            .chain(users.map(|(_, service_account)| format!("user {service_account}")))
            .collect())
    }

    /// Removes each old CA whose certificates are out of use. `unused_since` is kept between calls. Returns how long
    /// the search for those certificates took.
    async fn remove_unused_cas(
        &self,
        trusted: &[TrustedCa],
        unused_since: &mut HashMap<[u8; 20], Instant>,
    ) -> Result<Duration, IssueError> {
        let earlier = std::mem::take(unused_since);
        let mut searched = Duration::ZERO;
        for old in trusted.iter().filter(|one| one.phase == CaPhase::Old) {
            // A proxy with an expired certificate is disconnected, so it knows only this root. It needs time to come
            // back, and until then the servers must present certificates of this CA (linkerd/linkerd2#4808).
            let was_late = old.has_expired(old.since.saturating_add(LATE_REPLACEMENT));
            if was_late && Time::now().since(old.since) < self.limits.svid_ttl {
                continue;
            }
            if self.jwt_svids_valid_until(old).is_some() {
                continue;
            }
            let started = Instant::now();
            let in_use = self.awaited(old.issuer_key_id).await?;
            searched += started.elapsed();
            if !in_use.is_empty() {
                continue;
            }
            let since = earlier.get(&old.issuer_key_id).copied().unwrap_or(started);
            unused_since.insert(old.issuer_key_id, since);
            if since.elapsed() >= REMOVAL_DELAY {
                let reason = "none of its certificates is in use".to_owned();
                self.advance_rotation(old.issuer_key_id, RotationStep::Remove, reason).await?;
            }
        }
        Ok(searched)
    }

    async fn store_keys(&self, keys: &KeyStore, trusted: Vec<TrustedCa>) -> Result<(), IssueError> {
        let ca = Arc::clone(&self.ca);
        let keys = keys.clone();
        Ok(self.run_blocking(move || ca.persist_active(&keys, &trusted)).await??)
    }

    /// Whether the CA may issue now. `acknowledged_since`: since when all connected proxies have acknowledged its root.
    fn is_acknowledged(&self, new: &TrustedCa, acknowledged_since: Option<Instant>) -> bool {
        // A disconnected workload cannot acknowledge the root, but receives it with its next certificate. So an
        // automatic rotation waits for one certificate lifetime.
        let prepared = Time::now().since(new.since);
        acknowledged_since.is_some_and(|since| since.elapsed() >= SETTLE_TIME)
            && (new.requested || prepared >= self.limits.svid_ttl)
    }

    /// Whether the CA has waited long enough for proxies that do not acknowledge its root.
    fn is_overdue(&self, new: &TrustedCa) -> bool {
        let earliest = if new.requested { Duration::ZERO } else { self.limits.svid_ttl };
        Time::now().since(new.since) >= earliest.saturating_add(self.limits.ca_acknowledgement_timeout)
    }

    /// Why the active CA must be rotated now; `None` if it need not.
    pub(crate) fn is_due(&self, active: &TrustedCa) -> Option<String> {
        // A plugged-in CA is never rotated to a self-signed one automatically. External verifiers depend on its root,
        // so only another certificate under that root replaces it.
        if active.plugged_in.is_some() {
            return None;
        }
        let now = Time::now();
        let age = now.since(active.since);
        let left = active.issuer_not_after.since(now);
        if age >= self.limits.ca_ttl {
            return Some("it has reached ca-ttl".to_owned());
        }
        // Rotate once half of the remaining validity is used, so that the other half is left for its certificates to be
        // renewed.
        (left <= age).then(|| format!("its certificate expires at {}", active.issuer_not_after.rfc3339()))
    }

    /// The certificates for which the removal of an old CA waits.
    pub(super) async fn awaited(&self, old: [u8; 20]) -> Result<Vec<IssuedRecord>, IssueError> {
        let mut awaited = self.in_use(old).await?;
        awaited.retain(|record| !self.is_held_by_servers(&record.spiffe_id));
        let is_session = |record: &IssuedRecord| {
            record.spiffe_id.user().is_some() && record.not_after.since(Time::now()) <= SESSION_TTL_MAX
        };
        if awaited.iter().any(is_session) {
            let active = self.in_use(self.ca_init()?.issuer_key_id).await?;
            let moved: HashSet<_> = active.iter().map(|record| &record.spiffe_id).collect();
            awaited.retain(|record| !is_session(record) || !moved.contains(&record.spiffe_id));
        }
        Ok(awaited)
    }

    /// The valid certificates that this CA has signed and that were not renewed, except for those of the servers.
    async fn in_use(&self, issuer_key_id: [u8; 20]) -> Result<Vec<IssuedRecord>, IssueError> {
        let ca_log = self.ca_log.clone();
        let search = move || ca_log.in_use(issuer_key_id);
        Ok(tokio::task::spawn_blocking(search).await.map_err(|_| IssueError::Interrupted)??)
    }
}
