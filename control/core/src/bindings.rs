//! Which labels and which role a proxy may claim. One rule holds for its registration, its xDS node and its probes.
//!
//! - Labels decide which workload gets a Service's requests, a gateway's routes and a Secret. So a workload has only
//!   those that an administrator has bound to it, `app=SERVICE_ACCOUNT`, and the
//!   [self-assignable ones](is_self_assignable_label).
//! - A join token binds labels that the workload must have. A `HostGrant` or a `RegistrationEntry` binds labels that
//!   it may have.
//! - A Kubernetes pod claims nothing. It has the labels that the API server has for it.
//! - A gateway gets Secrets and plaintext traffic.
//!   So it needs one of the [`GATEWAY_LABELS`] bound, or the east-west gateway's service account.

use std::collections::BTreeMap;

use compiler::{GATEWAY_NAMESPACE, GATEWAY_SERVICE_ACCOUNT, Pod, Snapshot, TLS_MODE_LABEL, grant_of};
use resources::{
    Id, Kind,
    kinds::{
        GATEWAY_LABELS,
        host_grant::HostGrant,
        registration_entry::RegistrationEntry,
        workload_entry::{GATEWAY_TLS_MODE, WorkloadEntry, is_internal_label, is_self_assignable_label},
    },
};
use tonic::Status;
use types::pod;

use crate::{
    certificates::{IssuedCertificate, SharedCertificateLog},
    stream_limiter::OpenStream,
};

type Labels = BTreeMap<String, String>;

/// The certificate of a stream's proxy. `None` without a CA log, where nothing is checked.
pub(crate) async fn certificate_of(
    ca_log: Option<&SharedCertificateLog>,
    stream: &OpenStream,
) -> Result<Option<IssuedCertificate>, Status> {
    let Some(ca_log) = ca_log else { return Ok(None) };
    let serial = stream.serial().ok_or_else(|| Status::unauthenticated("the certificate is not one of this mesh"))?;
    // A certificate that the CA log has no record of binds no labels.
    Ok(Some(ca_log.certificate(&serial).await?.unwrap_or_else(|| IssuedCertificate {
        spiffe_id: stream.spiffe_id().clone(),
        serial,
        expires_at: 0,
        labels: Labels::new(),
        host: None,
        is_granted: false,
        jwt: None,
        is_recorded: false,
    })))
}

/// Checks the claims of the proxy that presented `certificate`. `is_router`: its xDS node has the role of a gateway.
pub(crate) fn check_claims(
    certificate: &IssuedCertificate,
    snapshot: &Snapshot,
    labels: &Labels,
    is_router: bool,
) -> Result<(), Status> {
    let id = &certificate.spiffe_id;
    let Some((namespace, service_account)) = id.service_account().filter(|_| !id.is_reserved()) else {
        return Err(Status::permission_denied(format!("{id} is not the identity of a workload")));
    };
    if certificate.is_of_pod() {
        if is_router && !GATEWAY_LABELS.iter().any(|key| labels.contains_key(*key)) {
            let text = format!("the pod of a gateway needs one of the labels {}", GATEWAY_LABELS.join(", "));
            return Err(Status::failed_precondition(text));
        }
        return Ok(());
    }
    let mut claim = LabelClaim {
        namespace: namespace.as_str(),
        service_account: service_account.as_str(),
        labels,
        binder: Binder::Token,
    };
    if let Some(host) = certificate.host_name().filter(|_| certificate.is_granted) {
        // Not `PermissionDenied`, after which the proxy would exit: this member may not have the grant yet.
        let grant = grant_of(snapshot, host, claim.namespace, claim.service_account).ok_or_else(|| {
            Status::failed_precondition(format!("no HostGrant lets the host {host} run {namespace}/{service_account}"))
        })?;
        claim.binder = Binder::Host(host, grant);
    }
    if let Some(id) = certificate.entry() {
        let entry = snapshot.get(&id).and_then(|stored| stored.spec::<RegistrationEntry>());
        let entry = entry.ok_or_else(|| Status::failed_precondition(format!("there is no {id}")))?;
        claim.binder = Binder::Entry(id, entry);
    }
    claim.check(&certificate.labels, is_router).map_err(|reason| {
        if certificate.is_recorded {
            return Status::permission_denied(reason);
        }
        // A proxy exits after `PermissionDenied`. After a restore of the CA log, gateways have to keep serving with
        // their last configuration, so they get another status.
        Status::failed_precondition(format!(
            "the CA log was restored from a backup before this certificate, so {reason}"
        ))
    })
}

