//! Serves an admitted connection, through all changes of its listener.
//!
//! - After a change, the connection is matched and admitted again. It continues if the new configuration would accept
//!   it.
//! - An HTTP/1.1 client cannot be signalled to disconnect between two requests. When its listener closes, it gets a moment
//!   for one more request, whose response has `Connection: close`.

use std::{sync::Arc, time::Duration};

use tokio::time::{sleep, timeout};
use tokio_util::sync::CancellationToken;
use xds::{FilterChain, HttpConfig, InspectedConnection, TcpConfig, TerminalFilter};

use super::accept::Accept;
use crate::{
    downstream::Downstream,
    http::HttpConnection,
    http1::Wire,
    io::Io,
    tcp::{self, Attempt},
};

/// How long an idle connection of a closed listener waits for a last request.
const LAST_REQUEST: Duration = Duration::from_secs(1);

/// A connection that has passed its chain's filters.
pub(super) struct Admitted<'a> {
    pub(super) listener: &'a Accept,
    pub(super) slot: &'a net::Slot,
    pub(super) start: InspectedConnection,
    pub(super) downstream: Downstream,
    pub(super) chain: Arc<FilterChain>,
    /// Cancelled when `chain` is out of date.
    pub(super) drain: CancellationToken,
}

impl Admitted<'_> {
    /// Serves the connection until it closes. `captured`: the other half of a captured connection without HTTP.
    pub(super) async fn serve(&mut self, io: Io, captured: Option<Box<Attempt>>) {
        match (&self.chain.clone().terminal, captured) {
            (TerminalFilter::Http(_), None) => self.serve_http(io).await,
            (TerminalFilter::Http(config), Some(attempt)) => {
                // The program has a connection already. If there is none behind it, an error is closest to the truth.
                io.reset_on_close(true);
                self.serve_tcp(&TcpConfig::beside(config), io, *attempt).await;
            }
            (TerminalFilter::Tcp(config), _) => {
                let cluster = tcp::cluster(&self.listener.shared, config.target());
                self.serve_tcp(config, io, Attempt::connect(cluster, &self.downstream.info).await).await;
            }
        }
    }

    async fn serve_http(&mut self, io: Io) {
        let mut wire = Wire::new(io);
        let mut is_http1 = false;
        while let TerminalFilter::Http(config) = &self.chain.terminal {
            let Some(idle) = self.http_connection(config).serve(wire, is_http1).await else { return };
            (wire, is_http1) = (idle, true);
            let continues = if self.listener.closed.is_cancelled() {
                timeout(LAST_REQUEST, wire.has_input()).await.unwrap_or(false)
            } else {
                self.readmit().await
            };
            if !continues {
                break;
            }
        }
        // The client may have disconnected already.
        let _closed = wire.close(false, self.listener.shared.limits.lingering_close_timeout).await;
    }

    fn http_connection(&self, config: &Arc<HttpConfig>) -> HttpConnection {
        let shared = self.listener.shared.clone();
        let client_cert = config.headers.client_cert.entry(&self.downstream.info, &shared.own_id);
        HttpConnection {
            tags: config.metrics.as_ref().map(|metrics| shared.telemetry.tags(metrics, None)).unwrap_or_default(),
            shared,
            worker: self.listener.worker,
            config: config.clone(),
            downstream: Downstream { client_cert, ..self.downstream.clone() },
            drain: self.drain.clone(),
            activity: self.slot.activity().clone(),
        }
    }

    async fn serve_tcp(&mut self, config: &TcpConfig, io: Io, attempt: Attempt) {
        // The proxy cannot tell whether a silent connection is in use.
        let _active = self.slot.activity().begin();
        let listener = self.listener;
        let downstream = self.downstream.clone();
        let must_close = async {
            self.drain.cancelled().await;
            while !listener.closed.is_cancelled() && self.readmit().await {
                self.drain.cancelled().await;
            }
            // TCP has no way to drain a client gracefully.
            sleep(listener.shared.limits.drain_timeout).await;
        };
        tokio::select! {
            () = tcp::serve(&listener.shared, listener.worker, config, &downstream, io, attempt) => {}
            () = must_close => {}
        }
    }

    /// Moves the connection to the listener's current configuration. Returns false if that would not accept it as it is.
    async fn readmit(&mut self) -> bool {
        let generation = self.listener.current.load_full();
        let same_kind = |chain: &&Arc<FilterChain>| {
            let is_http = |chain: &FilterChain| matches!(chain.terminal, TerminalFilter::Http(_));
            chain.tls == self.chain.tls && is_http(chain) == is_http(&self.chain)
        };
        let Some(chain) = generation.config.chain(&self.start).filter(same_kind) else { return false };
        (self.chain, self.drain) = (chain.clone(), generation.drain.clone());
        self.listener.admit(chain, &self.downstream.info).await.is_ok()
    }
}
