//! Checks API management at the gateway: a key, a rate limit, the usage report, and revocation.

use std::time::Duration;

use http::{HeaderMap, HeaderValue, StatusCode};

use super::report::StepResult;
use crate::{
    bookinfo::{Bookinfo, eventually},
    command_lines,
    http::{Call, Client},
};

const TIMEOUT: Duration = Duration::from_secs(5);
/// The API product's host. It has a host of its own, so that the page and the other steps need no key.
const HOST: &str = "api.bookinfo.example.com";
/// The rate limit of the plan, in requests per minute.
const LIMIT: usize = 5;
const REQUESTS: usize = 8;

/// A client of the product API gets as many responses as its plan allows, until its key is revoked.
pub(super) async fn limited_by_plan(bookinfo: &Bookinfo) -> anyhow::Result<StepResult> {
    let command = async |line: &str| {
        let args: Vec<_> = line.split(' ').collect();
        command_lines::administration(&bookinfo.dir, &bookinfo.topology, &args).run().await
    };
    let client = Client::new();
    // A request may get no response, because the gateway closes the connections that it has accepted before the product
    // was applied.
    let status = async |headers: &HeaderMap| {
        let headers = headers.clone();
        let call = Call { to: bookinfo.topology.page, host: HOST, path: "/api/v1/products", headers, timeout: TIMEOUT };
        client.get(call).await.ok().map(|response| response.status)
    };
    bookinfo.apply_text("api.yaml", product_and_client()).await?;
    let mut headers = HeaderMap::new();
    eventually("the API product", async || Ok(status(&headers).await == Some(StatusCode::UNAUTHORIZED))).await?;

    headers.insert("x-api-key", HeaderValue::from_str(command("api key create bookshop").await?.trim())?);
    eventually("the API key", async || Ok(status(&headers).await == Some(StatusCode::OK))).await?;
    let mut statuses = vec![Some(StatusCode::OK)];
    while statuses.len() < REQUESTS {
        statuses.push(status(&headers).await);
    }
    let count = |expected| statuses.iter().filter(|status| **status == Some(expected)).count();
    let served = count(StatusCode::OK);
    let limited = count(StatusCode::TOO_MANY_REQUESTS);

    let rows = [format!("200,{served}"), format!("429,{limited}")];
    let is_reported = async || {
        let usage = command("api usage --by status -o csv").await?;
        Ok(rows.iter().all(|row| usage.lines().any(|line| line == row.as_str())))
    };
    eventually("the usage report", is_reported).await?;
    command("api key revoke --client bookshop").await?;
    eventually("the revocation", async || Ok(status(&headers).await == Some(StatusCode::UNAUTHORIZED))).await?;
    Ok(StepResult {
        step: "API key with a rate limit",
        expected: format!(
            "401 without a key; with one, {LIMIT} of {REQUESTS} served, all in the usage report; 401 once revoked"
        ),
        measured: format!("without: 401; with a key: {served} served, {limited} got 429, all reported; revoked: 401"),
        propagation: None,
        passed: served == LIMIT && limited == REQUESTS - LIMIT,
    })
}

fn product_and_client() -> String {
    format!(
        "apiVersion: meshstore.io/v1
kind: ApiProduct
metadata: {{name: catalog}}
spec:
  hosts: [{HOST}]
  operations:
  - {{name: listProducts, methods: [GET], path: /api/v1/products}}
  limit: {{requests: {LIMIT}, per: minute}}
---
apiVersion: meshstore.io/v1
kind: ApiClient
metadata: {{name: bookshop}}
spec:
  products: [catalog]
"
    )
}
