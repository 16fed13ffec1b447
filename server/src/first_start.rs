//! The first start of a standalone server with default ports: it creates a mesh.
//!
//! - Every other server stays as it is: one with data, one that clients reach at another address, or one of a cluster.
//! - Without a mesh, the server is only a store. It logs the reason.
//! - An interrupted first start resumes. It marks the data directory before it writes anything else.

use std::{fs, io, path::Path};

use anyhow::Context;
use member::InitialCluster;
use tracing::info;

use crate::{
    Settings,
    bootstrap::{self, FIRST_START, MtlsMode},
};

/// Creates a mesh in a new data directory, unless `skip_reason` finds a reason not to. Returns whether it did.
///
/// `credentials`: the directory for the administrator's credentials, relative to the working directory.
pub async fn create_mesh(settings: &Settings, mtls: Option<MtlsMode>, credentials: &Path) -> anyhow::Result<bool> {
    let mark = settings.member.data_dir.join(FIRST_START);
    let resumes = mark.exists();
    if !(resumes || is_new(&settings.member.data_dir)) || !is_standalone(&settings.member) {
        return Ok(false);
    }
    if !resumes && let Some(reason) = skip_reason(settings, credentials) {
        info!("this server is a store without a mesh: {reason}. 'meshstore cluster bootstrap' creates a mesh");
        return Ok(false);
    }
    durable::create_dir(&mark, durable::PRIVATE_DIR).with_context(|| format!("cannot make {}", mark.display()))?;
    let mesh = bootstrap::Settings {
        member: settings.member.clone(),
        trust_domain: None,
        mtls,
        credentials_dir: credentials.to_owned(),
        join: Vec::new(),
        new_members: Vec::new(),
    };
    let trust_domain = bootstrap::run(&mesh).await?.trust_domain;
    info!(%trust_domain, "created a mesh, with the administrator's credentials in ./{}", credentials.display());
    Ok(true)
}

/// Whether the directory has no data.
fn is_new(data_dir: &Path) -> bool {
    match fs::read_dir(data_dir) {
        Ok(mut entries) => entries.next().is_none(),
        Err(error) => error.kind() == io::ErrorKind::NotFound,
    }
}

/// Whether the member has no peers, and expects none.
fn is_standalone(member: &member::Config) -> bool {
    let default = member::Config::default();
    matches!(member.initial_cluster, InitialCluster::Single)
        && !member.force_new_cluster
        && member.peer_files.is_none()
        && member.advertise_peer_urls == default.advertise_peer_urls
}

/// Why there cannot be a mesh.
fn skip_reason(settings: &Settings, credentials: &Path) -> Option<String> {
    if credentials.exists() {
        return Some(format!(
            "the directory {} exists, and may have the credentials of another mesh",
            credentials.display()
        ));
    }
    let address = settings.listen_mesh;
    if let Err(error) = net::bind(address, false) {
        return Some(format!("cannot listen on {address}: {}", net::listen_error(&error)));
    }
    // A service manager starts its processes in `/`, where no credentials may be written.
    if std::env::current_dir().is_ok_and(|directory| directory == Path::new("/")) {
        return Some("it was started in the directory /, where no credentials belong".to_owned());
    }
    // The directory itself is made after the mark. Without the mark, the next start would take it for another mesh's.
    let writable = tempfile::tempfile_in(durable::parent(credentials));
    writable.err().map(|error| format!("cannot make the directory {}: {error}", credentials.display()))
}
