//! The upper bound: a server that stores nothing and responds immediately, with the same gRPC stack and threads as a
//! member.

use std::{
    net::SocketAddr,
    sync::{
        Arc, LazyLock,
        atomic::{AtomicUsize, Ordering},
    },
    thread,
};

use anyhow::Context;
use futures_util::{
    Stream, StreamExt,
    stream::{self, BoxStream},
};
use proto::{
    etcdserverpb::{
        CompactionRequest, CompactionResponse, DeleteRangeRequest, DeleteRangeResponse, LeaseGrantRequest,
        LeaseGrantResponse, LeaseKeepAliveRequest, LeaseKeepAliveResponse, LeaseLeasesRequest, LeaseLeasesResponse,
        LeaseRevokeRequest, LeaseRevokeResponse, LeaseTimeToLiveRequest, LeaseTimeToLiveResponse, PutRequest,
        PutResponse, RangeRequest, RangeResponse, RangeStreamResponse, ResponseHeader, ResponseOp, TxnRequest,
        TxnResponse, WatchRequest, WatchResponse,
        kv_server::{Kv, KvServer},
        lease_server::{Lease, LeaseServer},
        response_op,
        watch_server::{Watch, WatchServer},
    },
    mvccpb::{Event, KeyValue},
};
use tokio::{net::TcpSocket, runtime, sync::broadcast};
use tokio_stream::wrappers::TcpListenerStream;
use tonic::{Request, Response, Status, Streaming, transport::Server};

use super::{client::VALUE_BYTES, grpc::NonVectoredStream};

const CONNECTIONS_MAX: u32 = 1024;
/// Maximum number of puts that a watch stream can lag behind. Older ones are dropped.
const LAG_MAX: usize = 4096;
/// Events in one response.
const EVENTS_MAX: usize = 64;

const HEADER: Option<ResponseHeader> = Some(ResponseHeader { cluster_id: 1, member_id: 1, revision: 1, raft_term: 1 });

/// Notifies the watchers of every put.
static PUTS: LazyLock<broadcast::Sender<()>> = LazyLock::new(|| broadcast::Sender::new(LAG_MAX));

/// Accepts every request, returns the same value for all keys, and sends every put to all watchers.
#[derive(Clone, Copy)]
struct Echo;

fn unimplemented_rpc<T>() -> Result<Response<T>, Status> {
    Err(Status::unimplemented("an echo only"))
}

fn found(revision: i64) -> KeyValue {
    static VALUE: [u8; VALUE_BYTES] = [b'v'; VALUE_BYTES];
    let key = "key/00000000".into();
    let value = VALUE.as_slice().into();
    KeyValue { key, value, version: 1, create_revision: 1, mod_revision: revision, lease: 0 }
}

#[tonic::async_trait]
impl Kv for Echo {
    async fn range(&self, request: Request<RangeRequest>) -> Result<Response<RangeResponse>, Status> {
        let count = request.into_inner().limit.max(1);
        let kvs = (0..count).map(|_| found(1)).collect();
        Ok(Response::new(RangeResponse { header: HEADER, kvs, more: false, count }))
    }

    async fn put(&self, _: Request<PutRequest>) -> Result<Response<PutResponse>, Status> {
        // An error is ignored, because sending fails while there are no watchers.
        drop(PUTS.send(()));
        Ok(Response::new(PutResponse { header: HEADER, prev_kv: None }))
    }

    async fn delete_range(&self, _: Request<DeleteRangeRequest>) -> Result<Response<DeleteRangeResponse>, Status> {
        unimplemented_rpc()
    }

    async fn txn(&self, _: Request<TxnRequest>) -> Result<Response<TxnResponse>, Status> {
        let put = PutResponse { header: HEADER, prev_kv: None };
        let responses = vec![ResponseOp { response: Some(response_op::Response::ResponsePut(put)) }];
        Ok(Response::new(TxnResponse { header: HEADER, succeeded: true, responses }))
    }

    async fn compact(&self, _: Request<CompactionRequest>) -> Result<Response<CompactionResponse>, Status> {
        unimplemented_rpc()
    }

    type RangeStreamStream = stream::Empty<Result<RangeStreamResponse, Status>>;

    async fn range_stream(&self, _: Request<RangeRequest>) -> Result<Response<Self::RangeStreamStream>, Status> {
        unimplemented_rpc()
    }
}

