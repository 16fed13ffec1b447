//! The CA log's rows, and their keys.

use bytes::Bytes;
use sha2::{Digest, Sha256};
use types::SpiffeId;

use super::{
    Labels, TokenId,
    leaf_index::LeafIndex,
    merkle::{Subtree, Tree},
};
use crate::{
    codec::{DecodeError, Reader, Writer},
    profile::{KeyId, Serial},
    time::Time,
};

pub(super) type RequestId = [u8; 32];

/// The placeholder for a missing token in a row that has further fields.
const NO_TOKEN: [u8; 16] = [0; 16];

/// The CA log's record of an issued certificate. It is deleted an hour after the certificate expires.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct IssuedRecord {
    /// The CA log entry that issued the certificate.
    pub leaf_index: LeafIndex,
    /// The command's index in the replicated log.
    pub log_index: u64,
    /// The serial number, unique among certificates that have not expired.
    pub serial: [u8; 16],
    /// The identity.
    pub spiffe_id: SpiffeId,
    /// SHA-256 of the public key's `SubjectPublicKeyInfo`.
    pub spki_hash: [u8; 32],
    pub(super) request: RequestId,
    /// The identifier of the key that signs the certificate.
    pub issuer_key_id: [u8; 20],
    /// The certificate's `notBefore`.
    pub not_before: Time,
    /// The certificate's `notAfter`.
    pub not_after: Time,
    /// The to-be-signed bytes, DER.
    pub tbs: Bytes,
    /// The labels that a workload with this certificate must have.
    pub labels: Labels,
    /// The join token for which this certificate or one of its ancestors was issued.
    pub token: Option<TokenId>,
    /// What the certificate descends from.
    pub lineage: Lineage,
}

impl IssuedRecord {
    /// The label that has the text of a [`Caller::Login`](super::Caller::Login).
    pub(super) const LOGIN_LABEL: &str = "meshstore.io/login";

    /// The description of the login that has obtained this certificate, if a login has.
    pub fn login(&self) -> Option<&str> {
        self.labels.get(Self::LOGIN_LABEL).map(String::as_str).filter(|_| self.spiffe_id.is_login())
    }

    pub(super) fn tbs_hash(&self) -> [u8; 32] {
        Sha256::digest(&self.tbs).into()
    }

    pub(super) fn encode(&self) -> Bytes {
        let (serial, issuer_key_id): (&Serial, &KeyId) = (&self.serial, &self.issuer_key_id);
        let mut out = Writer::default();
        out.u64(self.leaf_index.get()).u64(self.log_index).array(serial).text(&self.spiffe_id);
        out.array(&self.spki_hash).array(&self.request).array(issuer_key_id);
        out.time(self.not_before).time(self.not_after).bytes(&self.tbs).array(&self.tbs_hash());
        out.labels(&self.labels).array(&self.token.map_or(NO_TOKEN, |token| *token.bytes()));
        self.lineage.write(&mut out);
        out.finish()
    }

    /// Decodes a row, and checks the hash of the to-be-signed bytes.
    pub(super) fn decode(bytes: &[u8]) -> Result<Self, DecodeError> {
        let mut input = Reader::new(bytes, "issued row");
        let record = Self {
            leaf_index: LeafIndex::new(input.u64()?),
            log_index: input.u64()?,
            serial: input.array()?,
            spiffe_id: input.spiffe_id()?,
            spki_hash: input.array()?,
            request: input.array()?,
            issuer_key_id: input.array()?,
            not_before: input.time()?,
            not_after: input.time()?,
            tbs: read_tbs(&mut input)?,
            labels: input.labels()?,
            token: Some(input.array()?).filter(|token| *token != NO_TOKEN).map(TokenId::from_bytes),
            lineage: Lineage::read(&mut input)?,
        };
        input.finish().map(|()| record)
    }
}

/// Reads the to-be-signed bytes, and checks the hash that follows them.
fn read_tbs(input: &mut Reader<'_>) -> Result<Bytes, DecodeError> {
    let tbs = input.bytes()?;
    let hash: [u8; 32] = input.array()?;
    if Sha256::digest(&tbs)[..] == hash { Ok(tbs) } else { Err(input.error()) }
}

/// The ancestry of a certificate.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Lineage {
    /// The certificate that authenticated the request.
    pub parent: Option<[u8; 16]>,
    /// The hosts and proxies that obtained the lineage's first certificate on behalf of a workload. Each is listed
    /// after its own delegators.
    pub delegators: Vec<Delegator>,
    /// Whether the certificate can renew itself.
    pub is_renewable: bool,
}

