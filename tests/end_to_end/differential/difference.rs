//! Deliberate differences from etcd. `docs/migration/etcd-differences.md` has the reasons.

use std::collections::BTreeSet;

use proto::etcdserverpb::{self as pb, request_op::Request};
use tonic::Code;

use super::{operation::Operation, server::Reply, users::AuthOp};

/// A deliberate difference, by its heading in the document.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum Difference {
    NestedDuplicateKey,
    UnknownSort,
    UnknownCompare,
    NegativeRevision,
    SeveralErrors,
    Ties,
    CompactedWatch,
    ForbiddenWatch,
    LimitBeforeOrder,
    NestedPuts,
    CurrentHash,
    PublicStatus,
    UniformLoginError,
    MissingPermission,
}

impl Difference {
    pub(crate) const ALL: [Self; 14] = [
        Self::NestedDuplicateKey,
        Self::UnknownSort,
        Self::UnknownCompare,
        Self::NegativeRevision,
        Self::SeveralErrors,
        Self::Ties,
        Self::CompactedWatch,
        Self::ForbiddenWatch,
        Self::LimitBeforeOrder,
        Self::NestedPuts,
        Self::CurrentHash,
        Self::PublicStatus,
        Self::UniformLoginError,
        Self::MissingPermission,
    ];

    /// Its heading in the document.
    pub(crate) fn heading(self) -> &'static str {
        match self {
            Self::NestedDuplicateKey => "A key written twice by nested transactions is rejected",
            Self::UnknownSort => "An unknown sort order or target is rejected",
            Self::UnknownCompare => "An unknown compare result or target is rejected",
            Self::NegativeRevision => "A range at a negative revision inside a transaction is rejected",
            Self::SeveralErrors => "A request with several errors gets any one of them",
            Self::Ties => "Equal keys of a sorted range are in key order",
            Self::CompactedWatch => "A watch is canceled when its revision is compacted",
            Self::ForbiddenWatch => "A watch is canceled when its user loses the permission",
            Self::LimitBeforeOrder => "A limit applies after sorting",
            Self::NestedPuts => "Puts in nested transactions need space too",
            Self::CurrentHash => "`HashKV` always hashes the current data",
            Self::UniformLoginError => "A failed login reveals nothing about the user",
            Self::PublicStatus => "Any client can read whether authentication is enabled",
            Self::MissingPermission => "Missing permissions are reported before other errors",
        }
    }

    /// The difference because of which a request that we rejected must not reach etcd, which would accept it or crash.
    pub(crate) fn before_etcd(operation: &Operation, ours: &Reply) -> Option<Self> {
        let Reply::Rejected { text, .. } = ours else { return None };
        let errors = RequestErrors::of(operation);
        match text.as_str() {
            "etcdserver: duplicate key given in txn request" => {
                let Operation::Txn(txn) = operation else { return None };
                (!etcd_sees_duplicate(txn)).then_some(Self::NestedDuplicateKey)
            }
            "etcdserver: mvcc: required revision has been compacted" if errors.negative_revision => {
                Some(Self::NegativeRevision)
            }
            "etcdserver: mvcc: database space exceeded" => {
                let Operation::Txn(txn) = operation else { return None };
                let is_put = |op: &pb::RequestOp| matches!(op.request, Some(Request::RequestPut(_)));
                (!txn.success.iter().chain(&txn.failure).any(is_put)).then_some(Self::NestedPuts)
            }
            text if text.starts_with("etcdserver: Compare.") => Some(Self::UnknownCompare),
            // Whatever the reason of our rejection, etcd must not receive this.
            _ => errors.sort.then_some(Self::UnknownSort),
        }
    }

    /// The deliberate difference that explains two different responses.
    pub(crate) fn between(operation: &Operation, etcd: &Reply, ours: &Reply) -> Option<Self> {
        const ERROR_CODES: [Code; 6] = [
            Code::DataLoss,
            Code::InvalidArgument,
            Code::NotFound,
            Code::OutOfRange,
            Code::Unauthenticated,
            Code::PermissionDenied,
        ];
        if let (Reply::HashKv(etcd), Reply::HashKv(ours)) = (etcd, ours) {
            return (etcd.compact_revision < ours.compact_revision).then_some(Self::CurrentHash);
        }
        if let (Operation::AuthOp(AuthOp::Status(_)), Reply::Rejected { .. }, Reply::AuthOp(_)) =
            (operation, etcd, ours)
        {
            return Some(Self::PublicStatus);
        }
        if matches!(etcd, Reply::Rejected { text, .. } if text.ends_with("password was given for no password user"))
            && matches!(ours, Reply::Rejected { text, .. } if text.ends_with("invalid user ID or password"))
        {
            return Some(Self::UniformLoginError);
        }
        if let (Operation::Txn(txn), Reply::Txn(_), Reply::Rejected { text, .. }) = (operation, etcd, ours)
            && names_no_key(txn)
            && text == "etcdserver: user name is empty"
        {
            return Some(Self::MissingPermission);
        }
        let is_error = |reply: &Reply| matches!(reply, Reply::Rejected { code, .. } if ERROR_CODES.contains(code));
        let composed = match operation {
            Operation::Txn(_) | Operation::Put(_) | Operation::Range(_) => true,
            Operation::LeaseRevoke(request) => request.id == 0,
            _ => false,
        };
        // We check the caller first; etcd checks the request first.
        let is_auth_error = match ours {
            Reply::Rejected { code: Code::Unauthenticated | Code::PermissionDenied, .. } => true,
            Reply::Rejected { text, .. } => text == "etcdserver: user name is empty",
            _ => false,
        };
        ((composed || is_auth_error) && is_error(etcd) && is_error(ours)).then_some(Self::SeveralErrors)
    }
}

