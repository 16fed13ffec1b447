//! Validates requests before they are proposed.
//!
//! Owns: the rules that do not depend on the store's content.
//!
//! - Apply relies on only one of these rules, that no transaction writes a key twice. It checks that rule again.
//! - The recursion depth is limited, and memory use is proportional to the request's size.

use std::collections::BTreeSet;

use bytes::Bytes;
use types::KeyRange;

use crate::{Command, Compare, Limits, Op, Put, Range, ReadOnlyTxn, Rejection, Txn};

/// Maximum nesting depth of transactions, regardless of [`Limits::txn_ops_max`], because decoders recurse.
pub(crate) const TXN_DEPTH_MAX: usize = 64;

/// Validates a command like etcd does before replicating it.
///
/// # Errors
/// The [`Rejection`] of the first broken rule. [`Limits::size`] checks the size.
pub fn validate(command: &Command, limits: &Limits) -> Result<(), Rejection> {
    match command {
        Command::Put(put) => key(&put.key),
        Command::DeleteRange(delete) => key(delete.keys.start()),
        Command::Txn(txn) => {
            check_txn(txn, limits.txn_ops_max, TXN_DEPTH_MAX)?;
            no_duplicate_keys(txn)
        }
        Command::Compact(_)
        | Command::LeaseGrant(_)
        | Command::LeaseRevoke(_)
        | Command::LeaseCheckpoint(_)
        | Command::Alarm(_)
        | Command::CleanUpLeases
        | Command::Auth(_) => Ok(()),
    }
}

/// Validates a read like etcd does.
///
/// # Errors
/// [`Rejection::KeyNotProvided`].
pub fn validate_range(range: &Range) -> Result<(), Rejection> {
    key(range.keys.start())
}

/// Validates a read-only transaction like etcd does.
///
/// # Errors
/// The [`Rejection`] of the first broken rule.
pub fn validate_read_only(txn: &ReadOnlyTxn, limits: &Limits) -> Result<(), Rejection> {
    remaining_ops(limits.txn_ops_max, [txn.compares.len(), txn.success.len(), txn.failure.len()])?;
    compares(&txn.compares)?;
    txn.success.iter().chain(&txn.failure).try_for_each(validate_range)
}

fn key(key: &Bytes) -> Result<(), Rejection> {
    if key.is_empty() { Err(Rejection::KeyNotProvided) } else { Ok(()) }
}

fn compares(compares: &[Compare]) -> Result<(), Rejection> {
    compares.iter().try_for_each(|compare| key(compare.keys.start()))
}

/// Subtracts the length of the longest list from the budget.
fn remaining_ops(budget: usize, lists: [usize; 3]) -> Result<usize, Rejection> {
    budget.checked_sub(lists.into_iter().max().unwrap_or(0)).ok_or(Rejection::TooManyOps)
}

/// Checks keys, and the number of operations at each level.
fn check_txn(txn: &Txn, budget: usize, depth: usize) -> Result<(), Rejection> {
    let left = remaining_ops(budget, [txn.compares.len(), txn.success.len(), txn.failure.len()])?;
    let depth = depth.checked_sub(1).ok_or(Rejection::TooManyOps)?;
    compares(&txn.compares)?;
    txn.success.iter().chain(&txn.failure).try_for_each(|op| match op {
        Op::Range(range) => validate_range(range),
        Op::Put(put) => key(&put.key),
        Op::DeleteRange(delete) => key(delete.keys.start()),
        Op::Txn(txn) => check_txn(txn, left, depth),
    })
}

/// Rejects a transaction that could write a key twice, whichever branches run.
///
/// Two puts of a key conflict, and so do a put and a delete, in any order and at any depth. Two deletes do not
/// conflict, and neither do the two branches of a transaction. etcd misses some conflicts, which later causes errors
/// there.
///
/// # Errors
/// [`Rejection::DuplicateKey`].
pub(crate) fn no_duplicate_keys(txn: &Txn) -> Result<(), Rejection> {
    branches(txn).map(drop)
}

/// The keys that operations may write.
#[derive(Default)]
struct Writes<'a> {
    puts: BTreeSet<&'a [u8]>,
    deletes: Vec<&'a KeyRange>,
}

/// The writes of both branches. Only one branch runs, so they do not conflict with each other.
fn branches(txn: &Txn) -> Result<Writes<'_>, Rejection> {
    let mut either = branch(&txn.success)?;
    either.add(branch(&txn.failure)?);
    Ok(either)
}

fn branch(ops: &[Op]) -> Result<Writes<'_>, Rejection> {
    let mut all = Writes::default();
    for op in ops {
        let writes = match op {
            Op::Range(_) => continue,
            Op::Put(Put { key, .. }) => Writes { puts: [&key[..]].into(), ..Writes::default() },
            Op::DeleteRange(delete) => Writes { deletes: vec![&delete.keys], ..Writes::default() },
            Op::Txn(txn) => branches(txn)?,
        };
        if all.conflicts_with(&writes) {
            return Err(Rejection::DuplicateKey);
        }
        all.add(writes);
    }
    Ok(all)
}

impl Writes<'_> {
    fn conflicts_with(&self, other: &Self) -> bool {
        other.puts.iter().any(|key| self.puts.contains(key)) || self.deletes_a_put(other) || other.deletes_a_put(self)
    }

    fn deletes_a_put(&self, other: &Self) -> bool {
        self.deletes.iter().any(|keys| {
            let mut from = other.puts.range(&keys.start()[..]..);
            from.next().is_some_and(|key| keys.contains(key))
        })
    }

    fn add(&mut self, other: Self) {
        self.puts.extend(other.puts);
        self.deletes.extend(other.deletes);
    }
}