/// The certificate of a host or proxy that has obtained another one for a workload.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Delegator {
    /// The identity of the host or proxy.
    pub spiffe_id: SpiffeId,
    pub(super) serial: Serial,
    pub(super) leaf_index: LeafIndex,
}

impl Lineage {
    pub(super) fn write(&self, out: &mut Writer) {
        // Zeros stand for a missing parent, because no serial number is zero.
        out.array(&self.parent.unwrap_or_default()).byte(self.is_renewable.into());
        out.list(&self.delegators, |out, delegator| {
            out.text(&delegator.spiffe_id).array(&delegator.serial).u64(delegator.leaf_index.get())
        });
    }

    pub(super) fn read(input: &mut Reader<'_>) -> Result<Self, DecodeError> {
        let parent = Some(input.array()?).filter(|parent| *parent != Serial::default());
        let is_renewable = input.flag()?;
        let delegators = input.list(|input| {
            Ok(Delegator {
                spiffe_id: input.spiffe_id()?,
                serial: input.array()?,
                leaf_index: LeafIndex::new(input.u64()?),
            })
        })?;
        Ok(Self { parent, delegators, is_renewable })
    }
}

/// A join token.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) struct Token {
    pub(super) spiffe_id: SpiffeId,
    pub(super) expires: Time,
    pub(super) used: bool,
    /// The labels that a workload with this token must have.
    pub(super) labels: Labels,
}

impl Token {
    pub(super) fn encode(&self) -> Bytes {
        let mut out = Writer::default();
        out.text(&self.spiffe_id).time(self.expires).byte(self.used.into()).labels(&self.labels);
        out.finish()
    }

    pub(super) fn decode(bytes: &[u8]) -> Result<Self, DecodeError> {
        let mut input = Reader::new(bytes, "token row");
        let spiffe_id = input.spiffe_id()?;
        let expires = input.time()?;
        let used = input.flag()?;
        let labels = input.labels()?;
        input.finish().map(|()| Self { spiffe_id, expires, used, labels })
    }
}

/// The CA log's time and its Merkle tree.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) struct Head {
    pub(super) time: Time,
    pub(super) tree: Tree,
}

impl Head {
    pub(super) fn empty() -> Self {
        Self { time: Time::new(0).expect("1970 can be written"), tree: Tree::default() }
    }

    pub(super) fn encode(&self) -> Bytes {
        let mut out = Writer::default();
        self.tree.write(out.time(self.time));
        out.finish()
    }

    pub(super) fn decode(bytes: &[u8]) -> Result<Self, DecodeError> {
        let mut input = Reader::new(bytes, "head row");
        let head = Self { time: input.time()?, tree: Tree::read(&mut input)? };
        input.finish().map(|()| head)
    }
}

/// The rows' keys: a one-byte prefix for the kind of row, then its identifier.
pub(super) mod key {
    use super::{LeafIndex, RequestId, Serial, Subtree, Time};

    pub(in crate::ca_log) const HEAD: &[u8] = b"h";
    pub(in crate::ca_log) const CA_INIT: &[u8] = b"g";
    pub(in crate::ca_log) const TRUSTED_CAS: &[u8] = b"u";
    pub(in crate::ca_log) const PENDING_CSR: &[u8] = b"j";
    pub(in crate::ca_log) const BUNDLE_FETCHED: &[u8] = b"f";
    pub(in crate::ca_log) const ISSUED: u8 = b'i';
    pub(in crate::ca_log) const TOKEN: u8 = b't';
    /// Indexes of tokens, certificates and member tokens by expiry time.
    pub(in crate::ca_log) const TOKEN_EXPIRY: u8 = b'x';
    pub(in crate::ca_log) const ISSUED_EXPIRY: u8 = b'y';
    pub(in crate::ca_log) const MEMBER_TOKEN_EXPIRY: u8 = b'z';
    pub(in crate::ca_log) const MEMBER_TOKEN: u8 = b'm';
    /// Index of complete groups of hashes by expiry time.
    pub(in crate::ca_log) const GROUP_EXPIRY: u8 = b'w';
    pub(in crate::ca_log) const REVOKED: u8 = b'c';
    pub(in crate::ca_log) const REVOKED_KEY: u8 = b'k';
    pub(in crate::ca_log) const REVOCATION: u8 = b'v';
    /// The keys of certificates that have descendants, and their index by expiry time.
    pub(in crate::ca_log) const PARENT_KEY: u8 = b'p';
    pub(in crate::ca_log) const PARENT_KEY_EXPIRY: u8 = b'q';
    /// The serial numbers whose records a restore has retained.
    pub(in crate::ca_log) const RESTORED: u8 = b'R';
    /// Marks a CA log that was restored from a checkpoint. It is one of the [`RESTORED`] rows, and is never deleted.
    pub(in crate::ca_log) const FROM_CHECKPOINT: &[u8] = &[RESTORED];
    // b'a' is reserved.

