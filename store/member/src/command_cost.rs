//! Estimates the space that a command takes in the store.

use store::{Command, Op, Put, PutValue, Txn};

/// Cost of a key in addition to its bytes. Source: etcd `kvOverhead`.
const KEY_OVERHEAD_BYTES: u64 = 256;
/// Cost of a lease. Source: etcd `leaseOverhead`.
const LEASE_OVERHEAD_BYTES: u64 = 64;

/// The bytes that a command may add. Source: etcd `server/storage/quota.go`.
pub(crate) fn cost(command: &Command) -> u64 {
    match command {
        Command::Put(put) => put_cost(put),
        Command::Txn(txn) => txn_cost(txn),
        Command::LeaseGrant(_) => LEASE_OVERHEAD_BYTES,
        _ => 0,
    }
}

fn put_cost(put: &Put) -> u64 {
    let value_bytes = if let PutValue::Set(value) = &put.value { value.len() } else { 0 };
    KEY_OVERHEAD_BYTES + (put.key.len() + value_bytes) as u64
}

/// The cost of the more expensive branch, including nested transactions.
fn txn_cost(txn: &Txn) -> u64 {
    let branch_cost = |ops: &[Op]| -> u64 {
        let op_cost = |op: &Op| match op {
            Op::Put(put) => put_cost(put),
            Op::Txn(txn) => txn_cost(txn),
            Op::Range(_) | Op::DeleteRange(_) => 0,
        };
        ops.iter().map(op_cost).sum()
    };
    branch_cost(&txn.success).max(branch_cost(&txn.failure))
}

#[cfg(test)]
mod tests {
    use bytes::Bytes;
    use store::{DeleteRange, PutLease};
    use types::KeyRange;

    use super::*;

    fn put(value_bytes: usize) -> Put {
        let value = PutValue::Set(vec![b'v'; value_bytes].into());
        Put { key: Bytes::from_static(b"key"), value, lease: PutLease::Set(None), prev_kv: false }
    }

    #[test]
    fn a_command_costs_the_bytes_that_it_may_add() {
        let delete = DeleteRange { keys: KeyRange::all(), prev_kv: false };
        let nested = Txn { success: vec![Op::Put(put(100))], ..Txn::default() };
        let cases = [
            (Command::Put(put(10)), 256 + 3 + 10),
            (Command::DeleteRange(delete.clone()), 0),
            (Command::Txn(Txn { success: vec![Op::DeleteRange(delete)], ..Txn::default() }), 0),
            (
                Command::Txn(Txn { success: vec![Op::Put(put(1))], failure: vec![Op::Put(put(9))], ..Txn::default() }),
                268,
            ),
            (Command::Txn(Txn { failure: vec![Op::Put(put(0)), Op::Txn(nested)], ..Txn::default() }), 259 + 359),
        ];
        for (command, expected) in cases {
            assert_eq!(cost(&command), expected, "{command:?}");
        }
    }
}
