//! etcdctl's connection flags, with its environment variables and defaults.

use super::{
    bool_flags,
    context::{self, ConfigFile, MeshContext},
    duration,
    failure::{Exit, Failure},
    file_flags::FileFlags,
    output::{Format, Printer},
    password::{self, Secret},
    server_flag,
};
use client::{Client, Config, Password, User};
use std::{io::Write, path::PathBuf, time::Duration};
use tls::{CredentialsError, web::ServerVerification};

/// The shortest keepalive interval. Servers may close the connection of a client that pings more often.
const KEEPALIVE_TIME_MIN: Duration = Duration::from_secs(5);

/// Flags of all commands of etcdctl, which may come before the command's name too. A flag overrides its variable.
#[derive(Clone, Debug, Default, clap::Args)]
#[command(next_help_heading = "Connection and output")]
pub(crate) struct ConnectionFlags {
    /// Address or client URL of one or more servers [env: `MESHSTORE_SERVER`] [default: 127.0.0.1:2379]
    #[arg(long, value_name = "HOST[:PORT],…", value_delimiter = ',')]
    pub(crate) server: Option<Vec<String>>,
    /// etcdctl's name for --server [env: `ETCDCTL_ENDPOINTS`]
    #[arg(long, value_name = "URL,…", value_delimiter = ',')]
    pub(crate) endpoints: Option<Vec<String>>,
    /// Context of 'meshstore context list' [env: `MESHSTORE_CONTEXT`] [default: the current one, without endpoints and
    /// certificates]
    #[arg(long, value_name = "NAME")]
    pub(crate) context: Option<String>,
    /// PEM file of the trusted CAs; enables TLS [env: `ETCDCTL_CACERT`] [default: the system trust store]
    #[arg(long, value_name = "FILE")]
    pub(crate) cacert: Option<PathBuf>,
    /// PEM file of the client certificate; enables TLS [env: `ETCDCTL_CERT`]
    #[arg(long, value_name = "FILE")]
    pub(crate) cert: Option<PathBuf>,
    /// PEM file of the client certificate's key [env: `ETCDCTL_KEY`]
    #[arg(id = "private_key", long = "key", value_name = "FILE")]
    pub(crate) key: Option<PathBuf>,
    /// Use plaintext for endpoints without https:// [env: `ETCDCTL_INSECURE_TRANSPORT`] [default: true]
    #[arg(long, value_name = "BOOL", num_args = 0..=1, require_equals = true, default_missing_value = "true",
        value_parser = bool_flags::parse)]
    pub(crate) insecure_transport: Option<bool>,
    /// Do not verify the server's certificate; for tests only [env: `ETCDCTL_INSECURE_SKIP_TLS_VERIFY`]
    #[arg(long, value_name = "BOOL", num_args = 0..=1, require_equals = true, default_missing_value = "true",
        value_parser = bool_flags::parse)]
    pub(crate) insecure_skip_tls_verify: Option<bool>,
    /// User to log in as; prompts for the password if it is missing [env: `ETCDCTL_USER`]
    #[arg(long, value_name = "NAME[:PASSWORD]")]
    pub(crate) user: Option<Secret>,
    /// Password; other users of this machine can see it here, but not in the environment [env: `ETCDCTL_PASSWORD`]
    #[arg(long, value_name = "PASSWORD")]
    pub(crate) password: Option<Secret>,
    /// Dial timeout [env: `ETCDCTL_DIAL_TIMEOUT`] [default: 2s]
    #[arg(long, value_name = "TIME", value_parser = duration::parse)]
    pub(crate) dial_timeout: Option<Duration>,
    /// Timeout for a request [env: `ETCDCTL_COMMAND_TIMEOUT`] [default: 5s]
    #[arg(long, value_name = "TIME", value_parser = duration::parse)]
    pub(crate) command_timeout: Option<Duration>,
    /// Interval of keepalive pings on an idle connection, at least 5s [env: `ETCDCTL_KEEPALIVE_TIME`] [default: 10s]
    #[arg(long, value_name = "TIME", value_parser = duration::parse)]
    pub(crate) keepalive_time: Option<Duration>,
    /// Timeout for the response to a keepalive ping [env: `ETCDCTL_KEEPALIVE_TIMEOUT`] [default: 5s]
    #[arg(long, value_name = "TIME", value_parser = duration::parse)]
    pub(crate) keepalive_timeout: Option<Duration>,
    /// Output format [env: `ETCDCTL_WRITE_OUT`] [default: simple]
    #[arg(short = 'w', long, visible_short_alias = 'o', visible_alias = "output", value_enum)]
    pub(crate) write_out: Option<Format>,
    /// Print keys and values in hexadecimal [env: `ETCDCTL_HEX`]
    #[arg(long, value_name = "BOOL", num_args = 0..=1, require_equals = true, default_missing_value = "true",
        value_parser = bool_flags::parse)]
    pub(crate) hex: Option<bool>,
    /// Overrides `MESHSTORE_SERVER`.
    #[arg(skip)]
    pub(crate) control_plane_ports: Option<String>,
}

