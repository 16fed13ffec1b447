//! The proxy's HTTP codecs, and the byte streams below them.
//!
//! Owns: the wire format of [`http1`], the streams and flow control of [`http2`], and the read buffer of each thread.
//! In:   connections of clients and to endpoints, in plaintext or with TLS.
//! Out:  message heads and bodies; byte streams for tunnels and the TCP proxy.
//!
//! - Nothing here reads the proxy's configuration. Limits and windows are arguments.

mod buffered_socket;
mod copy;
#[cfg(any(test, feature = "fuzzing"))]
pub mod fuzzing;
mod guarded;
pub mod http1;
pub mod http2;
mod io;
mod read_ahead;
mod read_buffer;
mod tls_socket;

pub use buffered_socket::BufferedSocket;
pub use copy::copy_bidirectional;
pub use guarded::with_guard;
pub use io::{ByteStream, Io};
pub use read_ahead::ReadAhead;
pub use tls_socket::TlsSocket;
