//! Background traffic, so that each page of the dashboard has something to show. Failures are ignored: the dashboard
//! shows them.

use std::{net::SocketAddr, time::Duration};

use base64::{Engine, prelude::BASE64_STANDARD};
use http::{HeaderMap, HeaderValue, header::COOKIE};
use serde_json::{Value, json};
use tokio::time::{Interval, MissedTickBehavior, interval};

use super::{
    apps::{App, Version},
    http::{Call, Client},
    topology::Topology,
};

/// Timeout of a request.
const TIMEOUT: Duration = Duration::from_secs(10);
/// One request in this many is from jason, whom some of the example routes treat in another way.
const JASON: usize = 3;
/// The host of the product in `api.yaml`.
const API_HOST: &str = "api.bookinfo.example.com";
/// The requests that the API's clients take turns to send.
const API_PATHS: [&str; 3] = ["/api/v1/products", "/api/v1/products/0", "/api/v1/products/0/reviews"];

/// Opens the page, calls the API with each of the keys, and writes to the store, all without an end.
pub(super) async fn run(topology: Topology, api_keys: Vec<String>) -> anyhow::Result<()> {
    let client = Client::new();
    let sidecar = topology.pod(App::Productpage, Version::V1).outbound;
    let keys: Vec<_> = api_keys.iter().map(HeaderValue::try_from).collect::<Result<_, _>>()?;
    tokio::join!(
        open_page(&client, topology.page),
        call_api(&client, topology.page, &keys),
        use_store(&client, sidecar)
    );
    Ok(())
}

fn every(period: Duration) -> Interval {
    let mut next = interval(period);
    next.set_missed_tick_behavior(MissedTickBehavior::Skip);
    next
}

async fn open_page(client: &Client, page: SocketAddr) {
    let host = page.to_string();
    let mut next = every(Duration::from_millis(300));
    for user in (0..JASON).cycle() {
        next.tick().await;
        let cookie = (user == 0).then(|| (COOKIE, HeaderValue::from_static("session=jason")));
        let headers = HeaderMap::from_iter(cookie);
        drop(client.get(Call { to: page, host: &host, path: "/productpage", headers, timeout: TIMEOUT }).await);
    }
}

async fn call_api(client: &Client, gateway: SocketAddr, keys: &[HeaderValue]) {
    let mut next = every(Duration::from_secs(1));
    for (key, path) in keys.iter().cycle().zip(API_PATHS.into_iter().cycle()) {
        next.tick().await;
        let mut headers = HeaderMap::new();
        headers.insert("x-api-key", key.clone());
        drop(client.get(Call { to: gateway, host: API_HOST, path, headers, timeout: TIMEOUT }).await);
    }
}

/// Writes keys as productpage: by etcd's JSON gateway, through the outbound port of that app's sidecar. The sidecar
/// adds the identity that `store.yaml` grants the prefix to.
async fn use_store(client: &Client, sidecar: SocketAddr) {
    let post = async |path, body| {
        let call = Call {
            to: sidecar,
            host: "store.meshstore-system:2379",
            path,
            headers: HeaderMap::new(),
            timeout: TIMEOUT,
        };
        serde_json::from_slice::<Value>(&client.post_json(call, &body).await.ok()?.body).ok()
    };
    let put = async |key: &str, value: Value, lease: &Value| {
        let [key, value] = [format!("/bookinfo/{key}"), value.to_string()].map(|text| BASE64_STANDARD.encode(text));
        post("/v3/kv/put", json!({ "key": key, "value": value, "lease": lease })).await
    };
    let mut next = every(Duration::from_secs(3));
    for round in 1..=u64::MAX {
        next.tick().await;
        put("stats/orders", json!(round), &json!(0)).await;
        put("config/offer", json!({ "product": 0, "discountPercent": 5 + round / 5 % 4 * 5 }), &json!(0)).await;
        if let Some(lease) = post("/v3/lease/grant", json!({ "TTL": 15 })).await {
            put("instances/productpage-v1", json!({ "version": "v1" }), &lease["ID"]).await;
        }
    }
}
