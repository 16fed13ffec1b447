//! Parses and changes the query of a request's target.

use http::Uri;

/// The name in `NAME=VALUE` or `NAME`.
fn name(pair: &str) -> &str {
    pair.split_once('=').map_or(pair, |(name, _)| name)
}

/// The name and the value of each parameter, not decoded.
pub(crate) fn pairs(query: &str) -> impl Iterator<Item = (&str, &str)> {
    query.split('&').filter(|pair| !pair.is_empty()).map(|pair| pair.split_once('=').unwrap_or((pair, "")))
}

/// The value of a parameter. As in Envoy, the first with the name decides.
pub fn parameter<'a>(query: &'a str, name: &str) -> Option<&'a str> {
    pairs(query).find(|(found, _)| *found == name).map(|(_, value)| value)
}

/// The target without the parameters of these names, and with `added` pairs after the others. `None` if the result is
/// not a valid target.
pub(crate) fn with_parameters(uri: &Uri, removed: &[&str], added: &[String]) -> Option<Uri> {
    edited(uri, |name| removed.contains(&name), added)
}

/// As [`with_parameters`], for the names that `is_removed` chooses.
pub(crate) fn edited(uri: &Uri, is_removed: impl Fn(&str) -> bool, added: &[String]) -> Option<Uri> {
    let pairs = uri.query().unwrap_or_default().split('&');
    let kept = pairs.filter(|pair| !pair.is_empty() && !is_removed(name(pair)));
    let pairs: Vec<_> = kept.chain(added.iter().map(String::as_str)).collect();
    let query = if pairs.is_empty() { String::new() } else { format!("?{}", pairs.join("&")) };
    let mut parts = uri.clone().into_parts();
    parts.path_and_query = Some(format!("{}{query}", uri.path()).parse().ok()?);
    Uri::from_parts(parts).ok()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn parameters_are_removed_and_added() {
        let changed = |uri: &str, removed: &[&str], added: &[&str]| {
            let added: Vec<_> = added.iter().map(ToString::to_string).collect();
            with_parameters(&uri.parse().expect("a target"), removed, &added).map(|uri| uri.to_string())
        };
        assert_eq!(changed("/a?b=1&c&b=2&bb=3", &["b"], &["d=4"]).as_deref(), Some("/a?c&bb=3&d=4"));
        assert_eq!(changed("/a?b=1", &["b"], &[]).as_deref(), Some("/a"));
        assert_eq!(changed("/a", &[], &["b=1", "c=2"]).as_deref(), Some("/a?b=1&c=2"));
        assert_eq!(changed("/a", &[], &["b=a b"]), None);
    }
}
