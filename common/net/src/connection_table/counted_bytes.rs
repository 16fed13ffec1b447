//! A buffer whose memory counts against an account.

use bytes::Bytes;

use super::{Account, Reservation, Usage};

/// Collects bytes for the [current](Account::current) account. As [`Bytes`], they count until the last clone is
/// dropped.
pub struct CountedBytes {
    bytes: Vec<u8>,
    reservation: Reservation,
}

impl Default for CountedBytes {
    fn default() -> Self {
        Self { bytes: Vec::new(), reservation: Account::current().reserve(Usage::default()) }
    }
}

impl CountedBytes {
    /// Appends a copy of `data`.
    pub fn extend(&mut self, data: &[u8]) {
        self.bytes.extend_from_slice(data);
        self.reservation.resize(self.bytes.capacity());
    }
}

impl AsRef<[u8]> for CountedBytes {
    fn as_ref(&self) -> &[u8] {
        &self.bytes
    }
}

impl From<CountedBytes> for Bytes {
    fn from(mut whole: CountedBytes) -> Self {
        whole.bytes.shrink_to_fit();
        whole.reservation.resize(whole.bytes.capacity());
        Self::from_owner(whole)
    }
}
