//! Converts etcd's protobuf messages to the store's types and back.
//!
//! - Sentinel values such as 0, an empty field or a flag become variants here, and nowhere else.
//! - Unknown enum values and empty operations are rejected with etcd's errors. Some of them crash etcd.

use std::num::NonZeroU64;

use proto::{
    authpb::{self, permission},
    etcdserverpb::{self as pb, compare, range_request, request_op, response_op},
    mvccpb,
};
use store::{
    Alarm, AlarmKind, Bounds, Compare, CompareResult, CompareTarget, DeleteRange, DeleteRangeResponse, KeyValue, Op,
    OpResponse, Order, OrderBy, Permission, PermissionKind, Projection, Put, PutLease, PutResponse, PutValue, Range,
    RangeResponse, Rejection, Txn, TxnResponse,
};
use tonic::Status;
use types::{KeyRange, Revision};

use crate::wire::status::{compacted, rejected, unknown_enum};

pub(crate) fn range(request: pb::RangeRequest) -> Result<Range, Status> {
    let order = order(request.sort_order, request.sort_target)?;
    let projection = match (request.count_only, request.keys_only) {
        (true, _) => Projection::CountOnly,
        (false, true) => Projection::KeysOnly,
        (false, false) => Projection::Whole,
    };
    Ok(Range {
        keys: KeyRange::from_wire(request.key, request.range_end),
        revision: Revision::new(request.revision),
        limit: u64::try_from(request.limit).ok().and_then(NonZeroU64::new),
        order,
        projection,
        mod_revisions: Bounds::from_wire(request.min_mod_revision, request.max_mod_revision),
        create_revisions: Bounds::from_wire(request.min_create_revision, request.max_create_revision),
    })
}

fn order(sort_order: i32, sort_target: i32) -> Result<Order, Status> {
    use range_request::{SortOrder, SortTarget};
    let descending = match SortOrder::try_from(sort_order) {
        Ok(SortOrder::None | SortOrder::Ascend) => false,
        Ok(SortOrder::Descend) => true,
        Err(_) => return Err(rejected(&Rejection::InvalidSortOption)),
    };
    let by = match SortTarget::try_from(sort_target) {
        Ok(SortTarget::Key) => OrderBy::Key,
        Ok(SortTarget::Version) => OrderBy::Version,
        Ok(SortTarget::Create) => OrderBy::CreateRevision,
        Ok(SortTarget::Mod) => OrderBy::ModRevision,
        Ok(SortTarget::Value) => OrderBy::Value,
        Err(_) => return Err(rejected(&Rejection::InvalidSortOption)),
    };
    Ok(Order { by, descending })
}

pub(crate) fn put(request: pb::PutRequest) -> Result<Put, Status> {
    Ok(Put {
        key: request.key,
        value: PutValue::from_wire(request.value, request.ignore_value).map_err(|rejection| rejected(&rejection))?,
        lease: PutLease::from_wire(request.lease, request.ignore_lease).map_err(|rejection| rejected(&rejection))?,
        prev_kv: request.prev_kv,
    })
}

pub(crate) fn delete_range(request: pb::DeleteRangeRequest) -> DeleteRange {
    DeleteRange { keys: KeyRange::from_wire(request.key, request.range_end), prev_kv: request.prev_kv }
}

pub(crate) fn txn(request: pb::TxnRequest) -> Result<Txn, Status> {
    Ok(Txn {
        compares: request.compare.into_iter().map(compare).collect::<Result<_, _>>()?,
        success: request.success.into_iter().map(op).collect::<Result<_, _>>()?,
        failure: request.failure.into_iter().map(op).collect::<Result<_, _>>()?,
    })
}

fn op(request: pb::RequestOp) -> Result<Op, Status> {
    match request.request {
        // Outside of a transaction, a range with a negative revision reads the latest one. In a transaction, etcd
        // rejects it after a compaction.
        Some(request_op::Request::RequestRange(request)) if request.revision < 0 => Err(compacted()),
        Some(request_op::Request::RequestRange(request)) => range(request).map(Op::Range),
        Some(request_op::Request::RequestPut(request)) => put(request).map(Op::Put),
        Some(request_op::Request::RequestDeleteRange(request)) => Ok(Op::DeleteRange(delete_range(request))),
        Some(request_op::Request::RequestTxn(request)) => txn(request).map(Op::Txn),
        None => Err(rejected(&Rejection::KeyNotFound)),
    }
}

/// A missing target means zero, as in etcd. An unknown result or target is rejected.
fn compare(request: pb::Compare) -> Result<Compare, Status> {
    use compare::TargetUnion;
    let result = match compare::CompareResult::try_from(request.result) {
        Ok(compare::CompareResult::Equal) => CompareResult::Equal,
        Ok(compare::CompareResult::Greater) => CompareResult::Greater,
        Ok(compare::CompareResult::Less) => CompareResult::Less,
        Ok(compare::CompareResult::NotEqual) => CompareResult::NotEqual,
        Err(_) => return Err(unknown_enum("Compare.result", request.result)),
    };
    let union = request.target_union;
    let target = match (compare::CompareTarget::try_from(request.target), union) {
        (Ok(compare::CompareTarget::Version), Some(TargetUnion::Version(version))) => CompareTarget::Version(version),
        (Ok(compare::CompareTarget::Version), _) => CompareTarget::Version(0),
        (Ok(compare::CompareTarget::Create), Some(TargetUnion::CreateRevision(at))) => {
            CompareTarget::CreateRevision(at)
        }
        (Ok(compare::CompareTarget::Create), _) => CompareTarget::CreateRevision(0),
        (Ok(compare::CompareTarget::Mod), Some(TargetUnion::ModRevision(at))) => CompareTarget::ModRevision(at),
        (Ok(compare::CompareTarget::Mod), _) => CompareTarget::ModRevision(0),
        (Ok(compare::CompareTarget::Value), Some(TargetUnion::Value(value))) => CompareTarget::Value(value),
        (Ok(compare::CompareTarget::Value), _) => CompareTarget::Value(bytes::Bytes::new()),
        (Ok(compare::CompareTarget::Lease), Some(TargetUnion::Lease(lease))) => CompareTarget::Lease(lease),
        (Ok(compare::CompareTarget::Lease), _) => CompareTarget::Lease(0),
        (Err(_), _) => return Err(unknown_enum("Compare.target", request.target)),
    };
    Ok(Compare { keys: KeyRange::from_wire(request.key, request.range_end), result, target })
}

