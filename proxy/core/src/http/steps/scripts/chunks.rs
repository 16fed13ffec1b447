//! Continues a script that reads `bodyChunks()`, while its message is forwarded.

use std::sync::Arc;

use bytes::Bytes;
use http::Method;
use lua::{Outcome, Script, SuspendedRun};
use parking_lot::Mutex;
use types::names::ROOT_NAMESPACE;

use super::{host::ScriptHost, local_reply, record_error};
use crate::{
    body::{ChunkFilter, Filtering},
    http::{
        connection::HttpConnection,
        exchange::{Exchange, ScriptVerdicts},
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
    /// The verdicts of the request's scripts. Nothing reads them for a response, whose head is on its way to the
    /// client.
    verdicts: Arc<Mutex<ScriptVerdicts>>,
    moves_before: usize,
}

impl ChunkReader {
    pub(super) fn new(
        exchange: &Exchange,
        script: &Arc<Script>,
        run: Box<SuspendedRun>,
        verdicts: Arc<Mutex<ScriptVerdicts>>,
    ) -> Self {
        let moves_before = verdicts.lock().moves;
        let mut reserved = ScriptReservation::default();
        reserved.resize(run.bytes());
        Self {
            run,
            script: script.clone(),
            connection: exchange.connection.clone(),
            method: exchange.head.method.clone(),
            hops: exchange.hops.unwrap_or_default(),
            reserved,
            verdicts,
            moves_before,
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
            let outcome = sandbox.resume(self.run, chunk.clone(), is_last, &mut host).await.and_then(|outcome| {
                if outcome.has_read_target && self.script.namespace() == ROOT_NAMESPACE {
                    self.verdicts.lock().check_move(&self.script, &outcome, self.moves_before)?;
                }
                Ok(outcome)
            });
            let stop = match outcome {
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
            self.verdicts.lock().late_reply = Some(failure);
            None
        })
    }
}
