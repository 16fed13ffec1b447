//! Runs single steps, without sockets.

use std::sync::Arc;

use bytes::BytesMut;
use codecs::http1::{HeadLimits, take_request};
use message::{Headers, known::KnownHeaders};

pub(super) use crate::fuzzing::{TestListener, pack};
use crate::{
    body::ClientBody,
    http::{
        connection::HttpConnection,
        exchange::{Exchange, Step},
    },
};

/// The exchange for a request without a body. `head` has its lines, without the empty one.
pub(super) fn exchange(connection: HttpConnection, head: &str) -> Box<Exchange> {
    let limits = HeadLimits { bytes: 1_000, headers: 20, target_bytes: 100, requires_crlf: false };
    let parsed = take_request(&mut format!("{head}\n\n").as_str().into(), &mut 0, limits);
    let head = parsed.expect("well formed").expect("complete").head;
    Exchange::new(Arc::new(connection), &net::Account::current(), head, ClientBody::Empty, Arc::default())
}

/// Passes the steps. Returns the status of the local reply, if one of them responds.
pub(super) async fn pass(exchange: &mut Exchange, steps: &[Step]) -> Option<u16> {
    let outcome = exchange.pass_steps(steps).await?;
    Some(outcome.unwrap_or_else(|failure| failure.reply(false)).head.status.as_u16())
}

/// The header lines, separated by `|`.
pub(super) fn lines(headers: &Headers) -> String {
    let mut written = BytesMut::new();
    headers.write_http1(&mut written, KnownHeaders::default());
    String::from_utf8_lossy(&written).lines().collect::<Vec<_>>().join("|")
}
