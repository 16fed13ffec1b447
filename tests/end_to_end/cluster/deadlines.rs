//! The server enforces a client's deadline when there is no quorum.

use std::time::{Duration, Instant};

use client::{Get, Put};
use harness::{Cluster, eventually};
use http::Uri;
use hyper_util::{
    client::legacy::{Client, connect::HttpConnector},
    rt::TokioExecutor,
};
use proto::etcdserverpb::{PutRequest, RangeRequest, kv_client::KvClient};
use serde_json::{Value, json};
use tonic::{Code, Request, Status, body::Body};

const TIMEOUT: Duration = Duration::from_millis(300);
/// Less than the server's own timeout.
const RESPONSE_WITHIN: Duration = Duration::from_secs(4);

/// A client that sends its deadline, but does not enforce it.
fn client_without_timeout(cluster: &Cluster, at: usize) -> KvClient<Client<HttpConnector, Body>> {
    let client = Client::builder(TokioExecutor::new()).http2_only(true).build_http();
    KvClient::with_origin(client, Uri::try_from(format!("http://{}", cluster.member(at).etcd)).unwrap())
}

fn with_deadline<T>(message: T) -> Request<T> {
    let mut request = Request::new(message);
    request.set_timeout(TIMEOUT);
    request
}

fn assert_deadline_exceeded<T: std::fmt::Debug>(response: Result<T, Status>, since: Instant) {
    let status = response.unwrap_err();
    assert_eq!((status.code(), status.message()), (Code::DeadlineExceeded, "context deadline exceeded"));
    assert!(since.elapsed() >= TIMEOUT && since.elapsed() < RESPONSE_WITHIN, "{:?}", since.elapsed());
}

#[tokio::test(flavor = "multi_thread")]
async fn a_write_past_its_deadline_fails_and_is_never_applied() {
    let mut cluster = Cluster::of_three().await;
    let leader = cluster.leader().await;
    let [alone, other] = [1, 2].map(|step| (leader + step) % 3);
    cluster.kill(other);
    cluster.kill(leader);

    let mut kv = client_without_timeout(&cluster, alone);
    for number in 0..3 {
        let since = Instant::now();
        let late = PutRequest { key: format!("late/{number}").into(), ..Default::default() };
        assert_deadline_exceeded(kv.put(with_deadline(late)).await, since);
    }
    let since = Instant::now();
    assert_deadline_exceeded(
        kv.range(with_deadline(RangeRequest { key: "late/0".into(), ..Default::default() })).await,
        since,
    );
    let (status, response) = put_as_json(&cluster, alone, "300m").await;
    assert_eq!((status, &response["code"]), (504, &json!(4)), "{response}");
    let (status, response) = put_as_json(&cluster, alone, "soon").await;
    assert_eq!((status, &response["code"]), (400, &json!(3)), "{response}");

    cluster.start(other).await;
    let client = cluster.client_of(alone);
    // Entries keep their order, so an earlier write would be visible by now.
    let put = || async { client.put(Put::new("then", "1")).await.ok() };
    eventually("a quorum", put).await;
    let found = client.get(Get::prefix("late/")).await.unwrap();
    assert!(found.kvs.is_empty(), "{} were written late", found.kvs.len());
}

/// Puts `late/json` through the JSON gateway. Returns the HTTP status and the body.
async fn put_as_json(cluster: &Cluster, at: usize, timeout: &str) -> (u16, Value) {
    use http_body_util::{BodyExt, Full};
    let client: Client<HttpConnector, Full<bytes::Bytes>> = Client::builder(TokioExecutor::new()).build_http();
    let request = http::Request::post(format!("http://{}/v3/kv/put", cluster.member(at).etcd));
    // The key is `late/json`.
    let request = request.header("Grpc-Timeout", timeout).body(Full::from(r#"{"key":"bGF0ZS9qc29u"}"#)).unwrap();
    let (head, body) = client.request(request).await.unwrap().into_parts();
    (head.status.as_u16(), serde_json::from_slice(&body.collect().await.unwrap().to_bytes()).unwrap())
}
