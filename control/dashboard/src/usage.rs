//! The usage of API products, as JSON and as CSV.

use std::sync::Arc;

use axum::{
    extract::{Query, State, rejection::QueryRejection},
    response::Response,
};
use client::api::{GetUsageRequest, Usage, UsageTable};
use serde::Deserialize;

use super::{
    error::ApiError,
    json::{ApiQuery, CachedBody},
    types::{ApiUsage, ApiUsageRow},
};
use crate::Observer;

#[derive(Debug, Default, Deserialize)]
#[serde(default)]
pub(super) struct UsageParameters {
    from: String,
    to: String,
    /// Separated by commas.
    by: String,
    csv: bool,
}

pub(super) async fn usage(
    State(shared): State<Arc<Observer>>,
    api_query: ApiQuery,
    parameters: Result<Query<UsageParameters>, QueryRejection>,
) -> Result<Response, ApiError> {
    let Query(UsageParameters { from, to, by, csv }) = parameters?;
    let by = by.split_terminator(',').map(str::to_owned).collect();
    let request = GetUsageRequest { from, to, namespace: String::new(), by };
    let read = Box::pin(async {
        Ok::<_, ApiError>(ratelimit::read_usage(&shared.clients.store, &request, &api_query.visible).await?.usage)
    });
    let bodies = &shared.response_cache.bodies;
    if csv {
        let write = async { Ok(CachedBody::csv(UsageTable::new(&request.by, &read.await?).csv())?) };
        return bodies.respond_with(&api_query, write).await;
    }
    bodies.respond(&api_query, async { Ok(ApiUsage { usage: read.await?.into_iter().map(row).collect() }) }).await
}

fn row(Usage { day, namespace, client, product, operation, status, requests }: Usage) -> ApiUsageRow {
    ApiUsageRow { day, namespace, client, product, operation, status, requests }
}
