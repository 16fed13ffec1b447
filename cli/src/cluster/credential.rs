//! `cluster credential create`.
//!
//! - Private keys are generated here and never sent.

use std::{
    io::{self, Write},
    path::PathBuf,
    time::Duration,
};

use ca::Time;
use clap::builder::{PossibleValuesParser, TypedValueParser};
use client::{Client, ClientError, mesh::GetRequest};
use rcgen::KeyPair;
use resources::{Id, Kind, Resource, Spec, kinds::editor_grant::EditorGrant};
use serde_json::json;
use tls::{Credentials, Svid};
use types::UserRole;

use crate::{
    context::{ContextExport, reachable_addresses},
    credentials::{csr, split, unusable_key, write_credentials},
    document::Output,
    duration,
    failure::{Failure, unwritable},
    kek_flag::KekFlag,
    mesh::{AdminFlags, apply_one, print_warnings},
};

/// Creates the credentials of viewers, editors and administrators
#[derive(Debug, clap::Subcommand)]
pub(crate) enum Credential {
    /// Creates the credentials of a user, with a role
    ///
    /// They are valid for a year. Each command that uses them renews them in time. Credentials are certificates:
    /// 'meshstore identity list meshstore-system' lists them, and 'meshstore identity revoke' revokes them.
    #[command(
        after_help = "Examples: for alice, who then runs 'meshstore context import alice.yaml'; for the team of a namespace; for
reading only; if all have expired
  meshstore cluster credential create alice --file alice.yaml
  meshstore cluster credential create bob --role editor --namespaces shop --hostnames shop.example.com
  meshstore cluster credential create prometheus --role viewer
  meshstore cluster credential create admin --data-dir default.meshstore"
    )]
    Create(CreateArgs),
    /// Signs the CSR of an administrator, and prints the chain as JSON. Commands that use a kubeconfig run it in a
    /// server's pod
    #[command(hide = true)]
    Sign(SignArgs),
}

#[derive(Debug, clap::Args)]
pub(crate) struct SignArgs {
    /// Name of the user
    name: String,
    /// Certificate signing request
    #[arg(long, value_name = "PEM")]
    csr: String,
    /// Lifetime of the certificate
    #[arg(long, value_name = "TIME", value_parser = duration::parse_ttl)]
    ttl: Duration,
    #[command(flatten)]
    admin: AdminFlags,
}

#[derive(Debug, clap::Args)]
pub(crate) struct CreateArgs {
    /// Name of the user: lower-case letters, digits and hyphens
    name: String,
    /// A viewer reads configuration and telemetry. An editor also changes its namespaces. An administrator may do
    /// everything
    #[arg(long, default_value = "administrator", value_parser = PossibleValuesParser::new(UserRole::ALL.map(UserRole::name)).try_map(|name| UserRole::parse(&name).ok_or("unknown role")))]
    role: UserRole,
    /// Namespaces that an editor may change
    #[arg(long, value_name = "NAMESPACE,…", value_delimiter = ',', required_if_eq("role", "editor"))]
    namespaces: Vec<String>,
    /// Host names that an editor may route at shared gateways
    #[arg(long, value_name = "HOST,…", value_delimiter = ',', requires = "namespaces")]
    hostnames: Vec<String>,
    /// Hosts in private networks that an editor's JWKS, authorization and OIDC URLs may name
    #[arg(long, value_name = "HOST,…", value_delimiter = ',', requires = "namespaces")]
    jwks_hosts: Vec<String>,
    /// New directory for admin.crt, admin.key and ca.crt [default: credentials-NAME]
    #[arg(long, value_name = "DIR")]
    credentials_dir: Option<PathBuf>,
    /// Write one new file for 'meshstore context import' instead, with the credentials and the servers' addresses
    #[arg(long, value_name = "FILE", conflicts_with = "credentials_dir")]
    file: Option<PathBuf>,
    /// Data directory of a running member on this host, instead of --credentials: if every administrator's certificate
    /// has expired
    #[arg(long, value_name = "DIR", conflicts_with_all = ["credentials", "context"])]
    data_dir: Option<PathBuf>,
    #[command(flatten)]
    kek: KekFlag,
    #[command(flatten)]
    output: Output,
    #[command(flatten)]
    admin: AdminFlags,
}

impl Credential {
    pub(crate) async fn run(self) -> Result<(), Failure> {
        match self {
            Self::Create(arguments) => arguments.run().await,
            Self::Sign(SignArgs { name, csr, ttl, admin }) => {
                let client = admin.client().await?;
                let chain = client.create_credential(UserRole::Administrator, &name, &csr, Some(ttl)).await?;
                Ok(writeln!(io::stdout(), "{}", json!(chain))?)
            }
        }
    }
}

