//! `cluster bootstrap`: creates a cluster and its mesh.

use super::{cluster, failure::Failure, logging::Logging, mesh::default_mesh_address, server::MemberFlags, token};
use crate::bootstrap::{self, MtlsMode, Settings};
use std::{
    io::{self, Write},
    path::PathBuf,
};
use types::{Namespace, ServiceAccount, TrustDomain};

/// Creates a cluster and its mesh on this host
///
/// Writes the administrator's credentials and join tokens for workloads, and prints the command with which the next
/// member joins. The server of the data directory must not be running. It keeps the name and the peer URLs given here.
#[derive(Debug, clap::Args)]
#[command(mut_arg("log_level", |level| level.default_value("warn")))]
#[command(
    after_help = "Examples: a cluster of one, and three tokens for the account orders; the first of three members
  meshstore cluster bootstrap --data-dir default.meshstore --credentials-dir credentials --join-token default/orders=3
  meshstore cluster bootstrap --name a --initial-advertise-peer-urls https://10.0.0.1:2380 --member-token b --member-token c"
)]
pub(crate) struct Args {
    /// Name of the mesh's trust domain, the first part of every identity [default: mesh- and 12 random digits]
    #[arg(long, value_name = "NAME", value_parser = TrustDomain::parse)]
    trust_domain: Option<TrustDomain>,
    /// Whether the workloads of the new mesh accept plaintext [default: strict]
    #[arg(long, value_name = "MODE", value_enum)]
    mtls: Option<MtlsMode>,
    /// Where admin.crt, admin.key, ca.crt and tokens/ are written
    #[arg(long, value_name = "DIR", default_value = "credentials")]
    credentials_dir: PathBuf,
    /// Make COUNT join tokens for a service account, by default 1; may be repeated
    #[arg(long = "join-token", value_name = "NAMESPACE/SERVICE_ACCOUNT[=COUNT]", value_parser = join)]
    join: Vec<(Namespace, ServiceAccount, usize)>,
    /// Make a join token for a member of this name, valid for a day; may be repeated [default: member-2, if the peer URL is https]
    #[arg(long = "member-token", alias = "invite", value_name = "NAME", value_parser = super::cluster::member_name)]
    new_members: Vec<String>,
    /// Address of this member's mesh port, for new members [default: the host of the peer URL, port 15012]
    #[arg(long, value_name = "HOST:PORT")]
    join_endpoint: Option<String>,
    #[command(flatten)]
    member: MemberFlags,
    #[command(flatten)]
    logging: Logging,
}

fn join(text: &str) -> Result<(Namespace, ServiceAccount, usize), String> {
    let (identity, count) = text.split_once('=').unwrap_or((text, "1"));
    let (namespace, account) = token::identity(identity)?;
    let count = count.parse().ok().filter(|count| *count > 0);
    Ok((namespace, account, count.ok_or_else(|| format!("{text:?}: COUNT is not a number above 0"))?))
}

impl Args {
    pub(crate) async fn run(self) -> Result<(), Failure> {
        self.logging.start()?;
        let endpoint = self.join_endpoint.clone();
        let settings = self.resolve()?;
        let done = bootstrap::run(&settings).await?;
        writeln!(io::stderr(), "The mesh's trust domain is {}. Its credentials:", done.trust_domain)?;
        let mut stdout = io::stdout().lock();
        for path in done.credentials.iter().chain(&done.tokens) {
            writeln!(stdout, "{}", path.display())?;
        }
        if done.member_tokens.is_empty() {
            return Ok(());
        }
        let endpoint = endpoint.or_else(|| mesh_endpoint(&settings.member)).unwrap_or_default();
        let data_dir = settings.member.data_dir.display();
        writeln!(
            io::stderr(),
            "\nStart this member so that others can reach it:\n  meshstore server --data-dir {data_dir} \
             --listen-mesh-addr {endpoint} --initial-cluster-state existing\nThen run this on the next host (each token works once, within a day):"
        )?;
        for (name, token) in &done.member_tokens {
            let ca_cert_hash = done.ca_cert_hash.to_string();
            let line = cluster::JoinCommand {
                endpoint: &endpoint,
                name,
                token: token.expose_secret(),
                ca_cert_hash: &ca_cert_hash,
            };
            writeln!(stdout, "{line}")?;
        }
        Ok(())
    }

