//! The file with a user's contexts, and the sibling directory with their credentials.
//!
//! - The file has no secrets. It is replaced atomically, under a lock of that directory.
//! - Each context has the same three files as `--credentials`, so they are renewed in the same way, and etcdctl can
//!   read them.

use std::{
    env, fs, io,
    path::{Path, PathBuf},
};

use net::ServerAddress;
use serde::{Deserialize, Serialize};
use server::bootstrap::admin_files;
use tls::{Credentials, Svid, TrustBundle};

use crate::{
    addresses::Host,
    credentials::read_credentials,
    failure::{Failure, unreadable, unwritable},
};

/// The contents of the file.
#[derive(Debug, Default, Deserialize, Serialize)]
#[serde(default, deny_unknown_fields, rename_all = "kebab-case")]
pub(crate) struct Config {
    pub(crate) current_context: Option<String>,
    pub(crate) contexts: Vec<MeshContext>,
}

/// The servers of a mesh, and a user's credentials for it.
#[derive(Clone, Debug, PartialEq, Eq, Deserialize, Serialize)]
#[serde(deny_unknown_fields)]
pub(crate) struct MeshContext {
    pub(crate) name: String,
    /// `HOST:PORT` of the control plane ports.
    pub(crate) servers: Vec<String>,
    /// URLs of the client ports.
    #[serde(default)]
    pub(crate) endpoints: Vec<String>,
    /// The directory with `admin.crt`, `admin.key` and `ca.crt`.
    pub(crate) credentials: PathBuf,
}

/// A context with its credentials as PEM, in one file.
#[derive(Deserialize, Serialize)]
#[serde(rename_all = "kebab-case")]
pub(crate) struct ContextExport {
    pub(crate) name: String,
    pub(crate) servers: Vec<String>,
    pub(crate) endpoints: Vec<String>,
    pub(crate) certificate_authority: String,
    pub(crate) client_certificate: String,
    pub(crate) client_key: String,
}

/// The location of the file.
pub(crate) struct ConfigFile {
    pub(super) path: PathBuf,
}

impl ConfigFile {
    /// `MESHSTORE_CONFIG`, else [the default](Self::in_home).
    pub(crate) fn find() -> Self {
        let named = env::var_os("MESHSTORE_CONFIG").and_then(|path| std::path::absolute(path).ok());
        named.map_or_else(Self::in_home, |path| Self { path })
    }

    /// The default location of the file, by the XDG Base Directory Specification. Without `HOME`, as in a systemd unit,
    /// the user database names the home.
    pub(crate) fn in_home() -> Self {
        let base = env::var_os("XDG_CONFIG_HOME").map(PathBuf::from).filter(|path| path.is_absolute());
        let base = base.unwrap_or_else(|| env::home_dir().unwrap_or_else(|| "/root".into()).join(".config"));
        Self { path: base.join("meshstore/config") }
    }

    /// The directory with a subdirectory for each context.
    pub(crate) fn credentials_root(&self) -> PathBuf {
        self.path.with_added_extension("d")
    }

    /// Reads the file. A missing file means that there are no contexts.
    pub(crate) fn read(&self) -> Result<Config, Failure> {
        if !self.path.is_file() {
            return Ok(Config::default());
        }
        let text = fs::read_to_string(&self.path).map_err(|error| unreadable("contexts", &self.path, &error))?;
        let config: Option<Config> = serde_saphyr::from_str(&text).map_err(|error| {
            Failure::bad_args(format!("{} is invalid: {error}", self.path.display()))
                .hint("correct it, or name another file by MESHSTORE_CONFIG")
        })?;
        Ok(config.unwrap_or_default())
    }

    /// Reads, changes and writes the file, while other commands wait.
    pub(crate) fn edit<T>(&self, change: impl FnOnce(&mut Config) -> Result<T, Failure>) -> Result<T, Failure> {
        // Only a regular file is replaced. With `MESHSTORE_CONFIG=/dev/null`, root would otherwise replace that device.
        if self.path.exists() && !self.path.is_file() {
            let failure =
                Failure::bad_args(format!("cannot save a context: {} is not a regular file", self.path.display()));
            return Err(failure.hint("name another file by MESHSTORE_CONFIG"));
        }
        let root = self.credentials_root();
        create_private_dir(&root)?;
        let lock = fs::File::open(&root).map_err(|error| unwritable(&root, &error))?;
        lock.lock()?;
        let mut config = self.read()?;
        let outcome = change(&mut config)?;
        write_private(&self.path, &serde_saphyr::to_string(&config).map_err(Failure::error)?)?;
        Ok(outcome)
    }

    pub(super) fn set_current(&self, name: &str) -> Result<(), Failure> {
        self.edit(|config| {
            config.current_context = Some(config.require(name)?.name.clone());
            Ok(())
        })
    }

    /// Adds a context, and makes it the current one.
    pub(crate) fn add(&self, export: &ContextExport, replace: bool) -> Result<(), Failure> {
        let name = &export.name;
        check_name(name)?;
        export.credentials()?;
        let context = MeshContext {
            name: name.clone(),
            servers: export.servers.clone(),
            endpoints: export.endpoints.clone(),
            credentials: self.credentials_root().join(name),
        };
        context.server_addresses()?;
        self.edit(|config| {
            // A context that was renamed by hand still has the directory of its former name.
            let is_replaced = |other: &MeshContext| other.name == *name || other.credentials == context.credentials;
            if let Some(other) = config.contexts.iter().find(|other| !replace && is_replaced(other)) {
                let failure = Failure::bad_args(format!("the context {} already exists", other.name));
                return Err(failure.hint("give another --name, or --replace"));
            }
            create_private_dir(&context.credentials)?;
            let [certificate, key, roots] = admin_files(&context.credentials);
            write_private(&key, &export.client_key)?;
            write_private(&certificate, &export.client_certificate)?;
            write_private(&roots, &export.certificate_authority)?;
            config.contexts.retain(|other| !is_replaced(other));
            config.contexts.push(context);
            config.current_context = Some(name.clone());
            Ok(())
        })
    }

