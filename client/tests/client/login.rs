//! Logins, and new logins after a rejected token.

use crate::fake::Fake;
use bytes::Bytes;
use futures_util::StreamExt;
use meshstore_client::{Client, ClientError, Config, Get, Password, Put, User, WatchOptions};
use proto::etcdserverpb::{AuthenticateRequest, AuthenticateResponse, kv_server::KvServer, watch_server::WatchServer};
use std::{
    convert::Infallible,
    future::Future,
    pin::Pin,
    sync::{Arc, Mutex},
    task::{Context, Poll},
};
use tokio::net::TcpListener;
use tokio_stream::wrappers::TcpListenerStream;
use tonic::{
    Request, Response, Status,
    body::Body,
    codegen::http,
    server::{Grpc, NamedService},
    service::Routes,
};
use types::{KeyRange, Revision};

/// The state of [`FakeAuth`].
#[derive(Default)]
struct AuthState {
    /// The valid token. `None`: authentication is disabled.
    token: Option<String>,
    logins: usize,
}

/// The authentication of a fake server. Tests can change its token at any time.
#[derive(Clone, Default)]
struct FakeAuth(Arc<Mutex<AuthState>>);

impl FakeAuth {
    fn set_token(&self, token: &str) {
        self.0.lock().unwrap().token = Some(token.to_owned());
    }

    fn logins(&self) -> usize {
        self.0.lock().unwrap().logins
    }

    fn authenticate(&self, request: &AuthenticateRequest) -> Result<Response<AuthenticateResponse>, Status> {
        let mut state = self.0.lock().unwrap();
        state.logins += 1;
        match &state.token {
            None => Err(Status::failed_precondition("etcdserver: authentication is not enabled")),
            Some(_) if (request.name.as_str(), request.password.as_str()) != ("root", "secret") => {
                Err(Status::invalid_argument("etcdserver: authentication failed, invalid user ID or password"))
            }
            Some(token) => Ok(Response::new(AuthenticateResponse { header: None, token: token.clone() })),
        }
    }

    fn check(&self, request: Request<()>) -> Result<Request<()>, Status> {
        let sent = request.metadata().get("token").map(|token| token.to_str().unwrap().to_owned());
        match (&self.0.lock().unwrap().token, sent) {
            (Some(_), None) => Err(Status::invalid_argument("etcdserver: user name is empty")),
            (Some(token), Some(sent)) if *token != sent => {
                Err(Status::unauthenticated("etcdserver: invalid auth token"))
            }
            _ => Ok(request),
        }
    }
}

impl NamedService for FakeAuth {
    const NAME: &'static str = "etcdserverpb.Auth";
}

impl tower::Service<http::Request<Body>> for FakeAuth {
    type Response = http::Response<Body>;
    type Error = Infallible;
    type Future = Pin<Box<dyn Future<Output = Result<Self::Response, Infallible>> + Send>>;

    fn poll_ready(&mut self, _: &mut Context<'_>) -> Poll<Result<(), Infallible>> {
        Poll::Ready(Ok(()))
    }

    fn call(&mut self, request: http::Request<Body>) -> Self::Future {
        let auth = self.clone();
        let response = tower::service_fn(move |request: Request<AuthenticateRequest>| {
            std::future::ready(auth.authenticate(request.get_ref()))
        });
        Box::pin(async { Ok(Grpc::new(tonic_prost::ProstCodec::default()).unary(response, request).await) })
    }
}

/// Starts a fake server with authentication, and returns its endpoint.
async fn serve(fake: &Fake, auth: &FakeAuth) -> String {
    let kv = auth.clone();
    let watch = auth.clone();
    let routes = Routes::new(KvServer::with_interceptor(fake.clone(), move |request| kv.check(request)))
        .add_service(WatchServer::with_interceptor(fake.clone(), move |request| watch.check(request)))
        .add_service(auth.clone());
    let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
    let endpoint = listener.local_addr().unwrap().to_string();
    let incoming = TcpListenerStream::new(listener);
    tokio::spawn(tonic::transport::Server::builder().add_routes(routes).serve_with_incoming(incoming));
    endpoint
}

fn client(endpoint: String, password: &str) -> Client {
    let user = User { name: "root".into(), password: Password::new(password.into()) };
    Client::connect(&Config { user: Some(user), ..Config::new([endpoint]) }).unwrap()
}

#[tokio::test]
async fn a_client_logs_in_once_and_again_after_a_rejected_token() {
    let fake = Fake::new();
    let auth = FakeAuth::default();
    auth.set_token("one");
    let client = client(serve(&fake, &auth).await, "secret");
    client.put(Put::new("a", "1")).await.unwrap();
    client.get(Get::key("a")).await.unwrap();
    assert_eq!(auth.logins(), 1);
    auth.set_token("two");
    let calls = (0..8).map(|_| client.get(Get::key("a")));
    assert!(futures_util::future::join_all(calls).await.iter().all(Result::is_ok));
    assert_eq!(auth.logins(), 2, "the first rejected call logs in for all");
    auth.set_token("three");
    client.put(Put::new("b", "2")).await.unwrap();
    assert_eq!((auth.logins(), fake.state().revision), (3, 3), "a rejected write is made once");
}

#[tokio::test]
async fn with_authentication_disabled_there_is_one_login_attempt() {
    let fake = Fake::new();
    let auth = FakeAuth::default();
    let client = client(serve(&fake, &auth).await, "secret");
    client.put(Put::new("a", "1")).await.unwrap();
    client.put(Put::new("a", "2")).await.unwrap();
    assert_eq!(auth.logins(), 1);
    auth.set_token("one");
    client.put(Put::new("a", "3")).await.unwrap();
    assert_eq!(auth.logins(), 2);
}

#[tokio::test]
async fn a_login_with_a_wrong_password_is_not_retried() {
    let fake = Fake::new();
    let auth = FakeAuth::default();
    auth.set_token("one");
    let client = client(serve(&fake, &auth).await, "wrong");
    let rejected = client.put(Put::new("a", "1")).await;
    let text = "etcdserver: authentication failed, invalid user ID or password";
    assert!(matches!(&rejected, Err(ClientError::Rejected { text: reported, .. }) if reported == text), "{rejected:?}");
    assert_eq!((auth.logins(), fake.state().revision), (1, 1));
}

#[tokio::test]
async fn a_watch_logs_in_again_too() {
    let fake = Fake::new();
    let auth = FakeAuth::default();
    auth.set_token("one");
    let client = client(serve(&fake, &auth).await, "secret");
    client.get(Get::key("a")).await.unwrap();
    auth.set_token("two");
    let options = WatchOptions { start: Revision::new(1), ..WatchOptions::default() };
    let mut watch = client.watch(KeyRange::One(Bytes::from("a")), options).await.unwrap();
    fake.write(&["a"]);
    assert_eq!(watch.next().await.unwrap().unwrap().events.len(), 1);
    assert_eq!(auth.logins(), 2);
}
