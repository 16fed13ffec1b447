//! `cluster bootstrap`: creates a cluster and its mesh.

use super::{add::JoinCommand, member_name};
use crate::{
    addresses::{Host, SavedAddresses},
    context::{self, ConfigFile, ContextExport},
    credentials::CREDENTIALS,
    document::Output,
    failure::Failure,
    logging::Logging,
    server::MemberFlags,
    server_flag::default_mesh_address,
    server_unit, token,
};
use resources::kinds::config_map::DEFAULT_TRUST_DOMAIN;
use serde_json::json;
use server::bootstrap::{self, BootstrapOutput, MtlsMode, Settings};
use std::{
    io::{self, Write},
    path::PathBuf,
};
use types::{Namespace, ServiceAccount, TrustDomain};

/// Creates a cluster and its mesh on this host
///
/// Writes the administrator's credentials, and prints the commands with which the next members join. The server of the
/// data directory must not be running. It keeps the name and the addresses given here.
#[derive(Debug, clap::Args)]
#[command(mut_arg("log_level", |level| level.default_value("warn,openraft=error")))]
#[command(
    after_help = "Examples: the first of three servers; the same without systemd; a server on loopback, and three tokens for orders
  sudo meshstore cluster bootstrap --advertise 10.0.0.1 --start
  meshstore cluster bootstrap --advertise 10.0.0.1 --data-dir data
  meshstore cluster bootstrap --data-dir default.meshstore --credentials-dir credentials --join-token default/orders=3"
)]
pub(crate) struct Args {
    /// IP address or DNS name at which other hosts reach this one. The mesh's CA then secures all ports, the
    /// credentials are saved as a context, and --name defaults to the host name
    #[arg(long, value_name = "HOST", conflicts_with_all = ["initial_advertise_peer_urls", "advertise_client_urls", "join_endpoint"])]
    advertise: Option<Host>,
    /// Run the member by the package's systemd unit, with its data in /var/lib/meshstore/server; needs root
    #[arg(long, requires = "advertise", conflicts_with_all = ["data_dir", "wal_dir"])]
    start: bool,
    /// Name of the new context [default: the trust domain]
    #[arg(long, value_name = "NAME", global = true, requires = "advertise", conflicts_with = "credentials_dir")]
    context: Option<String>,
    /// Name of the mesh's trust domain, the first part of every identity [default: mesh- and 12 random digits]
    #[arg(long, value_name = "NAME", value_parser = TrustDomain::parse)]
    trust_domain: Option<TrustDomain>,
    /// Whether the workloads of the new mesh accept plaintext [default: strict]
    #[arg(long, value_name = "MODE", value_enum)]
    mtls: Option<MtlsMode>,
    /// Where admin.crt, admin.key, ca.crt and tokens/ are written [default: credentials; with --advertise, a context]
    #[arg(long, value_name = "DIR")]
    credentials_dir: Option<PathBuf>,
    /// Make COUNT join tokens for a service account, by default 1; may be repeated
    #[arg(long = "join-token", value_name = "NAMESPACE/SERVICE_ACCOUNT[=COUNT]", value_parser = join)]
    join: Vec<(Namespace, ServiceAccount, usize)>,
    /// Make a join token for a member of this name, valid for a day; may be repeated [default: member-2 if the peer URL
    /// is https, and with --advertise also member-3]
    #[arg(long = "member-token", value_name = "NAME", value_parser = member_name)]
    new_members: Vec<String>,
    /// Address of this member's control plane port, for new members [default: the host of the peer URL, port 15012]
    #[arg(long, value_name = "HOST:PORT")]
    join_endpoint: Option<String>,
    #[command(flatten)]
    output: Output,
    #[command(flatten)]
    member: MemberFlags,
    #[command(flatten)]
    logging: Logging,
}

fn join(text: &str) -> Result<(Namespace, ServiceAccount, usize), String> {
    let (identity, count) = text.split_once('=').unwrap_or((text, "1"));
    let (namespace, service_account) = token::identity(identity)?;
    let count = count.parse().ok().filter(|count| *count > 0);
    Ok((namespace, service_account, count.ok_or_else(|| format!("{text:?}: COUNT is not a number above 0"))?))
}

