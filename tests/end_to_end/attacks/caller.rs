//! A client that sends arbitrary HTTP/2 frames.

use std::{fs, future::poll_fn, net::SocketAddr, path::Path, time::Duration};

use bytes::Bytes;
use h2::{SendStream, client::SendRequest};
use tls::{Credentials, ExpectedPeer, H2, TrustBundle};
use tokio::{
    io::{AsyncRead, AsyncWrite},
    net::TcpStream,
    task::JoinHandle,
    time::timeout,
};
use tokio_rustls::{TlsConnector, client::TlsStream, rustls::pki_types::ServerName};

/// A server that reads nothing for this long has stopped reading.
const WAIT_MAX: Duration = Duration::from_millis(200);
/// The largest chunk of a message.
static ZEROS: [u8; 64 << 10] = [0; 64 << 10];

pub(crate) struct Caller {
    requests: SendRequest<Bytes>,
    /// The unfinished streams. They are kept because dropping a stream would reset it.
    open: Vec<SendStream<Bytes>>,
    connection: JoinHandle<Result<(), h2::Error>>,
    /// Bytes that the server let it send.
    pub(crate) sent: usize,
}

impl Caller {
    pub(crate) async fn plaintext(address: SocketAddr) -> Self {
        Self::over(TcpStream::connect(address).await.expect("connected")).await
    }

    /// Connects by TLS, without a client certificate. `roots` is the mesh's trust bundle.
    pub(crate) async fn tls(address: SocketAddr, roots: &Path) -> Self {
        Self::over(Self::tls_socket(address, roots).await).await
    }

    /// A TLS connection without a client certificate, before the HTTP/2 preface.
    pub(crate) async fn tls_socket(address: SocketAddr, roots: &Path) -> TlsStream<TcpStream> {
        let bundle = TrustBundle::from_pem(&fs::read(roots).expect("readable")).expect("roots");
        let credentials = Credentials::new(bundle, None).expect("no certificate is needed");
        let connector = TlsConnector::from(tls::client_config(&credentials, ExpectedPeer::OwnTrustDomain, H2));
        let socket = TcpStream::connect(address).await.expect("connected");
        let name = ServerName::try_from("localhost").expect("a name");
        connector.connect(name, socket).await.expect("a handshake")
    }

    async fn over(io: impl AsyncRead + AsyncWrite + Send + Unpin + 'static) -> Self {
        let (requests, connection) = h2::client::handshake(io).await.expect("HTTP/2");
        Self { requests, open: Vec::new(), connection: tokio::spawn(connection), sent: 0 }
    }

    /// Whether the server has closed the connection.
    #[allow(dead_code, reason = "the benchmark has no use for it")]
    pub(crate) fn is_closed(&self) -> bool {
        self.connection.is_finished()
    }

    /// Begins a gRPC request with a message of `bytes`, and sends all but the last byte, as far as the server reads it.
    pub(crate) async fn send_unfinished(&mut self, path: &str, bytes: usize) {
        let request = http::Request::post(format!("http://localhost{path}")).header("content-type", "application/grpc");
        let Ok(Ok(mut ready)) = timeout(WAIT_MAX, self.requests.clone().ready()).await else { return };
        let Ok((_response, mut stream)) = ready.send_request(request.body(()).expect("a request"), false) else {
            return;
        };
        let length = u32::try_from(bytes).expect("short").to_be_bytes();
        let mut chunk = Bytes::from([&[0][..], &length].concat());
        let mut remaining = bytes - 1;
        while stream.send_data(chunk, false).is_ok() && remaining > 0 {
            stream.reserve_capacity(remaining.min(ZEROS.len()));
            let Ok(Some(Ok(window))) = timeout(WAIT_MAX, poll_fn(|cx| stream.poll_capacity(cx))).await else { break };
            chunk = Bytes::from_static(&ZEROS[..window.min(remaining).min(ZEROS.len())]);
            remaining -= chunk.len();
            self.sent += chunk.len();
        }
        self.open.push(stream);
    }
}

impl Drop for Caller {
    fn drop(&mut self) {
        self.connection.abort();
    }
}

/// The resident set size (RSS) of a process in bytes. Source: proc(5), `status`.
pub(crate) fn memory(process: u32) -> u64 {
    let status = fs::read_to_string(format!("/proc/{process}/status")).expect("a process");
    let line = status.lines().find_map(|line| line.strip_prefix("VmRSS:")).expect("its memory");
    line.trim().trim_end_matches(" kB").parse::<u64>().expect("a number") << 10
}
