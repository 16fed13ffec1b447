//! etcd's `KV` service.

pub(crate) mod fast_path;
mod frame;
mod long_range;
mod range_pages;
pub(crate) mod range_stream;

use std::sync::Arc;

use proto::etcdserverpb::{self as pb, kv_server::Kv, request_op};
use store::{Command, CommandResponse, Compact, KeyValue, Principal, Range, RangeResponse};
use tonic::{Request, Response, Status};

use crate::{
    auth::caller::Caller,
    core::Core,
    services::kv::range_stream::AnyRange,
    wire::{
        convert,
        status::{not_for_learners, rejected, unexpected_response},
    },
};

/// Implements etcd's `KV` service.
#[derive(Clone, Debug)]
pub(crate) struct KvService {
    pub(crate) core: Arc<Core>,
    pub(crate) limits: store::Limits,
}

#[tonic::async_trait]
impl Kv for KvService {
    async fn range(&self, request: Request<pb::RangeRequest>) -> Result<Response<pb::RangeResponse>, Status> {
        let (principal, range) = self.check_range(request).await?;
        let response = self.core.read_range(&principal, &range, usize::MAX).await?;
        Ok(Response::new(self.range_response(response.expect("no response is longer"))))
    }

    type RangeStreamStream = range_stream::Pages;

    async fn range_stream(
        &self,
        request: Request<pb::RangeRequest>,
    ) -> Result<Response<Self::RangeStreamStream>, Status> {
        let allows_any_range = request.extensions().get::<AnyRange>().is_some();
        let (principal, range) = self.check_range(request).await?;
        let range = if allows_any_range { range } else { range_stream::check(range)? };
        Ok(Response::new(range_stream::start(&self.core, principal, range)))
    }

    async fn put(&self, request: Request<pb::PutRequest>) -> Result<Response<pb::PutResponse>, Status> {
        let caller = Caller::of(&request);
        match self.propose(Command::Put(convert::put(request.into_inner())?), &caller).await? {
            CommandResponse::Put(response) => {
                let header = self.core.header(response.revision);
                Ok(Response::new(convert::put_response(response, header)))
            }
            other => Err(unexpected_response(&other)),
        }
    }

    async fn delete_range(
        &self,
        request: Request<pb::DeleteRangeRequest>,
    ) -> Result<Response<pb::DeleteRangeResponse>, Status> {
        let caller = Caller::of(&request);
        match self.propose(Command::DeleteRange(convert::delete_range(request.into_inner())), &caller).await? {
            CommandResponse::DeleteRange(response) => {
                let header = self.core.header(response.revision);
                Ok(Response::new(convert::delete_range_response(response, header)))
            }
            other => Err(unexpected_response(&other)),
        }
    }

    async fn txn(&self, request: Request<pb::TxnRequest>) -> Result<Response<pb::TxnResponse>, Status> {
        let caller = Caller::of(&request);
        let request = request.into_inner();
        let serializable = is_serializable(&request);
        let txn = convert::txn(request)?;
        let response = match txn.read_only() {
            Some(reads) => {
                store::validate_read_only(&reads, &self.limits).map_err(|rejection| rejected(&rejection))?;
                if !serializable {
                    self.core.wait_for_read_index_with_deadline(caller.deadline()).await?;
                }
                if let Some(application) = self.core.application_of(&caller)? {
                    application.measure(&self.core, Command::Txn(txn)).await?;
                }
                let principal = caller.principal();
                let read = self.core.scan_as(&principal, move |view| {
                    view.read_as(
                        &caller.principal(),
                        |access| Ok(access.read_only(&reads)?),
                        |view| view.txn_read_only(&reads),
                    )
                });
                read.await?
            }
            None => match self.propose(Command::Txn(txn), &caller).await? {
                CommandResponse::Txn(response) => response,
                other => return Err(unexpected_response(&other)),
            },
        };
        let header = self.core.header(response.revision);
        Ok(Response::new(convert::txn_response(response, header)))
    }

    async fn compact(
        &self,
        request: Request<pb::CompactionRequest>,
    ) -> Result<Response<pb::CompactionResponse>, Status> {
        let caller = Caller::of(&request);
        let request = request.into_inner();
        match self.propose(Command::Compact(Compact { revision: request.revision }), &caller).await? {
            CommandResponse::Compact(response) => {
                if request.physical {
                    self.core.view.finished_compaction().await;
                }
                let response = pb::CompactionResponse { header: Some(self.core.header(response.revision)) };
                Ok(proto::audited(response, format!("compacted the store up to revision {}", request.revision)))
            }
            other => Err(unexpected_response(&other)),
        }
    }
}

/// The result of a `Range`.
pub(crate) enum RangeResult {
    Whole(pb::RangeResponse),
    /// The response is in memory, but a second copy of it would need too much. Encode it while it is sent.
    Long(pb::RangeResponse),
    /// The response needs too much memory. Read it in pages.
    TooLong(Principal, Range),
}

impl KvService {
    /// Like `Range`, for a response of any length.
    pub(crate) async fn range_of_any_length(&self, request: Request<pb::RangeRequest>) -> Result<RangeResult, Status> {
        let (principal, range) = self.check_range(request).await?;
        // An application's pages do not get the higher memory limit, because its budget of unread responses counts only
        // encoded bytes.
        let is_page = range.limit.is_some() && principal.service_account().is_none();
        let bytes_max = match (range.is_in_key_order(), is_page) {
            (true, true) => long_range::CLIENT_PAGE_BYTES_MAX,
            (true, false) => long_range::IN_MEMORY_BYTES_MAX,
            (false, _) => self.limits.sorted_bytes_max,
        };
        let Some(response) = self.core.read_range(&principal, &range, bytes_max).await? else {
            return Ok(RangeResult::TooLong(principal, range));
        };
        let is_long =
            is_page && response.kvs.iter().map(KeyValue::bytes).sum::<usize>() > long_range::IN_MEMORY_BYTES_MAX;
        let response = self.range_response(response);
        Ok(if is_long { RangeResult::Long(response) } else { RangeResult::Whole(response) })
    }

    /// Checks a request, and waits until the read is linearizable.
    async fn check_range(&self, request: Request<pb::RangeRequest>) -> Result<(Principal, Range), Status> {
        let caller = Caller::of(&request);
        let request = request.into_inner();
        let serializable = request.serializable;
        let range = convert::range(request)?;
        store::validate_range(&range).map_err(|rejection| rejected(&rejection))?;
        if !serializable && self.core.raft.is_learner() {
            return Err(not_for_learners());
        }
        if !serializable {
            self.core.wait_for_read_index_with_deadline(caller.deadline()).await?;
        }
        Ok((caller.principal(), range))
    }

    fn range_response(&self, response: RangeResponse) -> pb::RangeResponse {
        let header = self.core.header(response.revision);
        convert::range_response(response, header)
    }

    async fn propose(&self, command: Command, caller: &Caller) -> Result<CommandResponse, Status> {
        self.core.propose(&command, caller, &self.limits).await
    }
}

/// Whether a transaction only has serializable reads. Source: etcd `isTxnSerializable`.
fn is_serializable(request: &pb::TxnRequest) -> bool {
    request
        .success
        .iter()
        .chain(&request.failure)
        .all(|op| matches!(&op.request, Some(request_op::Request::RequestRange(range)) if range.serializable))
}
