//! Runs an echo server that is assembled as the proxy's HTTP/2 server is.

use std::{future::poll_fn, task::Poll, time::Duration};

use bytes::Bytes;
use h2::{Reason, client::ResponseFuture, server::SendResponse};
use http::{HeaderMap, Request, Response};
use http_body::Body;
use net::Cork;
use tokio::{
    io::{AsyncWriteExt, BufWriter, DuplexStream, copy, duplex, sink, split},
    task::JoinSet,
    time::sleep,
};

use crate::http2::{FlowControl, Incoming, Outgoing, Pinger, WindowBudget, Windows};

const STREAMS: u8 = 4;

/// Sends frames to an echo server. The first three of `bytes` choose the client, the capacity of the socket, and how
/// often the server coalesces frames. The rest is the client's script.
///
/// # Panics
/// If a body does not return as it was sent, a window shrinks, or the connection hangs.
pub fn http2_frames(bytes: &[u8]) {
    let Some((&[mode, capacity, weight], script)) = bytes.split_first_chunk() else { return };
    // A small socket splits reads and shortens writes. It must hold a preface, since both sides write before they read.
    let capacity = usize::from(capacity).pow(2) + 32;
    let (near, far) = duplex(capacity);
    let client = async {
        if mode & 1 == 0 { send_bodies(near, script, 64 * capacity).await } else { send_frames(near, script).await }
    };
    super::run(async {
        tokio::join!(client, serve(far, usize::from(weight).pow(2) + 1));
    });
}

/// Each byte that arrives counts as `weight` bytes. So short inputs also coalesce frames and grow windows.
async fn serve(socket: DuplexStream, weight: usize) {
    let mut windows = Windows::initial(64 << 10, STREAMS.into());
    let pinger = Pinger::default();
    let flow_control = FlowControl::new(windows, WindowBudget::new(8 << 20), pinger.clone());
    // Like TLS, the writer holds bytes back until it is flushed.
    let cork = Cork::new(BufWriter::with_capacity(100, socket));
    let mut builder = h2::server::Builder::new();
    builder.initial_window_size(windows.stream).initial_connection_window_size(windows.connection);
    builder.data_frame_budget(usize::MAX);
    let Ok(mut connection) = builder.handshake(cork.clone()).await else { return };
    let is_dead = pinger.run(connection.ping_pong(), None, || true);
    let mut streams = JoinSet::new();
    let served = poll_fn(|cx| {
        flow_control.begin_poll(cork.read_bytes() * weight, streams.len(), |connection_window, stream_window| {
            let grown = Windows { connection: connection_window, stream: stream_window.unwrap_or(windows.stream) };
            assert!(grown.connection >= windows.connection && grown.stream >= windows.stream, "a window shrinks");
            windows = grown;
            connection.set_target_window_size(connection_window);
            stream_window.is_none_or(|bytes| connection.set_initial_window_size(bytes).is_ok())
        });
        cork.batch(cx, |cx| {
            while let Poll::Ready(accepted) = connection.poll_accept(cx) {
                let Some(Ok((request, respond))) = accepted else { return Poll::Ready(()) };
                let (head, stream) = request.into_parts();
                streams.spawn(echo(Incoming::new(stream, &head.headers, &flow_control), respond));
            }
            Poll::Pending
        })
    });
    tokio::select! {
        biased;
        () = served => {}
        () = is_dead => unreachable!("only keepalive declares a peer dead"),
    }
    drop((connection, cork));
    streams.join_all().await;
}

async fn echo(mut body: Incoming, mut respond: SendResponse<Bytes>) {
    // Streams start to read at different times, so that frames wait for some of them.
    sleep(Duration::from_millis(u64::from(respond.stream_id().as_u32() % 8) - 1)).await;
    let is_empty = body.is_end_stream();
    if let Ok(stream) = respond.send_response(Response::new(()), is_empty)
        && !is_empty
    {
        let mut outgoing = Outgoing::new(stream);
        let _reset = poll_fn(|cx| outgoing.poll_send(cx, &mut body)).await;
    }
}