/// The resolved flags.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct Connection {
    /// The endpoints of the store, at least one.
    pub(crate) endpoints: Vec<String>,
    /// The trusted CAs. `None`: plaintext.
    pub(crate) verification: Option<ServerVerification>,
    /// Client certificate and key.
    pub(crate) identity: Option<(PathBuf, PathBuf)>,
    pub(crate) user: Option<User>,
    pub(crate) dial_timeout: Duration,
    pub(crate) command_timeout: Duration,
    pub(crate) keepalive_time: Duration,
    pub(crate) keepalive_timeout: Duration,
    pub(crate) printer: Printer,
    /// Names of the flags for CA, certificate and key, for errors.
    pub(crate) file_flags: [&'static str; 3],
}

const FILE_FLAGS: [&str; 3] = ["--cacert", "--cert", "--key"];

impl Default for Connection {
    fn default() -> Self {
        let config = Config::default();
        Self {
            endpoints: config.endpoints,
            verification: None,
            identity: None,
            user: None,
            dial_timeout: config.connect_timeout,
            command_timeout: config.request_timeout,
            keepalive_time: config.keepalive_interval,
            keepalive_timeout: config.keepalive_timeout,
            printer: Printer::default(),
            file_flags: FILE_FLAGS,
        }
    }
}

impl ConnectionFlags {
    /// The flags for a subcommand. They are global, so clap passes their values up to the top-level flags, where
    /// commands read them. A value after the subcommand's name overrides one before it.
    pub(crate) fn global() -> Vec<clap::Arg> {
        let flags = <Self as clap::Args>::augment_args(clap::Command::new("flags"));
        flags.get_arguments().map(|flag| flag.clone().global(true)).collect()
    }

    /// The flags for a command that also connects to a control plane port, which its own `--server` and `--context`
    /// name.
    pub(crate) fn without_server() -> Vec<clap::Arg> {
        Self::global().into_iter().filter(|flag| flag.get_id() != "server" && flag.get_id() != "context").collect()
    }

    /// The connection flags of a command whose `--server` names a control plane port.
    pub(crate) fn with_server_as_control_plane_port(&self) -> Self {
        Self { server: None, control_plane_ports: self.server.as_ref().map(|list| list.join(",")), ..self.clone() }
    }

    /// Adds the endpoints and the certificate of a context, if one applies by the rules in [`context`].
    pub(crate) async fn with_context(self, env: impl Fn(&str) -> Option<String>) -> Result<Self, Failure> {
        let env = Environment(|name: &str| env(name).filter(|value| !value.is_empty() && self.context.is_none()));
        let has_credentials = self.cacert.is_some()
            || self.cert.is_some()
            || ["CACERT", "CERT"].iter().any(|name| env.get(name).is_some())
            || (env.0)("MESHSTORE_CREDENTIALS").is_some();
        if has_credentials && self.context.is_none() {
            return Ok(self);
        }
        let named = self.named_endpoints(&env)?;
        let found = match self.context.clone().or_else(context::of_variable) {
            // `MESHSTORE_CONTEXT` may name a context of the kubeconfig, so an unknown name is no error if the endpoints
            // are given.
            Some(name) if self.context.is_none() && named.is_some() => ConfigFile::find().read()?.get(&name).cloned(),
            Some(name) => Some(ConfigFile::find().read()?.require(&name)?.clone()),
            None => context::current()?,
        };
        let has_endpoints = |context: &MeshContext| {
            let has = |one: &String| {
                context.endpoints.iter().any(|own| own == one || own.strip_prefix("https://") == Some(one))
            };
            named.iter().flatten().all(has)
        };
        let Some(context) = found.filter(|context| self.context.is_some() || has_endpoints(context)) else {
            return Ok(self);
        };
        let [cert, key, cacert] = server::bootstrap::admin_files(&context.credentials).map(Some);
        let endpoints = match named {
            Some(named) => named,
            None => Box::pin(context.refreshed()).await.client_urls()?.to_vec(),
        };
        Ok(Self {
            endpoints: Some(endpoints),
            cacert: self.cacert.or(cacert),
            cert: self.cert.or(cert),
            key: self.key.or(key),
            ..self
        })
    }

