//! Applies transactions.
//!
//! Owns: the choice of the branches, the checks before the first write, and the execution of the operations.
//!
//! - All compares, including nested ones, see the state before the transaction.
//! - Everything that can be rejected is rejected before the first write.

use std::{slice, sync::Arc};

use bytes::Bytes;
use engine::Batch;
use types::KeyRange;

use super::{Store, write::RevisionWriter};
use crate::{
    Compare, CompareTarget, DeleteRange, Failure, Op, OpResponse, Put, Range, StoreError, Txn, TxnResponse,
    revision_reader::{RevisionReader, check_readable},
    validate,
};

/// The state before a transaction.
struct StateBeforeTxn<'s> {
    store: &'s Store,
    /// Created when the first range is compared.
    reader: Option<RevisionReader<'s>>,
}

impl StateBeforeTxn<'_> {
    fn holds(&mut self, compares: &[Compare]) -> Result<bool, StoreError> {
        for compare in compares {
            let holds = match &compare.keys {
                KeyRange::One(key) => self.holds_for(compare, key)?,
                KeyRange::Between(..) | KeyRange::FromKey(_) => {
                    let reader = match &mut self.reader {
                        Some(reader) => reader,
                        None => self.reader.insert(self.store.reader(self.store.revision)?),
                    };
                    reader.holds(slice::from_ref(compare))?
                }
            };
            if !holds {
                return Ok(false);
            }
        }
        Ok(true)
    }

    fn holds_for(&self, compare: &Compare, key: &Bytes) -> Result<bool, StoreError> {
        let with_value = matches!(compare.target, CompareTarget::Value(_));
        Ok(match self.store.current(key, with_value)? {
            Some(current) => {
                compare.holds_for(current.mod_revision, current.meta, current.value.as_deref().unwrap_or(&[]))
            }
            None => compare.holds_for_none(),
        })
    }
}

/// A transaction whose branches are chosen.
struct TxnPlan<'a> {
    succeeded: bool,
    steps: Vec<Step<'a>>,
}

enum Step<'a> {
    Range(&'a Range),
    Put(&'a Put),
    DeleteRange(&'a DeleteRange),
    Txn(TxnPlan<'a>),
}

impl Store {
    pub(super) fn txn(
        &mut self,
        batch: &mut Batch,
        txn: &Txn,
        account: Option<&Arc<str>>,
    ) -> Result<TxnResponse, Failure> {
        validate::no_duplicate_keys(txn)?;
        let plan = TxnPlan::new(txn, &mut StateBeforeTxn { store: self, reader: None })?;
        plan.check(self)?;
        if let Some(account) = account {
            self.check_granted_bytes(account, &plan.puts())?;
        }
        let mut writer = RevisionWriter::new(self, batch);
        let response = plan.run(&mut writer)?;
        writer.finish();
        Ok(response)
    }

    fn check_range(&self, range: &Range) -> Result<(), Failure> {
        if let Some(requested) = range.revision {
            check_readable(requested, self.revision, self.compacted)?;
        }
        Ok(())
    }
}

impl<'a> TxnPlan<'a> {
    fn new(txn: &'a Txn, before: &mut StateBeforeTxn<'_>) -> Result<Self, StoreError> {
        let succeeded = before.holds(&txn.compares)?;
        let ops = if succeeded { &txn.success } else { &txn.failure };
        let step = |op: &'a Op| {
            Ok(match op {
                Op::Range(range) => Step::Range(range),
                Op::Put(put) => Step::Put(put),
                Op::DeleteRange(delete) => Step::DeleteRange(delete),
                Op::Txn(txn) => Step::Txn(Self::new(txn, before)?),
            })
        };
        Ok(Self { succeeded, steps: ops.iter().map(step).collect::<Result<_, StoreError>>()? })
    }

    /// The puts of the chosen branches.
    fn puts(&self) -> Vec<&'a Put> {
        let puts = |step: &Step<'a>| match step {
            Step::Put(put) => vec![*put],
            Step::Txn(plan) => plan.puts(),
            Step::Range(_) | Step::DeleteRange(_) => Vec::new(),
        };
        self.steps.iter().flat_map(puts).collect()
    }

    fn check(&self, store: &Store) -> Result<(), Failure> {
        self.steps.iter().try_for_each(|step| match step {
            Step::Range(range) => store.check_range(range),
            Step::Put(put) => store.check_put(put),
            Step::DeleteRange(_) => Ok(()),
            Step::Txn(plan) => plan.check(store),
        })
    }

    fn run(&self, writer: &mut RevisionWriter<'_>) -> Result<TxnResponse, Failure> {
        let ops = self.steps.iter().map(|step| step.run(writer)).collect::<Result<_, Failure>>()?;
        Ok(TxnResponse { revision: writer.revision(), succeeded: self.succeeded, ops })
    }
}

impl Step<'_> {
    fn run(&self, writer: &mut RevisionWriter<'_>) -> Result<OpResponse, Failure> {
        Ok(match self {
            Self::Range(range) => OpResponse::Range(writer.store.reader(writer.revision())?.range(range)?),
            Self::Put(put) => OpResponse::Put(writer.put(put)?),
            Self::DeleteRange(delete) => OpResponse::DeleteRange(writer.delete([delete.keys.clone()], delete.prev_kv)?),
            Self::Txn(plan) => OpResponse::Txn(plan.run(writer)?),
        })
    }
}
