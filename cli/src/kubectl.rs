//! Recognizes kubectl-style arguments, which mean something else to etcdctl's commands.
//!
//! - `del service web` would delete every key from `service` to `web`.

use resources::KindFilter;

/// Kinds of Kubernetes that a mesh does not have, each with its plural and its short name.
const OTHER_KINDS: &str = "clusterrole clusterroles clusterrolebinding clusterrolebindings cronjob cronjobs cj \
    customresourcedefinition customresourcedefinitions crd crds daemonset daemonsets ds deployment deployments deploy \
    envoyfilter envoyfilters event events horizontalpodautoscaler horizontalpodautoscalers hpa ingress ingresses ing \
    job jobs networkpolicy networkpolicies netpol node nodes no persistentvolume persistentvolumes pv \
    persistentvolumeclaim persistentvolumeclaims pvc pod pods po poddisruptionbudget poddisruptionbudgets pdb \
    replicaset replicasets rs role roles rolebinding rolebindings serviceaccount serviceaccounts sa \
    statefulset statefulsets sts wasmplugin wasmplugins";

/// Whether kubectl would parse a word as a kind: `KIND`, `KIND.GROUP`, `KIND,KIND` or `KIND/NAME`.
pub(crate) fn names_kind(word: &[u8]) -> bool {
    let word = String::from_utf8_lossy(word).to_ascii_lowercase();
    let kind = word.split(['/', ',', '.']).next().unwrap_or_default();
    // A key that ends with a slash is a prefix.
    !kind.is_empty()
        && !word.ends_with('/')
        && (KindFilter::parse(kind).is_ok() || OTHER_KINDS.split(' ').any(|other| other == kind))
}

/// Whether two arguments are clearly a key range, not a kind and a name: one does not start with a letter or digit,
/// they differ only in their last byte, or their common prefix contains a `/`. No list of kinds is complete, so any
/// other pair is ambiguous.
pub(crate) fn is_unambiguous_range(start: &[u8], end: &[u8]) -> bool {
    let is_word = |argument: &[u8]| argument.first().is_some_and(u8::is_ascii_alphanumeric);
    let common = start.iter().zip(end).take_while(|(left, right)| left == right).count();
    !is_word(start) || !is_word(end) || start.len().max(end.len()) <= common + 1 || start[..common].contains(&b'/')
}

/// What to run instead. `verb`: that of `meshstore mesh`. `words`: the arguments that were parsed as keys.
pub(crate) fn hint<'a>(verb: &str, words: impl IntoIterator<Item = &'a [u8]>) -> String {
    let words: Vec<_> = words.into_iter().map(String::from_utf8_lossy).collect();
    let line = types::printable(&words.join(" ")).into_owned();
    let first = line.split(' ').next().unwrap_or_default();
    // Each further word may have a kind of its own: `delete svc/a vs/b`.
    let pairs = line.split(' ').take_while(|word| !word.starts_with('-')).filter_map(|word| word.split_once('/'));
    let mut kinds = first.split('/').take(1).flat_map(|list| list.split(',')).chain(pairs.map(|(kind, _)| kind));
    if let Some(unknown) = kinds.find(|kind| KindFilter::parse(kind).is_err()) {
        let delete = if verb == "get" { "" } else { ", and 'meshstore mesh delete KIND NAME' deletes one" };
        return format!("the mesh has no kind {unknown}: 'meshstore mesh get all -A' lists its resources{delete}");
    }
    let line = match verb {
        "delete" if line == first && !first.contains('/') => format!("{line} NAME"),
        _ => line,
    };
    format!("for resources of the mesh, run 'meshstore mesh {verb} {line}'")
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_hint_names_a_command_that_works() {
        for (verb, words, expected) in [
            ("get", "vs -n shop", "'meshstore mesh get vs -n shop'"),
            ("get", "vs/reviews", "'meshstore mesh get vs/reviews'"),
            ("get", "pods", "no kind pods: 'meshstore mesh get all -A'"),
            ("get", "svc,pods", "no kind pods"),
            ("delete", "svc/a vs/b", "'meshstore mesh delete svc/a vs/b'"),
            ("delete", "services", "'meshstore mesh delete services NAME'"),
            ("delete", "pod x", "'meshstore mesh delete KIND NAME'"),
            ("delete", "svc/a deploy/b", "no kind deploy"),
        ] {
            let hint = hint(verb, words.split(' ').map(str::as_bytes));
            assert!(hint.contains(expected), "{words}: {hint}");
        }
    }

    #[test]
    fn kinds_are_distinguished_from_keys() {
        for word in ["service", "svc", "VirtualService", "vs/reviews", "services,vs", "deploy.apps", "pods", "all"] {
            assert!(names_kind(word.as_bytes()), "{word}");
        }
        for word in ["", "a", "foo", "/service", "services/", "service1", "session/42"] {
            assert!(!names_kind(word.as_bytes()), "{word}");
        }
    }
}
