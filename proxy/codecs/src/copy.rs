//! Copies bytes between two streams. Unlike Tokio's function of the same name, it holds memory only under backpressure.

use std::{
    future::poll_fn,
    io,
    pin::{Pin, pin},
    task::{Context, Poll, ready},
};

use bytes::Bytes;
use net::{BULK_BYTES, poll_write_all};
use tokio::io::{AsyncRead, AsyncWrite};

use crate::read_buffer::with_read_buffer;

/// The size of one read. It leaves room for the overhead of TLS, which would otherwise need a second, tiny segment.
const READ_BYTES: usize = BULK_BYTES - (1 << 10);
/// After this many reads, a bulk transfer yields to the other direction and to the other connections of its thread.
const READS_PER_POLL: usize = 4;

/// Copies both ways until both streams have reached EOF. The EOF of one shuts down the other for writing.
///
/// # Errors
/// The first error of either stream.
pub fn copy_bidirectional(
    mut left: impl AsyncRead + AsyncWrite + Unpin,
    mut right: impl AsyncRead + AsyncWrite + Unpin,
) -> impl Future<Output = io::Result<()>> {
    let mut to_right = Transfer::Reading;
    let mut to_left = Transfer::Reading;
    poll_fn(move |cx| {
        let sent = to_right.poll(cx, &mut left, &mut right)?;
        ready!(to_left.poll(cx, &mut right, &mut left))?;
        sent.map(Ok)
    })
}

/// The state of one direction.
enum Transfer {
    Reading,
    /// What the writer has not accepted of the last read. It is empty if only the flush is pending.
    Writing(Bytes),
    ShuttingDown,
    Done,
}

impl Transfer {
    fn poll(
        &mut self,
        cx: &mut Context<'_>,
        reader: &mut (impl AsyncRead + Unpin),
        writer: &mut (impl AsyncWrite + Unpin),
    ) -> Poll<io::Result<()>> {
        let mut reads = 0;
        loop {
            *self = match self {
                Self::Reading if reads == READS_PER_POLL => {
                    // Unlike waking the task at once, this lets the runtime poll for I/O events first.
                    ready!(pin!(tokio::task::yield_now()).poll(cx));
                    reads = 0;
                    continue;
                }
                Self::Reading => {
                    reads += 1;
                    ready!(Self::poll_forward(cx, reader, writer))?
                }
                Self::Writing(rest) => {
                    ready!(poll_write_all(cx, writer, rest))?;
                    Self::Reading
                }
                Self::ShuttingDown => {
                    ready!(Pin::new(&mut *writer).poll_shutdown(cx))?;
                    Self::Done
                }
                Self::Done => return Poll::Ready(Ok(())),
            };
        }
    }

    /// Reads once, and writes what is possible without waiting. Returns the next state.
    fn poll_forward(
        cx: &mut Context<'_>,
        reader: &mut (impl AsyncRead + Unpin),
        writer: &mut (impl AsyncWrite + Unpin),
    ) -> Poll<io::Result<Self>> {
        with_read_buffer(READ_BYTES, |buffer| {
            ready!(Pin::new(reader).poll_read(cx, buffer))?;
            let mut rest = buffer.filled();
            if rest.is_empty() {
                return Poll::Ready(Ok(Self::ShuttingDown));
            }
            Poll::Ready(Ok(match poll_write_all(cx, writer, &mut rest)? {
                Poll::Ready(()) => Self::Reading,
                Poll::Pending => Self::Writing(Bytes::copy_from_slice(rest)),
            }))
        })
    }
}

#[cfg(test)]
mod tests {
    use futures_util::future::join_all;
    use proptest::prelude::*;
    use tokio::io::{AsyncReadExt, AsyncWriteExt, BufWriter, duplex, join, repeat, sink};

    use super::*;

    /// Sends a message and half-closes. The server echoes it only after the EOF.
    async fn echo(message: &[u8], client_window: usize, server_window: usize) -> io::Result<Vec<u8>> {
        let (mut client, left) = duplex(client_window);
        let (right, mut server) = duplex(server_window);
        let mut response = Vec::new();
        let call = async {
            client.write_all(message).await?;
            client.shutdown().await?;
            client.read_to_end(&mut response).await
        };
        let serve = async move {
            let mut request = Vec::new();
            server.read_to_end(&mut request).await?;
            server.write_all(&request).await
        };
        tokio::try_join!(call, serve, copy_bidirectional(left, right))?;
        Ok(response)
    }

    proptest! {
        #![proptest_config(ProptestConfig::with_cases(24))]

        #[test]
        fn connections_that_share_the_buffer_get_their_own_bytes(
            sizes in prop::collection::vec((0..400_000_usize, 100..500_000_usize, 100..10_000_usize), 2..4),
        ) {
            let connections = sizes.into_iter().zip(0..).map(async |((length, client, server), first)| {
                let message: Vec<u8> = (first..251).cycle().take(length).collect();
                echo(&message, client, server).await.unwrap() == message
            });
            let runtime = tokio::runtime::Builder::new_current_thread().build().unwrap();
            prop_assert!(!runtime.block_on(join_all(connections)).contains(&false));
        }
    }

    #[tokio::test]
    async fn an_endless_upload_does_not_starve_a_response_that_needs_a_flush() {
        let (mut client, to_client) = duplex(16);
        let (mut server, from_server) = duplex(16);
        tokio::spawn(copy_bidirectional(join(repeat(0), BufWriter::new(to_client)), join(from_server, sink())));
        server.write_u8(7).await.unwrap();
        assert_eq!(client.read_u8().await.unwrap(), 7);
    }
}
