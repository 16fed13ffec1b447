//! `cluster join`: joins a cluster with a join token, and creates the data directory.

use std::{io, net::ToSocketAddrs, path::PathBuf};

use client::{Client, ClientError, Config, membership::JoinRequest};
use serde_json::json;
use tls::CaCertHash;
use types::{Namespace, ServiceAccount};

use super::member_name;
use crate::{
    addresses::{Host, SavedAddresses},
    document::Output,
    failure::Failure,
    kek_flag::KekFlag,
    logging::Logging,
    password::Secret,
    server_unit,
};

/// Joins a cluster with a join token, and creates this member's data directory
///
/// The data directory keeps the addresses, so the server needs no flags for them. The member is promoted to a voter
/// when it has caught up. If this command is interrupted, run it again.
#[derive(Debug, clap::Args)]
#[command(mut_arg("log_level", |level| level.default_value("warn")))]
#[command(after_help = "Example: 'meshstore cluster add' prints the whole command
  meshstore cluster join 10.0.0.1:15012 --name b --token meshstore-join-… --ca-cert-hash 5f…")]
pub(crate) struct JoinArgs {
    /// Control plane port of a member, or of several, separated by commas
    #[arg(value_name = "HOST:PORT")]
    endpoint: String,
    /// Name of this member, which the token was created for
    #[arg(long, value_parser = member_name)]
    name: String,
    /// The join token; other users of this machine can see it on the command line, but not in the environment
    #[arg(long, env = "MESHSTORE_JOIN_TOKEN", hide_env_values = true)]
    token: Secret,
    /// Hash of the cluster's CA certificate
    #[arg(long, value_name = "HASH", value_parser = ca_cert_hash)]
    ca_cert_hash: CaCertHash,
    /// Data directory; it must not exist yet, or be empty
    #[arg(long, value_name = "DIR", env = "ETCD_DATA_DIR", default_value = "default.meshstore")]
    data_dir: PathBuf,
    /// IP address or DNS name at which other hosts reach this one [default: its address on the route to the cluster]
    #[arg(long, value_name = "HOST")]
    advertise: Option<Host>,
    /// Run the member by the package's systemd unit, with its data in /var/lib/meshstore/server; needs root
    #[arg(long, conflicts_with = "data_dir")]
    start: bool,
    /// URLs where other members reach this one [default: --advertise, port 2380]
    #[arg(long, value_name = "URL,…", value_delimiter = ',', env = "ETCD_INITIAL_ADVERTISE_PEER_URLS")]
    initial_advertise_peer_urls: Option<Vec<String>>,
    #[command(flatten)]
    kek: KekFlag,
    #[command(flatten)]
    output: Output,
    #[command(flatten)]
    logging: Logging,
}

fn ca_cert_hash(text: &str) -> Result<CaCertHash, String> {
    CaCertHash::parse(text).ok_or_else(|| "it must have 64 hexadecimal digits".to_owned())
}

impl JoinArgs {
    pub(crate) async fn run(mut self) -> Result<(), Failure> {
        self.logging.start()?;
        let host = self.host()?;
        if self.start {
            server_unit::prepare(&host).await?;
            self.data_dir = server_unit::DATA_DIR.into();
        }
        if let Some(member::LastBoot { name, .. }) = member::last_boot(&self.data_dir).map_err(anyhow::Error::from)? {
            let failure = Failure::bad_args(format!(
                "data directory {} belongs to member {name} already",
                self.data_dir.display()
            ));
            return Err(failure.hint(if self.start {
                "start it with 'systemctl enable --now meshstore-server', or move the directory away to join again"
            } else {
                "start it with 'meshstore server', or give another --data-dir"
            }));
        }
        let peer_urls = match self.initial_advertise_peer_urls.clone() {
            Some(urls) => urls,
            None => vec![host.peer_url()],
        };
        let member = member::Config {
            name: self.name.clone(),
            data_dir: self.data_dir.clone(),
            keks: self.kek.read(&self.data_dir)?,
            advertise_peer_urls: peer_urls.clone(),
            ..member::Config::default()
        };
        let client = self.client()?;
        let nonce = member::join_nonce(&self.data_dir).map_err(anyhow::Error::from)?;
        let request = JoinRequest {
            token: self.token.0.clone(),
            nonce: nonce.to_vec().into(),
            name: self.name.clone(),
            peer_urls,
        };
        let response = client.join_cluster(request).await.map_err(join_failed)?;
        SavedAddresses::of(&host).save(&self.data_dir)?;
        let joined = member::create_joined_member(&member, &response).map_err(anyhow::Error::from)?;
        let name = &self.name;
        let role = if response.learner {
            "stays a learner until 'meshstore cluster promote'"
        } else {
            "is promoted to a voter when it has caught up"
        };
        let [id, cluster] = [joined.member.to_string(), joined.cluster.to_string()];
        let document = json!({"name": name, "id": id, "cluster": cluster, "learner": response.learner});
        self.output.print_line(&document, format!("{name} is member {id} of cluster {cluster}; it {role}"))?;
        if self.start {
            server_unit::start(&host, self.ca_cert_hash, response.learner).await
        } else {
            server_unit::print_command(&member)
        }
    }

