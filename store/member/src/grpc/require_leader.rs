//! Closes streams of clients that sent `hasleader` after three election timeouts without a leader.
//!
//! Source: etcd `v3rpc/interceptor.go`, `monitorLeader`.

use std::{
    pin::Pin,
    sync::Arc,
    task::{Context, Poll},
};

use bytes::Bytes;
use http::Request;
use http_body::Frame;
use tokio::time::{Interval, MissedTickBehavior, interval};
use tonic::{Status, body::Body};

use crate::{
    core::Core,
    wire::status::{no_leader, trailers},
};

/// The header that clients send. Source: etcd `rpctypes.MetadataRequireLeaderKey`.
const FIELD: &str = "hasleader";
/// Election timeouts without a leader after which a stream is closed. Source: etcd `maxNoLeaderCnt`.
const CHECKS_MAX: u32 = 3;

/// Whether the client requires a leader.
pub(crate) fn is_requested(request: &Request<Body>) -> bool {
    request.headers().get(FIELD).is_some_and(|value| value == "true")
}

/// The body of a response. It fails when there was no leader for a while.
pub(crate) struct LeaderRequired {
    body: Body,
    core: Arc<Core>,
    checks: Interval,
    /// Consecutive checks without a leader.
    without_leader: u32,
}

impl LeaderRequired {
    pub(crate) fn new(body: Body, core: Arc<Core>) -> Self {
        let mut checks = interval(core.config.election_timeout);
        // After a pause of the process, the missed checks must not run in a burst and close the stream at once.
        checks.set_missed_tick_behavior(MissedTickBehavior::Delay);
        Self { body, core, checks, without_leader: 0 }
    }
}

impl http_body::Body for LeaderRequired {
    type Data = Bytes;
    type Error = Status;

    fn poll_frame(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<Option<Result<Frame<Bytes>, Status>>> {
        while self.without_leader < CHECKS_MAX && self.checks.poll_tick(cx).is_ready() {
            let has_leader = self.core.raft.status().leader.is_some();
            self.without_leader = if has_leader { 0 } else { self.without_leader + 1 };
            if self.without_leader == CHECKS_MAX {
                self.body = Body::empty();
                return Poll::Ready(Some(trailers(&no_leader())));
            }
        }
        Pin::new(&mut self.body).poll_frame(cx)
    }

    fn is_end_stream(&self) -> bool {
        self.body.is_end_stream()
    }
}
