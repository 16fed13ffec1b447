//! Revokes a stolen certificate under traffic.

use std::{
    net::SocketAddr,
    path::Path,
    time::{Duration, Instant},
};

use anyhow::{Context, ensure};
use tls::{Credentials, ExpectedPeer};
use tokio::{
    io::{AsyncReadExt, AsyncWriteExt},
    net::TcpStream,
    time::timeout,
};
use tokio_rustls::{TlsConnector, client::TlsStream, rustls::pki_types::ServerName};
use types::SpiffeId;

use super::{
    load_generator::{LoadGenerator, LoadResults},
    report::StepResult,
    traffic::during,
};
use crate::{
    apps::{App, Version},
    bookinfo::Bookinfo,
    topology::{NAMESPACE, spiffe_id},
};

const TIMEOUT: Duration = Duration::from_secs(10);
/// The workload whose certificate is stolen.
const COMPROMISED: App = App::Productpage;

/// An attacker calls details with a copied certificate. Its open connection is closed, new ones are rejected, and no
/// request fails.
pub(super) async fn under_traffic(bookinfo: &mut Bookinfo, load: &LoadGenerator) -> anyhow::Result<StepResult> {
    let (results, closed_after) = during(load, async |mut counter| {
        counter.more().await?;
        let closed_after = revoke(bookinfo).await?;
        counter.more().await?;
        Ok(closed_after)
    })
    .await?;
    Ok(row(&results, closed_after))
}

/// Returns the time from the command until the attacker's connection is closed.
async fn revoke(bookinfo: &mut Bookinfo) -> anyhow::Result<Duration> {
    let directory = bookinfo.dir.state().join("attacker");
    let service_account = format!("{NAMESPACE}/bookinfo-{COMPROMISED}");
    let out = directory.display().to_string();
    bookinfo.command(&["identity", "issue", &service_account, "--out", &out]).await?;
    let details = bookinfo.topology.pod(App::Details, Version::V1).inbound;
    let mut attacker = connect(&directory, details).await?;
    ensure!(is_served(&mut attacker).await?, "details refused the certificate before it was revoked");

    let certificate = directory.join("tls.crt").display().to_string();
    let since = Instant::now();
    bookinfo.command(&["identity", "revoke", "--key", &certificate, "--reason", "it was stolen"]).await?;
    let closed = timeout(TIMEOUT, attacker.read_to_end(&mut Vec::new())).await;
    drop(closed.context("the connection of the revoked certificate stays open")?);
    let elapsed = since.elapsed();
    let again = async { is_served(&mut connect(&directory, details).await?).await };
    ensure!(!again.await.unwrap_or(false), "details accepts the revoked certificate");
    Ok(elapsed)
}

async fn connect(directory: &Path, to: SocketAddr) -> anyhow::Result<TlsStream<TcpStream>> {
    let file = |name| directory.join(name);
    let credentials = Credentials::from_files(&file("tls.crt"), &file("tls.key"), &file("ca.crt"))?;
    let details = SpiffeId::parse(&spiffe_id(&format!("bookinfo-{}", App::Details)))?;
    let config = tls::client_config(&credentials, ExpectedPeer::OneOf(vec![details]), &[b"http/1.1"]);
    let stream = TcpStream::connect(to).await?;
    Ok(TlsConnector::from(config).connect(ServerName::try_from("details")?, stream).await?)
}

/// Whether a request on the connection gets status 200.
async fn is_served(stream: &mut TlsStream<TcpStream>) -> anyhow::Result<bool> {
    stream.write_all(b"GET /details/0 HTTP/1.1\r\nhost: details:9080\r\n\r\n").await?;
    let mut response = vec![0; 4096];
    let length = timeout(TIMEOUT, stream.read(&mut response)).await??;
    Ok(response[..length].starts_with(b"HTTP/1.1 200"))
}

fn row(results: &LoadResults, closed_after: Duration) -> StepResult {
    StepResult {
        step: "stolen certificate revoked under traffic",
        expected: "its connection is closed, new ones are rejected, and no request fails".to_owned(),
        measured: format!(
            "its connection was closed {} after the command; {} requests, {} failed",
            types::rounded_duration(closed_after),
            results.total(),
            results.failed()
        ),
        propagation: None,
        passed: results.failed() == 0,
    }
}