    /// The endpoints that a flag or a variable names.
    fn named_endpoints(
        &self,
        env: &Environment<impl Fn(&str) -> Option<String>>,
    ) -> Result<Option<Vec<String>>, Failure> {
        let listed = env.get("ENDPOINTS").map(|list| list.split(',').map(str::to_owned).collect());
        let of_flag =
            self.server.as_ref().map(|list| list.iter().map(|server| server_flag::store_endpoint(server)).collect());
        if let Some(endpoints) = self.endpoints.clone().or(of_flag).or(listed) {
            return Ok(Some(endpoints));
        }
        let of_control_plane_ports =
            |list: String| list.split_terminator(',').map(server_flag::store_endpoint_of_mesh_address).collect();
        self.named_control_plane_ports(env).map(of_control_plane_ports).transpose()
    }

    fn named_control_plane_ports(&self, env: &Environment<impl Fn(&str) -> Option<String>>) -> Option<String> {
        self.control_plane_ports.clone().or_else(|| (env.0)(server_flag::VARIABLE)).filter(|list| !list.is_empty())
    }

    /// Resolves flags, then environment variables, then defaults. Prompts for a missing password.
    pub(crate) async fn resolve(self, env: impl Fn(&str) -> Option<String>) -> Result<Connection, Failure> {
        let env = Environment(env);
        let default = Connection::default();
        let endpoints = self.named_endpoints(&env)?.unwrap_or(default.endpoints);
        let control_plane_ports = self.named_control_plane_ports(&env);
        let cert = self.cert.or_else(|| env.path("CERT"));
        let key = self.key.or_else(|| env.path("KEY"));
        let identity = match (cert, key) {
            (None, None) => None,
            (Some(cert), Some(key)) => Some((cert, key)),
            _ => return Err(Failure::bad_args("--cert and --key must be given together")),
        };
        if let (None, None, Some(endpoints), Some(servers)) =
            (&self.endpoints, &self.server, env.get("ENDPOINTS"), &control_plane_ports)
            && !server_flag::share_a_host(&endpoints, servers)
        {
            // The user gets a warning, because an `ETCDCTL_ENDPOINTS` that is left over from another cluster would send
            // writes there unnoticed.
            drop(writeln!(
                std::io::stderr(),
                "Warning: using ETCDCTL_ENDPOINTS ({endpoints}), not the server {servers}"
            ));
        }
        let endpoints: Vec<_> = endpoints.iter().map(|endpoint| endpoint.trim().to_owned()).collect();
        let secure = endpoints.iter().any(|endpoint| endpoint.starts_with("https://"))
            || identity.is_some()
            || !env.bool(self.insecure_transport, "INSECURE_TRANSPORT", true)?;
        let named = self.cacert.or_else(|| env.path("CACERT")).map(ServerVerification::File);
        let verification = named.or(secure.then_some(ServerVerification::System));
        let skip_verify = env.bool(self.insecure_skip_tls_verify, "INSECURE_SKIP_TLS_VERIFY", false)?;
        let verification =
            verification.map(|verification| if skip_verify { ServerVerification::Insecure } else { verification });
        let format = match (self.write_out, env.get("WRITE_OUT")) {
            (Some(format), _) => format,
            (None, Some(name)) => Format::named(&name).map_err(|text| Failure::new(Exit::BadFeature, text))?,
            (None, None) => default.printer.format,
        };
        let name = self.user.or_else(|| env.get("USER").map(Secret));
        let password = self.password.or_else(|| env.get("PASSWORD").map(Secret));
        Ok(Connection {
            endpoints,
            verification,
            identity,
            user: user(name, password, "Password: ").await?,
            dial_timeout: env.duration(self.dial_timeout, "DIAL_TIMEOUT", default.dial_timeout)?,
            command_timeout: env.duration(self.command_timeout, "COMMAND_TIMEOUT", default.command_timeout)?,
            keepalive_time: env
                .duration(self.keepalive_time, "KEEPALIVE_TIME", default.keepalive_time)?
                .max(KEEPALIVE_TIME_MIN),
            keepalive_timeout: env.duration(self.keepalive_timeout, "KEEPALIVE_TIMEOUT", default.keepalive_timeout)?,
            printer: Printer { format, hex: env.bool(self.hex, "HEX", false)? },
            file_flags: default.file_flags,
        })
    }
}

