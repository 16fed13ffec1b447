//! A gateway with a filter that holds memory and reserves nothing. Only tests have that filter.

use std::{net::SocketAddr, pin::pin, sync::Arc, time::Duration};

use agent::{Limits, Problems, Role};
use codecs::{BufferedSocket, Io};
use futures_util::{StreamExt, stream::FuturesUnordered};
use net::ConnectionTable;
use proto::{
    envoy::config::{
        core::v3::Metadata,
        route::v3::{DirectResponseAction, route::Action},
    },
    google::protobuf::{Struct, Value, value::Kind},
};
use tokio::{
    io::{AsyncReadExt, AsyncWriteExt},
    net::{TcpListener, TcpStream},
};

use super::{
    ConnectionVersions,
    exchange::{Exchange, Flow},
    handshake,
};
use crate::{fuzzing::TestListener, overload};

const HELD_BYTES: usize = 4 << 20;

pub(super) fn hold_memory(exchange: &mut Exchange) -> Flow<'_> {
    if exchange.head.uri.path() == "/hold-memory" {
        exchange.head.extensions.insert(Arc::new(vec![1_u8; HELD_BYTES]));
    }
    Flow::Continue
}

/// Serves `listener` within the budget of `table`. Its route belongs to `namespace`.
async fn serve(table: Arc<ConnectionTable>, namespace: &str, mut listener: TestListener) -> SocketAddr {
    let source = format!("/apis/networking.istio.io/v1/namespaces/{namespace}/virtual-service/web");
    let istio = Struct { fields: [("config".to_owned(), Value { kind: Some(Kind::StringValue(source)) })].into() };
    listener.route.metadata =
        Some(Metadata { filter_metadata: [("istio".to_owned(), istio)].into(), ..Metadata::default() });
    let versions = ConnectionVersions::new(Arc::new(listener.connection()));
    let port = TcpListener::bind("127.0.0.1:0").await.unwrap();
    let address = port.local_addr().unwrap();
    tokio::spawn(async move {
        while let Ok((stream, client)) = port.accept().await {
            let (slot, evicted) = table.admit(client.ip()).unwrap();
            let served = handshake(versions.clone(), BufferedSocket::new(Io::Plain(stream)));
            tokio::spawn(async move {
                let served = pin!(async { served.await?.await });
                futures_util::future::select(evicted, pin!(slot.account().run(served))).await;
            });
        }
    });
    address
}

/// A field of the process's status, in bytes. Source: `proc_pid_status(5)`.
fn status_bytes(field: &str) -> usize {
    let status = std::fs::read_to_string("/proc/self/status").unwrap();
    status.split_whitespace().skip_while(|word| *word != field).nth(1).unwrap().parse::<usize>().unwrap() << 10
}

/// This test measures the memory of its process, so it needs nextest's process per test. Its 300 requests ask for 1,200
/// MiB.
#[tokio::test]
async fn memory_that_nothing_reserves_is_limited_and_sheds_its_namespace() {
    let limits = Limits { memory_bytes: 512 << 20, ..Limits::default() };
    let budget = overload::budget(&limits, Role::Gateway);
    let table = ConnectionTable::with_budget("test", 1_000, Some(budget));
    tokio::spawn(overload::measure_memory(table.clone(), limits.clone(), budget, Problems::default()));
    let silent = TcpListener::bind("127.0.0.1:0").await.unwrap();
    let shop = TestListener { endpoint: silent.local_addr().unwrap(), ..TestListener::gateway() };
    let shop = serve(table.clone(), "shop", shop).await;
    let mut bank = TestListener::gateway();
    bank.route.action = Some(Action::DirectResponse(DirectResponseAction { status: 200, ..Default::default() }));
    let bank = serve(table.clone(), "bank", bank).await;
    let call = async |address, path: &str| {
        let mut stream = TcpStream::connect(address).await?;
        stream.write_all(format!("GET {path} HTTP/1.1\r\nhost: a\r\n\r\n").as_bytes()).await?;
        let mut start = [0; "HTTP/1.1 200".len()];
        stream.read_exact(&mut start).await.map(|_| start.ends_with(b"200"))
    };

    let mut flood: FuturesUnordered<_> = (0..300).map(|_| call(shop, "/hold-memory")).collect();
    while flood.len() > limits.memory_bytes / HELD_BYTES {
        tokio::time::timeout(Duration::from_mins(1), flood.next()).await.expect("a request is shed");
    }
    for _ in 0..20 {
        assert!(call(bank, "/").await.unwrap());
    }
    assert!(status_bytes("VmHWM:") - status_bytes("RssFile:") < limits.memory_bytes);
    let shed: Vec<_> = table.shed_by_namespace().into_keys().map(|(namespace, _)| namespace).collect();
    assert_eq!(shed, ["shop".into()]);
}
