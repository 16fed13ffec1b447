//! All apps together over plain HTTP, behind a proxy that routes by `Host` as a sidecar does.

use std::{collections::HashMap, sync::OnceLock, time::Duration};

use axum::extract::State;
use http::{HeaderMap, HeaderValue, Uri, header};
use serde_json::Value;

use super::*;
use crate::http::{Call, Client, HttpResponse};

/// Routes requests by `Host`, and records host and user of each.
#[derive(Debug)]
struct HostProxy {
    apps: OnceLock<HashMap<&'static str, SocketAddr>>,
    seen: std::sync::Mutex<Vec<(String, Option<String>)>>,
    client: Client,
}

impl HostProxy {
    async fn forward(State(proxy): State<Arc<Self>>, uri: Uri, headers: HeaderMap) -> Response {
        let text =
            |name: header::HeaderName| headers.get(name).and_then(|value| value.to_str().ok()).map(str::to_owned);
        let host = text(header::HOST).unwrap();
        let user = text(headers::END_USER);
        proxy.seen.lock().unwrap().push((host.clone(), user));
        let Some(&to) = proxy.apps.get().unwrap().get(host.as_str()) else {
            return StatusCode::NOT_FOUND.into_response();
        };
        let call = Call { to, host: &host, path: uri.path(), headers, timeout: TIMEOUT };
        let response = proxy.client.get(call).await.unwrap();
        (response.status, response.body).into_response()
    }
}

const TIMEOUT: Duration = Duration::from_secs(10);

struct Bookinfo {
    page: SocketAddr,
    reviews: SocketAddr,
    proxy: Arc<HostProxy>,
    client: Client,
}

impl Bookinfo {
    /// `without`: a service that is missing.
    async fn start(version: Version, without: &str) -> Self {
        let proxy = HostProxy { apps: OnceLock::new(), seen: std::sync::Mutex::default(), client: Client::new() };
        let proxy = Arc::new(proxy);
        let outbound = serve(Router::new().fallback(HostProxy::forward).with_state(Arc::clone(&proxy))).await;
        let start = async |app: App, version: Version| {
            let pod = format!("{app}-{version}");
            serve(router(app, version, pod.into(), Upstream::new(Some(outbound)))).await
        };
        let reviews = start(App::Reviews, version).await;
        let mut apps = HashMap::from([
            ("details:9080", start(App::Details, Version::V1).await),
            ("reviews:9080", reviews),
            ("ratings:9080", start(App::Ratings, Version::V1).await),
        ]);
        apps.remove(without);
        proxy.apps.set(apps).unwrap();
        Self { page: start(App::Productpage, Version::V1).await, reviews, proxy, client: Client::new() }
    }

    async fn get(&self, to: SocketAddr, path: &str, headers: HeaderMap) -> HttpResponse {
        self.client.get(Call { to, host: "shop", path, headers, timeout: TIMEOUT }).await.unwrap()
    }

    async fn json(&self, to: SocketAddr, path: &str) -> Value {
        let response = self.get(to, path, HeaderMap::new()).await;
        assert_eq!(response.status, StatusCode::OK, "{path}: {}", response.text());
        serde_json::from_slice(&response.body).unwrap()
    }
}

async fn serve(router: Router) -> SocketAddr {
    let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
    let address = listener.local_addr().unwrap();
    tokio::spawn(async move { axum::serve(listener, router).await });
    address
}

#[tokio::test]
async fn reviews_show_stars_by_version() {
    let stars = |color: &str| serde_json::json!({ "stars": 5, "color": color });
    for (version, expected) in [(Version::V1, Value::Null), (Version::V2, stars("black")), (Version::V3, stars("red"))]
    {
        let bookinfo = Bookinfo::start(version, "").await;
        let response = bookinfo.json(bookinfo.reviews, "/reviews/0").await;
        assert_eq!(response["reviews"][0]["rating"], expected, "{version:?}");
        assert_eq!(response["podname"], format!("reviews-{version}"));
    }
}

#[tokio::test]
async fn the_page_shows_which_pod_responded() {
    let bookinfo = Bookinfo::start(Version::V3, "").await;
    let response = bookinfo.get(bookinfo.page, "/productpage", HeaderMap::new()).await;
    let html = response.text();
    for part in ["data-pod=\"details-v1\"", "data-pod=\"reviews-v3\"", "productpage-v1", "class=\"red\"", "Shakespeare"]
    {
        assert!(html.contains(part), "{part} in {html}");
    }
    let mut hosts: Vec<_> = bookinfo.proxy.seen.lock().unwrap().iter().map(|(host, _)| host.clone()).collect();
    hosts.sort_unstable();
    assert_eq!(hosts, ["details:9080", "ratings:9080", "reviews:9080"]);
}

