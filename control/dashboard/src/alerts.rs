//! Problems, their alerts, and silences.

use std::{collections::BTreeMap, sync::Arc};

use axum::{
    Extension, Json,
    extract::{Path, State, rejection::JsonRejection},
};
use http::StatusCode;
use observe::parse_state;
use proto::mesh::{self, AlertsResponse, CreateSilenceRequest};
use serde::Deserialize;

use crate::{
    DashboardState,
    access::SignedIn,
    error::ApiError,
    responses::{Alerts, Problem, Silence},
};

/// The response is not cached, so that it has a silence that was just created.
pub(crate) async fn list(
    State(state): State<Arc<DashboardState>>,
    Extension(signed_in): Extension<SignedIn>,
) -> Result<Json<Alerts>, ApiError> {
    Ok(Json(Box::pin(state.observer.alerts_of(signed_in.namespaces())).await?.into()))
}

/// The fields of `CreateSilenceRequest`.
#[derive(Debug, Default, Deserialize)]
#[serde(default, deny_unknown_fields)]
pub(crate) struct SilenceBody {
    matchers: BTreeMap<String, String>,
    seconds: u64,
    comment: String,
}

pub(crate) async fn create_silence(
    State(state): State<Arc<DashboardState>>,
    Extension(signed_in): Extension<SignedIn>,
    body: Result<Json<SilenceBody>, JsonRejection>,
) -> Result<Json<Silence>, ApiError> {
    let Json(SilenceBody { matchers, seconds, comment }) = body?;
    let request = CreateSilenceRequest { matchers, seconds, comment };
    Ok(Json(Box::pin(state.observer.create_silence(&signed_in.writer()?, request)).await?.into()))
}

pub(crate) async fn delete_silence(
    State(state): State<Arc<DashboardState>>,
    Extension(signed_in): Extension<SignedIn>,
    Path(id): Path<String>,
) -> Result<StatusCode, ApiError> {
    Box::pin(state.observer.delete_silence(&signed_in.writer()?, &id)).await?;
    Ok(StatusCode::NO_CONTENT)
}

impl From<AlertsResponse> for Alerts {
    fn from(AlertsResponse { problems, silences, receivers }: AlertsResponse) -> Self {
        let problems = problems.into_iter().map(Into::into).collect();
        Self { problems, silences: silences.into_iter().map(Into::into).collect(), receivers }
    }
}

impl From<mesh::Problem> for Problem {
    fn from(problem: mesh::Problem) -> Self {
        let mesh::Problem { name, severity, subject, summary, description, next_step, since, alert, node } = problem;
        let node = Some(node).filter(|node| !node.is_empty());
        let severity = parse_state(&severity);
        let alert = parse_state(&alert);
        Self { name, severity, subject, summary, description, next_step, since, alert, node }
    }
}

impl From<mesh::Silence> for Silence {
    fn from(mesh::Silence { id, matchers, ends_at, author, comment }: mesh::Silence) -> Self {
        Self { id, matchers, ends_at, author, comment }
    }
}
