//! Permissions of a principal for keys.
//!
//! Owns: which permissions each request needs.
//!
//! - A put needs write permission for its key, a delete for its range. A read needs read permission for its range, and
//!   so does a request for previous key-values.
//! - A transaction needs the permissions of its compares and of both branches, at any depth.
//! - Revoking a lease deletes its keys. So any change of a lease needs write permission for all of its keys.

use types::{KeyRange, LeaseId};

use crate::{AuthRejection, Compare, DeleteRange, Failure, Op, Put, PutLease, ReadOnlyTxn, Txn, key_set::KeySet};

/// The permissions of one principal at one auth revision. Created by [`Auth::access`](super::Auth::access).
#[derive(Clone, Copy, Debug)]
pub struct Access<'a>(pub(super) Scope<'a>);

#[derive(Clone, Copy, Debug)]
pub(super) enum Scope<'a> {
    /// All keys.
    All,
    /// The keys that the user's roles grant.
    Granted(&'a Grants),
}

/// The union of the permissions of a user's roles.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(super) struct Grants {
    pub(super) read: KeySet,
    pub(super) write: KeySet,
}

/// Checks whether all keys of a lease are in a set.
pub(crate) type LeaseWithin<'a> = &'a dyn Fn(LeaseId, &KeySet) -> Result<bool, Failure>;

impl<'a> Access<'a> {
    /// Checks the permission to read a range.
    ///
    /// # Errors
    /// [`AuthRejection::PermissionDenied`].
    pub fn read(self, keys: &KeyRange) -> Result<(), AuthRejection> {
        self.read_set().map_or(Ok(()), |set| permitted(set.contains(keys)))
    }

    /// Checks the permission to write and delete a range.
    ///
    /// # Errors
    /// [`AuthRejection::PermissionDenied`].
    pub fn write(self, keys: &KeyRange) -> Result<(), AuthRejection> {
        self.write_set().map_or(Ok(()), |set| permitted(set.contains(keys)))
    }

    /// Checks the permission to read everything that a transaction reads.
    ///
    /// # Errors
    /// [`AuthRejection::PermissionDenied`].
    pub fn read_only(self, txn: &ReadOnlyTxn) -> Result<(), AuthRejection> {
        self.compares(&txn.compares)?;
        txn.success.iter().chain(&txn.failure).try_for_each(|range| self.read(&range.keys))
    }

    /// The readable keys; `None` means all.
    pub(crate) fn read_set(self) -> Option<&'a KeySet> {
        match self.0 {
            Scope::All => None,
            Scope::Granted(grants) => Some(&grants.read),
        }
    }

    /// The writable keys; `None` means all.
    pub(crate) fn write_set(self) -> Option<&'a KeySet> {
        match self.0 {
            Scope::All => None,
            Scope::Granted(grants) => Some(&grants.write),
        }
    }

    pub(crate) fn put(self, put: &Put, within: LeaseWithin<'_>) -> Result<(), Failure> {
        let key = KeyRange::One(put.key.clone());
        self.write(&key)?;
        if let PutLease::Set(Some(id)) = put.lease {
            self.lease(id, within)?;
        }
        if put.prev_kv { Ok(self.read(&key)?) } else { Ok(()) }
    }

    pub(crate) fn delete_range(self, delete: &DeleteRange) -> Result<(), Failure> {
        self.write(&delete.keys)?;
        if delete.prev_kv { Ok(self.read(&delete.keys)?) } else { Ok(()) }
    }

    pub(crate) fn txn(self, txn: &Txn, within: LeaseWithin<'_>) -> Result<(), Failure> {
        self.compares(&txn.compares)?;
        txn.success.iter().chain(&txn.failure).try_for_each(|op| match op {
            Op::Range(range) => Ok(self.read(&range.keys)?),
            Op::Put(put) => self.put(put, within),
            Op::DeleteRange(delete) => self.delete_range(delete),
            Op::Txn(txn) => self.txn(txn, within),
        })
    }

    /// Checks the permission to revoke or renew a lease, or to attach a key to it.
    pub(crate) fn lease(self, id: LeaseId, within: LeaseWithin<'_>) -> Result<(), Failure> {
        match self.write_set() {
            Some(set) if !within(id, set)? => Err(AuthRejection::PermissionDenied.into()),
            Some(_) | None => Ok(()),
        }
    }

    fn compares(self, compares: &[Compare]) -> Result<(), AuthRejection> {
        compares.iter().try_for_each(|compare| self.read(&compare.keys))
    }
}

fn permitted(is_permitted: bool) -> Result<(), AuthRejection> {
    if is_permitted { Ok(()) } else { Err(AuthRejection::PermissionDenied) }
}
