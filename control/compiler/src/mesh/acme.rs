//! The certificates that Gateways request from ACME issuers.
//!
//! - A certificate's Secret is in the namespace of its Gateway. Of several Gateways that name it, the oldest wins.

use std::{
    collections::{BTreeMap, BTreeSet},
    net::IpAddr,
    sync::Arc,
};

use resources::{
    Id, Kind, ROOT_NAMESPACE, StoredResource,
    kinds::{
        acme_issuer::{AcmeHost, ISSUER_ANNOTATION, acme_hosts},
        gateway::Gateway,
        gateway_api::KubernetesGateway,
    },
};
use types::is_dns_name;

use super::Snapshot;

/// Maximum number of certificates per namespace.
const CERTIFICATES_MAX: usize = 256;
/// Maximum number of hosts per certificate. Source: Let's Encrypt.
const HOSTS_MAX: usize = 100;

/// A certificate that a Gateway requests.
#[derive(Clone, Debug)]
pub struct AcmeRequest {
    /// The Secret that gets the certificate.
    pub secret: Id,
    /// The Gateway, of either API.
    pub gateway: Arc<StoredResource>,
    /// The `AcmeIssuer`.
    pub issuer: Arc<StoredResource>,
    /// The DNS names.
    pub hosts: BTreeSet<String>,
}

/// Why a host gets no certificate.
#[derive(Debug, thiserror::Error)]
pub(crate) enum SkipReason {
    #[error("an HTTP-01 challenge cannot validate a wildcard")]
    Wildcard,
    #[error("it is not a DNS name in lower case")]
    NotDnsName,
    #[error("its Secret is in another namespace")]
    OtherNamespace,
    #[error("the name of its Secret is not valid")]
    SecretName,
    #[error("{0} is older, and requests a certificate for the same Secret")]
    Taken(Id),
    #[error("a namespace has at most {CERTIFICATES_MAX} ACME certificates, each with at most {HOSTS_MAX} hosts")]
    Limit,
}

/// The requests of one namespace.
#[derive(Default)]
pub(crate) struct NamespaceRequests<'a> {
    by_secret: BTreeMap<Id, AcmeRequest>,
    /// The hosts that get a certificate, each with its Gateway.
    pub(crate) accepted: Vec<(&'a Arc<StoredResource>, AcmeHost<'a>)>,
    /// The hosts that get no certificate, each with its Gateway.
    pub(crate) skipped: Vec<(&'a Id, AcmeHost<'a>, SkipReason)>,
}

impl<'a> NamespaceRequests<'a> {
    pub(crate) fn of(snapshot: &'a Snapshot, namespace: &str) -> Self {
        let mut gateways: Vec<_> =
            snapshot.all_in::<Gateway>(namespace).chain(snapshot.all_in::<KubernetesGateway>(namespace)).collect();
        gateways.sort_by(|left, right| left.age().cmp(&right.age()));
        let mut requests = Self::default();
        for gateway in gateways {
            let Some(issuer) = issuer_of(snapshot, gateway) else { continue };
            for host in acme_hosts(&gateway.resource) {
                match requests.add(gateway, issuer, &host) {
                    Ok(()) => requests.accepted.push((gateway, host)),
                    Err(reason) => requests.skipped.push((gateway.id(), host, reason)),
                }
            }
        }
        requests
    }

    fn add(
        &mut self,
        gateway: &Arc<StoredResource>,
        issuer: &Arc<StoredResource>,
        wanted: &AcmeHost<'_>,
    ) -> Result<(), SkipReason> {
        let AcmeHost { host, secret, .. } = wanted;
        if host.contains('*') {
            return Err(SkipReason::Wildcard);
        }
        if !is_dns_name(host) || host.parse::<IpAddr>().is_ok() {
            return Err(SkipReason::NotDnsName);
        }
        if secret.namespace != gateway.id().namespace {
            return Err(SkipReason::OtherNamespace);
        }
        if !is_dns_name(&secret.name) {
            return Err(SkipReason::SecretName);
        }
        if self.by_secret.len() >= CERTIFICATES_MAX && !self.by_secret.contains_key(secret) {
            return Err(SkipReason::Limit);
        }
        let request = self.by_secret.entry(secret.clone()).or_insert_with(|| AcmeRequest {
            secret: secret.clone(),
            gateway: gateway.clone(),
            issuer: issuer.clone(),
            hosts: BTreeSet::new(),
        });
        if request.gateway.id() != gateway.id() {
            return Err(SkipReason::Taken(request.gateway.id().clone()));
        }
        if request.hosts.len() >= HOSTS_MAX && !request.hosts.contains(*host) {
            return Err(SkipReason::Limit);
        }
        request.hosts.insert((*host).to_owned());
        Ok(())
    }
}

/// The requests of all Gateways whose issuer exists, by Secret.
pub fn acme_requests(snapshot: &Snapshot) -> BTreeMap<Id, AcmeRequest> {
    requests_by_namespace(snapshot).flat_map(|requests| requests.by_secret).collect()
}

/// The requests of each namespace in which a Gateway names an issuer.
pub(crate) fn requests_by_namespace(snapshot: &Snapshot) -> impl Iterator<Item = NamespaceRequests<'_>> {
    let istio = snapshot.all::<Gateway>().map(|(stored, _)| stored);
    let gateways = istio.chain(snapshot.all::<KubernetesGateway>().map(|(stored, _)| stored));
    let annotated = gateways.filter(|stored| stored.resource.annotations.contains_key(ISSUER_ANNOTATION));
    let namespaces: BTreeSet<_> = annotated.map(|stored| &stored.id().namespace).collect();
    namespaces.into_iter().map(move |namespace| NamespaceRequests::of(snapshot, namespace))
}

/// The issuer that a Gateway names. It is looked up in the Gateway's namespace, and then in the root namespace.
pub(crate) fn issuer_of<'a>(snapshot: &'a Snapshot, gateway: &StoredResource) -> Option<&'a Arc<StoredResource>> {
    let name = gateway.resource.annotations.get(ISSUER_ANNOTATION)?;
    let find = |namespace: &str| snapshot.get(&Id::new(Kind::AcmeIssuer, namespace, name));
    find(&gateway.id().namespace).or_else(|| find(ROOT_NAMESPACE))
}
