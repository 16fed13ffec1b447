//! The lineage that a serial number names, and the record of a serial number.

use tls::LINEAGE_ID_BYTES;

use super::{CaLogError, IssuedRecord, LeafIndex, record::key, rows::Rows};
use crate::profile::Serial;

/// The first three bits of a serial number are `001` if its certificate cannot renew itself. All other random ones
/// begin with `01`.
const KIND_BITS: u8 = 0b1110_0000;
const UNRENEWABLE: u8 = 0b0010_0000;

/// What the serial numbers of a lineage have in common.
pub(super) type LineageId = [u8; LINEAGE_ID_BYTES];

/// The serial number for a renewal of `parent`, from a random one.
pub(crate) fn in_lineage_of(parent: &Serial, mut random: Serial) -> Serial {
    random[..LINEAGE_ID_BYTES].copy_from_slice(&parent[..LINEAGE_ID_BYTES]);
    random
}

/// The serial number of a certificate that cannot renew itself, from a random one. The record says that, too, but a
/// restored CA log lacks the records that are newer than its backup.
pub(crate) fn as_unrenewable(mut random: Serial) -> Serial {
    random[0] = random[0] & !KIND_BITS | UNRENEWABLE;
    random
}

pub(crate) fn is_unrenewable(serial: &Serial) -> bool {
    serial[0] & KIND_BITS == UNRENEWABLE
}

pub(super) fn lineage_id(serial: &Serial) -> LineageId {
    std::array::from_fn(|index| serial[index])
}

pub(super) fn same_lineage(one: &Serial, other: &Serial) -> bool {
    lineage_id(one) == lineage_id(other)
}

pub(super) fn record_of(rows: &Rows, serial: &Serial) -> Result<Option<IssuedRecord>, CaLogError> {
    let Some(leaf_index) = rows.get(&key::serial(serial))? else { return Ok(None) };
    let row = rows.get(&key::issued(LeafIndex::decode(&leaf_index)?))?;
    Ok(row.as_deref().map(IssuedRecord::decode).transpose()?)
}