#[tonic::async_trait]
impl Lease for Echo {
    async fn lease_grant(&self, request: Request<LeaseGrantRequest>) -> Result<Response<LeaseGrantResponse>, Status> {
        let ttl = request.into_inner().ttl;
        Ok(Response::new(LeaseGrantResponse { header: HEADER, id: 1, ttl, error: String::new() }))
    }

    type LeaseKeepAliveStream = BoxStream<'static, Result<LeaseKeepAliveResponse, Status>>;

    async fn lease_keep_alive(
        &self,
        requests: Request<Streaming<LeaseKeepAliveRequest>>,
    ) -> Result<Response<Self::LeaseKeepAliveStream>, Status> {
        let renewed = |request: Result<LeaseKeepAliveRequest, Status>| {
            Ok(LeaseKeepAliveResponse { header: HEADER, id: request?.id, ttl: 60 })
        };
        Ok(Response::new(requests.into_inner().map(renewed).boxed()))
    }

    async fn lease_revoke(&self, _: Request<LeaseRevokeRequest>) -> Result<Response<LeaseRevokeResponse>, Status> {
        unimplemented_rpc()
    }

    async fn lease_time_to_live(
        &self,
        _: Request<LeaseTimeToLiveRequest>,
    ) -> Result<Response<LeaseTimeToLiveResponse>, Status> {
        unimplemented_rpc()
    }

    async fn lease_leases(&self, _: Request<LeaseLeasesRequest>) -> Result<Response<LeaseLeasesResponse>, Status> {
        unimplemented_rpc()
    }
}

#[tonic::async_trait]
impl Watch for Echo {
    type WatchStream = BoxStream<'static, Result<WatchResponse, Status>>;

    async fn watch(&self, requests: Request<Streaming<WatchRequest>>) -> Result<Response<Self::WatchStream>, Status> {
        let watchers = Arc::new(AtomicUsize::new(0));
        let created = {
            let watchers = Arc::clone(&watchers);
            requests.into_inner().map(move |request| {
                request?;
                Ok(response(watchers.fetch_add(1, Ordering::Relaxed), Vec::new()))
            })
        };
        let reported = events().ready_chunks(EVENTS_MAX).flat_map(move |events| {
            stream::iter(
                (0..watchers.load(Ordering::Relaxed)).map(move |watcher| Ok(response(watcher, events.clone()))),
            )
        });
        Ok(Response::new(stream::select(created, reported).boxed()))
    }
}

/// The response for a watcher. Watch IDs start at 1.
fn response(watcher: usize, events: Vec<Event>) -> WatchResponse {
    let watch_id = i64::try_from(watcher + 1).unwrap_or(i64::MAX);
    WatchResponse { header: HEADER, watch_id, created: events.is_empty(), events, ..WatchResponse::default() }
}

/// The puts from now on, with revisions counted by this stream.
fn events() -> impl Stream<Item = Event> + Send {
    stream::unfold((PUTS.subscribe(), 1), |(mut puts, last)| async move {
        loop {
            match puts.recv().await {
                Ok(()) => break,
                Err(broadcast::error::RecvError::Lagged(_)) => {}
                Err(broadcast::error::RecvError::Closed) => return None,
            }
        }
        let revision = last + 1;
        Some((Event { kv: Some(found(revision)), ..Event::default() }, (puts, revision)))
    })
}

/// Serves until killed, with one thread and runtime for each core.
pub(crate) fn serve(address: SocketAddr) -> anyhow::Result<()> {
    let count = thread::available_parallelism().map_or(1, usize::from);
    let threads: Vec<_> = (0..count).map(|_| thread::spawn(move || serve_on_one_core(address))).collect();
    threads.into_iter().try_for_each(|thread| thread.join().ok().context("a thread died")?)
}

fn serve_on_one_core(address: SocketAddr) -> anyhow::Result<()> {
    runtime::Builder::new_current_thread().enable_all().build()?.block_on(async {
        let socket = TcpSocket::new_v4()?;
        socket.set_reuseport(true)?;
        socket.bind(address)?;
        let incoming = TcpListenerStream::new(socket.listen(CONNECTIONS_MAX)?);
        let incoming = incoming
            .map(|socket| socket.and_then(|socket| socket.set_nodelay(true).map(|()| NonVectoredStream(socket))));
        let server = Server::builder()
            .add_service(KvServer::new(Echo))
            .add_service(LeaseServer::new(Echo))
            .add_service(WatchServer::new(Echo));
        Ok(server.serve_with_incoming(incoming).await?)
    })
}
