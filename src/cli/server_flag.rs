//! `--server`: the one flag that says where the server is.
//!
//! - A host without a port means the port that the command needs: the mesh port, or the client port of the store.

use proxy::ServerAddress;

use super::failure::Failure;

/// The variable that stands in for the flag. A port in it is a mesh port.
pub(crate) const VARIABLE: &str = "MESHSTORE_SERVER";
/// etcd's default port for clients.
const CLIENT_PORT: u16 = 2379;

/// `--server` of a command that connects to a mesh port.
#[derive(Clone, Debug, Default, clap::Args)]
pub(crate) struct ServerFlag {
    /// Address of one or more servers [env: `MESHSTORE_SERVER`] [default: 127.0.0.1:15012]
    // Global and a text, as the top-level flag with this name, so that it may also come before the command.
    #[arg(long, value_name = "HOST[:PORT],…", value_delimiter = ',', global = true)]
    server: Vec<String>,
}

impl ServerFlag {
    /// The mesh ports that the flag names, else those of its variable. Empty without either.
    pub(crate) fn addresses(&self) -> Result<Vec<ServerAddress>, Failure> {
        if self.server.is_empty() { of_variable(VARIABLE) } else { self.given() }
    }

    /// The mesh ports that the flag itself names.
    pub(crate) fn given(&self) -> Result<Vec<ServerAddress>, Failure> {
        parse("--server", self.server.iter().map(String::as_str))
    }
}

/// The mesh ports in an environment variable. Empty if it is not set.
pub(crate) fn of_variable(name: &str) -> Result<Vec<ServerAddress>, Failure> {
    parse(name, std::env::var(name).unwrap_or_default().split_terminator(','))
}

fn parse<'a>(source: &str, list: impl Iterator<Item = &'a str>) -> Result<Vec<ServerAddress>, Failure> {
    let addresses: Result<_, _> = list.map(|address| address.trim().parse()).collect();
    addresses.map_err(|error| Failure::bad_args(format!("{source}: {error}")))
}

/// The endpoint of the store that `--server` means: a URL or `HOST:PORT` as it is, else the host's client port.
pub(crate) fn store_endpoint(server: &str) -> String {
    let is_ipv6 = server.parse::<std::net::Ipv6Addr>().is_ok();
    if server.contains(':') && !is_ipv6 { server.to_owned() } else { client_port_beside(server) }
}

/// The default client port on the host of a mesh port.
pub(crate) fn client_port_beside(mesh_port: &str) -> String {
    let address = mesh_port.trim().parse::<ServerAddress>().map(|address| address.to_string());
    // The client reports a malformed address.
    let host = address.as_deref().ok().and_then(|address| address.rsplit_once(':')).map_or(mesh_port, |(host, _)| host);
    format!("{host}:{CLIENT_PORT}")
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_store_is_at_its_own_port_unless_the_flag_names_one() {
        for (server, of_flag, of_variable) in [
            ("10.0.0.1", "10.0.0.1:2379", "10.0.0.1:2379"),
            ("mesh.example:7", "mesh.example:7", "mesh.example:2379"),
            ("::1", "[::1]:2379", "[::1]:2379"),
            ("[::1]:7", "[::1]:7", "[::1]:2379"),
        ] {
            assert_eq!([store_endpoint(server), client_port_beside(server)], [of_flag, of_variable]);
        }
        assert_eq!(store_endpoint("https://a:1"), "https://a:1");
    }
}
