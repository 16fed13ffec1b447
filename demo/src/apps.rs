//! The Bookinfo apps: four small HTTP services, one process each.
//!
//! Owns: their arguments, health checks, startup and shutdown.
//!
//! - An app only knows the address of its sidecar's outbound port. It calls other services through it, by `Host`
//!   header. In a Kubernetes pod it resolves their names instead, and the sidecar captures the connection.
//! - Paths and responses are those of Istio's Bookinfo sample.

mod details;
mod headers;
mod productpage;
mod ratings;
mod reviews;
mod upstream;

use std::{net::SocketAddr, sync::Arc};

use anyhow::Context;
use axum::{
    Json, Router,
    http::StatusCode,
    response::{IntoResponse, Response},
    routing::get,
};
use serde_json::json;
use tokio::net::TcpListener;

use self::upstream::Upstream;

/// An app. It displays as the service's name, which is the `app` label of its workloads.
#[derive(Clone, Copy, Debug, PartialEq, Eq, clap::ValueEnum, derive_more::Display)]
#[display(rename_all = "lowercase")]
pub(crate) enum App {
    /// The web page; calls details and reviews
    Productpage,
    /// Facts about a book
    Details,
    /// Reviews of a book; v2 and v3 call ratings
    Reviews,
    /// Stars given by the reviewers
    Ratings,
}

/// The version of an app. Only reviews differ: v1 shows no stars, v2 black ones, v3 red ones.
/// It displays as the value of the `version` label.
#[derive(Clone, Copy, Debug, PartialEq, Eq, clap::ValueEnum, derive_more::Display)]
#[display(rename_all = "lowercase")]
pub(crate) enum Version {
    /// No stars
    V1,
    /// Black stars
    V2,
    /// Red stars
    V3,
}

/// Arguments of one app process.
#[derive(Debug, clap::Args)]
pub(crate) struct Args {
    /// The app to run
    app: App,
    /// Its version
    #[arg(long, default_value = "v1")]
    version: Version,
    /// Name of this instance, part of its responses
    #[arg(long)]
    pod: String,
    /// Address to serve HTTP on
    #[arg(long)]
    listen: SocketAddr,
    /// Outbound HTTP port of the sidecar, to call other services [default: call them by their DNS names]
    #[arg(long)]
    outbound: Option<SocketAddr>,
}

/// Serves until SIGTERM or SIGINT, then finishes open requests.
pub(crate) async fn run(args: Args) -> anyhow::Result<()> {
    let listener = TcpListener::bind(args.listen).await.with_context(|| format!("cannot listen on {}", args.listen))?;
    let router = router(args.app, args.version, args.pod.into(), Upstream::new(args.outbound));
    let stop = crate::stop_signal()?;
    axum::serve(listener, router).with_graceful_shutdown(stop).await.context("cannot serve")
}

fn router(app: App, version: Version, pod: Arc<str>, upstream: Upstream) -> Router {
    let own = match app {
        App::Productpage => productpage::router(pod, upstream),
        App::Details => details::router(pod),
        App::Reviews => reviews::router(version, pod, upstream),
        App::Ratings => ratings::router(),
    };
    let healthy = Json(json!({ "status": format!("{app} is healthy") }));
    own.route("/health", get(move || async move { healthy }))
}

/// Parses the product id of a path.
fn product_id(text: &str) -> Result<u32, ErrorResponse> {
    text.parse()
        .map_err(|_| ErrorResponse { status: StatusCode::BAD_REQUEST, message: "the product id must be a number" })
}

/// An error response: a status and `{"error": message}`.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
struct ErrorResponse {
    status: StatusCode,
    message: &'static str,
}

impl IntoResponse for ErrorResponse {
    fn into_response(self) -> Response {
        (self.status, Json(json!({ "error": self.message }))).into_response()
    }
}

#[cfg(test)]
mod tests;