impl Args {
    pub(crate) async fn run(self) -> Result<(), Failure> {
        self.logging.start()?;
        if let Some(host) = self.advertise.clone() {
            return Box::pin(self.run_at(host)).await;
        }
        let endpoint = self.join_endpoint.clone();
        let output = self.output;
        let settings = self.resolve()?;
        let done = bootstrap::run(&settings).await?;
        writeln!(io::stderr(), "The mesh's trust domain is {}. Its credentials:", done.trust_domain)?;
        let files: Vec<_> =
            done.credentials.iter().chain(&done.tokens).map(|path| path.display().to_string()).collect();
        if !output.is_document() {
            writeln!(io::stdout(), "{}", files.join("\n"))?;
        }
        let endpoint = endpoint.or_else(|| mesh_endpoint(&settings.member)).unwrap_or_default();
        let data_dir = settings.member.data_dir.display();
        if !done.member_tokens.is_empty() {
            writeln!(
                io::stderr(),
                "\nStart this member so that others can reach it:\n  meshstore server --data-dir {data_dir} \
             --listen-mesh-addr {endpoint} --initial-cluster-state existing\nThen run this on the next host (each token works once, within a day):"
            )?;
        }
        print_result(&done, &files, &endpoint, false, output)
    }

    async fn run_at(self, host: Host) -> Result<(), Failure> {
        let has_context = self.credentials_dir.is_none();
        if has_context && !self.join.is_empty() {
            let failure = Failure::bad_args("with --advertise, --join-token needs --credentials-dir");
            return Err(failure.hint("or create tokens later, by 'meshstore cluster token create'"));
        }
        let first =
            FirstMember { host, start: self.start, has_context, context: self.context.clone(), output: self.output };
        let settings = self.resolve()?;
        first.prepare().await?;
        first.create(settings).await
    }

    fn resolve(self) -> Result<Settings, Failure> {
        self.member.check()?;
        let mut member = self.member.resolve();
        let mut new_members = self.new_members;
        if let Some(host) = &self.advertise {
            let name = self.member.has_name().then(|| member.name.clone());
            member = first_member_config(member, name, host, self.start)?;
            if new_members.is_empty() {
                new_members = next_members(&member.name);
            }
        }
        member.keks = self.member.kek.read(&member.data_dir)?;
        match mesh_endpoint(&member) {
            Some(_) if new_members.is_empty() => new_members.push("member-2".to_owned()),
            None if !new_members.is_empty() => {
                let failure = Failure::bad_args("new members cannot reach this one: it has no https peer URL");
                return Err(failure.hint("give its address: --initial-advertise-peer-urls https://HOST:2380"));
            }
            _ => {}
        }
        if self.trust_domain.as_ref().is_some_and(|domain| domain.as_str() == DEFAULT_TRUST_DOMAIN) {
            writeln!(
                io::stderr(),
                "Warning: a mesh with the trust domain {DEFAULT_TRUST_DOMAIN} can never federate with other clusters, and a \
                 trust domain cannot change.\n  A move from Istio does not need that name: list it in trustDomainAliases."
            )?;
        }
        Ok(Settings {
            member,
            trust_domain: self.trust_domain,
            mtls: self.mtls,
            credentials_dir: self.credentials_dir.unwrap_or_else(|| CREDENTIALS.into()),
            join: self.join,
            new_members,
        })
    }
}

/// The first member of a cluster that other hosts reach: a new one, or one that is restored from a backup.
pub(crate) struct FirstMember {
    pub(crate) host: Host,
    /// Whether `--start` was given.
    pub(crate) start: bool,
    /// Whether the credentials become a context, instead of files in [`Settings::credentials_dir`].
    pub(crate) has_context: bool,
    /// The name of that context.
    pub(crate) context: Option<String>,
    pub(crate) output: Output,
}

impl FirstMember {
    /// Runs the checks that are possible before the data directory is written.
    pub(crate) async fn prepare(&self) -> Result<(), Failure> {
        self.host.check()?;
        self.context.as_deref().map_or(Ok(()), context::check_name)?;
        if self.start {
            server_unit::prepare(&self.host).await?;
        }
        if self.has_context {
            ConfigFile::find().edit(|_| Ok(()))?;
        }
        Ok(())
    }

