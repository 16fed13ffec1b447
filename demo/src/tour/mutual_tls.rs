//! Checks mutual TLS: the identities of all callers, and that plaintext is rejected.

use std::{collections::BTreeMap, net::SocketAddr};

use anyhow::{Context, ensure};
use http::StatusCode;

use super::{
    metrics::{self, Sample},
    report::StepResult,
};
use crate::{
    apps::App,
    bookinfo::{Bookinfo, get},
    http::{Client, HttpError},
    topology::{GATEWAY, Pod, spiffe_id},
};

const REQUESTS: &str = "istio_requests_total";

/// Checks that every sidecar was only called by mutual TLS, and by the expected identity.
pub(super) async fn identities(bookinfo: &Bookinfo) -> anyhow::Result<StepResult> {
    let client = Client::new();
    let (mut right, mut wrong) = (BTreeMap::<String, f64>::new(), Vec::new());
    for pod in &bookinfo.topology.pods {
        let expected = Hop::expected(pod);
        let received = received(&client, pod.admin).await?;
        if !received.iter().any(|(hop, _)| *hop == expected) {
            wrong.push(format!("{} received no requests from {:?}", pod.workload.name(), expected.source));
        }
        for (hop, count) in received {
            if hop == expected {
                *right.entry(hop.service_accounts()).or_default() += count;
            } else {
                wrong.push(format!("{count} requests {hop}"));
            }
        }
    }
    let right: Vec<_> =
        right.into_iter().map(|(service_accounts, count)| format!("{service_accounts} {count}")).collect();
    Ok(StepResult {
        step: "mutual TLS on every hop",
        expected: "sidecars are called by mutual TLS only, and by the expected SPIFFE ID only".to_owned(),
        measured: if wrong.is_empty() { right.join(", ") } else { wrong.join("; ") },
        propagation: None,
        passed: wrong.is_empty(),
    })
}

/// A connection between two workloads, as the called sidecar reports it.
#[derive(Clone, Debug, PartialEq, Eq, derive_more::Display)]
#[display("from {source:?} to {destination:?} by {security:?}")]
struct Hop {
    security: String,
    source: String,
    destination: String,
}

impl Hop {
    /// The expected caller: gateway → productpage → details and reviews, reviews → ratings.
    fn expected(pod: &Pod) -> Self {
        let caller = match pod.workload.app {
            App::Productpage => GATEWAY.to_owned(),
            App::Details | App::Reviews => format!("bookinfo-{}", App::Productpage),
            App::Ratings => format!("bookinfo-{}", App::Reviews),
        };
        Self {
            security: "mutual_tls".to_owned(),
            source: spiffe_id(&caller),
            destination: spiffe_id(&pod.workload.service_account()),
        }
    }

    /// The two service accounts, abbreviated.
    fn service_accounts(&self) -> String {
        let service_account =
            |id: &str| id.rsplit('/').next().unwrap_or_default().trim_start_matches("bookinfo-").to_owned();
        format!("{} to {}", service_account(&self.source), service_account(&self.destination))
    }

    fn reported(sample: &Sample) -> Self {
        let label = |name| sample.label(name).to_owned();
        Self {
            security: label("connection_security_policy"),
            source: label("source_principal"),
            destination: label("destination_principal"),
        }
    }
}

/// The requests that a sidecar received, by caller. `admin`: its admin port.
async fn received(client: &Client, admin: SocketAddr) -> anyhow::Result<Vec<(Hop, f64)>> {
    let response =
        get(client, admin, "/metrics").await.with_context(|| format!("cannot read the metrics of {admin}"))?;
    ensure!(response.status == StatusCode::OK, "{admin}/metrics has status {}", response.status);
    let samples = metrics::samples(&response.text(), REQUESTS);
    let received = samples.iter().filter(|sample| sample.label("reporter") == "destination" && sample.value > 0.0);
    Ok(received.map(|sample| (Hop::reported(sample), sample.value)).collect())
}

/// Checks that sidecars reject requests without TLS.
pub(super) async fn plaintext_rejected(bookinfo: &Bookinfo) -> anyhow::Result<StepResult> {
    let client = Client::new();
    let mut accepted = Vec::new();
    for pod in &bookinfo.topology.pods {
        let outcome = match get(&client, pod.inbound, "/health").await {
            Err(HttpError::Connection(_)) => continue,
            Err(error) => error.to_string(),
            Ok(response) => format!("responded {}", response.status),
        };
        accepted.push(format!("{}: {outcome}", pod.workload.name()));
    }
    let pods = bookinfo.topology.pods.len();
    Ok(StepResult {
        step: "plaintext to a sidecar",
        expected: format!("refused by all {pods}"),
        measured: if accepted.is_empty() { format!("refused by all {pods}") } else { accepted.join("; ") },
        propagation: None,
        passed: accepted.is_empty(),
    })
}
