//! Downstream and upstream byte streams.

use std::{
    io,
    pin::Pin,
    task::{Context, Poll},
    time::Duration,
};

use net::Revocable;
use socket2::SockRef;
use tokio::{
    io::{AsyncRead, AsyncWrite, ReadBuf},
    net::TcpStream,
};
use tokio_rustls::rustls::pki_types::CertificateDer;
use types::sidecar_protocol::{HALF_CLOSE_HTTP1_ALPN, MULTIPLEXED_HTTP1_ALPN, PEER_METADATA_ALPN_PREFIX};

use crate::TlsSocket;

/// A whole connection, or one stream of HTTP/2.
pub trait ByteStream: AsyncRead + AsyncWrite + Send + Unpin {
    /// The connection, unless this is one stream of many.
    fn connection(&self) -> Option<&Io>;

    /// Decides whether the peer sees a reset when the connection is dropped, or a graceful close (FIN). A reset
    /// discards unsent bytes. A stream of HTTP/2 is reset unless it was shut down.
    fn reset_on_close(&self, resets: bool) {
        // Setting `SO_LINGER` fails only if the connection is closed.
        let _gone = self.connection().map(|io| io.socket().set_linger(resets.then_some(Duration::ZERO)));
    }
}

impl ByteStream for Box<dyn ByteStream> {
    fn connection(&self) -> Option<&Io> {
        (**self).connection()
    }
}

/// A downstream or upstream byte stream.
pub enum Io {
    /// Without TLS.
    Plain(TcpStream),
    /// Without TLS, and [`until`](Self::until) an event.
    Watched(Box<Revocable<TcpStream>>),
    /// With TLS, as its client or its server.
    Tls(Box<Revocable<TlsSocket>>),
}

impl Io {
    /// Makes reads and writes fail when `event` yields a reason.
    #[must_use]
    pub fn until(self, event: impl Future<Output = &'static str> + Send + Sync + 'static) -> Self {
        match self {
            Self::Plain(tcp) => Self::Watched(Box::new(Revocable::new(tcp, None).until(event))),
            Self::Watched(tcp) => Self::Watched(Box::new(tcp.until(event))),
            Self::Tls(tls) => Self::Tls(Box::new(tls.until(event))),
        }
    }

    /// The TCP socket.
    pub fn socket(&self) -> SockRef<'_> {
        match self {
            Self::Plain(tcp) => SockRef::from(tcp),
            Self::Watched(tcp) => SockRef::from(tcp.get_ref()),
            Self::Tls(tls) => SockRef::from(&tls.get_ref().stream.get_ref().0.socket),
        }
    }

    /// The certificates that the peer has presented.
    pub fn peer_certificates(&self) -> &[CertificateDer<'static>] {
        match self {
            Self::Plain(_) | Self::Watched(_) => &[],
            Self::Tls(tls) => tls.get_ref().stream.get_ref().1.peer_certificates().unwrap_or_default(),
        }
    }

    /// Whether the peer has presented a certificate with a SPIFFE ID.
    pub fn has_mesh_peer(&self) -> bool {
        tls::peer_id(self.peer_certificates()).is_ok()
    }

    /// The protocol that ALPN has negotiated.
    pub fn alpn_protocol(&self) -> Option<&[u8]> {
        match self {
            Self::Plain(_) | Self::Watched(_) => None,
            Self::Tls(tls) => tls.get_ref().stream.get_ref().1.alpn_protocol(),
        }
    }

    /// As [`Self::alpn_protocol`], without the prefix that announces peer metadata before HTTP.
    pub fn http_protocol(&self) -> Option<&[u8]> {
        let protocol = self.alpn_protocol()?;
        Some(protocol.strip_prefix(PEER_METADATA_ALPN_PREFIX).unwrap_or(protocol))
    }

    /// Whether ALPN negotiated HTTP/2.
    pub fn negotiated_h2(&self) -> bool {
        matches!(self.http_protocol(), Some(b"h2" | MULTIPLEXED_HTTP1_ALPN))
    }

    /// Whether ALPN negotiated that a half-close does not cancel a request.
    pub fn negotiated_half_close(&self) -> bool {
        self.http_protocol() == Some(HALF_CLOSE_HTTP1_ALPN)
    }
}

macro_rules! either {
    ($self:expr, $io:ident => $call:expr) => {
        match $self.get_mut() {
            Io::Plain($io) => $call,
            Io::Watched($io) => $call,
            Io::Tls($io) => $call,
        }
    };
}

impl AsyncRead for Io {
    fn poll_read(self: Pin<&mut Self>, cx: &mut Context<'_>, buffer: &mut ReadBuf<'_>) -> Poll<io::Result<()>> {
        either!(self, io => Pin::new(io).poll_read(cx, buffer))
    }
}

impl AsyncWrite for Io {
    fn poll_write(self: Pin<&mut Self>, cx: &mut Context<'_>, bytes: &[u8]) -> Poll<io::Result<usize>> {
        either!(self, io => Pin::new(io).poll_write(cx, bytes))
    }

    fn poll_write_vectored(
        self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        parts: &[io::IoSlice<'_>],
    ) -> Poll<io::Result<usize>> {
        either!(self, io => Pin::new(io).poll_write_vectored(cx, parts))
    }

    fn is_write_vectored(&self) -> bool {
        match self {
            Self::Plain(io) => io.is_write_vectored(),
            Self::Watched(io) => io.is_write_vectored(),
            Self::Tls(io) => io.is_write_vectored(),
        }
    }

    fn poll_flush(self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        either!(self, io => Pin::new(io).poll_flush(cx))
    }

    fn poll_shutdown(self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        either!(self, io => Pin::new(io).poll_shutdown(cx))
    }
}
