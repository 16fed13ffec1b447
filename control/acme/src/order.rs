//! One ACME order, from its challenges to its certificate. Source: RFC 8555, section 7.4.

use std::{
    collections::{BTreeMap, BTreeSet},
    time::Duration,
};

use compiler::AcmeRequest;
use instant_acme::{
    AuthorizationStatus, ChallengeType, Error, Identifier, NewOrder, Order, OrderStatus, Problem, RetryPolicy,
};
use proto::mesh::ProxiesResponse;
use resources::kinds::acme_certificate::AcmeCertificate;
use tokio::{
    sync::Mutex,
    time::{Instant, sleep},
};
use types::Revision;

use crate::{Leader, error::OrderError};

/// How the state of an order is polled.
const POLLING: RetryPolicy = RetryPolicy::new().backoff(1.5).timeout(Duration::from_mins(1));
/// How long an order waits for the last gateway proxy. One that hangs must not prevent a renewal.
const ALL_GATEWAYS_TIMEOUT: Duration = Duration::from_secs(10);
/// How long an order waits for the first gateway proxy, which may start after its Gateway is applied.
const FIRST_GATEWAY_TIMEOUT: Duration = Duration::from_mins(1);
const ACK_INTERVAL: Duration = Duration::from_millis(500);
/// Longest challenge token. Let's Encrypt's have 43 bytes.
const TOKEN_BYTES_MAX: usize = 256;
const NO_ACCOUNT: &str = "urn:ietf:params:acme:error:accountDoesNotExist";
const BAD_NONCE: &str = "urn:ietf:params:acme:error:badNonce";
const NONCE_ATTEMPTS_MAX: u32 = 20;

/// Awaits a call, and repeats it while the server rejects its nonce (RFC 8555, section 6.5). `instant-acme` gives up
/// after three nonces. It is a macro because the future of an async closure cannot be required to be `Send`.
macro_rules! retry_bad_nonce {
    ($call:expr) => {{
        let mut attempts = 1;
        loop {
            match $call.await.map_err(OrderError::from) {
                Err(error) if error.is_problem(BAD_NONCE) && attempts < NONCE_ATTEMPTS_MAX => attempts += 1,
                result => break result,
            }
        }
    }};
}

impl Leader<'_> {
    /// Returns the certificate chain and its new private key, both PEM. Adds the challenges to the stored state
    /// `pending`.
    pub(crate) async fn order(
        &self,
        request: &AcmeRequest,
        pending: &AcmeCertificate,
        account_lock: &Mutex<()>,
    ) -> Result<(String, String), OrderError> {
        let account = {
            let _registering = account_lock.lock().await;
            retry_bad_nonce!(self.account(request))?
        };
        let identifiers: Vec<_> = request.hosts.iter().cloned().map(Identifier::Dns).collect();
        let new_order = NewOrder::new(&identifiers);
        let created = retry_bad_nonce!(account.new_order(&new_order));
        if created.as_ref().is_err_and(|error| error.is_problem(NO_ACCOUNT)) {
            self.delete_account(request).await?;
        }
        let mut order = created.map_err(|error| blame_hosts(error, &request.hosts))?;
        if let Err(error) = self.authorize(&mut order, request, pending).await {
            let failed = failed_authorizations(&mut order).await;
            return Err(if failed.is_empty() { error } else { OrderError::Hosts(failed) });
        }
        let key = retry_bad_nonce!(order.finalize()).map_err(|error| blame_hosts(error, &request.hosts))?;
        Ok((retry_bad_nonce!(order.poll_certificate(&POLLING))?, key))
    }

    /// Serves the challenges, and waits until the CA has validated all hosts.
    async fn authorize(
        &self,
        order: &mut Order,
        request: &AcmeRequest,
        pending: &AcmeCertificate,
    ) -> Result<(), OrderError> {
        let challenges = retry_bad_nonce!(pending_challenges(order, request))?;
        // The CA may reuse earlier authorizations. Then there is no challenge.
        if let Some(revision) = self.put_state(request, AcmeCertificate { challenges, ..pending.clone() }).await? {
            self.wait_for_gateways(&request.secret.namespace, revision).await?;
            start_validation(order).await?;
        }
        if retry_bad_nonce!(order.poll_ready(&POLLING))? != OrderStatus::Ready {
            return Err(OrderError::Protocol("rejected the order without a reason"));
        }
        Ok(())
    }

    /// Waits until the gateway proxies of a namespace have the routes of `revision`. The CA may connect to any of them.
    async fn wait_for_gateways(&self, namespace: &str, revision: Revision) -> Result<(), OrderError> {
        let started = Instant::now();
        loop {
            let all = (self.config.proxies)().await;
            let acknowledged = acknowledgements(&all, namespace, revision);
            let is_complete =
                !acknowledged.contains(&false) && all.members.iter().all(|member| member.problem.is_empty());
            if acknowledged.contains(&true) && (is_complete || started.elapsed() > ALL_GATEWAYS_TIMEOUT) {
                return Ok(());
            }
            if started.elapsed() > FIRST_GATEWAY_TIMEOUT {
                return Err(OrderError::NoGateway(namespace.to_owned()));
            }
            sleep(ACK_INTERVAL).await;
        }
    }
}

