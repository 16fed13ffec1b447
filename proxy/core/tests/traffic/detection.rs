//! Protocol detection: traffic that looks like HTTP, on a port without a declared protocol, is handled as HTTP.

use std::time::Duration;

use proto::mesh::{TapConfig, TapFilter};
use tokio::{io::AsyncWriteExt, time::sleep};

use crate::{
    mesh::{Mesh, eventually},
    protected::{H2Client, PLAIN, Policies, ProtectedWorkload, read_until_closed, receive},
};

const FORGED: &str = "host: a\r\nconnection: close\r\nx-forwarded-client-cert: forged\r\n\r\n";

#[tokio::test(flavor = "multi_thread")]
async fn no_request_passes_as_tcp() {
    let workload = ProtectedWorkload::start(Mesh::start()).await;
    // The parts of a request line, between which the caller pauses for longer than any detection waits.
    let cases: [(&[&str], _); 13] = [
        (&["GET http://a/ HTTP/1.1\r\n"], Some(200)),
        (&["\r\nGET / HTTP/1.1\r\n"], Some(200)),
        (&["", "GET / HTTP/1.1\r\n"], Some(200)),
        (&["GE", "T / HTTP/1.1\r\n"], Some(200)),
        (&["GET / HT", "TP/1.1\r\n"], Some(200)),
        (&["delete / HTTP/1.1\r\n"], Some(400)),
        (&["GET  /\tHTTP/1.1\r\n"], Some(400)),
        (&["GET / HTTP/1.2\r\n"], Some(400)),
        (&["GET / http/1.1\n"], Some(400)),
        (&["GET /\r\n"], Some(400)),
        (&["CONNECT a:80 HTTP/1.1\r\n"], Some(403)),
        (&["CONNECT /healthz HTTP/1.1\r\n"], Some(400)),
        (&["purge", " / HTTP/1.1\r\n"], None),
    ];
    let check = async |caller, parts: &[&str], expected: Option<u16>| {
        let mut socket = workload.connect(caller, &[]).await.unwrap();
        let (last, earlier) = parts.split_last().unwrap();
        for part in earlier {
            socket.write_all(part.as_bytes()).await.unwrap();
            sleep(Duration::from_secs(2)).await;
        }
        socket.write_all(format!("{last}{FORGED}").as_bytes()).await.unwrap();
        let response = read_until_closed(&mut socket).await;
        assert!(!response.contains("forged"), "{caller} {parts:?}: {response}");
        if let Some(status) = expected {
            assert!(response.starts_with(&format!("HTTP/1.1 {status} ")), "{caller} {parts:?}: {response}");
        }
    };
    let all = cases.iter().flat_map(|(parts, expected)| [PLAIN, "shop"].map(|caller| check(caller, parts, *expected)));
    futures_util::future::join_all(all).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn other_protocols_pass_unchanged() {
    let workload = ProtectedWorkload::start(Mesh::start()).await;
    for start in ["ruok", "get /key\r\n", "\r\n", "OPTIONS * RTSP/1.0\r\n", "*1\r\n$4\r\nPING\r\nGET / HTTP/1.1\r\n"] {
        for caller in [PLAIN, "shop"] {
            let mut socket = workload.connect(caller, &[]).await.unwrap();
            socket.write_all(start.as_bytes()).await.unwrap();
            assert_eq!(receive(&mut socket, start).await.as_deref(), Some(start), "{caller}");
        }
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn a_method_in_lower_case_is_rejected_over_http2() {
    let workload = ProtectedWorkload::start(Mesh::start()).await;
    let client = H2Client::new(workload.connect("shop", &[b"h2"]).await.unwrap()).await;
    for (method, expected) in [("delete", 400), ("Delete", 400), ("DELETE", 200), ("M-SEARCH", 200)] {
        assert_eq!(client.status(method, "/").await, expected, "{method}");
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn a_tap_shows_a_refused_plaintext_caller_and_how_to_allow_it() {
    let mut workload = ProtectedWorkload::start(Mesh::start()).await;
    workload.apply(&Policies { is_strict: true, ..Policies::default() }).await;
    let observed = &workload.mesh.state.observed;
    observed
        .taps
        .send_replace(TapConfig { filters: vec![TapFilter { failed: true, ..Default::default() }], rate_max: 100 });
    eventually("the tap shows it", async || {
        let mut socket = workload.connect(PLAIN, &[]).await.unwrap();
        socket.write_all(b"GET / HTTP/1.1\r\n\r\n").await.unwrap();
        assert_eq!(read_until_closed(&mut socket).await, "");
        let requests = observed.requests.lock().unwrap();
        requests.iter().any(|request| request.details.contains("127.0.0.1") && request.details.contains("PERMISSIVE"))
    })
    .await;
}