    /// Adds the context of a mesh that was just created or restored. It replaces only a context of the same mesh. If
    /// another mesh has the name, a number is appended. Returns the name.
    pub(crate) fn add_with_unique_name(&self, mut export: ContextExport) -> Result<String, Failure> {
        let trust_bundle = export.credentials()?.bundle();
        let is_same_mesh = |other: Credentials| {
            other.trust_domain() == *trust_bundle.trust_domain()
                && other.bundle().roots().iter().any(|root| trust_bundle.roots().contains(root))
        };
        let mut others = self.read()?.contexts;
        others.retain(|other| !read_credentials(&other.credentials).is_ok_and(is_same_mesh));
        let wanted = export.name.clone();
        let mut number = 1;
        while others.iter().any(|other| other.name == export.name || other.credentials.ends_with(&export.name)) {
            number += 1;
            export.name = format!("{wanted}-{number}");
        }
        self.add(&export, true).map(|()| export.name)
    }

    pub(super) fn delete(&self, name: &str) -> Result<(), Failure> {
        self.edit(|config| {
            let directory = config.require(name)?.credentials.clone();
            config.contexts.retain(|context| context.name != name);
            config.current_context.take_if(|current| current == name);
            // A directory that the user has named by hand is not ours to delete.
            let is_ours = directory.file_name().is_some_and(|last| self.credentials_root().join(last) == directory);
            if is_ours && directory.exists() && config.contexts.iter().all(|other| other.credentials != directory) {
                fs::remove_dir_all(&directory).map_err(|error| unwritable(&directory, &error))?;
            }
            Ok(())
        })
    }
}

impl Config {
    pub(crate) fn get(&self, name: &str) -> Option<&MeshContext> {
        self.contexts.iter().find(|context| context.name == name)
    }

    pub(crate) fn require(&self, name: &str) -> Result<&MeshContext, Failure> {
        self.get(name).ok_or_else(|| super::unknown(name))
    }
}

impl MeshContext {
    /// The control plane ports: at least one.
    pub(crate) fn server_addresses(&self) -> Result<Vec<ServerAddress>, Failure> {
        if self.servers.is_empty() {
            return Err(Failure::bad_args(format!("the context {} has no servers", self.name)));
        }
        let addresses: Result<_, _> = self.servers.iter().map(|server| server.parse()).collect();
        addresses.map_err(|error| Failure::bad_args(format!("context {}: {error}", self.name)))
    }

    /// The client ports: at least one.
    pub(crate) fn client_urls(&self) -> Result<&[String], Failure> {
        if self.endpoints.is_empty() {
            let failure =
                Failure::bad_args(format!("the context {} has no client URL that other hosts can reach", self.name));
            return Err(failure.hint("give one by --endpoints"));
        }
        Ok(&self.endpoints)
    }
}

impl ContextExport {
    /// The context of a cluster's first member, with the credentials in `directory`.
    pub(crate) fn of_member(name: String, host: &Host, directory: &Path) -> io::Result<Self> {
        let [certificate, key, roots] = admin_files(directory).map(fs::read_to_string);
        Ok(Self {
            name,
            servers: vec![host.mesh_address()],
            endpoints: vec![host.client_url()],
            certificate_authority: roots?,
            client_certificate: certificate?,
            client_key: key?,
        })
    }

    pub(super) fn read(file: &Path) -> Result<Self, Failure> {
        let text = fs::read_to_string(file).map_err(|error| unreadable("context import", file, &error))?;
        // The parser's error is dropped, because it would quote the file, which has a private key.
        serde_saphyr::from_str(&text).map_err(|_| {
            Failure::bad_args(format!("{} is not a context, or only a part of one", file.display()))
                .hint("an administrator creates one by 'meshstore cluster credential create NAME --file FILE'")
        })
    }

    /// Writes a file that only its owner can read.
    pub(crate) fn write(&self, file: &Path) -> Result<(), Failure> {
        write_private(file, &serde_saphyr::to_string(self).map_err(Failure::error)?)
    }

    fn credentials(&self) -> Result<Credentials, Failure> {
        let parse = || {
            let svid = Svid::from_pem(self.client_certificate.as_bytes(), self.client_key.as_bytes())?;
            Credentials::new(TrustBundle::from_pem(self.certificate_authority.as_bytes())?, Some(svid))
        };
        parse().map_err(|error| {
            Failure::bad_args(format!("the credentials of the context {} are invalid: {error}", self.name))
        })
    }
}

/// Checks the name of a context. It is also the name of a directory, and may come from an imported file.
pub(crate) fn check_name(name: &str) -> Result<(), Failure> {
    let is_allowed = |byte: u8| byte.is_ascii_alphanumeric() || b"-_.@".contains(&byte);
    if !name.is_empty() && !name.starts_with('.') && name.bytes().all(is_allowed) {
        return Ok(());
    }
    Err(Failure::bad_args(format!("{name:?} is not a valid context name"))
        .hint("use letters, digits, '-', '_', '@' and '.', but no leading '.'"))
}

fn create_private_dir(path: &Path) -> Result<(), Failure> {
    durable::create_dir(path, durable::PRIVATE_DIR).map_err(|error| unwritable(path, &error))
}

fn write_private(path: &Path, text: &str) -> Result<(), Failure> {
    tls::write_private(path, text.as_bytes()).map_err(|error| unwritable(path, &error))
}
