//! How a request reaches its backend: sizes, timeouts, retries, protocols and load balancing.

use std::time::Duration;

use tokio::{
    io::{AsyncBufReadExt, AsyncWriteExt, BufReader},
    net::{TcpListener, TcpSocket, TcpStream},
};

use super::{open_stream, receives, serve, service, sticky_cookie};

#[tokio::test(flavor = "multi_thread")]
async fn a_body_has_one_mebibyte_by_default_and_buffers_need_no_tuning() {
    let table = "
        a.test/ v1: {}
        a.test/small v1: {proxy-body-size: 1k}
        a.test/any v1: {proxy-body-size: 0}
        a.test/streamed v1: {proxy-body-size: 1k, proxy-request-buffering: 'off'}";
    let gateway = serve(table).await;
    let cases = "
        POST a.test/ body:1048576 => 200
        POST a.test/ body:1048577 http:2 => 413 upstreams:none
        POST a.test/small body:1024 => 200
        POST a.test/small body:1025 => 413
        POST a.test/small body:1025 transfer-encoding:chunked => 413 upstreams:none
        POST a.test/small body:1025 content-type:application/grpc http:2 => 200 grpc-status:2 upstreams:none
        POST a.test/ body:12 transfer-encoding:chunked => 200 >content-length:12
        PUT a.test/any body:2000000 transfer-encoding:chunked x-do:once-close@v1 => 200 >content-length:2000000
        POST a.test/streamed body:12 transfer-encoding:chunked => 200 >transfer-encoding:chunked
        POST a.test/streamed body:1025 transfer-encoding:chunked => 413
        POST a.test/any body:3000000 => 200";
    gateway.expect(cases).await;
    gateway.expect(&format!("GET a.test/ x-do:x-large={0}@v1 => 200 x-large:{0}", "a".repeat(50_000))).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn silence_ends_a_request_or_a_stream_but_its_duration_does_not() {
    let table = "
        slow.test/ v1: {proxy-read-timeout: 1}
        stream.test/ manual: {proxy-read-timeout: 3, proxy-send-timeout: 3}";
    let gateway = serve(table).await;
    gateway.expect("POST slow.test/ x-do:20000ms@v1 => 504").await;
    for is_websocket in [false, true] {
        let [mut client, mut backend] = open_stream(&gateway, "stream.test", is_websocket).await;
        for _ in 0..20 {
            backend.write_all(b"tick\n").await.unwrap();
            assert!(receives(&mut client, "tick").await);
            tokio::time::sleep(Duration::from_millis(200)).await;
        }
        assert!(!receives(&mut client, "tick").await);
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn a_request_has_three_tries_but_a_post_is_sent_once() {
    let table = "
        a.test/ v1: {}
        full.test/ full: {proxy-connect-timeout: 1}";
    let gateway = serve(table).await;
    // The kernel ignores further connections while the accept queue is full.
    let socket = TcpSocket::new_v4().unwrap();
    let address = harness::free_port();
    socket.bind(address).unwrap();
    let _listener = socket.listen(0).unwrap();
    let _queued = TcpStream::connect(address).await.unwrap();
    gateway.apply(&[&service("full", &address.port().to_string())]).await;
    let cases = "
        GET a.test/ x-do:close@v1 => 503 upstreams:v1,v1,v1
        POST a.test/ body:1 x-do:close@v1 => 503 upstreams:v1
        GET a.test/ x-do:once-close@v1 => 200
        GET a.test/ x-do:503@v1 => 503 upstreams:v1
        GET full.test/ => 503";
    gateway.expect(cases).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_backend_speaks_grpc_or_unverified_tls() {
    let table = "
        plain.test/ v1: {}
        grpc.test/ v2: {backend-protocol: GRPC}
        tls.test/ secure: {backend-protocol: https}";
    let gateway = serve(table).await;
    let cases = "
        GET https://plain.test/ http:2 x-do:connection@v1 => 200 version:HTTP/1.1
        POST https://grpc.test/a/B http:2 content-type:application/grpc x-do:connection@v2 => 200 version:HTTP/2.0 grpc-status:0
        GET tls.test/ => 200 secure";
    gateway.expect(cases).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_cookie_or_a_hash_keeps_a_client_at_its_backend() {
    let gateway = serve("a.test/app both: {affinity: cookie, session-cookie-name: route, session-cookie-max-age: 60, load-balance: ewma}").await;
    let cookie = sticky_cookie(&gateway, "a.test/app").await;
    assert!(cookie.starts_with("route=") && cookie.ends_with("; Max-Age=60; Path=/app; HttpOnly"), "{cookie}");
    gateway.apply(&[&super::ingresses("a.test/app both: {upstream-hash-by: $request_uri}")]).await;
    let mut backends = std::collections::BTreeSet::new();
    for key in 0..30 {
        let (_, headers) = gateway.send(&format!("GET a.test/app?{key}")).await;
        gateway.expect(&format!("3x GET a.test/app?{key} => 200 {}", headers["backend"])).await;
        backends.insert(headers["backend"].clone());
    }
    assert_eq!(backends.len(), 2);
}

#[tokio::test(flavor = "multi_thread")]
async fn an_error_page_keeps_the_status_and_gets_no_credentials() {
    let table = "
        manual.test/ v1: {custom-http-errors: '404', default-backend: manual}
        a.test/ v1: {custom-http-errors: '404,413', default-backend: v2, proxy-body-size: 1k}
        local.test/ v1: {custom-http-errors: '404', default-backend: v2, disable-proxy-intercept-errors: true}";
    let cases = "
        GET a.test/ => 200 v1
        GET a.test/ x-do:500@v1 => 500 upstreams:v1
        GET a.test/cart x-do:404@v1 => 404 v2
        POST a.test/ body:1025 => 413 v2
        GET local.test/ x-do:404@v1 => 404 v1";
    let gateway = serve(table).await;
    gateway.expect(cases).await;

    let listener = TcpListener::bind(harness::free_port()).await.unwrap();
    gateway.apply(&[&service("manual", &listener.local_addr().unwrap().port().to_string())]).await;
    // This Service closes the connection without a response, so the client gets the original one.
    let read_head = async {
        let mut stream = BufReader::new(listener.accept().await.unwrap().0);
        let mut head = String::new();
        while stream.read_line(&mut head).await.unwrap() > "\r\n".len() {}
        head
    };
    let request = gateway.expect("GET manual.test/cart?token=hunter2 x-do:404@v1 cookie:a=hunter2 => 404 v1");
    let (head, ()) = tokio::join!(tokio::time::timeout(harness::WAIT_TIMEOUT, read_head), request);
    let head = head.unwrap();
    assert!(head.contains("x-code: 404") && head.contains("x-original-uri: /cart"), "{head}");
    assert!(!head.contains("hunter2"), "{head}");
}

#[tokio::test(flavor = "multi_thread")]
async fn the_config_map_of_a_class_sets_headers_and_a_default_backend() {
    let gateway = serve("a.test/app v1: {}").await;
    let headers = "{apiVersion: v1, kind: ConfigMap, metadata: {name: headers}, data: {X-Cluster: west}}";
    let keys = "proxy-set-headers: default/headers, add-headers: default/headers, default-backend-service: default/v2";
    gateway.apply(&[headers, &super::settings(keys)]).await;
    let cases = "
        GET a.test/app x-cluster:forged => 200 v1 >x-cluster:west x-cluster:west
        GET a.test/other cookie:a=b => 200 v2 >cookie
        GET unknown.test/ => 200 v2";
    gateway.expect(cases).await;
}