/// The labels and ports of a certificate's pod. `None` while the configuration lacks that pod, and for other
/// certificates.
pub(crate) fn pod_of(certificate: &IssuedCertificate, snapshot: &Snapshot) -> Option<(Labels, Pod)> {
    let (namespace, service_account) = certificate.spiffe_id.service_account()?;
    let name = pod::entry_name(certificate.labels.get(pod::NAME_LABEL)?, service_account.as_str());
    let entry = snapshot.get(&Id::new(Kind::WorkloadEntry, namespace.as_str(), &name))?.spec::<WorkloadEntry>()?;
    // The UID has to match, because a StatefulSet reuses the names of its pods.
    if entry.labels.get(pod::UID_LABEL) != Some(certificate.labels.get(pod::UID_LABEL)?) {
        return None;
    }
    let mut labels = entry.labels.clone();
    labels.retain(|key, _| !is_internal_label(key) || key == pod::NODE_LABEL || key == pod::WORKLOAD_LABEL);
    labels.extend(entry.locality().labels());
    Some((labels, Pod { ports: entry.ports.clone() }))
}

/// The labels that a workload claims.
struct LabelClaim<'a> {
    namespace: &'a str,
    service_account: &'a str,
    labels: &'a Labels,
    binder: Binder<'a>,
}

/// What binds labels to a workload.
enum Binder<'a> {
    Token,
    /// The name of its host, and the grant that covers it.
    Host(&'a str, &'a HostGrant),
    /// The entry that has accepted its OIDC token.
    Entry(Id, &'a RegistrationEntry),
}

impl LabelClaim<'_> {
    fn check(&self, token_labels: &Labels, is_router: bool) -> Result<(), String> {
        let Self { namespace, service_account, labels, .. } = *self;
        let restricted: Labels = labels
            .iter()
            .filter(|(key, value)| !(is_self_assignable_label(key) || *key == "app" && *value == service_account))
            .map(|(key, value)| (key.clone(), value.clone()))
            .collect();
        if let Some((key, value)) = token_labels.iter().find(|(key, value)| labels.get(*key) != Some(value)) {
            return Err(format!(
                "this workload's join token binds the label {key}={value}: give the proxy --labels {key}={value}, or {}",
                self.hint(&restricted)
            ));
        }
        let bound = match self.binder {
            Binder::Token => token_labels,
            Binder::Host(_, grant) => &grant.labels,
            Binder::Entry(_, entry) => &entry.labels,
        };
        if let Some((key, value)) = restricted.iter().find(|(key, value)| bound.get(*key) != Some(value)) {
            let hint = self.hint(&restricted);
            return Err(format!(
                "no administrator has bound the label {key}={value} to {namespace}/{service_account}: {hint}"
            ));
        }
        let is_gateway = is_router || labels.get(TLS_MODE_LABEL).is_some_and(|mode| mode == GATEWAY_TLS_MODE);
        if is_gateway
            && !GATEWAY_LABELS.iter().any(|key| restricted.contains_key(*key))
            && (namespace, service_account) != (GATEWAY_NAMESPACE, GATEWAY_SERVICE_ACCOUNT)
        {
            return Err(format!(
                "no administrator has made {namespace}/{service_account} a gateway: give the proxy a label such as --labels \
                 istio=ingressgateway, and {}",
                self.hint(&[("istio".to_owned(), "ingressgateway".to_owned())].into())
            ));
        }
        Ok(())
    }

    /// The command that binds `wanted`.
    fn hint(&self, wanted: &Labels) -> String {
        let Self { namespace, service_account, binder, .. } = self;
        match binder {
            Binder::Token => format!(
                "start it with an empty --state-dir and the token of 'meshstore cluster token create {namespace}/{service_account}{}'",
                labels_flag(wanted)
            ),
            Binder::Host(host, grant) => format!(
                "run 'meshstore host add {host} --namespace {namespace} --service-accounts \"{}\"{} --replace'; the host need not join again",
                grant.service_accounts.join(","),
                labels_flag(&grant.labels.clone().into_iter().chain(wanted.clone()).collect())
            ),
            Binder::Entry(id, _) => format!("add that label to spec.labels of the {id}"),
        }
    }
}

