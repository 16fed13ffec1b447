//! Checks the path from this host to each server: DNS, TCP, mutual TLS, and the clock skew between them.

use std::{
    collections::BTreeSet,
    time::{Duration, SystemTime},
};

use bytes::Bytes;
use chrono::DateTime;
use futures_util::future::join_all;
use http::{Request, header::DATE};
use net::{Connector, HttpClient};
use tls::{Credentials, ExpectedPeer};
use tokio::{
    net::{TcpStream, lookup_host},
    time::timeout,
};
use types::{SpiffeId, rounded_duration};

use super::{CHECK_TIMEOUT, CheckResult};

/// The clock skew that gets a warning. It exceeds the resolution of the `Date` header, and the time of a slow response.
const SKEW_WARNING: Duration = Duration::from_secs(10);
/// The clock skew that is an error: the leeway of JWT validation. New certificates tolerate three minutes.
const SKEW_ERROR: Duration = Duration::from_mins(1);

/// One finding for each control plane port, `HOST:PORT`.
pub(super) async fn check(addresses: &BTreeSet<String>, credentials: &Credentials) -> Vec<CheckResult> {
    let server = ExpectedPeer::OneOf(vec![SpiffeId::server(credentials.trust_domain())]);
    let client = HttpClient::new(Connector::mesh(credentials, server));
    let checks = addresses.iter().map(async |address| match server_time(address, &client).await {
        Ok(time) => clock(address, time, SystemTime::now()),
        Err(result) => result,
    });
    join_all(checks).await
}

/// Connects step by step, so that the finding names the step that fails.
async fn server_time(address: &str, client: &HttpClient) -> Result<SystemTime, CheckResult> {
    let resolved = with_timeout(lookup_host(address)).await.map_err(|error| {
        let fix = "add the name to your DNS zone or to /etc/hosts";
        CheckResult::error("dns", format!("cannot resolve the server {address}: {error}"), fix)
    })?;
    with_timeout(TcpStream::connect(&resolved.collect::<Vec<_>>()[..])).await.map_err(|error| {
        let fix =
            "check 'systemctl status meshstore-server' there, and that the firewall lets this host reach the port";
        CheckResult::error("servers", format!("cannot connect to {address}: {error}"), fix)
    })?;
    with_timeout(date_header(address, client)).await.map_err(|error| {
        let fix = "check the clocks of both hosts. Replace a revoked or untrusted certificate: \
                   a host's by 'meshstore host add', a user's by 'meshstore cluster credential create'";
        CheckResult::error("servers", format!("mutual TLS with {address} fails: {}", net::connect_error(&*error)), fix)
    })
}

/// Reads the server's time from the `Date` header. Any response has it, including the 404 that this request gets.
async fn date_header(address: &str, client: &HttpClient) -> anyhow::Result<SystemTime> {
    let response = client.send(Request::get(format!("https://{address}/")).body(Bytes::new())?).await?;
    let date = response.headers().get(DATE).ok_or_else(|| anyhow::anyhow!("the response has no Date header"))?;
    Ok(DateTime::parse_from_rfc2822(date.to_str()?)?.into())
}

async fn with_timeout<T>(step: impl Future<Output = Result<T, impl Into<anyhow::Error>>>) -> anyhow::Result<T> {
    let result = timeout(CHECK_TIMEOUT, step).await;
    result.map_err(|_| anyhow::anyhow!("no response within {CHECK_TIMEOUT:?}"))?.map_err(Into::into)
}

fn clock(address: &str, server: SystemTime, local_time: SystemTime) -> CheckResult {
    let (skew, direction) = match local_time.duration_since(server) {
        Ok(skew) => (skew, "ahead of"),
        Err(error) => (error.duration(), "behind"),
    };
    if skew < SKEW_WARNING {
        return CheckResult::ok(
            "servers",
            format!("{address} accepts mutual TLS from this host, and the clocks agree"),
        );
    }
    let report = if skew < SKEW_ERROR { CheckResult::warning } else { CheckResult::error };
    let message = format!("this host's clock is {} {direction} that of {address}", rounded_duration(skew));
    report("clock", message, "enable NTP on both hosts: timedatectl set-ntp true")
}

#[cfg(test)]
mod tests {
    use super::{super::Severity, *};

    #[test]
    fn clock_skew_is_reported_in_both_directions() {
        let at = |seconds| SystemTime::UNIX_EPOCH + Duration::from_secs(seconds);
        for (local_time, severity, text) in [
            (1002, Severity::Ok, "clocks agree"),
            (1030, Severity::Warning, "30 s ahead of"),
            (880, Severity::Error, "2 min behind"),
        ] {
            let result = clock("a:1", at(1000), at(local_time));
            assert!(result.severity == severity && result.message.contains(text), "{result:?}");
        }
    }
}
