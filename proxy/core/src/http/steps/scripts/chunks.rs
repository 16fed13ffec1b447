//! Continues a script that reads `bodyChunks()`, while its message is forwarded.

use std::sync::Arc;

use bytes::Bytes;
use http::Method;
use lua::{Outcome, Script, SuspendedRun};

use super::{host::ScriptHost, local_reply, record_error};
use crate::{
    body::{ChunkFilter, Filtering},
    http::{
        connection::HttpConnection,
        exchange::{Exchange, LateReply},
    },
    overload::ScriptReservation,
};

/// A suspended run, with what it needs of its request.
pub(super) struct ChunkReader {
    run: Box<SuspendedRun>,
    script: Arc<Script>,
    connection: Arc<HttpConnection>,
    method: Method,
    hops: u8,
    /// The run's VM counts for the request as long as the body streams.
    reserved: ScriptReservation,
    /// `None` for a response, whose head is on its way to the client.
    pub(super) late_reply: Option<LateReply>,
}

impl ChunkReader {
    pub(super) fn new(exchange: &Exchange, script: &Arc<Script>, run: Box<SuspendedRun>) -> Self {
        let mut reserved = ScriptReservation::default();
        reserved.resize(run.bytes());
        Self {
            run,
            script: script.clone(),
            connection: exchange.connection.clone(),
            method: exchange.head.method.clone(),
            hops: exchange.hops.unwrap_or_default(),
            reserved,
            late_reply: None,
        }
    }
}

impl ChunkFilter for ChunkReader {
    fn keeps_length(&self) -> bool {
        self.run.keeps_length
    }

    fn pass(mut self: Box<Self>, chunk: Bytes, is_last: bool) -> Filtering {
        Box::pin(async move {
            let connection = &*self.connection;
            let shared = &connection.shared;
            let mut host =
                ScriptHost { connection, body: None, hops: self.hops, tokens: None, reserved: &mut self.reserved };
            let sandbox = shared.scripts.sandbox(connection.worker, &shared.limits);
            let stop = match sandbox.resume(self.run, chunk.clone(), is_last, &mut host).await {
                Ok(Outcome { reply: Some(reply), .. }) => local_reply(&self.method, &self.script, reply),
                Ok(Outcome { body, suspended, skipped_error, .. }) => {
                    if let Some(error) = skipped_error {
                        record_error(shared, &self.script, error);
                    }
                    let chunk = body.unwrap_or(chunk);
                    let Some(run) = suspended else { return Some((chunk, None)) };
                    self.run = run;
                    return Some((chunk, Some(self as Box<dyn ChunkFilter>)));
                }
                Err(stop) => stop,
            };
            let failure = stop.report(shared, &self.script);
            if let Some(late_reply) = &self.late_reply {
                *late_reply.lock() = Some(failure);
            }
            None
        })
    }
}
