//! Warns of connections and grants that outlive a revocation.

use std::{
    io::{self, Write},
    time::Duration,
};

use client::{Client, mesh::ProxiesResponse};
use tokio::time::timeout;
use types::{SYSTEM_NAMESPACE, UserRole};

use crate::{cluster::credential::granted_namespaces, mesh::proxy_name};

/// Names in one warning.
const NAMES_MAX: usize = 5;
/// The revocation is stored by then, so a slow query only costs its warning.
const QUERY_TIMEOUT: Duration = Duration::from_secs(2);

/// Warns of Envoys, and of unhealthy members. Prints nothing if this client's own certificate was revoked.
pub(crate) async fn warn_of_open_connections(client: &Client) -> io::Result<()> {
    let Ok(Ok(response)) = timeout(QUERY_TIMEOUT, client.mesh_proxies()).await else { return Ok(()) };
    warnings(&response).iter().try_for_each(|warning| writeln!(io::stderr(), "warning: {warning}"))
}

/// Warns of the hosts that get new certificates for `identity`, which is `NAMESPACE/SERVICE_ACCOUNT`.
pub(super) async fn warn_of_grants(client: &Client, identity: &str) -> io::Result<()> {
    let any = identity.split_once('/').map_or_default(|(namespace, _)| format!("{namespace}/*"));
    let hosts =
        timeout(QUERY_TIMEOUT, client.list_hosts()).await.ok().and_then(Result::ok).unwrap_or_default().into_iter();
    let granted = hosts.filter(|host| host.service_accounts.iter().any(|one| one == identity || *one == any));
    let Some(hosts) = listed(granted.map(|host| host.name)) else { return Ok(()) };
    writeln!(
        io::stderr(),
        "warning: a HostGrant lets these hosts start {identity} again, with a new certificate: {hosts}. Change the grant, or use \
         'meshstore host remove'"
    )
}

/// Warns of the `EditorGrant`s that remain, if `identity` is that of an editor.
pub(super) async fn warn_of_editor_grants(client: &Client, identity: &str) -> io::Result<()> {
    let prefix = format!("{SYSTEM_NAMESPACE}/{}-", UserRole::Editor.service_account_prefix());
    let Some(name) = identity.strip_prefix(&prefix) else { return Ok(()) };
    let Ok(Ok(granted)) = timeout(QUERY_TIMEOUT, granted_namespaces(client, name)).await else { return Ok(()) };
    let Some(namespaces) = listed(granted.into_iter()) else { return Ok(()) };
    writeln!(
        io::stderr(),
        "warning: the EditorGrants of {name} remain in: {namespaces}. Delete them with 'meshstore mesh delete editorgrant {name} -n \
         NAMESPACE'"
    )
}

fn warnings(response: &ProxiesResponse) -> Vec<String> {
    let states = response.proxies.iter().filter_map(|proxy| proxy.state.as_ref());
    let proxyless = states.clone().filter(|state| observe::is_proxyless(state)).map(|state| proxy_name(&state.id));
    let proxyless = listed(proxyless).map(|names| {
        format!(
            "these proxyless gRPC workloads accept a revoked certificate until it expires: {names}. Deny its principal with an \
             AuthorizationPolicy"
        )
    });
    let envoys = states.filter(|state| state.client_version.starts_with("envoy/")).map(|state| proxy_name(&state.id));
    let unhealthy =
        response.members.iter().filter(|member| !member.problem.is_empty()).map(|member| member.name.clone());
    let envoys =
        listed(envoys).map(|names| format!("these Envoys keep their open connections, so restart them: {names}"));
    let unhealthy = listed(unhealthy)
        .map(|names| format!("these members are unhealthy, and may not have the revocation yet: {names}"));
    envoys.into_iter().chain(proxyless).chain(unhealthy).collect()
}

fn listed(names: impl Iterator<Item = String>) -> Option<String> {
    let mut names: Vec<_> = names.collect();
    let more = names.len().saturating_sub(NAMES_MAX);
    names.truncate(NAMES_MAX);
    names.extend((more > 0).then(|| format!("and {more} more")));
    (!names.is_empty()).then(|| types::printable(&names.join(", ")).into_owned())
}

#[cfg(test)]
mod tests {
    use client::mesh::{ObservedProxy, ProxyState};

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
        assert_eq!(warnings(&response), ["these Envoys keep their open connections, so restart them: shop/envoy"]);
    }
}