/// Parses `NAME[:PASSWORD]`. If the password is given separately, a colon is part of the name.
pub(crate) async fn user(
    name: Option<Secret>,
    password: Option<Secret>,
    prompt: &str,
) -> Result<Option<User>, Failure> {
    let Some(Secret(name)) = name else { return Ok(None) };
    let (name, password) = match (password, name.split_once(':')) {
        (Some(Secret(password)), _) => (name, Password::new(password)),
        (None, Some((name, password))) => (name.to_owned(), Password::new(password.to_owned())),
        (None, None) => (name, password::prompt_for(prompt).await?),
    };
    Ok(Some(User { name, password }))
}

/// Environment variables that start with `ETCDCTL_`. Empty ones count as unset.
struct Environment<E>(E);

impl<E: Fn(&str) -> Option<String>> Environment<E> {
    fn get(&self, name: &str) -> Option<String> {
        (self.0)(&format!("ETCDCTL_{name}")).filter(|value| !value.is_empty())
    }

    fn path(&self, name: &str) -> Option<PathBuf> {
        self.get(name).map(PathBuf::from)
    }

    fn duration(&self, flag: Option<Duration>, name: &str, default: Duration) -> Result<Duration, Failure> {
        let parse = |text: &String| {
            duration::parse(text).map_err(|error| Failure::bad_args(format!("ETCDCTL_{name}: {error}")))
        };
        flag.map_or_else(|| self.get(name).as_ref().map_or(Ok(default), parse), Ok)
    }

    fn bool(&self, flag: Option<bool>, name: &str, default: bool) -> Result<bool, Failure> {
        let parse = |text: &String| {
            bool_flags::parse(text).map_err(|error| Failure::bad_args(format!("ETCDCTL_{name}: {error}")))
        };
        flag.map_or_else(|| self.get(name).as_ref().map_or(Ok(default), parse), Ok)
    }
}

impl Connection {
    /// A client for all endpoints.
    pub(crate) fn client(&self) -> Result<Client, Failure> {
        self.client_of(self.endpoints.clone())
    }

    /// A client for these endpoints.
    pub(crate) fn client_of(&self, endpoints: Vec<String>) -> Result<Client, Failure> {
        let identity = self.identity.as_ref().map(|(cert, key)| (cert.as_path(), key.as_path()));
        let tls = self
            .verification
            .as_ref()
            .map(|verification| tls::web::client_config(verification, identity, tls::H2))
            .transpose();
        let config = Config {
            endpoints,
            tls: tls.map_err(|error| self.tls_failure(&error))?,
            user: self.user.clone(),
            connect_timeout: self.dial_timeout,
            request_timeout: self.command_timeout,
            keepalive_interval: self.keepalive_time,
            keepalive_timeout: self.keepalive_timeout,
        };
        Client::connect(&config).map_err(Failure::bad_args)
    }

    /// The failure for an unusable certificate file. It names the file's flag.
    fn tls_failure(&self, error: &CredentialsError) -> Failure {
        let [cacert, cert, key] = self.file_flags;
        let trusted = match &self.verification {
            Some(ServerVerification::File(file)) => Some(file.as_path()),
            _ => None,
        };
        let identity = self.identity.as_ref();
        let files = FileFlags::default()
            .with(cacert, trusted)
            .with(cert, identity.map(|(cert, _)| cert.as_path()))
            .with(key, identity.map(|(_, key)| key.as_path()));
        Failure::bad_args(format!("TLS: {}", files.add_flag(error.file(), error.to_string())))
    }
}

#[cfg(test)]
mod tests;
