//! Keeps JWT-SVIDs in files, from which the SDKs of clouds read their tokens.
//!
//! - A token is replaced after half of its lifetime, and when another CA becomes active.
//! - A reader sees the old token or the new one. Only the application's user can read the file.

use std::{
    io::{self, Write},
    os::unix::fs::fchown,
    path::Path,
    time::Duration,
};

use jsonwebtoken::dangerous::insecure_decode_claims;
use proto::ca::CreateJwtSvidRequest;
use serde::Deserialize;
use tasks::TaskGroup;
use tempfile::NamedTempFile;
use tls::Credentials;
use tokio::time::timeout;

use crate::{
    error::{ProxyError, cannot},
    identity::{BACKOFF, request_jwt_svid},
    servers::ServerConnections,
    settings::{Config, JwtFile},
    trusted_directory,
};

/// The times of a token, in seconds of Unix time.
#[derive(Deserialize)]
struct Times {
    iat: u64,
    exp: u64,
}

/// Starts a task for each of the proxy's files.
pub(crate) fn start(
    config: &Config,
    credentials: &Credentials,
    connections: &ServerConnections,
    tasks: &TaskGroup,
) -> Result<(), ProxyError> {
    for file in &config.jwt_files {
        // Another user could redirect the writes of root by a link.
        trusted_directory::create(directory_of(&file.path), 0o755, "--jwt-file").map_err(cannot("write a JWT-SVID"))?;
        let request = CreateJwtSvidRequest {
            spiffe_id: config.spiffe_id(&credentials.trust_domain()).to_string(),
            audience: vec![file.audience.clone()],
            selectors: Vec::new(),
        };
        let owner = config.application.as_ref().and_then(|application| application.uid);
        let writer = Writer { file: file.clone(), owner, request, connections: connections.clone() };
        tasks.spawn("jwt-file", writer.run(credentials.clone()));
    }
    Ok(())
}

struct Writer {
    file: JwtFile,
    /// The owner of the token file. `None` for the proxy's own user.
    owner: Option<u32>,
    request: CreateJwtSvidRequest,
    connections: ServerConnections,
}

impl Writer {
    async fn run(self, credentials: Credentials) {
        let mut rotations = credentials.rotations();
        let active_root = || credentials.bundle().roots().first().cloned();
        let mut backoff = BACKOFF;
        loop {
            let root = active_root();
            match self.refresh().await {
                Ok(lifetime) => {
                    self.file.written.cancel();
                    backoff.reset();
                    // An administrator may remove a compromised CA at once, and with it the key of this token.
                    let rotated = async {
                        while active_root() == root {
                            rotations.changed().await;
                        }
                    };
                    let _either = timeout(lifetime / 2, rotated).await;
                }
                Err(error) => {
                    tracing::warn!(%error, file = %self.file.path.display(), "cannot refresh a JWT-SVID, trying again");
                    backoff.sleep().await;
                }
            }
        }
    }

    /// Writes a new token, and returns its lifetime.
    async fn refresh(&self) -> io::Result<Duration> {
        let issued = request_jwt_svid(self.connections.clone(), self.request.clone()).await;
        let token = issued.map_err(|status| io::Error::other(net::call_error(&status)))?;
        let Times { iat, exp } = insecure_decode_claims(&token).map_err(io::Error::other)?;
        let path = self.file.path.clone();
        let owner = self.owner;
        tokio::task::spawn_blocking(move || replace(&path, &token, owner)).await??;
        Ok(Duration::from_secs(exp.saturating_sub(iat).max(1)))
    }
}

fn directory_of(path: &Path) -> &Path {
    path.parent().filter(|parent| !parent.as_os_str().is_empty()).unwrap_or(Path::new("."))
}

/// The file has mode 0600, and has its owner before it gets its name.
fn replace(path: &Path, token: &str, owner: Option<u32>) -> io::Result<()> {
    let mut file = NamedTempFile::new_in(directory_of(path))?;
    file.write_all(token.as_bytes())?;
    fchown(&file, owner, None)?;
    file.persist(path)?;
    Ok(())
}
