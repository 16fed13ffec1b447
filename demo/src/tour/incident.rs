//! Applies a bad change, finds and explains it, and rolls it back. The book describes the same steps in
//! `tasks/incident.md`.

use std::time::Instant;

use anyhow::Context;
use http::StatusCode;

use super::{propagation::Probe, report::StepResult};
use crate::{
    apps::{App, Version},
    bookinfo::{Bookinfo, eventually},
    http::Client,
};

/// The policy of details, with its caller misspelled.
const MISSPELLED: &str = "\
apiVersion: security.istio.io/v1
kind: AuthorizationPolicy
metadata: {name: details}
spec:
  selector: {matchLabels: {app: details}}
  rules: [{from: [{source: {serviceAccounts: [bookinfo-productpages]}}], to: [{operation: {methods: [GET]}}]}]
";

/// `mesh plan` warns of the change, `explain` names its policy, `history` its revision, and `rollback` ends the outage.
pub(super) async fn rolled_back(bookinfo: &Bookinfo) -> anyhow::Result<StepResult> {
    let status = async || {
        let pod = bookinfo.topology.pod(App::Productpage, Version::V1);
        let probe = Probe { pod, host: "details:9080", path: "/details/0", user: None, client: Client::new() };
        anyhow::Ok(probe.send().await?.status)
    };
    let file = bookinfo.write("misspelled.yaml", MISSPELLED)?;
    // Each attempt sends a request first. The server has just been restarted, and `mesh plan` knows only the calls that
    // were reported since.
    let warns = async || {
        status().await?;
        Ok(bookinfo.mesh(&["plan", "-f", &file]).await?["broken"].as_u64() > Some(0))
    };
    eventually("a warning of mesh plan", warns).await?;
    bookinfo.mesh(&["apply", "-f", &file, "-m", "tidy up", "--wait"]).await?;
    let during = status().await?;

    let since = Instant::now();
    let policies = bookinfo.reason(&["productpage", "details", "GET /details/0"]).await?;
    let history = bookinfo.mesh(&["history", "--only", "authorizationpolicy/details"]).await?;
    let revision = history["entries"][0]["revision"].as_i64().context("the history lacks the change")?;
    bookinfo.mesh(&["rollback", "--to", &(revision - 1).to_string(), "--wait"]).await?;
    let outage = types::rounded_duration(since.elapsed());
    let after = status().await?;
    Ok(StepResult {
        step: "bad policy explained and rolled back",
        expected: "plan warns; 403 after the change, 200 after the rollback".to_owned(),
        measured: format!(
            "plan warned; {} by revision {revision} ({policies}); {} after {outage}",
            during.as_u16(),
            after.as_u16()
        ),
        propagation: None,
        passed: during == StatusCode::FORBIDDEN && policies.contains("details") && after == StatusCode::OK,
    })
}
