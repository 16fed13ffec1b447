//! Warns of connections and grants that outlive a revocation.

use std::{
    io::{self, Write},
    time::Duration,
};

use client::Client;
use observe::revocation_warnings::{listed, of_connections, of_hosts};
use tokio::time::timeout;
use types::{SYSTEM_NAMESPACE, UserRole};

use crate::cluster::credential::granted_namespaces;

/// The timeout of the queries behind the warnings. The revocation is already stored, so a slow query only costs its
/// warning.
const QUERY_TIMEOUT: Duration = Duration::from_secs(2);

/// Prints all warnings. `identity`: the `NAMESPACE/SERVICE_ACCOUNT` of the certificates, if they have only one.
pub(crate) async fn warn(client: &Client, identity: Option<&str>) -> io::Result<()> {
    // The queries fail if this client's own certificate was revoked.
    let Ok(Ok(proxies)) = timeout(QUERY_TIMEOUT, client.mesh_proxies()).await else { return Ok(()) };
    let print = |warning: &String| writeln!(io::stderr(), "warning: {warning}");
    of_connections(&proxies).iter().try_for_each(print)?;
    let Some(identity) = identity else { return Ok(()) };
    let hosts = timeout(QUERY_TIMEOUT, client.list_hosts()).await.ok().and_then(Result::ok).unwrap_or_default();
    of_hosts(hosts, identity).iter().try_for_each(print)?;
    warn_of_editor_grants(client, identity).await
}

/// Warns of the `EditorGrant`s that remain, if `identity` is that of an editor.
async fn warn_of_editor_grants(client: &Client, identity: &str) -> io::Result<()> {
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
