//! Revisions of the store, and lease IDs.

use std::num::NonZeroI64;

/// A revision of the store. The empty store has revision 1; each transaction that changes something adds 1.
///
/// Only the store's apply assigns revisions. In messages they are `int64`, where 0 and below mean "none" or "latest".
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash, derive_more::Display)]
pub struct Revision(NonZeroI64);

impl Revision {
    /// The revision of an empty store.
    pub const FIRST: Self = Self(NonZeroI64::new(1).expect("1 is not 0"));

    /// A revision from a message or from disk; `None` unless it is at least 1.
    pub fn new(value: i64) -> Option<Self> {
        NonZeroI64::new(value).filter(|value| value.is_positive()).map(Self)
    }

    /// The number, always positive.
    pub fn get(self) -> i64 {
        self.0.get()
    }

    /// The revision of the next transaction that changes something.
    #[must_use]
    pub fn next(self) -> Self {
        let next = self.get().checked_add(1).and_then(NonZeroI64::new);
        Self(next.expect("2^63 transactions outlast the cluster"))
    }

    /// The revision before this one; `None` at [`Revision::FIRST`].
    pub fn previous(self) -> Option<Self> {
        Self::new(self.get() - 1)
    }
}

/// The ID of a lease. It is never 0, which in messages means "no lease".
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash, derive_more::Display)]
// As `etcdctl` prints it: lower-case hexadecimal.
#[display("{:016x}", _0.get())]
pub struct LeaseId(NonZeroI64);

impl LeaseId {
    /// An ID from a message or from disk; `None` for 0.
    pub fn new(value: i64) -> Option<Self> {
        NonZeroI64::new(value).map(Self)
    }

    /// The number.
    pub fn get(self) -> i64 {
        self.0.get()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_positive_numbers_are_revisions() {
        for (value, expected) in [(i64::MIN, None), (-1, None), (0, None), (1, Some(1)), (i64::MAX, Some(i64::MAX))] {
            assert_eq!(Revision::new(value).map(Revision::get), expected, "{value}");
        }
        assert_eq!(Revision::FIRST.previous(), None);
        assert_eq!(Revision::FIRST.next().previous(), Some(Revision::FIRST));
    }

    #[test]
    fn a_lease_is_any_number_but_zero() {
        assert_eq!(LeaseId::new(0), None);
        assert_eq!(LeaseId::new(-7).map(LeaseId::get), Some(-7));
        assert_eq!(LeaseId::new(0x2a).map(|lease| lease.to_string()), Some("000000000000002a".to_owned()));
    }
}
