//! What follows the head of an endpoint's response.

use std::task::{Context, Poll};

use codecs::{
    ByteStream,
    http2::{Incoming, Outgoing, SendBodyError},
};

use crate::body::{BodyError, RequestBody};

/// What follows the head of a response.
pub(crate) enum UpstreamBody {
    /// The body is read from the HTTP/1.1 connection itself.
    H1,
    H2(Incoming, Option<Box<H2Upload>>),
    /// The connection or stream has switched to another protocol.
    Tunnel(Box<dyn ByteStream>),
}

/// The part of a request's body that was not sent before the response began.
pub(crate) struct H2Upload {
    pub(super) outgoing: Outgoing,
    pub(super) body: RequestBody,
}

impl H2Upload {
    /// Sends what it can, and removes an upload that has completed. An endpoint that stops reading is not an error,
    /// because it may still respond.
    pub(crate) fn progress(upload: &mut Option<Box<Self>>, cx: &mut Context<'_>) -> Result<(), BodyError> {
        let Some(Self { outgoing, body }) = upload.as_deref_mut() else { return Ok(()) };
        let Poll::Ready(sent) = outgoing.poll_send(cx, body) else { return Ok(()) };
        let result = match sent {
            Ok(()) | Err(SendBodyError::Stream) => Ok(()),
            Err(SendBodyError::Body(error)) => {
                outgoing.stream.send_reset(h2::Reason::CANCEL);
                Err(error)
            }
        };
        *upload = None;
        result
    }
}
