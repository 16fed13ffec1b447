//! The lineage that a serial number names, and the record of a serial number.

use tls::LINEAGE_ID_BYTES;

use super::{CaLogError, IssuedRecord, LeafIndex, record::key, rows::Rows};
use crate::profile::Serial;

/// What the serial numbers of a lineage have in common.
pub(super) type LineageId = [u8; LINEAGE_ID_BYTES];

/// The serial number for a renewal of `parent`, from a random one.
pub(crate) fn in_lineage_of(parent: &Serial, mut random: Serial) -> Serial {
    random[..LINEAGE_ID_BYTES].copy_from_slice(&parent[..LINEAGE_ID_BYTES]);
    random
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
