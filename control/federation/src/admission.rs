//! Decides whether a cluster with a peering token may become a peer. Pure.
//!
//! The other cluster states its own trust domain, and may suggest its name. Policies, exports and routes give access by
//! these two. So a new peer gets a name or a trust domain that the configuration has already only if this cluster's
//! administrator has confirmed its trust domain. A confirmation covers the name only if the administrator has given
//! that name, or if it is the name of that trust domain already.
//!
//! A reference is any mention in the text of a resource. So a kind that gets a new field for identities or hosts is
//! covered without knowing of this.

use proto::federation::UnusedPeeringToken;
use resources::{Kind, Resource, Spec};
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
    #[error(
        "{holder} has its name already. Choose another by --name. If that is meant for this cluster, confirm it by \
         --name {name} --trust-domain {trust_domain}"
    )]
    NameTaken { holder: String, name: String, trust_domain: String },
    #[error("its ClusterPeer is synced from Kubernetes: apply its manifest there, with a higher trustResets")]
    Synced,
    #[error(
        "{holder} has its name or its trust domain already. If that is meant for this cluster, confirm it by \
         --trust-domain {trust_domain}"
    )]
    Unconfirmed { holder: String, trust_domain: String },
}

/// Returns the `trustResets` for the candidate's `ClusterPeer`. It resets the trust of an earlier peer with that name.
/// `tokens` are this cluster's unused tokens, apart from the candidate's own.
pub(crate) fn admit<'a>(
    candidate: Candidate<'_>,
    resources: impl Iterator<Item = &'a Resource>,
    tokens: &[UnusedPeeringToken],
) -> Result<u32, Refusal> {
    let Candidate { name, has_chosen_name, trust_domain, confirmed } = candidate;
    if !confirmed.is_empty() && confirmed != trust_domain {
        return Err(Refusal::OtherTrustDomain { stated: trust_domain.to_owned(), confirmed: confirmed.to_owned() });
    }
    let mut uses = Vec::new();
    let mut trust_resets = 0;
    // Whether each record of a peer with this name has the candidate's trust domain.
    let mut is_same_peer = None;
    for resource in resources {
        let (has_trust_domain, resets) = match &resource.spec {
            Spec::ClusterPeer(peer) => (peer.trust_domain == trust_domain, peer.trust_resets),
            Spec::PeerState(state) => (state.has_trust_domain(trust_domain), state.trust_resets),
            _ => {
                uses.extend(reference(resource, candidate).map(|found| (found, resource.id.to_string())));
                continue;
            }
        };
        let has_name = resource.id.name == name;
        if has_name && resource.is_from_kubernetes() {
            return Err(Refusal::Synced);
        } else if has_name {
            trust_resets = resets.saturating_add(1).max(trust_resets);
            *is_same_peer.get_or_insert(true) &= has_trust_domain;
        } else if has_trust_domain && resource.id.kind == Kind::ClusterPeer {
            return Err(Refusal::TrustDomainTaken(resource.id.name.clone()));
        }
        uses.extend(Use::of(has_name, has_trust_domain).map(|found| (found, resource.id.to_string())));
    }
    for token in tokens {
        let found = Use::of(token.name == name, !trust_domain.is_empty() && token.trust_domain == trust_domain);
        uses.extend(found.map(|found| (found, format!("the unused token for {}", token.name))));
    }
    let trust_domain = if trust_domain.is_empty() { "ITS_TRUST_DOMAIN" } else { trust_domain }.to_owned();
    match uses.into_iter().min() {
        Some((Use::Name, holder)) if has_chosen_name && is_same_peer != Some(true) => {
            Err(Refusal::NameTaken { holder, name: name.to_owned(), trust_domain })
        }
        Some((_, holder)) if confirmed.is_empty() => Err(Refusal::Unconfirmed { holder, trust_domain }),
        _ => Ok(trust_resets),
    }
}

/// What the configuration already refers to: a candidate peer's name, or its trust domain. The variant that needs more
/// confirmation comes first.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
enum Use {
    Name,
    TrustDomain,
}

impl Use {
    fn of(has_name: bool, has_trust_domain: bool) -> Option<Self> {
        if has_name { Some(Self::Name) } else { has_trust_domain.then_some(Self::TrustDomain) }
    }
}

fn reference(resource: &Resource, Candidate { name, trust_domain, .. }: Candidate<'_>) -> Option<Use> {
    let [imported_host, instance] = [format!(".{name}.mesh"), format!(".svc.{CLUSTERSET_DOMAIN}")];
    let use_by = |word: &str| {
        // An instance is `POD.PEER.SERVICE.NAMESPACE.svc.clusterset.local`.
        let cluster = word.strip_suffix(&instance).and_then(|labels| labels.rsplit('.').nth(2));
        Use::of(word.ends_with(&imported_host) || cluster == Some(name), word == trust_domain)
    };
    match &resource.spec {
        Spec::ServiceExport(export) => Use::of(export.to.iter().any(|peer| peer == name), false),
        // Workloads and other peers write these kinds, which give no access, so a mention in them does not count.
        Spec::WorkloadEntry(_) | Spec::ServiceImport(_) => None,
        _ => {
            let text = resource.to_json().replace("\\n", " ").to_ascii_lowercase();
            let words = text.split(|letter: char| !letter.is_ascii_alphanumeric() && !"._-".contains(letter));
            words.map(|word| word.trim_end_matches('.')).filter(|word| !word.is_empty()).filter_map(use_by).min()
        }
    }
}

#[cfg(test)]
mod tests;
