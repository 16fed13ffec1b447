//! Points an application without a network namespace to its proxy.

use types::ClusterDomain;

/// The standard environment variables for an HTTP proxy. `inherited` reads those that the application would have had.
pub fn proxy_variables(
    port: u16,
    domain: &ClusterDomain,
    inherited: impl Fn(&str) -> Option<String>,
) -> Vec<(&'static str, String)> {
    let first = |names: &[&str]| names.iter().find_map(|name| inherited(name).filter(|value| !value.is_empty()));
    let proxy = format!("http://127.0.0.1:{port}");
    let mut no_proxy = "localhost,127.0.0.1,::1".to_owned();
    let mut proxies = vec!["http_proxy", "HTTP_PROXY"];
    // The user's own proxy may be the only way to the internet. Its exceptions have to stay with it.
    if first(&["https_proxy", "HTTPS_PROXY", "all_proxy", "ALL_PROXY"]).is_none() {
        proxies.extend(["https_proxy", "HTTPS_PROXY"]);
    } else if let Some(exceptions) = first(&["no_proxy", "NO_PROXY"]) {
        // The exceptions in `no_proxy` also apply to `http_proxy`, so none may cover the names of the mesh.
        let covers_mesh = |exception: &str| {
            let host = exception
                .split_once(':')
                .filter(|(_, port)| port.parse::<u16>().is_ok())
                .map_or(exception, |(host, _)| host)
                .to_ascii_lowercase();
            let suffix = format!(".{}", host.trim_matches(['*', '.']));
            let services = format!(".svc.{domain}");
            suffix == "."
                || services.ends_with(&suffix)
                || [".svc", ".mesh", ".clusterset.local", &services].iter().any(|end| suffix.ends_with(end))
        };
        let kept = exceptions.split([',', ' ', '\t', '\r', '\n']).filter(|exception| !covers_mesh(exception));
        no_proxy.extend(kept.flat_map(|exception| [",", exception]));
    }
    let proxies = proxies.into_iter().map(|name| (name, proxy.clone()));
    proxies.chain(["no_proxy", "NO_PROXY"].map(|name| (name, no_proxy.clone()))).collect()
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeMap;

    use super::*;

    #[test]
    fn a_users_https_proxy_stays_with_its_exceptions() {
        let variables = |inherited: &[(&str, &str)]| {
            let inherited: BTreeMap<_, _> = inherited.iter().copied().collect();
            BTreeMap::from_iter(proxy_variables(1, &ClusterDomain::default(), |name| {
                inherited.get(name).map(ToString::to_string)
            }))
        };
        let alone = variables(&[("https_proxy", ""), ("no_proxy", ".local")]);
        assert_eq!([&alone["HTTPS_PROXY"], &alone["no_proxy"]], ["http://127.0.0.1:1", "localhost,127.0.0.1,::1"]);
        let with_own = variables(&[
            ("HTTPS_PROXY", "http://squid:3128"),
            ("NO_PROXY", "*,.svc, .corp,.LOCAL,cluster.local.:80,.shop.svc.cluster.local"),
        ]);
        assert_eq!(with_own.get("https_proxy"), None);
        assert_eq!(with_own["no_proxy"], "localhost,127.0.0.1,::1,.corp");
    }
}
