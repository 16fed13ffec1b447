//! Checks that workloads deny callers that no policy allows.

use http::StatusCode;

use super::{propagation::Probe, report::StepResult};
use crate::{
    apps::{App, Version},
    bookinfo::Bookinfo,
    http::Client,
    topology::NAMESPACE,
};

/// Ratings accepts reviews, and denies productpage.
pub(super) async fn unauthorized_denied(bookinfo: &Bookinfo) -> anyhow::Result<StepResult> {
    let call_ratings = async |app| {
        let pod = bookinfo.topology.pod(app, Version::V1);
        let probe = Probe { pod, host: "ratings:9080", path: "/ratings/0", user: None, client: Client::new() };
        probe.send().await
    };
    let allowed = call_ratings(App::Reviews).await?;
    let denied = call_ratings(App::Productpage).await?;
    let from = format!("{NAMESPACE}/bookinfo-{}", App::Productpage);
    let reason = bookinfo.reason(&[&from, "ratings", "GET /ratings/0"]).await?;
    Ok(StepResult {
        step: "ratings called by productpage",
        expected: "denied by policy; reviews may call it".to_owned(),
        measured: format!(
            "productpage: {} {} ({reason}); reviews: {}",
            denied.status.as_u16(),
            denied.text(),
            allowed.status
        ),
        propagation: None,
        passed: !reason.is_empty() && denied.status == StatusCode::FORBIDDEN && allowed.status == StatusCode::OK,
    })
}
