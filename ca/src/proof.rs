//! Verifies proofs of the CA log. Needs no server and no state, only the mesh's roots.
//!
//! - The formats are those of Certificate Transparency. Sources: RFC 6962, section 3.5, for the signed tree head; RFC
//!   9162, sections 2.1.3.2 and 2.1.4.2, for the proofs.
//! - A leaf is the hash of a CA log entry. The entry of a certificate is: its time (8 bytes), the length of the command
//!   (4 bytes), the command, and SHA-256 of the certificate's `tbsCertificate`.

use bytes::Bytes;
use proto::ca::ProveResponse;
use sha2::{Digest, Sha256};
use x509_parser::{certificate::X509Certificate, prelude::FromDer, time::ASN1Time};

use crate::{
    algorithm::Algorithm,
    ca_log::{
        CaLogCommand, TreeHead, command_of,
        merkle::{leaf, node},
    },
    codec::Reader,
};

type Hash = [u8; 32];

/// The first bytes of the command that issues a certificate.
const ISSUE: &[u8] = &[1, 2];

/// Why a proof is invalid.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum ProofError {
    /// A certificate is not X.509 in DER.
    #[error("the {0} is malformed")]
    Malformed(&'static str),
    /// None of the roots has signed the issuing certificate, or it was not valid then.
    #[error("the roots have not signed the certificate of the tree head's signer, or it was not valid at that time")]
    Signer,
    /// Another key has signed the tree head, or it was changed.
    #[error("the signature of the tree head is invalid")]
    Signature,
    /// The CA log entry belongs to another certificate.
    #[error("the CA log's entry is not that of this certificate")]
    OtherCertificate,
    /// The audit path does not yield the root hash.
    #[error("the tree does not contain the entry")]
    NotIncluded,
    /// The earlier tree is not a prefix of the later one.
    #[error(
        "the CA log was changed: its first {first} entries are not those of the earlier tree head. Was a backup restored? If not, the CA log was tampered with"
    )]
    NotConsistent {
        /// The size of the earlier tree.
        first: u64,
    },
}

/// A tree head that the mesh's CA has signed.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct SignedTreeHead {
    /// The size of the tree, and its root hash.
    pub head: TreeHead,
    /// When the tree head was signed, in milliseconds since the Unix epoch.
    pub timestamp: u64,
    /// The signature, as `DigitallySigned` of RFC 5246, section 4.7.
    pub signature: Bytes,
    /// The certificate of the key that signed it, DER.
    pub issuing: Bytes,
}

impl SignedTreeHead {
    /// The tree head of a response, which is not verified yet.
    ///
    /// # Errors
    /// [`ProofError::Malformed`] if its root hash has the wrong length.
    pub fn of(response: &ProveResponse) -> Result<Self, ProofError> {
        Ok(Self {
            head: TreeHead { size: response.tree_size, root: hash(&response.sha256_root_hash)? },
            timestamp: response.timestamp,
            signature: response.tree_head_signature.clone(),
            issuing: response.issuing_certificate.clone(),
        })
    }

    /// The to-be-signed bytes: `TreeHeadSignature` of RFC 6962, section 3.5. They cannot be mistaken for a certificate,
    /// which begins with 0x30.
    pub(crate) fn signed_bytes(head: &TreeHead, timestamp: u64) -> Vec<u8> {
        let version = [0];
        let tree_hash = [1];
        [&version[..], &tree_hash, &timestamp.to_be_bytes(), &head.size.to_be_bytes(), &head.root].concat()
    }

    /// Adds algorithm and length to a signature in DER.
    pub(crate) fn digitally_signed(algorithm: Algorithm, signature: &[u8]) -> Bytes {
        let length = u16::try_from(signature.len()).expect("a signature has at most 8192 bits");
        [&algorithm.tls_code()[..], &length.to_be_bytes(), signature].concat().into()
    }

    /// Checks that a key of the mesh has signed it. `roots`: the mesh's root certificates, DER.
    ///
    /// # Errors
    /// [`ProofError::Signer`] or [`ProofError::Signature`] if that is not so.
    pub fn verify<R: AsRef<[u8]>>(&self, roots: &[R]) -> Result<(), ProofError> {
        let issuing = parse(&self.issuing, "certificate of the tree head's signer")?;
        let time = i64::try_from(self.timestamp / 1000).ok().and_then(|seconds| ASN1Time::from_timestamp(seconds).ok());
        let is_valid = time.is_some_and(|time| issuing.validity.is_valid_at(time));
        let tbs = issuing.tbs_certificate.as_ref();
        let is_signer = |root: &R| {
            let root = parse(root.as_ref(), "root certificate").ok();
            root.is_some_and(|root| is_signed(&root, tbs, &issuing.signature_value.data))
        };
        if !is_valid || !issuing.is_ca() || !roots.iter().any(is_signer) {
            return Err(ProofError::Signer);
        }
        let signed = Self::signed_bytes(&self.head, self.timestamp);
        let algorithm = Algorithm::of(issuing.public_key()).ok_or(ProofError::Signature)?;
        let signature = self.signature.strip_prefix(&algorithm.tls_code()).and_then(|rest| rest.split_first_chunk());
        let signature = signature.filter(|(length, rest)| usize::from(u16::from_be_bytes(**length)) == rest.len());
        match signature {
            Some((_, signature)) if is_signed(&issuing, &signed, signature) => Ok(()),
            _ => Err(ProofError::Signature),
        }
    }
}

fn parse<'a>(der: &'a [u8], what: &'static str) -> Result<X509Certificate<'a>, ProofError> {
    match X509Certificate::from_der(der) {
        Ok(([], certificate)) => Ok(certificate),
        _ => Err(ProofError::Malformed(what)),
    }
}