/// Whether a transaction names no key.
fn names_no_key(txn: &pb::TxnRequest) -> bool {
    let is_nothing = |op: &pb::RequestOp| matches!(&op.request, Some(Request::RequestTxn(txn)) if names_no_key(txn));
    txn.compare.is_empty() && txn.success.iter().chain(&txn.failure).all(is_nothing)
}

/// Errors in a request that etcd would accept.
#[derive(Default)]
struct RequestErrors {
    sort: bool,
    negative_revision: bool,
}

impl RequestErrors {
    fn of(operation: &Operation) -> Self {
        let mut errors = Self::default();
        match operation {
            Operation::Range(range) => errors.sort = has_unknown_sort(range),
            Operation::Txn(txn) => errors.txn(txn),
            _ => {}
        }
        errors
    }

    fn txn(&mut self, txn: &pb::TxnRequest) {
        for op in txn.success.iter().chain(&txn.failure) {
            match &op.request {
                Some(Request::RequestRange(range)) => {
                    self.sort |= has_unknown_sort(range);
                    self.negative_revision |= range.revision < 0;
                }
                Some(Request::RequestTxn(txn)) => self.txn(txn),
                _ => {}
            }
        }
    }
}

/// Whether a range has an unknown sort order or target.
pub(super) fn has_unknown_sort(range: &pb::RangeRequest) -> bool {
    use pb::range_request::{SortOrder, SortTarget};
    SortOrder::try_from(range.sort_order).is_err() || SortTarget::try_from(range.sort_target).is_err()
}

/// Whether etcd rejects a transaction because it may write a key twice. It compares the puts of a level with the
/// deletes of that level and below. It does not compare puts of one nested transaction with deletes of the next one,
/// nor any put with a from-key delete.
fn etcd_sees_duplicate(txn: &pb::TxnRequest) -> bool {
    Writes::of(&txn.success).and_then(|_| Writes::of(&txn.failure)).is_none()
}

#[derive(Default)]
struct Writes<'a> {
    puts: BTreeSet<&'a [u8]>,
    deletes: Vec<(&'a [u8], Vec<u8>)>,
}

impl<'a> Writes<'a> {
    /// `None` if a key is written twice.
    fn of(ops: &'a [pb::RequestOp]) -> Option<Self> {
        let mut all = Self::default();
        let requests = || ops.iter().filter_map(|op| op.request.as_ref());
        for request in requests() {
            if let Request::RequestDeleteRange(delete) = request {
                let point = || [&delete.key[..], b"\0"].concat();
                let end = if delete.range_end.is_empty() { point() } else { delete.range_end.to_vec() };
                all.deletes.push((&delete.key, end));
            }
        }
        for request in requests() {
            if let Request::RequestTxn(txn) = request {
                let success = Self::of(&txn.success)?;
                let failure = Self::of(&txn.failure)?;
                // Both branches may put the same key.
                all.put(success.puts.union(&failure.puts).copied())?;
                all.deletes.extend(success.deletes.into_iter().chain(failure.deletes));
            }
        }
        for request in requests() {
            if let Request::RequestPut(put) = request {
                all.put([&put.key[..]])?;
            }
        }
        Some(all)
    }

    fn put(&mut self, keys: impl IntoIterator<Item = &'a [u8]>) -> Option<()> {
        keys.into_iter().try_for_each(|key| {
            let deleted = self.deletes.iter().any(|(start, end)| *start <= key && key < &end[..]);
            (!deleted && self.puts.insert(key)).then_some(())
        })
    }
}