    fn client(&self) -> Result<Client, Failure> {
        let tls = tls::pinned_client_config(self.ca_cert_hash, Namespace::system(), ServiceAccount::server(), tls::H2);
        let config = Config {
            endpoints: self.endpoint.split(',').map(str::to_owned).collect(),
            tls: Some(tls),
            ..Config::default()
        };
        Client::connect(&config).map_err(Failure::bad_args)
    }

    /// `--advertise`, else the host of the peer URL, else this host's address on the route to the cluster.
    fn host(&self) -> Result<Host, Failure> {
        if let Some(host) = &self.advertise {
            return host.check().map(|()| host.clone());
        }
        if let Some(host) = self.initial_advertise_peer_urls.iter().flatten().find_map(|url| Host::of(url)) {
            return Ok(host);
        }
        let unknown = |error: io::Error| {
            let failure = Failure::bad_args(format!(
                "cannot find this host's source address for the route to {}: {error}",
                self.endpoint
            ));
            failure.hint("give --advertise HOST")
        };
        let first = self.endpoint.split(',').next().unwrap_or_default();
        let remote_address = || first.to_socket_addrs()?.next().ok_or(io::ErrorKind::AddrNotAvailable.into());
        let source_ip = remote_address().and_then(net::source_address).map_err(unknown)?;
        Ok(Host::Ip(source_ip))
    }
}

fn join_failed(error: ClientError) -> Failure {
    let hint = match &error {
        ClientError::Unavailable { text } if text.contains(tls::UNKNOWN_CA) => {
            "that server has another CA than --ca-cert-hash: check the address and the hash"
        }
        ClientError::Unavailable { .. } => {
            "is this the control plane port of a running member? its server sets it by --listen-mesh-addr"
        }
        ClientError::Uncertain { .. } => "run the same command again, with the same --data-dir",
        _ => return Failure { hint: None, ..error.into() },
    };
    Failure::error(error).hint(hint)
}

#[cfg(test)]
mod tests {
    use clap::Parser;

    use super::*;

    #[derive(Parser)]
    struct Line {
        #[command(flatten)]
        args: JoinArgs,
    }

    #[test]
    fn the_printed_command_can_be_parsed() {
        let hash = CaCertHash::of(b"x").to_string();
        let token = "meshstore-join-secret";
        let line = crate::cluster::add::JoinCommand {
            endpoint: "127.0.0.1:15012",
            name: "b",
            token,
            ca_cert_hash: &hash,
            start: true,
        }
        .to_string();
        let words: Vec<_> = line.strip_prefix("meshstore cluster ").unwrap().split(' ').collect();
        let args = Line::try_parse_from(words).unwrap().args;
        assert_eq!((args.name.as_str(), args.ca_cert_hash.to_string()), ("b", hash));
        assert_eq!(args.host().unwrap().peer_url(), "https://127.0.0.1:2380");
        assert!(!format!("{args:?}").contains("secret"));
    }
}