fn is_signed(by: &X509Certificate<'_>, message: &[u8], signature: &[u8]) -> bool {
    Algorithm::of(by.public_key()).is_some_and(|algorithm| algorithm.verifies(by.public_key().raw, message, signature))
}

/// The hashes of an audit path or a consistency proof, as a response has them.
///
/// # Errors
/// [`ProofError::Malformed`] if one has the wrong length.
pub fn hashes(path: &[Bytes]) -> Result<Vec<Hash>, ProofError> {
    path.iter().map(|one| hash(one)).collect()
}

fn hash(bytes: &[u8]) -> Result<Hash, ProofError> {
    bytes.try_into().map_err(|_| ProofError::Malformed("hash"))
}

/// Verifies that a CA of the mesh has signed the tree head of a response, and that this tree has the entry which
/// issued the certificate. `serial`: lower-case hexadecimal. `roots`: the mesh's root certificates, DER.
///
/// # Errors
/// The first check that fails.
pub fn verify_serial<R: AsRef<[u8]>>(response: &ProveResponse, serial: &str, roots: &[R]) -> Result<(), ProofError> {
    let signed = SignedTreeHead::of(response)?;
    signed.verify(roots)?;
    verify_inclusion(&signed.head, response.leaf_index, &response.leaf_input, &hashes(&response.audit_path)?)?;
    match command_of(&response.leaf_input) {
        Ok(CaLogCommand::Issue(issue)) if const_hex::encode(issue.serial) == serial => Ok(()),
        _ => Err(ProofError::OtherCertificate),
    }
}

/// The serial number of a certificate, as the CA log writes it: lower-case hexadecimal. `certificate`: DER.
///
/// # Errors
/// [`ProofError::Malformed`] if it is none.
pub fn serial(certificate: &[u8]) -> Result<String, ProofError> {
    Ok(const_hex::encode(parse(certificate, "certificate")?.raw_serial()))
}

/// Checks that `entry` issued a certificate. `certificate`: DER.
///
/// # Errors
/// [`ProofError::OtherCertificate`] if it did not.
pub fn verify_entry(entry: &[u8], certificate: &[u8]) -> Result<(), ProofError> {
    let certificate = parse(certificate, "certificate")?;
    let expected: Hash = Sha256::digest(certificate.tbs_certificate.as_ref()).into();
    let read = || {
        let mut input = Reader::new(entry, "CA log entry");
        let _ = input.time()?;
        let command = input.bytes()?;
        let tbs_hash = input.array()?;
        input.finish().map(|()| (command, tbs_hash))
    };
    match read() {
        Ok((command, tbs_hash)) if command.starts_with(ISSUE) && tbs_hash == expected => Ok(()),
        _ => Err(ProofError::OtherCertificate),
    }
}

/// Verifies the inclusion proof of `entry` at leaf index `index`.
///
/// # Errors
/// [`ProofError::NotIncluded`] if the path does not prove that.
pub fn verify_inclusion(head: &TreeHead, index: u64, entry: &[u8], path: &[Hash]) -> Result<(), ProofError> {
    if index >= head.size {
        return Err(ProofError::NotIncluded);
    }
    let mut first = index;
    let mut last = head.size - 1;
    let mut hash = leaf(entry);
    for sibling in path {
        if last == 0 {
            return Err(ProofError::NotIncluded);
        }
        if first & 1 == 1 || first == last {
            hash = node(sibling, &hash);
            skip(&mut first, &mut last);
        } else {
            hash = node(&hash, sibling);
        }
        (first, last) = (first >> 1, last >> 1);
    }
    if last == 0 && hash == head.root { Ok(()) } else { Err(ProofError::NotIncluded) }
}

/// Verifies the consistency proof that the tree `first` is a prefix of the tree `second`.
///
/// # Errors
/// [`ProofError::NotConsistent`] if the path does not prove that.
pub fn verify_consistency(first: &TreeHead, second: &TreeHead, path: &[Hash]) -> Result<(), ProofError> {
    let inconsistent = ProofError::NotConsistent { first: first.size };
    if first.size == second.size {
        return if first.root == second.root && path.is_empty() { Ok(()) } else { Err(inconsistent) };
    }
    if first.size == 0 || first.size > second.size {
        return Err(inconsistent);
    }
    let mut path = path.iter();
    // A perfect tree is a subtree of the later one, so that its hash is not repeated in the path.
    let start = if first.size.is_power_of_two() { Some(&first.root) } else { path.next() };
    let Some(&start) = start else { return Err(inconsistent) };
    let mut one = first.size - 1;
    let mut other = second.size - 1;
    let shared = one.trailing_ones();
    (one, other) = (one >> shared, other >> shared);
    let mut earlier = start;
    let mut later = start;
    for hash in path {
        if other == 0 {
            return Err(inconsistent);
        }
        if one & 1 == 1 || one == other {
            (earlier, later) = (node(hash, &earlier), node(hash, &later));
            skip(&mut one, &mut other);
        } else {
            later = node(&later, hash);
        }
        (one, other) = (one >> 1, other >> 1);
    }
    if other == 0 && earlier == first.root && later == second.root { Ok(()) } else { Err(inconsistent) }
}

/// Skips the levels at which the last subtree has no sibling.
fn skip(index: &mut u64, last: &mut u64) {
    let levels = if *index == 0 { 0 } else { index.trailing_zeros() };
    (*index, *last) = (*index >> levels, *last >> levels);
}

#[cfg(test)]
mod tests;
