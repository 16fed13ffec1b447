//! `dashboard`: signs in to the dashboard of the mesh.

mod forwarder;

use std::{
    io::{self, Write},
    time::Duration,
};

use client::mesh::SignInRequest;
use serde_json::json;

use self::forwarder::Forwarder;
use super::{
    document::Output,
    duration,
    failure::Failure,
    mesh::{AdminFlags, failed},
    signals::until_stopped,
};
use crate::browser;

/// Opens the dashboard of the mesh, and prints its link
#[derive(Debug, clap::Args)]
#[command(after_help = "Examples:
  meshstore dashboard
  meshstore dashboard --no-open
  curl -H \"Authorization: Bearer $(meshstore dashboard --token)\" http://127.0.0.1:2379/v1/mesh/graph
  meshstore dashboard --token --ttl 4000h --credentials credentials-prometheus > prometheus.token

The link signs in one browser, within ten minutes. It opens the dashboard of the member that --server names.
With a context and in Kubernetes, the command forwards a local port to a server until Ctrl-C.")]
pub(crate) struct DashboardArgs {
    /// Do not open a browser
    #[arg(long)]
    no_open: bool,
    /// Local port that is forwarded with a context or in Kubernetes [default: a free one]
    #[arg(long, conflicts_with = "token")]
    port: Option<u16>,
    /// Print a token for scripts and for Prometheus instead, which works on every member
    #[arg(long)]
    token: bool,
    /// How long the token is valid, at most as long as your certificate [default: 12h]
    #[arg(long, value_name = "TIME", value_parser = duration::parse_ttl, requires = "token")]
    ttl: Option<Duration>,
    #[command(flatten)]
    output: Output,
    #[command(flatten)]
    admin: AdminFlags,
}

impl DashboardArgs {
    pub(super) async fn run(self) -> Result<(), Failure> {
        let client = self.admin.reader().await?;
        let ttl_seconds = self.ttl.map_or(0, |ttl| ttl.as_secs());
        let response =
            client.dashboard_sign_in(SignInRequest { session: self.token, ttl_seconds }).await.map_err(failed)?;
        if self.token {
            return self.output.print_line(&json!({"token": response.token}), &response.token);
        }
        let url = match self.admin.kubernetes() {
            Some(mesh) => format!("https://{}", mesh.address),
            None => response.urls.first().cloned().ok_or_else(|| {
                let failure = Failure::error("the server does not advertise a client URL");
                failure.hint("start it with --advertise-client-urls")
            })?,
        };
        let forwarder = Forwarder::open(&url, &self.admin.credentials()?, self.port).await?;
        let url = forwarder.as_ref().map_or(url, |forwarder| format!("http://{}", forwarder.address));
        // Browsers do not send the URL fragment, so that no log has the token.
        let link = format!("{}/dashboard/#token={}", url.trim_end_matches('/'), response.token);
        self.output.print_line(&json!({"url": link}), &link)?;
        if !self.no_open {
            browser::open(&link);
        }
        let Some(forwarder) = forwarder else { return Ok(()) };
        writeln!(io::stderr(), "Forwarding to the server. Press Ctrl-C to stop.")?;
        until_stopped(|stop| async move { Ok(stop.run_until_cancelled(forwarder.serve()).await.unwrap_or(Ok(()))?) })
            .await
    }
}