    /// Bootstraps the data directory, saves addresses and credentials, starts the member, and prints the join commands.
    pub(crate) async fn create(self, mut settings: Settings) -> Result<(), Failure> {
        let config = ConfigFile::find();
        let staging = self.has_context.then(|| tempfile::tempdir_in(config.credentials_root())).transpose()?;
        if let Some(staging) = &staging {
            staging.path().clone_into(&mut settings.credentials_dir);
        }
        let done = bootstrap::run(&settings).await?;
        SavedAddresses::of(&self.host).save(&settings.member.data_dir)?;
        writeln!(io::stderr(), "{} is the first member of the mesh {}.", settings.member.name, done.trust_domain)?;
        if let Some(staging) = staging {
            let name = self.context.clone().unwrap_or_else(|| done.trust_domain.to_string());
            let export = ContextExport::of_member(name, &self.host, staging.path())?;
            context::announce(&config, &config.add_with_unique_name(export)?)?;
        } else {
            writeln!(io::stderr(), "The administrator's credentials are in {}.", settings.credentials_dir.display())?;
        }
        if self.start {
            server_unit::start(&self.host, done.ca_cert_hash, false).await?;
        } else {
            server_unit::print_command(&settings.member)?;
        }
        if done.is_rotating {
            writeln!(
                io::stderr(),
                "A CA rotation is in progress, and continues. If it had already finished in the old cluster, proxies trust only \
                 the new CA: then finish it here, after the other members have joined:\n  \
                 meshstore identity rotate --activate-now --follow 0; meshstore identity rotate --remove-now --force"
            )?;
        }
        writeln!(io::stderr(), "\nRun one of these on each of the other servers. Each works once, within a day:")?;
        let files = done.credentials.iter().chain(&done.tokens).filter(|_| !self.has_context);
        let files: Vec<_> = files.map(|path| path.display().to_string()).collect();
        print_result(&done, &files, &self.host.mesh_address(), self.start, self.output)
    }
}

/// Gives `member` the addresses of `host`, and its name: the given one, else the one that it has, else the host name.
pub(crate) fn first_member_config(
    member: member::Config,
    name: Option<String>,
    host: &Host,
    start: bool,
) -> Result<member::Config, Failure> {
    let data_dir = if start { server_unit::DATA_DIR.into() } else { member.data_dir };
    let name = name
        .or_else(|| Some(member::last_boot(&data_dir).ok()??.name))
        .or_else(|| member_name(nix::unistd::gethostname().ok()?.to_str()?).ok())
        .ok_or_else(|| Failure::bad_args("the host name is not a valid member name").hint("give --name"))?;
    Ok(member::Config {
        name,
        data_dir,
        advertise_peer_urls: vec![host.peer_url()],
        advertise_client_urls: vec![host.client_url()],
        ..member
    })
}

/// Names for the two members that make a cluster of three.
pub(crate) fn next_members(first: &str) -> Vec<String> {
    (2..=4).map(|number| format!("member-{number}")).filter(|name| name != first).take(2).collect()
}

/// Prints the commands with which the next members join. The document also names the `files` with credentials.
fn print_result(
    done: &BootstrapOutput,
    files: &[String],
    endpoint: &str,
    start: bool,
    output: Output,
) -> Result<(), Failure> {
    let ca_cert_hash = &done.ca_cert_hash.to_string();
    let commands = done.member_tokens.iter().map(|(name, token)| JoinCommand {
        endpoint,
        name,
        token: token.expose_secret(),
        ca_cert_hash,
        start,
    });
    let members: Vec<_> = commands.clone().map(|command| command.document()).collect();
    output.print_lines(
        &json!({"trustDomain": done.trust_domain.to_string(), "files": files, "members": members}),
        commands,
    )
}

/// The member's control plane port, on the host of its https peer URL; `None` without such a URL.
fn mesh_endpoint(member: &member::Config) -> Option<String> {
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
        let member = member::Config { advertise_peer_urls: vec![url[1].to_owned()], ..member::Config::default() };
        assert_eq!(mesh_endpoint(&member).as_deref(), Some("[::1]:15012"));
    }

    #[test]
    fn the_default_log_level_is_warn() {
        let level = |line: &[&str]| Line::try_parse_from(line).unwrap().args.logging.level().to_owned();
        assert_eq!(level(&["bootstrap"]), "warn,openraft=error");
        assert_eq!(level(&["bootstrap", "--log-level", "debug"]), "debug");
    }

    #[test]
    fn a_join_token_names_an_identity_and_a_count() {
        let read = |text| {
            join(text).map(|(namespace, service_account, count)| format!("{namespace} {service_account} {count}")).ok()
        };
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
