//! Downloads a snapshot of a member, and verifies its SHA-256 checksum, which is at the end.

use crate::{
    Client, ClientError,
    transport::{Retry, rpc},
};
use bytes::{Bytes, BytesMut};
use futures_util::{StreamExt, TryStreamExt, stream::BoxStream};
use proto::{
    etcdserverpb::{self as pb, maintenance_client::MaintenanceClient},
    member::{BackupRequest, IssuingCa, membership_client::MembershipClient},
};
use sha2::{Digest, Sha256};
use tonic::Status;

/// The length of the checksum.
const DIGEST_BYTES: usize = 32;

/// A snapshot download.
#[derive(derive_more::Debug)]
pub struct Snapshot {
    #[debug(skip)]
    chunks: BoxStream<'static, Result<pb::SnapshotResponse, Status>>,
    check: ChecksumVerifier,
    remaining: u64,
}

impl Client {
    /// Downloads a snapshot of the preferred endpoint. Source: etcd v3 `Maintenance.Snapshot`.
    ///
    /// # Errors
    /// See [`ClientError`].
    pub async fn snapshot(&self) -> Result<Snapshot, ClientError> {
        let chunks = rpc!(self, Retry::Always, MaintenanceClient::snapshot(pb::SnapshotRequest {}))?;
        Ok(Snapshot { chunks: chunks.boxed(), check: ChecksumVerifier::default(), remaining: 0 })
    }

    /// Downloads the CA's private keys and a snapshot from a control plane port. The snapshot's size is not reported.
    ///
    /// # Errors
    /// [`ClientError::Denied`] unless the caller is an administrator.
    pub async fn backup(&self) -> Result<(IssuingCa, Snapshot), ClientError> {
        let mut messages = rpc!(self, Retry::Always, MembershipClient::backup(BackupRequest {}))?;
        let first = messages.message().await.map_err(|status| incomplete(&status))?;
        let keys = first.and_then(|first| first.keys).ok_or(ClientError::Protocol("a backup without the CA's keys"))?;
        let chunks = messages.map_ok(|message| pb::SnapshotResponse { blob: message.snapshot, ..Default::default() });
        Ok((keys, Snapshot { chunks: chunks.boxed(), check: ChecksumVerifier::default(), remaining: 0 }))
    }
}

impl Snapshot {
    /// The next bytes. `None` after the last ones, if the checksum matches.
    ///
    /// # Errors
    /// [`ClientError::Unavailable`] if the connection is lost, [`ClientError::Protocol`] if the checksum does not
    /// match. The snapshot is then useless.
    pub async fn next(&mut self) -> Result<Option<Bytes>, ClientError> {
        match self.chunks.try_next().await.map_err(|status| incomplete(&status))? {
            Some(chunk) => {
                self.remaining = chunk.remaining_bytes;
                self.check.add(&chunk.blob);
                Ok(Some(chunk.blob))
            }
            None if self.check.matches() => Ok(None),
            None => Err(ClientError::Protocol("the snapshot does not match its checksum")),
        }
    }

    /// Remaining bytes, as reported by the server.
    pub fn remaining_bytes(&self) -> u64 {
        self.remaining
    }
}

fn incomplete(status: &Status) -> ClientError {
    match crate::error::FailureKind::of(status) {
        crate::error::FailureKind::Responded => ClientError::from_server(status),
        _ => ClientError::Unavailable { text: format!("the snapshot is incomplete: {}", status.message()) },
    }
}

/// Hashes all bytes except the last ones, which are the checksum.
#[derive(Debug, Default)]
struct ChecksumVerifier {
    hashed: Sha256,
    tail: BytesMut,
}

impl ChecksumVerifier {
    fn add(&mut self, bytes: &[u8]) {
        self.tail.extend_from_slice(bytes);
        let hashed = self.tail.split_to(self.tail.len().saturating_sub(DIGEST_BYTES));
        self.hashed.update(&hashed);
    }

    fn matches(&self) -> bool {
        self.tail.len() == DIGEST_BYTES && self.hashed.clone().finalize()[..] == self.tail[..]
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_last_bytes_are_the_checksum_of_the_others() {
        let data: Vec<u8> = (0..200_u8).collect();
        let mut whole = data.clone();
        whole.extend_from_slice(&Sha256::digest(&data));
        for size in [1, 7, 32, 33, 1000] {
            let mut check = ChecksumVerifier::default();
            whole.chunks(size).for_each(|chunk| check.add(chunk));
            assert!(check.matches(), "{size}");
            let mut check = ChecksumVerifier::default();
            whole[..whole.len() - 1].chunks(size).for_each(|chunk| check.add(chunk));
            assert!(!check.matches(), "{size}");
        }
        whole[3] ^= 1;
        let mut check = ChecksumVerifier::default();
        check.add(&whole);
        assert!(!check.matches() && !ChecksumVerifier::default().matches());
    }
}
