//! An OIDC provider with a large JWKS, whose `UserInfo` endpoint never responds.

use std::{collections::HashMap, future::pending, net::SocketAddr};

use axum::{
    Form, Json, Router,
    routing::{get, post},
};
use bytes::Bytes;
use http::{
    Request, Response,
    header::{COOKIE, HOST, LOCATION, SET_COOKIE},
};
use http_body_util::Empty;
use hyper::body::Incoming;
use hyper_util::{client::legacy::Client, rt::TokioExecutor};
use jsonwebtoken::{Algorithm, EncodingKey, Header, encode, jwk::Jwk};
use rcgen::KeyPair;
use serde_json::json;
use tokio::{net::TcpListener, sync::watch};

pub(super) const CLIENT_ID: &str = "shop";

/// Serves the issuer `http://ADDRESS`, which takes any code for the nonce of its login. `hanging` counts the calls of
/// the `UserInfo` endpoint.
pub(super) async fn serve(address: SocketAddr, hanging: watch::Sender<usize>) {
    let issuer = format!("http://{address}");
    let metadata = json!({
        "issuer": issuer,
        "authorization_endpoint": format!("{issuer}/authorize"),
        "token_endpoint": format!("{issuer}/token"),
        "jwks_uri": format!("{issuer}/jwks"),
        "userinfo_endpoint": format!("{issuer}/userinfo"),
    });
    let key = EncodingKey::from_ec_der(&KeyPair::generate_for(&rcgen::PKCS_ECDSA_P256_SHA256).unwrap().serialize_der());
    // These 252 KB take about 9 MB as a JSON tree.
    let padding = vec![json!({"": 0}); 36_000];
    let jwks =
        json!({"keys": [Jwk::from_encoding_key(&key, Algorithm::ES256).unwrap()], "padding": padding}).to_string();
    let token = async move |Form(form): Form<HashMap<String, String>>| {
        let claims = json!({"iss": issuer, "sub": "ann", "aud": CLIENT_ID, "exp": u32::MAX, "nonce": form["code"]});
        Json(json!({"access_token": "a", "id_token": encode(&Header::new(Algorithm::ES256), &claims, &key).unwrap()}))
    };
    let user_info = async move || {
        hanging.send_modify(|count| *count += 1);
        pending::<()>().await;
    };
    let routes = Router::new()
        .route("/.well-known/openid-configuration", get(Json(metadata)))
        .route("/jwks", get(jwks))
        .route("/token", post(token))
        .route("/userinfo", get(user_info));
    axum::serve(TcpListener::bind(address).await.unwrap(), routes).await.unwrap();
}

/// Requests the page `/login` as a browser would, and returns from the provider with a valid code.
pub(super) async fn log_in(gateway: SocketAddr) -> Option<Response<Incoming>> {
    let redirect = browse(gateway, "/login", "").await?;
    let header = |name| redirect.headers().get(name)?.to_str().ok();
    let location = header(LOCATION)?;
    let parameter = |name| location.split(['?', '&']).find_map(|pair| pair.strip_prefix(name));
    let callback = format!("/.login/callback?state={}&code={}", parameter("state=")?, parameter("nonce=")?);
    browse(gateway, &callback, header(SET_COOKIE)?.split(';').next()?).await
}

async fn browse(gateway: SocketAddr, target: &str, cookie: &str) -> Option<Response<Incoming>> {
    let request = Request::get(format!("http://{gateway}{target}"))
        .header(HOST, "shop.test")
        .header("accept", "text/html")
        .header(COOKIE, cookie);
    let client = Client::builder(TokioExecutor::new()).build_http::<Empty<Bytes>>();
    client.request(request.body(Empty::new()).unwrap()).await.ok()
}
