//! Warns of a change after which the mesh accepts plaintext, because another mesh-wide `PeerAuthentication` applies, or
//! none.

use resources::{
    FieldError, ROOT_NAMESPACE, StoredResource,
    kinds::peer_authentication::{MutualTlsMode, PeerAuthentication},
};

use crate::mesh::{Snapshot, mutual_tls::namespace_wide};

/// The warning for a change that deletes or displaces the mesh-wide `STRICT` policy. An edit of that policy's mode is
/// explicit, and gets no warning.
pub(super) fn warning(before: &Snapshot, after: &Snapshot) -> Option<FieldError> {
    let is_strict = |stored: &StoredResource| {
        let mtls = stored.spec::<PeerAuthentication>().and_then(|policy| policy.mtls.as_ref());
        mtls.is_some_and(|mtls| mtls.mode == MutualTlsMode::Strict)
    };
    let old = namespace_wide(before, ROOT_NAMESPACE).filter(|old| is_strict(old))?;
    let new = namespace_wide(after, ROOT_NAMESPACE);
    if new.is_some_and(|new| new.id() == old.id() || is_strict(new)) {
        return None;
    }
    let message =
        format!("{} no longer applies, so workloads without a policy of their own accept plaintext", old.id());
    let suggestion = format!("to require mutual TLS, apply a STRICT PeerAuthentication in {ROOT_NAMESPACE}");
    Some(FieldError::new(new.unwrap_or(old).id(), "spec.mtls.mode", message, suggestion))
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::{
        mesh::mutual_tls::{PeerAuthentications, mode},
        testing::{mesh, with},
    };

    #[test]
    fn a_users_policy_replaces_the_default_and_opening_the_mesh_is_said() {
        let policy = |metadata: &str, mode: &str| {
            format!(
                "{{apiVersion: security.istio.io/v1, kind: PeerAuthentication, \
                 metadata: {{namespace: istio-system, {metadata}}}, spec: {{mtls: {{mode: {mode}}}}}}}"
            )
        };
        let new = mesh(&policy("name: default, annotations: {meshstore.io/default-policy: 'true'}", "STRICT"));
        let replaced = with(&new, &policy("name: own", "PERMISSIVE"));
        let policies = PeerAuthentications::new(&replaced, None).of("shop");
        assert_eq!(mode(&policies, &[].into(), &[]), MutualTlsMode::Permissive);
        assert!(warning(&new, &replaced).is_some());
        assert!(warning(&new, &mesh("")).is_some());
        assert!(warning(&new, &with(&new, &policy("name: own", "STRICT"))).is_none());
    }
}
