//! `--start`: runs a new member by the systemd unit of the package.

use std::{
    fs,
    io::{self, Write},
    net::TcpListener,
    os::unix::fs::PermissionsExt,
    path::Path,
    time::Duration,
};

use bytes::Bytes;
use net::{Connector, HttpClient};
use tls::CaCertHash;
use tokio::{
    process::Command,
    time::{sleep, timeout},
};
use types::{Namespace, ServiceAccount};

use super::{
    addresses::{Host, PEER_PORT},
    failure::{Failure, unwritable},
    server_flag::{CLIENT_PORT, default_mesh_address},
};

/// The unit's data directory.
pub(super) const DATA_DIR: &str = "/var/lib/meshstore/server";
const UNIT: &str = "meshstore-server.service";
const USER: &str = "meshstore";
/// How long a member may take to receive the cluster's data and to be promoted.
const READY_TIMEOUT: Duration = Duration::from_mins(2);
const POLL_INTERVAL: Duration = Duration::from_millis(200);

/// Whether this host has the package.
pub(super) async fn is_installed() -> bool {
    run("systemctl", &["cat", UNIT]).await.is_ok() && run("id", &[USER]).await.is_ok()
}

/// Fails if [`start`] cannot work, before a token is used or a member is created.
pub(super) async fn prepare(host: &Host) -> Result<(), Failure> {
    if !rustix::process::geteuid().is_root() {
        return Err(Failure::bad_args("--start needs root").hint("run this command with sudo"));
    }
    if !is_installed().await {
        let failure = Failure::bad_args(format!("--start needs systemd, the unit {UNIT} and the user {USER}"));
        return Err(
            failure.hint("install the meshstore package, or leave out --start and run 'meshstore server' yourself")
        );
    }
    if run("systemctl", &["is-active", UNIT]).await.is_ok() {
        let failure = Failure::bad_args(format!("this host already runs a member, by {UNIT}"));
        return Err(failure.hint(format!("to replace it, run 'systemctl stop {UNIT}' and move {DATA_DIR} away")));
    }
    for port in [CLIENT_PORT, PEER_PORT, default_mesh_address().port()] {
        TcpListener::bind((host.listen_ip(), port)).map_err(|error| {
            Failure::error(format!("the server cannot listen on port {port}: {}", net::listen_error(&error)))
        })?;
    }
    // The unit is stopped first. If it kept restarting, it would open the data directory while that is being written.
    run("systemctl", &["stop", UNIT]).await?;
    // The parent directory is created separately. If it were created with the data directory, only root could enter it.
    if let Some(parent) = Path::new(DATA_DIR).parent().filter(|parent| !parent.exists()) {
        let created =
            fs::create_dir(parent).and_then(|()| fs::set_permissions(parent, PermissionsExt::from_mode(0o755)));
        created.map_err(|error| unwritable(parent, &error))?;
    }
    Ok(())
}

/// Gives the data directory to the unit's user, enables and starts the unit, and waits until the member is ready.
pub(super) async fn start(host: &Host, ca_cert_hash: CaCertHash, stays_learner: bool) -> Result<(), Failure> {
    let hint = format!(
        "the member exists, so do not repeat this command. See 'journalctl -u {UNIT}', check that the members reach each other \
         on port {PEER_PORT}, and run 'systemctl restart {UNIT}'"
    );
    run("chown", &["-R", &format!("{USER}:"), DATA_DIR]).await?;
    // The unit has no start timeout, so this command waits with its own.
    run("systemctl", &["enable", "--now", "--no-block", UNIT]).await.map_err(|failure| failure.hint(&hint))?;
    let tls = tls::pinned_client_config(ca_cert_hash, Namespace::system(), ServiceAccount::server(), tls::H2);
    let client = HttpClient::new(Connector::tls(tls));
    let url = format!("{}/{}", host.client_url(), if stays_learner { "livez" } else { "readyz" });
    let request = http::Request::get(&url).body(Bytes::new()).map_err(Failure::error)?;
    writeln!(io::stderr(), "Waiting until this member is ready. Members must reach each other on port {PEER_PORT}.")?;
    let mut reason = "no response".to_owned();
    let ready = async {
        while let Err(error) = client.fetch(request.clone(), 4096).await {
            reason = error.to_string();
            sleep(POLL_INTERVAL).await;
        }
    };
    if timeout(READY_TIMEOUT, ready).await.is_err() {
        return Err(Failure::error(format!("{UNIT} was started, but is not ready: {url}: {reason}")).hint(hint));
    }
    let role = if stays_learner { "learner" } else { "voter" };
    Ok(writeln!(io::stderr(), "{UNIT} is enabled and running. This member is a healthy {role}.")?)
}

/// Prints how to start a member without the unit.
pub(super) fn print_command(member: &member::Config) -> Result<(), Failure> {
    // With `--initial-cluster-state=existing`, the server never creates a new cluster, not even if its disk is not
    // mounted.
    let command = format!("meshstore server --data-dir {} --initial-cluster-state existing", member.data_dir.display());
    let kek = if member.keks.is_empty() { "" } else { " --kek-file FILE" };
    Ok(writeln!(io::stderr(), "Start this member with: {command}{kek}")?)
}

async fn run(program: &str, arguments: &[&str]) -> Result<(), Failure> {
    let reason = match Command::new(program).args(arguments).output().await {
        Ok(output) if output.status.success() => return Ok(()),
        Ok(output) => String::from_utf8_lossy(&output.stderr).trim().to_owned(),
        Err(error) => error.to_string(),
    };
    Err(Failure::error(format!("'{program} {}' failed: {reason}", arguments.join(" "))))
}
