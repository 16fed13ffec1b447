//! `meshstore context`: the meshes that a user has credentials for, by name, as in a kubeconfig.
//!
//! What selects the mesh of a command, in this order:
//!
//! 1. `--context`.
//! 2. Flags and variables with credentials, or with servers that the context does not have. So a context's credentials
//!    never go to another mesh's servers, nor other credentials to its servers.
//! 3. `MESHSTORE_CONTEXT`.
//! 4. `./credentials`.
//! 5. The current context.

mod config_file;
mod discovery;

use server::bootstrap::admin_files;
use std::{
    collections::BTreeMap,
    io::{self, Write},
    path::{Path, PathBuf},
};

pub(crate) use self::{
    config_file::{ConfigFile, ContextExport, MeshContext, check_name},
    discovery::reachable_addresses,
};
use super::{
    credentials::{CREDENTIALS, read_credentials},
    document::Output,
    failure::Failure,
    output::table::columns,
};

/// The environment variable that names a context.
pub(crate) const VARIABLE: &str = "MESHSTORE_CONTEXT";

/// Lists, selects and imports contexts: the servers and credentials of each mesh
#[derive(Debug, clap::Subcommand)]
pub(crate) enum Command {
    /// Prints the contexts
    #[command(after_help = "Example:\n  meshstore context list")]
    List {
        #[command(flatten)]
        output: Output,
    },
    /// Sets the current context
    #[command(after_help = "Example:\n  meshstore context use production")]
    Use {
        /// Name of the context
        name: String,
    },
    /// Adds the context in a file of 'meshstore cluster credential create --file', and makes it the current one
    #[command(after_help = "Example:\n  meshstore context import alice.yaml --name production")]
    Import {
        /// The file, which can be deleted afterwards
        file: PathBuf,
        /// Name of the context [default: that in the file]
        #[arg(long)]
        name: Option<String>,
        /// Replace a context with the same name, and its private key
        #[arg(long)]
        replace: bool,
    },
    /// Deletes a context and its private key; the certificate is not revoked
    #[command(after_help = "Example:\n  meshstore context delete staging")]
    Delete {
        /// Name of the context
        name: String,
    },
    /// Prints the shell commands that configure etcdctl for a context
    #[command(after_help = "Example:\n  eval \"$(meshstore context env)\" && etcdctl endpoint health")]
    Env {
        /// Name of the context [default: the current one]
        #[arg(long, value_name = "NAME", env = VARIABLE, global = true)]
        context: Option<String>,
        #[command(flatten)]
        output: Output,
    },
}

impl Command {
    pub(crate) async fn run(self) -> Result<(), Failure> {
        let file = ConfigFile::find();
        match self {
            Self::List { output } => list(&file, output),
            Self::Use { name } => {
                file.set_current(&name)?;
                announce(&file, &name)
            }
            Self::Import { file: source, name, replace } => {
                let mut export = ContextExport::read(&source)?;
                export.name = name.unwrap_or(export.name);
                file.add(&export, replace)?;
                announce(&file, &export.name)
            }
            Self::Delete { name } => {
                file.delete(&name)?;
                Ok(writeln!(io::stderr(), "Deleted the context {name}.")?)
            }
            Self::Env { context, output } => {
                let config = file.read()?;
                let name = context.or_else(|| config.current_context.clone());
                let name =
                    name.ok_or_else(|| Failure::bad_args("there is no current context").hint("give --context"))?;
                print_exports(&config.require(&name)?.clone().refreshed().await, output)
            }
        }
    }
}

/// The failure for a name that no context has.
pub(crate) fn unknown(name: &str) -> Failure {
    Failure::bad_args(format!("there is no context {name}")).hint("'meshstore context list' shows the contexts")
}

/// The name in `MESHSTORE_CONTEXT`.
pub(crate) fn of_variable() -> Option<String> {
    std::env::var(VARIABLE).ok().filter(|name| !name.is_empty())
}

/// The current context, unless `./credentials` overrides it.
pub(crate) fn current() -> Result<Option<MeshContext>, Failure> {
    if has_local_credentials() {
        return Ok(None);
    }
    let config = ConfigFile::find().read()?;
    config.current_context.as_ref().map(|name| config.require(name).cloned()).transpose()
}

/// Whether the working directory has the credentials of a mesh.
pub(crate) fn has_local_credentials() -> bool {
    Path::new(CREDENTIALS).join("admin.crt").exists()
}

/// Reports a new current context, and what overrides it.
pub(crate) fn announce(file: &ConfigFile, name: &str) -> Result<(), Failure> {
    writeln!(io::stderr(), "The current context is {name}, in {}.", file.path.display())?;
    let variables = [VARIABLE, "MESHSTORE_CREDENTIALS", "MESHSTORE_SERVER", "ETCDCTL_ENDPOINTS"].into_iter();
    let set = variables.filter(|name| std::env::var_os(name).is_some_and(|value| !value.is_empty()));
    for source in set.chain(has_local_credentials().then_some("./credentials")) {
        writeln!(
            io::stderr(),
            "Warning: {source} overrides the current context: remove it, or commands use that instead"
        )?;
    }
    Ok(())
}

fn list(file: &ConfigFile, output: Output) -> Result<(), Failure> {
    let config = file.read()?;
    let row = |context: &MeshContext| {
        let is_current = config.current_context.as_ref() == Some(&context.name);
        let svid = read_credentials(&context.credentials).ok().and_then(|credentials| credentials.svid());
        vec![
            if is_current { "*" } else { "" }.to_owned(),
            context.name.clone(),
            svid.as_ref().and_then(|svid| svid.id().user()).map_or("-", |(role, _)| role.name()).to_owned(),
            svid.map_or_else(|| "-".to_owned(), |svid| types::rfc3339(svid.validity().not_after)),
            context.servers.join(","),
        ]
    };
    output.print(&config, &mut io::stdout().lock(), |out| {
        let rows: Vec<_> = config.contexts.iter().map(row).collect();
        columns(&["CURRENT", "NAME", "ROLE", "EXPIRES", "SERVERS"], &rows, out)
    })
}

fn print_exports(context: &MeshContext, output: Output) -> Result<(), Failure> {
    let [cert, key, cacert] = admin_files(&context.credentials).map(|path| path.display().to_string());
    let endpoints = context.client_urls()?.join(",");
    let variables =
        [("ETCDCTL_ENDPOINTS", endpoints), ("ETCDCTL_CACERT", cacert), ("ETCDCTL_CERT", cert), ("ETCDCTL_KEY", key)];
    output.print(&BTreeMap::from(variables.clone()), &mut io::stdout().lock(), |out| {
        for (name, value) in variables {
            // The values are quoted, because the endpoints come from a server or an imported file, and a shell
            // evaluates them.
            writeln!(out, "export {name}={}", shlex::try_quote(&value).map_err(io::Error::other)?)?;
        }
        Ok(())
    })
}