/// For each connected gateway proxy of a namespace, whether it has acknowledged the routes of `revision`.
fn acknowledgements(all: &ProxiesResponse, namespace: &str, revision: Revision) -> Vec<bool> {
    let path = format!("/ns/{namespace}/sa/");
    let connected =
        all.proxies.iter().filter(|proxy| proxy.disconnected_seconds == 0).filter_map(|proxy| proxy.state.as_ref());
    let gateways = connected.filter(|state| state.id.starts_with("router~") && state.spiffe_id.contains(&path));
    let has_routes = |type_url: &str| type_url.ends_with(".RouteConfiguration") || type_url.ends_with(".VirtualHost");
    let oldest = gateways.filter_map(|state| {
        state.types.iter().filter(|one| has_routes(&one.type_url)).map(|one| one.acknowledged).min()
    });
    oldest.map(|acknowledged| acknowledged >= revision.get()).collect()
}

/// The key authorizations of the hosts that the CA has yet to validate.
async fn pending_challenges(order: &mut Order, request: &AcmeRequest) -> Result<BTreeMap<String, String>, OrderError> {
    let mut challenges = BTreeMap::new();
    let mut authorizations = order.authorizations();
    while let Some(authorization) = authorizations.next().await {
        let mut authorization = authorization?;
        // Gateways must not serve what the server chooses for a host or path that was not ordered.
        let host = authorization.identifier().to_string();
        if !request.hosts.contains(&host) {
            return Err(OrderError::Protocol("sent an authorization for a host that was not ordered"));
        }
        if authorization.status != AuthorizationStatus::Pending {
            continue;
        }
        let challenge = authorization.challenge(ChallengeType::Http01).filter(|challenge| is_token(&challenge.token));
        let challenge = challenge.ok_or(OrderError::Protocol("offers no valid HTTP-01 challenge"))?;
        challenges.insert(host, challenge.key_authorization().as_str().to_owned());
    }
    Ok(challenges)
}

/// Whether it is base64url, as RFC 8555 requires.
fn is_token(text: &str) -> bool {
    (1..=TOKEN_BYTES_MAX).contains(&text.len())
        && text.bytes().all(|byte| byte.is_ascii_alphanumeric() || matches!(byte, b'-' | b'_'))
}

/// Notifies the CA that the challenges are served.
async fn start_validation(order: &mut Order) -> Result<(), OrderError> {
    let mut authorizations = order.authorizations();
    while let Some(authorization) = authorizations.next().await {
        let mut authorization = authorization?;
        if authorization.status != AuthorizationStatus::Pending {
            continue;
        }
        let mut challenge = authorization.challenge(ChallengeType::Http01).ok_or(Error::Str("HTTP-01 challenge"))?;
        retry_bad_nonce!(challenge.set_ready())?;
    }
    Ok(())
}

