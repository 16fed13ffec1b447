//! Warns of an edit of a `ClusterPeer` that resets the trust, or that takes effect only with a reset.

use resources::{
    FieldError, Resource,
    kinds::{cluster_peer::ClusterPeer, peer_state::Trust},
};

use crate::mesh::{Peer, Snapshot};

/// The warning about `resource`, which turns the configuration `before` into `after`.
pub(super) fn warning(resource: &Resource, before: &Snapshot, after: &Snapshot) -> Option<FieldError> {
    let id = &resource.id;
    let peer = Peer::named(after, &id.name).filter(|peer| peer.id() == id)?;
    let peering = peer.peering();
    let earlier = before.get(id).and_then(|stored| stored.spec::<ClusterPeer>());
    if peering.learned().is_none() && peering.stored.is_some_and(|state| !state.digest.is_empty()) {
        let message = "this resets the trust: the cluster with these roots gets all that the earlier peer had";
        return Some(FieldError::new(id, "spec.trustResets", message, ""));
    }
    let roots = peering.declared.roots.trim();
    let is_edited = earlier.is_none_or(|earlier| earlier.roots.trim() != roots);
    let (field, message) = if peering.trust() == Trust::Reassigned {
        ("spec.trustDomain", "this name belongs to a cluster with another trust domain, so neither is trusted now")
    } else if peering.learned()?.roots.trim() != roots && is_edited {
        ("spec.roots", "these roots have no effect, because the peer has sent others")
    } else if earlier.is_some_and(|earlier| earlier.trust_resets < peering.declared.trust_resets) {
        ("spec.trustResets", "this number resets nothing, because the peering has reached it before")
    } else {
        return None;
    };
    let suggestion = format!(
        "if the peer was restored or bootstrapped again, reset the trust: apply its current manifest with trustResets: {}",
        peering.resets().saturating_add(1)
    );
    Some(FieldError::new(id, field, message, suggestion))
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::testing::{mesh, with};

    #[test]
    fn an_edit_that_needs_a_reset_names_it() {
        let resource = |kind: &str, spec: &str| {
            format!(
                "{{apiVersion: meshstore.io/v1, kind: {kind}, metadata: {{name: west, namespace: meshstore-system}}, spec: {spec}}}"
            )
        };
        let before = mesh(&resource("ClusterPeer", "{trustDomain: west, roots: first}"));
        let before =
            with(&before, &resource("PeerState", "{trustDomain: west, roots: learned, digest: a, trustResets: 2}"));
        for (spec, expected) in [
            ("{trustDomain: west, roots: first, servers: ['a:1']}", None),
            ("{trustDomain: west, roots: learned}", None),
            ("{trustDomain: west, roots: other, trustResets: 2}", Some("spec.roots")),
            ("{trustDomain: west, roots: learned, trustResets: 1}", Some("spec.trustResets")),
            ("{trustDomain: north, roots: first}", Some("spec.trustDomain")),
            ("{trustDomain: north, roots: other, trustResets: 3}", Some("spec.trustResets")),
        ] {
            let after = with(&before, &resource("ClusterPeer", spec));
            let (edited, _) = after.all::<ClusterPeer>().next().unwrap();
            let found = warning(&edited.resource, &before, &after);
            assert_eq!(found.as_ref().map(|warning| &*warning.field), expected, "{spec}");
            assert!(
                found.is_none_or(|one| one.field == "spec.trustResets" || one.suggestion.ends_with("trustResets: 3"))
            );
        }
    }
}
