//! The usage of API products, as JSON and as CSV.

use std::sync::Arc;

use axum::extract::{Query, State};
use client::api::{GetUsageRequest, Usage, UsageTable};
use serde::Deserialize;

use crate::{
    DashboardState,
    error::{ApiError, HandlerResult},
    json::{ApiQuery, CachedBody},
    parameters::Parameters,
    responses::{ApiUsage, ApiUsageRow},
};

#[derive(Debug, Default, Deserialize)]
#[serde(default)]
pub(crate) struct UsageParameters {
    from: String,
    to: String,
    /// The fields by which the usage is grouped, separated by commas.
    by: String,
    csv: bool,
}

pub(crate) async fn usage(
    State(state): State<Arc<DashboardState>>,
    api_query: ApiQuery,
    parameters: Parameters<UsageParameters>,
) -> HandlerResult {
    let Query(UsageParameters { from, to, by, csv }) = parameters?;
    let by = by.split_terminator(',').map(str::to_owned).collect();
    let request = GetUsageRequest { from, to, namespace: String::new(), by };
    let read = Box::pin(async {
        Ok::<_, ApiError>(ratelimit::read_usage(&state.clients.store, &request, &api_query.visible).await?.usage)
    });
    let bodies = &state.bodies;
    if csv {
        let write = Box::pin(async { Ok(CachedBody::csv(UsageTable::new(&request.by, &read.await?).csv())?) });
        return bodies.respond_with(&api_query, write).await;
    }
    bodies.respond(&api_query, async { Ok(ApiUsage { usage: read.await?.into_iter().map(row).collect() }) }).await
}

fn row(Usage { day, namespace, client, product, operation, status, requests }: Usage) -> ApiUsageRow {
    ApiUsageRow { day, namespace, client, product, operation, status, requests }
}