/// The hosts whose challenge has failed, each with the CA's reason.
async fn failed_authorizations(order: &mut Order) -> BTreeMap<String, String> {
    let mut failed = BTreeMap::new();
    let mut authorizations = order.authorizations();
    while let Some(Ok(mut authorization)) = authorizations.next().await {
        if retry_bad_nonce!(authorization.refresh()).is_err() {
            break;
        }
        let problem = authorization.challenges.iter().find_map(|challenge| challenge.error.as_ref());
        if let Some(problem) = problem.filter(|_| authorization.status != AuthorizationStatus::Valid) {
            failed.insert(authorization.identifier().to_string(), problem.to_string());
        }
    }
    failed
}

/// Attributes a rejection to the hosts that it names, if any.
fn blame_hosts(error: OrderError, hosts: &BTreeSet<String>) -> OrderError {
    let OrderError::Acme(Error::Api(problem)) = &error else { return error };
    let named = hosts.iter().filter(|host| names_host(problem, host));
    let failed: BTreeMap<_, _> = named.map(|host| (host.clone(), problem.to_string())).collect();
    if failed.is_empty() { error } else { OrderError::Hosts(failed) }
}

/// Subproblems are optional (RFC 8555, section 6.7.1), so a host in quotes in the detail counts, too.
fn names_host(problem: &Problem, host: &str) -> bool {
    problem.subproblems.iter().any(|one| matches!(&one.identifier, Some(Identifier::Dns(name)) if name == host))
        || problem.detail.as_ref().is_some_and(|detail| detail.contains(&format!("{host:?}")))
}

#[cfg(test)]
mod tests {
    use proto::mesh::{ObservedProxy, ProxyState, TypeStatus};

    use super::*;

    #[test]
    fn only_the_connected_gateways_of_the_namespace_count() {
        let proxy = |role: &str, namespace: &str, acknowledged, disconnected_seconds| ObservedProxy {
            state: Some(ProxyState {
                id: format!("{role}~10.0.0.1~a.{namespace}~x"),
                spiffe_id: format!("spiffe://x/ns/{namespace}/sa/a"),
                types: vec![TypeStatus {
                    type_url: "v3.RouteConfiguration".to_owned(),
                    acknowledged,
                    ..Default::default()
                }],
                ..Default::default()
            }),
            disconnected_seconds,
            ..Default::default()
        };
        let proxies = vec![
            proxy("router", "edge", 7, 0),
            proxy("router", "edge", 6, 0),
            proxy("router", "edge", 6, 1),
            proxy("router", "other", 6, 0),
            proxy("sidecar", "edge", 6, 0),
        ];
        let all = ProxiesResponse { proxies, ..Default::default() };
        assert_eq!(acknowledgements(&all, "edge", Revision::new(7).unwrap()), [true, false]);
    }

    #[test]
    fn a_token_cannot_choose_another_path() {
        assert!(is_token("LoqXcYV8q5ONbJQx-mR7_CTNo3"));
        for token in ["", "../a", "a.b", "a?b", &"a".repeat(257)] {
            assert!(!is_token(token), "{token}");
        }
    }

    #[tokio::test]
    async fn only_a_bad_nonce_is_retried() {
        for (urn, expected) in [(BAD_NONCE, NONCE_ATTEMPTS_MAX), (NO_ACCOUNT, 1)] {
            let problem: Problem = serde_json::from_value(serde_json::json!({"type": urn})).unwrap();
            let mut calls = 0;
            let mut reject = || {
                calls += 1;
                std::future::ready(Err::<(), _>(Error::Api(problem.clone())))
            };
            assert!(retry_bad_nonce!(reject()).is_err());
            assert_eq!(calls, expected);
        }
    }
}
