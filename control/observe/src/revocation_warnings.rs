//! What a revocation does not end. The CLI and the dashboard warn of it in the same words.

use proto::mesh::{JoinedHost, ProxiesResponse};

use crate::proxies::{ProxyNode, is_proxyless};

/// The most names that one warning lists.
const NAMES_MAX: usize = 5;

/// The hosts that get new certificates for `identity`, which is `NAMESPACE/SERVICE_ACCOUNT`.
pub fn of_hosts(hosts: Vec<JoinedHost>, identity: &str) -> Option<String> {
    let any = identity.split_once('/').map_or_default(|(namespace, _)| format!("{namespace}/*"));
    let granted =
        hosts.into_iter().filter(|host| host.service_accounts.iter().any(|one| one == identity || *one == any));
    let hosts = listed(granted.map(|host| host.name))?;
    Some(format!(
        "a HostGrant lets these hosts start {identity} again, with a new certificate: {hosts}. Change the grant, or use \
         'meshstore host remove'"
    ))
}

/// The proxies and members that may go on accepting a revoked certificate.
pub fn of_connections(response: &ProxiesResponse) -> Vec<String> {
    let states = response.proxies.iter().filter_map(|proxy| proxy.state.as_ref());
    let proxyless =
        states.clone().filter(|state| is_proxyless(state)).map(|state| ProxyNode::parse(&state.id).full_name());
    let proxyless = listed(proxyless).map(|names| {
        format!(
            "these proxyless gRPC workloads accept a revoked certificate until it expires: {names}. Deny its principal with an \
             AuthorizationPolicy"
        )
    });
    let envoys = states
        .filter(|state| state.client_version.starts_with("envoy/"))
        .map(|state| ProxyNode::parse(&state.id).full_name());
    let unhealthy =
        response.members.iter().filter(|member| !member.problem.is_empty()).map(|member| member.name.clone());
    let envoys =
        listed(envoys).map(|names| format!("these Envoys keep their open connections, so restart them: {names}"));
    let unhealthy = listed(unhealthy)
        .map(|names| format!("these members are unhealthy, and may not have the revocation yet: {names}"));
    envoys.into_iter().chain(proxyless).chain(unhealthy).collect()
}

/// The first few names, for a sentence. `None` if there is none.
pub fn listed(names: impl Iterator<Item = String>) -> Option<String> {
    let mut names: Vec<_> = names.collect();
    let more = names.len().saturating_sub(NAMES_MAX);
    names.truncate(NAMES_MAX);
    names.extend((more > 0).then(|| format!("and {more} more")));
    (!names.is_empty()).then(|| types::printable(&names.join(", ")).into_owned())
}

#[cfg(test)]
mod tests {
    use proto::mesh::{ObservedProxy, ProxyState};

    use super::*;

    #[test]
    fn only_envoys_are_named() {
        let proxy = |name: &str| {
            let state = ProxyState {
                id: format!("sidecar~10.0.0.1~{name}.shop~x"),
                client_version: format!("{name}/1.0"),
                ..ProxyState::default()
            };
            ObservedProxy { state: Some(state), ..ObservedProxy::default() }
        };
        let response = ProxiesResponse { proxies: ["meshstore", "envoy"].map(proxy).into(), ..Default::default() };
        assert_eq!(
            of_connections(&response),
            ["these Envoys keep their open connections, so restart them: shop/envoy"]
        );
    }
}