#[tokio::test]
async fn the_signed_in_user_is_propagated_to_every_service() {
    let bookinfo = Bookinfo::start(Version::V2, "").await;
    let call = |path| Call { to: bookinfo.page, host: "shop", path, headers: HeaderMap::new(), timeout: TIMEOUT };
    let response = bookinfo.client.post_form(call("/login"), "username=jason&passwd=x").await.unwrap();
    assert_eq!(
        (response.status, &response.headers[header::LOCATION]),
        (StatusCode::FOUND, &"/productpage".parse().unwrap())
    );
    let cookie = response.headers[header::SET_COOKIE].to_str().unwrap().split(';').next().unwrap();

    let cookie = HeaderMap::from_iter([(header::COOKIE, HeaderValue::from_str(cookie).unwrap())]);
    let html = bookinfo.get(bookinfo.page, "/productpage", cookie).await.text();
    assert!(html.contains("Signed in as <b>jason</b>"), "{html}");
    let seen = bookinfo.proxy.seen.lock().unwrap().clone();
    assert_eq!(seen.len(), 3);
    assert!(seen.iter().all(|(_, user)| user.as_deref() == Some("jason")), "{seen:?}");

    let rejected = bookinfo.client.post_form(call("/login"), "username=%0D%0Ax&passwd=x").await.unwrap();
    assert_eq!(rejected.status, StatusCode::BAD_REQUEST);
}

#[tokio::test]
async fn an_end_user_header_from_an_external_client_is_not_trusted() {
    let bookinfo = Bookinfo::start(Version::V2, "").await;
    let forged = HeaderMap::from_iter([(headers::END_USER, HeaderValue::from_static("jason"))]);
    bookinfo.get(bookinfo.page, "/productpage", forged).await;
    let seen = bookinfo.proxy.seen.lock().unwrap().clone();
    assert!(!seen.is_empty() && seen.iter().all(|(_, user)| user.is_none()), "{seen:?}");
}

#[tokio::test]
async fn a_missing_service_shows_an_error_and_reviews_are_retried() {
    let bookinfo = Bookinfo::start(Version::V1, "reviews:9080").await;
    let response = bookinfo.get(bookinfo.page, "/productpage", HeaderMap::new()).await;
    assert_eq!(response.status, StatusCode::OK);
    assert!(response.text().contains("data-service=\"reviews\" data-failed=\"404\""), "{}", response.text());
    let requests = bookinfo.proxy.seen.lock().unwrap().iter().filter(|(host, _)| host == "reviews:9080").count();
    assert_eq!(requests, 2);

    let bookinfo = Bookinfo::start(Version::V2, "ratings:9080").await;
    let response = bookinfo.json(bookinfo.reviews, "/reviews/0").await;
    assert_eq!(response["reviews"].as_array().unwrap().len(), 2);
    assert!(response["reviews"][0]["rating"]["error"].is_string(), "{response}");
}

#[tokio::test]
async fn the_api_has_the_original_paths() {
    let bookinfo = Bookinfo::start(Version::V2, "").await;
    assert_eq!(bookinfo.json(bookinfo.page, "/api/v1/products").await[0]["title"], "The Comedy of Errors");
    assert_eq!(bookinfo.json(bookinfo.page, "/api/v1/products/0").await["author"], "William Shakespeare");
    assert_eq!(bookinfo.json(bookinfo.page, "/api/v1/products/0/reviews").await["podname"], "reviews-v2");
    assert_eq!(bookinfo.json(bookinfo.page, "/api/v1/products/0/ratings").await["ratings"]["Reviewer2"], 4);
    assert_eq!(bookinfo.json(bookinfo.page, "/health").await["status"], "productpage is healthy");
    for (path, status) in
        [("/api/v1/products/7", StatusCode::NOT_FOUND), ("/api/v1/products/x", StatusCode::BAD_REQUEST)]
    {
        assert_eq!(bookinfo.get(bookinfo.page, path, HeaderMap::new()).await.status, status, "{path}");
    }
}