    pub(in crate::ca_log) fn restored(serial: &[u8; 16]) -> Vec<u8> {
        join(RESTORED, &[serial])
    }

    fn join(kind: u8, parts: &[&[u8]]) -> Vec<u8> {
        [&[kind], &parts.concat()[..]].concat()
    }

    pub(in crate::ca_log) fn issued(leaf_index: LeafIndex) -> Vec<u8> {
        join(ISSUED, &[&leaf_index.get().to_be_bytes()])
    }

    /// The bytes of the entry that issued a certificate.
    pub(in crate::ca_log) fn entry(leaf_index: LeafIndex) -> Vec<u8> {
        join(b'e', &[&leaf_index.get().to_be_bytes()])
    }

    /// A hash of the Merkle tree.
    pub(in crate::ca_log) fn hash(subtree: Subtree) -> Vec<u8> {
        join(b'n', &[&[subtree.level], &subtree.index.to_be_bytes()])
    }

    pub(in crate::ca_log) fn group_expiry(expires: Time, group: u64) -> Vec<u8> {
        join(GROUP_EXPIRY, &[&expires.get().to_be_bytes(), &group.to_be_bytes()])
    }

    pub(in crate::ca_log) fn serial(serial: &Serial) -> Vec<u8> {
        join(b's', &[serial])
    }

    /// A revoked certificate.
    pub(in crate::ca_log) fn revoked(serial: &Serial) -> Vec<u8> {
        join(REVOKED, &[serial])
    }

    /// The row for the public key of a certificate that has descendants, such as renewals.
    pub(in crate::ca_log) fn parent_key(hash: &[u8; 32], serial: &Serial) -> Vec<u8> {
        join(PARENT_KEY, &[hash, serial])
    }

    /// The entry for a `row` of [`parent_key`] in the index by expiry time.
    pub(in crate::ca_log) fn parent_key_expiry(expires: Time, row: &[u8]) -> Vec<u8> {
        join(PARENT_KEY_EXPIRY, &[&expires.get().to_be_bytes(), row])
    }

    /// A revoked public key.
    pub(in crate::ca_log) fn revoked_key(hash: &[u8; 32]) -> Vec<u8> {
        join(REVOKED_KEY, &[hash])
    }

    /// The revocation that an entry has recorded.
    pub(in crate::ca_log) fn revocation(leaf_index: LeafIndex) -> Vec<u8> {
        join(REVOCATION, &[&leaf_index.get().to_be_bytes()])
    }

    pub(in crate::ca_log) fn request(request: &RequestId) -> Vec<u8> {
        join(b'r', &[request])
    }

    pub(in crate::ca_log) fn token(hash: &[u8; 32]) -> Vec<u8> {
        join(TOKEN, &[hash])
    }

    /// The first key after the tokens whose hashes begin with `id`.
    pub(in crate::ca_log) fn after_token(id: &[u8; 16]) -> Vec<u8> {
        let next = u128::from_be_bytes(*id).checked_add(1);
        next.map_or_else(|| vec![TOKEN + 1], |next| join(TOKEN, &[&next.to_be_bytes()]))
    }

    pub(in crate::ca_log) fn token_expiry(expires: Time, hash: &[u8; 32]) -> Vec<u8> {
        join(TOKEN_EXPIRY, &[&expires.get().to_be_bytes(), hash])
    }

    pub(in crate::ca_log) fn member_token(hash: &[u8; 32]) -> Vec<u8> {
        join(MEMBER_TOKEN, &[hash])
    }

    pub(in crate::ca_log) fn member_token_expiry(expires: Time, hash: &[u8; 32]) -> Vec<u8> {
        join(MEMBER_TOKEN_EXPIRY, &[&expires.get().to_be_bytes(), hash])
    }

    pub(in crate::ca_log) fn issued_expiry(not_after: Time, leaf_index: LeafIndex) -> Vec<u8> {
        join(ISSUED_EXPIRY, &[&not_after.get().to_be_bytes(), &leaf_index.get().to_be_bytes()])
    }

    /// The key below which the expiry rows of a kind are older than `time`.
    pub(in crate::ca_log) fn expired(kind: u8, time: Time) -> Vec<u8> {
        join(kind, &[&time.get().to_be_bytes()])
    }

    /// The identifier in an expiry row's key, after kind and time.
    pub(in crate::ca_log) fn after_time(key: &[u8]) -> &[u8] {
        key.get(9..).unwrap_or_default()
    }
}
