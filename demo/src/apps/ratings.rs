//! The ratings service: the stars that each reviewer gave.

use axum::{Json, Router, extract::Path, routing::get};
use serde_json::{Value, json};

use super::{ErrorResponse, product_id};

pub(super) fn router() -> Router {
    Router::new().route("/ratings/{id}", get(ratings))
}

async fn ratings(Path(id): Path<String>) -> Result<Json<Value>, ErrorResponse> {
    let id = product_id(&id)?;
    Ok(Json(json!({ "id": id, "ratings": { "Reviewer1": 5, "Reviewer2": 4 } })))
}
