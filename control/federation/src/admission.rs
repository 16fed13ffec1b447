//! Decides whether a cluster with a peering token may become a peer. Pure.
//!
//! The other cluster states its own trust domain, and may suggest its name. Policies, exports and routes give access by
//! these two. So a new peer gets a name or a trust domain that the configuration has already only if this cluster's
//! administrator has confirmed its trust domain.
//!
//! A reference is any mention in the text of a resource. So a kind that gets a new field for identities or hosts is
//! covered without knowing of this.

use resources::{Id, Kind, Resource, Spec};
use types::names::CLUSTERSET_DOMAIN;

/// A cluster that wants to become a peer.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Candidate<'a> {
    pub(crate) name: &'a str,
    /// Whether the other cluster has chosen `name`, and not our administrator.
    pub(crate) has_chosen_name: bool,
    /// What it states. Empty while its token is generated, unless the administrator has confirmed one.
    pub(crate) trust_domain: &'a str,
    /// The trust domain that our administrator expects; empty if none was given.
    pub(crate) confirmed: &'a str,
}

/// Why a [`Candidate`] is refused.
#[derive(Debug, PartialEq, Eq, thiserror::Error)]
pub(crate) enum Refusal {
    #[error("it has the trust domain {stated}, and not {confirmed}")]
    OtherTrustDomain { stated: String, confirmed: String },
    #[error("its trust domain is that of the peer {0}: use that name, or remove that peer first")]
    TrustDomainTaken(String),
    #[error("its name is that of another cluster: choose a name by --name")]
    NameTaken,
    #[error("its ClusterPeer is synced from Kubernetes: apply its manifest there, with a higher trustResets")]
    Synced,
    #[error(
        "{resource} has its name or its trust domain already. If that is meant for this cluster, confirm it by \
         --trust-domain {trust_domain}"
    )]
    Unconfirmed { resource: Id, trust_domain: String },
}

/// Returns the `trustResets` for the candidate's `ClusterPeer`. It resets the trust of an earlier peer with that name.
pub(crate) fn admit<'a>(
    candidate: Candidate<'_>,
    resources: impl Iterator<Item = &'a Resource>,
) -> Result<u32, Refusal> {
    let Candidate { name, has_chosen_name, trust_domain, confirmed } = candidate;
    if !confirmed.is_empty() && confirmed != trust_domain {
        return Err(Refusal::OtherTrustDomain { stated: trust_domain.to_owned(), confirmed: confirmed.to_owned() });
    }
    let mut trust_resets = 0;
    let mut reference = None;
    for resource in resources {
        let (has_trust_domain, resets) = match &resource.spec {
            Spec::ClusterPeer(peer) => (peer.trust_domain == trust_domain, peer.trust_resets),
            Spec::PeerState(state) => (state.has_trust_domain(trust_domain), state.trust_resets),
            _ => {
                if reference.is_none() && confirmed.is_empty() && refers_to(resource, candidate) {
                    reference = Some(resource);
                }
                continue;
            }
        };
        match (resource.id.name == name, has_trust_domain) {
            (false, false) => continue,
            (false, true) if resource.id.kind == Kind::ClusterPeer => {
                return Err(Refusal::TrustDomainTaken(resource.id.name.clone()));
            }
            (false, true) => {}
            (true, false) if has_chosen_name => return Err(Refusal::NameTaken),
            (true, _) if resource.is_from_kubernetes() => return Err(Refusal::Synced),
            (true, _) => trust_resets = resets.saturating_add(1).max(trust_resets),
        }
        reference.get_or_insert(resource);
    }
    match reference.filter(|_| confirmed.is_empty()) {
        Some(resource) => {
            let trust_domain = if trust_domain.is_empty() { "ITS_TRUST_DOMAIN" } else { trust_domain };
            Err(Refusal::Unconfirmed { resource: resource.id.clone(), trust_domain: trust_domain.to_owned() })
        }
        None => Ok(trust_resets),
    }
}

fn refers_to(resource: &Resource, Candidate { name, trust_domain, .. }: Candidate<'_>) -> bool {
    let [imported_host, instance] = [format!(".{name}.mesh"), format!(".svc.{CLUSTERSET_DOMAIN}")];
    let is_reference = |word: &str| {
        // An instance is `POD.PEER.SERVICE.NAMESPACE.svc.clusterset.local`.
        let cluster = word.strip_suffix(&instance).and_then(|labels| labels.rsplit('.').nth(2));
        word == trust_domain || word.ends_with(&imported_host) || cluster == Some(name)
    };
    match &resource.spec {
        Spec::ServiceExport(export) => export.to.iter().any(|peer| peer == name),
        // Workloads and other peers write these, and they give no access.
        Spec::WorkloadEntry(_) | Spec::ServiceImport(_) => false,
        _ => {
            let text = resource.to_json().replace("\\n", " ").to_ascii_lowercase();
            let words = text.split(|letter: char| !letter.is_ascii_alphanumeric() && !"._-".contains(letter));
            words.map(|word| word.trim_end_matches('.')).filter(|word| !word.is_empty()).any(is_reference)
        }
    }
}

#[cfg(test)]
mod tests;