fn labels_flag(labels: &Labels) -> String {
    let pairs: Vec<_> = labels.iter().map(|(key, value)| format!("{key}={value}")).collect();
    if pairs.is_empty() { String::new() } else { format!(" --labels {}", pairs.join(",")) }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn labels(text: &str) -> Labels {
        let pairs = text.split(',').filter_map(|pair| pair.split_once('='));
        pairs.map(|(key, value)| (key.to_owned(), value.to_owned())).collect()
    }

    #[test]
    fn a_certificate_that_a_restored_ca_log_lacks_gets_no_labels_and_no_denial() {
        for (is_recorded, expected) in [(true, tonic::Code::PermissionDenied), (false, tonic::Code::FailedPrecondition)]
        {
            let certificate = IssuedCertificate {
                spiffe_id: types::SpiffeId::parse("spiffe://cluster.local/ns/default/sa/edge").unwrap(),
                serial: [1; 16],
                expires_at: 0,
                labels: Labels::new(),
                host: None,
                is_granted: false,
                jwt: None,
                is_recorded,
            };
            let checked =
                check_claims(&certificate, &Snapshot::empty(types::Revision::FIRST), &labels("istio=edge"), true);
            assert_eq!(checked.unwrap_err().code(), expected);
        }
    }

    #[test]
    fn the_labels_of_an_oidc_token_follow_its_entry() {
        let jwt =
            types::AttestedJwt { entry: "vms".into(), issuer: "a".into(), subject: "a".into(), claims: "{}".into() };
        let certificate = IssuedCertificate {
            spiffe_id: types::SpiffeId::parse("spiffe://cluster.local/ns/default/sa/edge").unwrap(),
            serial: [1; 16],
            expires_at: 0,
            labels: Labels::new(),
            host: None,
            is_granted: false,
            jwt: Some(jwt),
            is_recorded: true,
        };
        assert!(certificate.has_changeable_labels(), "open streams are checked again");
        for (name, bound, expected) in [
            ("vms", "istio: edge", None),
            ("vms", "", Some(tonic::Code::PermissionDenied)),
            ("other", "istio: edge", Some(tonic::Code::FailedPrecondition)),
        ] {
            let snapshot = compiler::testing::mesh(&format!(
                "apiVersion: meshstore.io/v1\nkind: RegistrationEntry\nmetadata: {{name: {name}}}\n\
                 spec: {{serviceAccount: edge, labels: {{{bound}}}, jwt: {{issuer: 'https://a', claims: {{sub: a}}}}}}\n"
            ));
            let checked = check_claims(&certificate, &snapshot, &labels("istio=edge"), true);
            assert_eq!(checked.err().map(|status| status.code()), expected, "{name} {bound}");
        }
    }

    #[test]
    fn a_workload_has_only_bound_and_unrestricted_labels() {
        for (bound, claimed, is_router, expected_error) in [
            ("", "app=blog,version=v2,istio-locality=eu.a,app-port.meshstore.io/http=80", false, None),
            ("", "app=pay", false, Some("'meshstore cluster token create default/blog --labels app=pay'")),
            ("app=blog", "app=blog,app.kubernetes.io/name=pay", false, Some("label app.kubernetes.io/name=pay")),
            ("app=pay,tier=gold", "app=pay,tier=gold", false, None),
            ("tier=gold", "tier=silver", false, Some("binds the label tier=gold")),
            ("tier=gold", "", false, Some("binds the label tier=gold")),
            ("app=blog,version=v1", "app=blog,version=v1", true, Some("a gateway")),
            ("tier=gold", "tier=gold", true, Some("a gateway")),
            ("", "security.istio.io/tlsMode=disabled", false, Some("a gateway")),
            ("", "istio=ingressgateway", true, Some("--labels istio=ingressgateway")),
            ("istio=ingressgateway", "istio=ingressgateway", true, None),
        ] {
            let claim = LabelClaim {
                namespace: "default",
                service_account: "blog",
                labels: &labels(claimed),
                binder: Binder::Token,
            };
            match (claim.check(&labels(bound), is_router), expected_error) {
                (Ok(()), None) => {}
                (Err(text), Some(expected)) if text.contains(expected) => {}
                (outcome, _) => panic!("{bound} {claimed}: {outcome:?}"),
            }
        }
    }
}