/// A correct client. Each two bytes of `script` are an action on a stream, and the size of its data.
async fn send_bodies(socket: DuplexStream, script: &[u8], data_bytes_max: usize) {
    let (mut sender, connection) = h2::client::handshake(socket).await.expect("the server reads the preface");
    let connection = tokio::spawn(connection);
    let mut uploads = Vec::new();
    for _ in 0..STREAMS {
        sender = sender.ready().await.expect("the connection is open");
        let request = Request::post("http://a/").body(()).expect("the URI is valid");
        let (response, stream) = sender.send_request(request, false).expect("the connection is open");
        uploads.push(Some((stream, Vec::new(), tokio::spawn(receive(response)))));
    }
    // The period is a prime, so that lost or repeated bytes change all that follow.
    let pattern = Bytes::from((0..251).collect::<Vec<u8>>().repeat(262));
    for &[action, size] in script.as_chunks().0.iter().take(32) {
        let upload = &mut uploads[usize::from(action % STREAMS)];
        let Some((stream, sent, _)) = upload else { continue };
        match action / STREAMS {
            0 => {
                stream.send_reset(Reason::CANCEL);
                *upload = None;
            }
            1..16 => sleep(Duration::from_millis(1)).await,
            _ => {
                let data = pattern.slice(sent.len() % 251..).split_to(usize::from(size).pow(2).min(data_bytes_max));
                sent.extend_from_slice(&data);
                stream.send_data(data, false).expect("the stream is open");
            }
        }
    }
    for (mut stream, sent, received) in uploads.into_iter().flatten() {
        let trailers = (sent.len() % 2 == 1).then(|| HeaderMap::from_iter([(http::header::AGE, sent.len().into())]));
        let ended = match trailers.clone() {
            Some(trailers) => stream.send_trailers(trailers),
            None => stream.send_data(Bytes::new(), true),
        };
        ended.expect("the stream is open");
        let received = received.await.expect("the reader does not panic").expect("no other stream affects this one");
        assert!(received == (sent, trailers), "the echo differs");
    }
    connection.abort();
}

async fn receive(response: ResponseFuture) -> Result<(Vec<u8>, Option<HeaderMap>), h2::Error> {
    let mut stream = response.await?.into_body();
    let mut body = Vec::new();
    while let Some(data) = stream.data().await.transpose()? {
        stream.flow_control().release_capacity(data.len())?;
        body.extend_from_slice(&data);
    }
    Ok((body, stream.trailers().await?))
}

/// A client that sends any frames. Each has a length, a type, flags and a stream in `script`, and then its payload.
async fn send_frames(socket: DuplexStream, mut script: &[u8]) {
    const HEADERS: u8 = 1;
    const PAUSE: u8 = 10;
    let (mut reader, mut writer) = split(socket);
    let send = async {
        // An empty SETTINGS frame completes the preface.
        writer.write_all(b"PRI * HTTP/2.0\r\n\r\nSM\r\n\r\n\0\0\0\x04\0\0\0\0\0").await?;
        while let Some((&[length, kind, flags, stream], rest)) = script.split_first_chunk() {
            let payload;
            (payload, script) = rest.split_at(rest.len().min(usize::from(length % 32)));
            let kind = kind % (PAUSE + 1);
            if kind == PAUSE {
                sleep(Duration::from_millis(2)).await;
            }
            // These fields are `:method: POST`, `:scheme: http` and `:path: /`.
            let payload = if kind == HEADERS && payload.is_empty() { b"\x83\x86\x84" } else { payload };
            let length = u8::try_from(payload.len()).expect("a payload is short");
            writer.write_all(&[&[0, 0, length, kind, flags, 0, 0, 0, stream % 8], payload].concat()).await?;
        }
        sleep(Duration::from_millis(10)).await;
        writer.shutdown().await
    };
    let mut discarded = sink();
    let _closed_early = tokio::join!(send, copy(&mut reader, &mut discarded));
}

#[cfg(test)]
mod tests {
    use proptest::{collection::vec, prelude::*};

    use super::*;

    proptest! {
        #![proptest_config(ProptestConfig::with_cases(200))]

        #[test]
        fn bodies_return_as_they_were_sent(capacity: u8, weight: u8, script in vec(any::<u8>(), 0..32)) {
            http2_frames(&[&[0, capacity, weight], &script[..]].concat());
        }

        #[test]
        fn any_frames_are_served_or_rejected(capacity in 0_u8..9, weight: u8, script in vec(0_u8..6, 0..64)) {
            // The first frame opens a stream.
            http2_frames(&[&[1, capacity, weight, 0, 1, 4, 1], &script[..]].concat());
        }
    }
}