pub(crate) fn key_value(kv: KeyValue) -> mvccpb::KeyValue {
    mvccpb::KeyValue {
        key: kv.key,
        create_revision: kv.create_revision.get(),
        mod_revision: kv.mod_revision.get(),
        version: kv.version,
        value: kv.value,
        lease: kv.lease.map_or(0, types::LeaseId::get),
    }
}

pub(crate) fn range_response(response: RangeResponse, header: pb::ResponseHeader) -> pb::RangeResponse {
    pb::RangeResponse {
        header: Some(header),
        kvs: response.kvs.into_iter().map(key_value).collect(),
        more: response.more,
        count: response.count.cast_signed(),
    }
}

pub(crate) fn put_response(response: PutResponse, header: pb::ResponseHeader) -> pb::PutResponse {
    pb::PutResponse { header: Some(header), prev_kv: response.prev_kv.map(key_value) }
}

pub(crate) fn delete_range_response(
    response: DeleteRangeResponse,
    header: pb::ResponseHeader,
) -> pb::DeleteRangeResponse {
    pb::DeleteRangeResponse {
        header: Some(header),
        deleted: response.deleted.cast_signed(),
        prev_kvs: response.prev_kvs.into_iter().map(key_value).collect(),
    }
}

pub(crate) fn txn_response(response: TxnResponse, header: pb::ResponseHeader) -> pb::TxnResponse {
    pb::TxnResponse {
        header: Some(header),
        succeeded: response.succeeded,
        responses: response.ops.into_iter().map(op_response).collect(),
    }
}

/// Headers inside a transaction have only the revision, and those of nested transactions not even that.
fn op_response(response: OpResponse) -> pb::ResponseOp {
    let at = |revision: Revision| pb::ResponseHeader { revision: revision.get(), ..Default::default() };
    let response = match response {
        OpResponse::Range(response) => {
            let header = at(response.revision);
            response_op::Response::ResponseRange(range_response(response, header))
        }
        OpResponse::Put(response) => {
            let header = at(response.revision);
            response_op::Response::ResponsePut(put_response(response, header))
        }
        OpResponse::DeleteRange(response) => {
            let header = at(response.revision);
            response_op::Response::ResponseDeleteRange(delete_range_response(response, header))
        }
        OpResponse::Txn(response) => {
            response_op::Response::ResponseTxn(txn_response(response, pb::ResponseHeader::default()))
        }
    };
    pb::ResponseOp { response: Some(response) }
}

pub(crate) fn alarm_type(kind: AlarmKind) -> pb::AlarmType {
    match kind {
        AlarmKind::NoSpace => pb::AlarmType::Nospace,
        AlarmKind::Corrupt => pb::AlarmType::Corrupt,
    }
}

pub(crate) fn alarm_member(alarm: Alarm) -> pb::AlarmMember {
    pb::AlarmMember { member_id: alarm.member, alarm: alarm_type(alarm.kind).into() }
}

/// Converts an alarm type, where `None` means any kind. An unknown number is an error here; it crashes etcd 3.5.30.
pub(crate) fn alarm_kind(number: i32) -> Result<Option<AlarmKind>, Status> {
    match pb::AlarmType::try_from(number) {
        Ok(pb::AlarmType::None) => Ok(None),
        Ok(pb::AlarmType::Nospace) => Ok(Some(AlarmKind::NoSpace)),
        Ok(pb::AlarmType::Corrupt) => Ok(Some(AlarmKind::Corrupt)),
        Err(_) => Err(unknown_enum("AlarmRequest.alarm", number)),
    }
}

pub(crate) fn permission(perm: authpb::Permission) -> Result<Permission, Status> {
    let kind = match permission::Type::try_from(perm.perm_type) {
        Ok(permission::Type::Read) => PermissionKind::Read,
        Ok(permission::Type::Write) => PermissionKind::Write,
        Ok(permission::Type::Readwrite) => PermissionKind::ReadWrite,
        Err(_) => return Err(unknown_enum("Permission.permType", perm.perm_type)),
    };
    Ok(Permission { kind, keys: KeyRange::from_wire(perm.key, perm.range_end) })
}

pub(crate) fn wire_permission(permission: &Permission) -> authpb::Permission {
    let (key, range_end) = permission.keys.to_wire();
    let perm_type = match permission.kind {
        PermissionKind::Read => permission::Type::Read,
        PermissionKind::Write => permission::Type::Write,
        PermissionKind::ReadWrite => permission::Type::Readwrite,
    };
    authpb::Permission { perm_type: perm_type.into(), key, range_end }
}
