//! Recognizes the habits of kubectl's users, which mean something else to etcdctl's commands.
//!
//! - `del service web` would delete every key from `service` to `web`.

use resources::KindFilter;

/// Shorter words are the keys of examples, as in `del foo zoo`.
const NOUN_LETTERS_MIN: usize = 4;
/// Kinds of Kubernetes that a mesh does not have, each with its plural and its short name.
const OTHER_KINDS: &str = "clusterrole clusterroles clusterrolebinding clusterrolebindings cronjob cronjobs cj \
    customresourcedefinition customresourcedefinitions crd crds daemonset daemonsets ds deployment deployments deploy \
    envoyfilter envoyfilters event events horizontalpodautoscaler horizontalpodautoscalers hpa ingress ingresses ing \
    job jobs networkpolicy networkpolicies netpol node nodes no persistentvolume persistentvolumes pv \
    persistentvolumeclaim persistentvolumeclaims pvc pod pods po poddisruptionbudget poddisruptionbudgets pdb \
    replicaset replicasets rs role roles rolebinding rolebindings serviceaccount serviceaccounts sa \
    statefulset statefulsets sts wasmplugin wasmplugins";

/// Whether kubectl would read a word as a kind: `KIND`, `KIND.GROUP`, `KIND,KIND` or `KIND/NAME`.
pub(crate) fn names_kind(word: &[u8]) -> bool {
    let word = String::from_utf8_lossy(word).to_ascii_lowercase();
    let kind = word.split(['/', ',', '.']).next().unwrap_or_default();
    // A key that ends with a slash is a prefix.
    !kind.is_empty()
        && !word.ends_with('/')
        && (KindFilter::parse(kind).is_ok() || OTHER_KINDS.split(' ').any(|other| other == kind))
}

/// Whether two arguments read as a noun and a name, such as `host web`. The ends of a real range mostly begin alike.
pub(crate) fn is_noun_and_name(first: &[u8], second: &[u8]) -> bool {
    first.len() >= NOUN_LETTERS_MIN
        && first.iter().all(u8::is_ascii_alphabetic)
        && second.first().is_some_and(u8::is_ascii_alphanumeric)
        && !second.starts_with(&first[..NOUN_LETTERS_MIN - 1])
}

/// What to run instead. `verb`: that of `meshstore mesh`. `words`: the arguments that were read as keys.
pub(crate) fn hint<'a>(verb: &str, words: impl IntoIterator<Item = &'a [u8]>) -> String {
    let words: Vec<_> = words.into_iter().map(String::from_utf8_lossy).collect();
    format!("for resources of the mesh, run 'meshstore mesh {verb} {}'", types::printable(&words.join(" ")))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn kinds_are_told_from_keys() {
        for word in ["service", "svc", "VirtualService", "vs/reviews", "services,vs", "deploy.apps", "pods", "all"] {
            assert!(names_kind(word.as_bytes()), "{word}");
        }
        for word in ["", "a", "foo", "/service", "services/", "service1", "session/42"] {
            assert!(!names_kind(word.as_bytes()), "{word}");
        }
    }
}