    fn resolve(self) -> Result<Settings, Failure> {
        self.member.check()?;
        let member = self.member.resolve();
        let mut new_members = self.new_members;
        match mesh_endpoint(&member) {
            Some(_) if new_members.is_empty() => new_members.push("member-2".to_owned()),
            None if !new_members.is_empty() => {
                let failure = Failure::bad_args("new members cannot reach this one: it has no https peer URL");
                return Err(failure.hint("give its address: --initial-advertise-peer-urls https://HOST:2380"));
            }
            _ => {}
        }
        Ok(Settings {
            member,
            trust_domain: self.trust_domain,
            mtls: self.mtls,
            credentials_dir: self.credentials_dir,
            join: self.join,
            new_members,
        })
    }
}

/// The member's mesh port, on the host of its https peer URL; `None` without such a URL.
fn mesh_endpoint(member: &server::Config) -> Option<String> {
    let url = member.advertise_peer_urls.iter().find_map(|url| url.strip_prefix("https://"))?;
    let (host, _) = url.trim_end_matches('/').rsplit_once(':')?;
    Some(format!("{host}:{}", default_mesh_address().port()))
}

#[cfg(test)]
mod tests {
    use super::*;
    use clap::Parser;

    #[derive(Parser)]
    struct Line {
        #[command(flatten)]
        args: Args,
    }

    #[test]
    fn the_member_is_bootstrapped_with_the_flags_of_its_server() {
        let flags = ["bootstrap", "--name", "a", "--initial-advertise-peer-urls", "http://10.0.0.1:2380"];
        let token = ["--initial-cluster-token", "mesh", "--data-dir", "/d"];
        let member = Line::try_parse_from(flags.iter().chain(&token)).unwrap().args.resolve().unwrap().member;
        assert_eq!((member.name.as_str(), member.cluster_token.as_str()), ("a", "mesh"));
        assert_eq!(
            (member.advertise_peer_urls, member.data_dir),
            (vec!["http://10.0.0.1:2380".to_owned()], "/d".into())
        );
    }

    #[test]
    fn the_next_member_gets_a_token_where_it_can_reach_this_one() {
        let new_members = |flags: &[&str]| {
            let line = ["bootstrap", "--data-dir", "/nowhere"].iter().chain(flags);
            Line::try_parse_from(line).unwrap().args.resolve().map(|settings| settings.new_members)
        };
        let url = ["--initial-advertise-peer-urls", "https://[::1]:2380"];
        assert_eq!(new_members(&[]).unwrap(), [""; 0]);
        assert_eq!(new_members(&url).unwrap(), ["member-2"]);
        assert_eq!(
            new_members(&[&url[..], &["--member-token", "b", "--member-token", "c"]].concat()).unwrap(),
            ["b", "c"]
        );
        assert!(new_members(&["--member-token", "b"]).is_err());
        let member = server::Config { advertise_peer_urls: vec![url[1].to_owned()], ..server::Config::default() };
        assert_eq!(mesh_endpoint(&member).as_deref(), Some("[::1]:15012"));
    }

    #[test]
    fn the_default_log_level_is_warn() {
        let level = |line: &[&str]| Line::try_parse_from(line).unwrap().args.logging.level().to_owned();
        assert_eq!(level(&["bootstrap"]), "warn");
        assert_eq!(level(&["bootstrap", "--log-level", "debug"]), "debug");
    }

    #[test]
    fn a_join_token_names_an_identity_and_a_count() {
        let read = |text| join(text).map(|(namespace, account, count)| format!("{namespace} {account} {count}")).ok();
        let cases = [
            ("default/gateway", Some("default gateway 1")),
            ("default/gateway=3", Some("default gateway 3")),
            ("default/gateway=0", None),
            ("default/gateway=x", None),
            ("gateway", None),
            ("Default/gateway", None),
            ("default/", None),
        ];
        for (text, expected) in cases {
            assert_eq!(read(text).as_deref(), expected, "{text}");
        }
    }
}
