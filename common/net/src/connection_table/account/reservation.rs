//! The parts of an [`Account`]: memory that some work holds, and data that waits for a peer.

use std::{mem, sync::atomic::Ordering::Relaxed};

use super::{Account, Namespace, Usage};

/// A transfer has made progress when it has moved this many bytes. A trickle must not keep a connection safe.
pub(in crate::connection_table) const PROGRESS_BYTES: usize = 1 << 10;

/// A part of an [`Account`], until it is dropped.
pub struct Reservation {
    account: Account,
    usage: Usage,
}

/// What a [`Transfer`] waits for.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Awaits {
    /// The client has to send more. The proxy sees each byte that arrives.
    Sender,
    /// A peer has to read more. Socket buffers hide its progress until it has read tens of kilobytes, so a reader gets
    /// more time.
    Reader,
}

/// A reservation for data that waits for a peer: an incomplete head, an upload, or a part of a response.
///
/// The transfer is stalled after a whole tick without progress. `shedding` decides what that means for its connection.
pub struct Transfer {
    reservation: Reservation,
    awaits: Awaits,
    /// The tick of its start, or of its last progress.
    tick: usize,
    /// The bytes that it has moved since then.
    moved_bytes: usize,
}

impl Account {
    /// Adds to what the account holds. That may shed any work, also its own.
    #[inline]
    pub fn reserve(&self, usage: Usage) -> Reservation {
        self.update(Usage::default(), usage, |_, _| ());
        Reservation { account: self.clone(), usage }
    }

    /// As [`Self::reserve`], for this many bytes of memory that wait for a peer.
    #[inline]
    pub fn begin_transfer(&self, awaits: Awaits, bytes: usize) -> Transfer {
        let usage = Usage::bytes(bytes);
        let mut tick = 0;
        self.update(Usage::default(), usage, |held, totals| tick = held.begin_transfer(awaits, totals));
        Transfer { reservation: Reservation { account: self.clone(), usage }, awaits, tick, moved_bytes: 0 }
    }
}

impl Reservation {
    /// The account that it is a part of.
    #[inline]
    pub fn account(&self) -> &Account {
        &self.account
    }

    /// Its memory in bytes.
    #[inline]
    pub fn bytes(&self) -> usize {
        self.usage.bytes
    }

    /// Changes its memory, for a buffer that grows and shrinks.
    #[inline]
    pub fn resize(&mut self, bytes: usize) {
        if bytes != self.usage.bytes {
            let resized = Usage { bytes, ..self.usage };
            self.account.update(mem::replace(&mut self.usage, resized), resized, |_, _| ());
        }
    }

    /// Gives the whole account to the namespace of the request that this reservation counts. The account of a
    /// connection returns to no namespace when that request ends.
    ///
    /// Returns whether the namespace may begin the request. If not, the reservation keeps only its memory.
    #[inline]
    pub fn route_to(&mut self, namespace: &Namespace) -> bool {
        // The check comes first, so that a refused request never counts against its namespace.
        if self.account.ledger().is_some_and(|ledger| namespace.is_some() && !ledger.admits(namespace)) {
            let refused = Usage::bytes(self.usage.bytes);
            self.account.update(mem::replace(&mut self.usage, refused), refused, |_, _| ());
            return false;
        }
        self.account.with_part(|part| part.namespace.clone_from(namespace));
        true
    }
}

impl Drop for Reservation {
    #[inline]
    fn drop(&mut self) {
        if self.usage != Usage::default() {
            self.account.update(self.usage, Usage::default(), |held, _| {
                if self.usage.requests > 0 {
                    held.has_completed_request = true;
                    held.own.namespace = None;
                }
            });
        }
    }
}

impl Transfer {
    /// Changes the transfer's reserved memory. That does not count as progress.
    pub fn resize(&mut self, bytes: usize) {
        self.reservation.resize(bytes);
    }

    /// Whether a whole tick has passed without progress.
    pub fn is_stalled(&self) -> bool {
        self.reservation.account.ledger().is_some_and(|ledger| self.tick + 1 < ledger.table.totals.ticks.load(Relaxed))
    }

    /// Records that this many bytes have moved.
    pub fn advance(&mut self, bytes: usize) {
        self.moved_bytes += bytes;
        if self.moved_bytes >= PROGRESS_BYTES {
            self.moved_bytes = 0;
            self.reservation.account.update(Usage::default(), Usage::default(), |held, totals| {
                held.end_transfer(self.awaits, self.tick, totals);
                self.tick = held.begin_transfer(self.awaits, totals);
            });
        }
    }
}

impl Drop for Transfer {
    #[inline]
    fn drop(&mut self) {
        let usage = mem::take(&mut self.reservation.usage);
        self.reservation
            .account
            .update(usage, Usage::default(), |held, totals| held.end_transfer(self.awaits, self.tick, totals));
    }
}
