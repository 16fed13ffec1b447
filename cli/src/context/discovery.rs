//! Keeps the addresses of a context up to date, so that commands fail over to members that joined later.

use std::time::Duration;

use client::{Client, membership::MemberAddresses};
use tokio::time::timeout;

use super::{ConfigFile, MeshContext};
use crate::{
    addresses::{Host, is_loopback},
    credentials::{control_plane_port_config, read_credentials, renew_if_due},
};

/// How long a command waits for the list. A member that has restarted without a quorum does not serve its control plane
/// port.
const DISCOVERY_TIMEOUT: Duration = Duration::from_secs(2);

impl MeshContext {
    /// Fetches the member list from the servers, saves it with a responding member first, and renews the certificate
    /// if that is due. After any failure the context stays as it is, and the command itself reports what is wrong.
    pub(crate) async fn refreshed(self) -> Self {
        let Ok(credentials) = read_credentials(&self.credentials) else { return self };
        let query = |server: String| {
            let config = client::Config { endpoints: vec![server.clone()], ..control_plane_port_config(&credentials) };
            async move {
                let client = Client::connect(&config)?;
                let members = client.member_addresses().await;
                members.map(|members| (server, client, members))
            }
        };
        let response = timeout(DISCOVERY_TIMEOUT, net::happy_eyeballs(self.servers.clone(), query)).await;
        let Ok(Ok((server, client, members))) = response else { return self };
        Box::pin(renew_if_due(&client, &credentials, &self.credentials)).await;
        let (servers, endpoints) = reachable_addresses(members, &server);
        // If no member advertises the address in use, the context stays as it is. That address is a load balancer or a
        // tunnel, which the user has chosen.
        if !servers.contains(&server) {
            return self;
        }
        let discovered = Self { servers, endpoints, ..self.clone() };
        if discovered != self {
            // The file may be read-only. Then the next command fetches the list again.
            let _unsaved = ConfigFile::find().edit(|config| {
                config
                    .contexts
                    .iter_mut()
                    .filter(|saved| **saved == self)
                    .for_each(|saved| saved.clone_from(&discovered));
                Ok(())
            });
        }
        discovered
    }
}

/// The control plane ports and the client URLs that a client of the control plane port `server` can use, with those of
/// that member first.
pub(crate) fn reachable_addresses(mut members: Vec<MemberAddresses>, server: &str) -> (Vec<String>, Vec<String>) {
    // A member that has just joined, or is down, most likely has the default port.
    for member in members.iter_mut().filter(|member| member.mesh_address.is_empty()) {
        let host = member.client_urls.iter().find_map(|url| Host::of(url));
        member.mesh_address = host.map_or_default(|host| host.mesh_address());
    }
    members.sort_by_cached_key(|member| (member.mesh_address != server, member.mesh_address.clone()));
    let is_reachable = |address: &String| !address.is_empty() && (is_loopback(server) || !is_loopback(address));
    let servers = members.iter().map(|member| member.mesh_address.clone()).filter(is_reachable).collect();
    (servers, members.into_iter().flat_map(|member| member.client_urls).filter(is_reachable).collect())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_loopback_address_of_another_host_is_never_discovered() {
        let member = |mesh: &str, url: &str| MemberAddresses {
            mesh_address: mesh.to_owned(),
            client_urls: vec![url.to_owned()],
        };
        let members = vec![
            member("127.0.0.1:15012", "http://localhost:2379"),
            member("", "https://b:2379"),
            member("c:1", "https://c:2"),
            MemberAddresses::default(),
        ];
        let (servers, endpoints) = reachable_addresses(members, "c:1");
        assert_eq!(servers, ["c:1", "b:15012"]);
        assert_eq!(endpoints, ["https://c:2", "https://b:2379"]);
    }
}