impl CreateArgs {
    async fn run(self) -> Result<(), Failure> {
        let Self {
            name,
            role,
            namespaces,
            hostnames,
            jwks_hosts,
            credentials_dir,
            file,
            data_dir,
            kek,
            output,
            mut admin,
        } = self;
        if role != UserRole::Editor && !namespaces.is_empty() {
            let failure = Failure::bad_args(format!("--namespaces does not confine the role {}", role.name()));
            return Err(failure.hint("add --role editor"));
        }
        let directory = credentials_dir.unwrap_or_else(|| PathBuf::from(format!("credentials-{name}")));
        if let Some(file) = file.as_ref().filter(|file| file.exists()) {
            return Err(Failure::bad_args(format!("{} already exists", file.display())).hint("give another --file"));
        }
        if file.is_none() && directory.join("admin.key").exists() {
            let failure = Failure::bad_args(format!("{} has credentials already", directory.display()));
            return Err(failure.hint("give another --credentials-dir"));
        }
        let key = KeyPair::generate_for(&rcgen::PKCS_ECDSA_P256_SHA256).map_err(unusable_key)?;
        admin.ignores_current_context = data_dir.is_some();
        let client = match data_dir {
            Some(data_dir) => admin.client_with(&recovery(data_dir, &kek)?)?,
            None => admin.client().await?,
        };
        let export = match file {
            Some(file) => Some((file, export_addresses(&admin, &client).await?)),
            None => None,
        };
        if role == UserRole::Editor {
            let mut others = granted_namespaces(&client, &name).await?;
            others.retain(|namespace| !namespaces.contains(namespace));
            if let Some(first) = others.first() {
                let message =
                    format!("the editor {name} would also get the existing EditorGrants in: {}", others.join(", "));
                return Err(Failure::error(message).hint(format!(
                    "add them to --namespaces, choose another name, or delete each: meshstore mesh delete editorgrant {name} -n {first}"
                )));
            }
        }
        let spec = Spec::EditorGrant(EditorGrant { hostnames, jwks_hosts, ..EditorGrant::default() });
        for namespace in &namespaces {
            let grant = Resource::new(Id::new(Kind::EditorGrant, namespace, &name), spec.clone());
            print_warnings(&apply_one(&client, &grant).await?)?;
        }
        let print =
            |files: &[String]| output.print_lines(&json!({"name": name, "role": role.name(), "files": files}), files);
        let chain = client.create_credential(role, &name, &csr(&key)?, None).await?;
        if let Some((file, (servers, endpoints))) = export {
            let (client_certificate, roots) = split(&chain)?;
            let client_key = key.serialize_pem();
            let svid = Svid::from_pem(client_certificate.as_bytes(), client_key.as_bytes()).map_err(Failure::error)?;
            let mesh =
                admin.mesh_context()?.map_or_else(|| svid.id().trust_domain().to_string(), |context| context.name);
            ContextExport {
                name: mesh,
                servers,
                endpoints,
                certificate_authority: roots.to_owned(),
                client_certificate,
                client_key,
            }
            .write(&file)?;
            let file = file.display();
            writeln!(
                io::stderr(),
                "This file has a private key. Give it to {name}, who runs: meshstore context import {file}"
            )?;
            return print(&[file.to_string()]);
        }
        durable::create_dir(&directory, 0o755).map_err(|error| unwritable(&directory, &error))?;
        print(&write_credentials(&directory, &key, &chain)?.map(|path| path.display().to_string()))
    }
}

/// The control plane ports and the client URLs for another user's context.
async fn export_addresses(admin: &AdminFlags, client: &Client) -> Result<(Vec<String>, Vec<String>), Failure> {
    if let Some(context) = admin.mesh_context()? {
        return Ok((context.servers, context.endpoints));
    }
    let named: Vec<_> = admin.servers()?.iter().map(ToString::to_string).collect();
    let (servers, endpoints) =
        reachable_addresses(client.member_addresses().await?, named.first().map_or("", String::as_str));
    Ok((if servers.is_empty() { named } else { servers }, endpoints))
}

/// The namespaces that have an `EditorGrant` for this name. Every credential of an editor with the name gets them.
pub(crate) async fn granted_namespaces(client: &Client, editor: &str) -> Result<Vec<String>, ClientError> {
    let request = GetRequest { kind: "editorgrant".to_owned(), name: editor.to_owned(), ..GetRequest::default() };
    Ok(client.mesh_get(request).await?.resources.into_iter().map(|grant| grant.namespace).collect())
}

/// Short-lived credentials, issued with a member's CA keys.
fn recovery(data_dir: PathBuf, kek: &KekFlag) -> Result<Credentials, Failure> {
    let member = member::Config { keks: kek.read(&data_dir)?, data_dir, ..member::Config::default() };
    let issued = ca::recovery_credential(&member.workload_ca_keys(), Time::now());
    let (roots, svid) = issued.map_err(|error| Failure::bad_args(format!("--data-dir: {error}")))?;
    Credentials::new(roots, Some(svid)).map_err(|error| Failure::bad_args(format!("--data-dir: {error}")))
}
