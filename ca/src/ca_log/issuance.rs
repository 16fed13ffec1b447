//! The certificates in the CA log: whether a request is accepted, and every byte of the certificate that is signed for
//! it.

use std::{collections::BTreeSet, time::Duration};

use bytes::Bytes;
use engine::Batch;
use sha2::{Digest, Sha256};
use types::SpiffeId;

use super::{
    CaLog, CaLogError, CaLogResponse, Caller, CheckError, CheckOutcome, EntryPosition, Issue, IssuedRecord, Labels,
    LeafIndex, Lineage, Rejection, TokenId, is_system,
    record::{RequestId, Token, key},
    require_valid,
    trusted_cas::{Signer, TTL_MIN},
};
use crate::{codec::Writer, profile, profile::Leaf, time::Time};

const TTL_MAX: Duration = Duration::from_hours(366 * 24);
/// Maximum number of DNS and IP SANs in one certificate.
const SANS_MAX: usize = 64;
/// Longest public key, bytes of DER: RSA with 8192 bits takes 1070.
const SPKI_BYTES_MAX: usize = 1100;
/// How far `notBefore` is backdated from the entry's time, to tolerate clock skew.
const BACKDATE: Duration = Duration::from_mins(3);

impl CaLog {
    pub(super) fn check_issue(&self, issue: &Issue) -> Result<CheckOutcome, CheckError> {
        let signer = self.signer(issue)?;
        let time = self.time_after(issue.time)?;
        check_well_formed(issue, &signer?, time)?;
        self.check_trust_domain(&issue.spiffe_id)?;
        if let Some(leaf_index) = self.previous_response(issue, time)? {
            return Ok(CheckOutcome::Duplicate(CaLogResponse::Issued(leaf_index)));
        }
        self.check_caller(issue, time)?;
        self.check_lineage(issue)?;
        if self.is_key_revoked(&Sha256::digest(&issue.spki).into())? {
            return Err(Rejection::KeyRevoked.into());
        }
        if self.rows.get(&key::serial(&issue.serial))?.is_some() {
            return Err(Rejection::SerialTaken.into());
        }
        Ok(CheckOutcome::Record(time))
    }

    /// The entry of an earlier certificate for the same request, if more than half of its lifetime is left. So a client
    /// that lost the response can repeat the request without a second certificate or token.
    fn previous_response(&self, issue: &Issue, time: Time) -> Result<Option<LeafIndex>, CaLogError> {
        let Some(leaf_index) = self.rows.get(&key::request(&request_id(issue)))? else { return Ok(None) };
        let leaf_index = LeafIndex::decode(&leaf_index)?;
        let Some(record) = self.rows.get(&key::issued(leaf_index))? else { return Ok(None) };
        let record = IssuedRecord::decode(&record)?;
        let lifetime = record.not_after.since(record.not_before.saturating_add(BACKDATE));
        let is_usable = record.not_after.since(time) > lifetime / 2 && !self.is_revoked(&record.serial)?;
        Ok(is_usable.then_some(leaf_index))
    }

    fn check_caller(&self, issue: &Issue, time: Time) -> Result<(), CheckError> {
        let not_allowed = || Rejection::IdentityNotAllowed(issue.spiffe_id.clone());
        let allowed = match &issue.caller {
            Caller::Internal => return Ok(()),
            Caller::Certificate(_, serial) if self.is_revoked(serial)? => Err(Rejection::CertificateRevoked),
            // A caller that names no serial number is rejected once any certificate is revoked, because the CA log
            // cannot tell whether the caller's certificate is.
            Caller::Svid(_) if self.has_revoked()? => Err(Rejection::CertificateRevoked),
            Caller::Svid(id) | Caller::Certificate(id, _) if *id == issue.spiffe_id => Ok(()),
            Caller::Administrator(by) if may_issue_for(by, &issue.spiffe_id) => Ok(()),
            Caller::Login(_) if issue.spiffe_id.is_login() => Ok(()),
            Caller::Svid(_) | Caller::Certificate(..) | Caller::Administrator(_) | Caller::Login(_) => {
                Err(not_allowed())
            }
            // No configuration can make a workload one of the cluster's own members or administrators.
            Caller::AttestedWorkload(_) if is_system(&issue.spiffe_id) => Err(not_allowed()),
            // A pod or an OIDC token gets no identity in a reserved namespace, such as a host's. A user of Kubernetes
            // may choose any name for a namespace.
            Caller::Pod(_) | Caller::Jwt(_) if issue.spiffe_id.is_reserved() => Err(not_allowed()),
            Caller::AttestedWorkload(_) | Caller::Pod(_) | Caller::Jwt(_) => Ok(()),
            Caller::Token(hash) => match self.token(hash)? {
                None => Err(Rejection::TokenUnknown),
                Some(token) if token.used => Err(Rejection::TokenUsed),
                Some(token) if token.expires <= time => Err(Rejection::TokenExpired),
                Some(token) if token.spiffe_id != issue.spiffe_id => Err(not_allowed()),
                Some(_) => Ok(()),
            },
        };
        let has_sans = !issue.dns.is_empty() || !issue.ips.is_empty();
        allowed?;
        if has_sans { Err(Rejection::SansNotAllowed.into()) } else { Ok(()) }
    }

    /// Writes the issued certificate and marks the token as used. Returns the hash of the to-be-signed bytes.
    pub(super) fn put_issued(
        &mut self,
        batch: &mut Batch,
        position: EntryPosition,
        issue: &Issue,
    ) -> Result<[u8; 32], CaLogError> {
        let signer = self.signer(issue)?.expect("checked: this CA may issue it");
        let mut record = build(&signer, position, issue);
        match &issue.caller {
            Caller::Token(hash) => {
                let token = self.token(hash)?.expect("checked: the token is there");
                record.labels.clone_from(&token.labels);
                record.token = Some(TokenId::of(hash));
                self.rows.put(batch, key::token(hash), Token { used: true, ..token }.encode());
            }
            Caller::Certificate(_, serial) => {
                if let Some(parent) = self.with_serial(serial)? {
                    record.labels = parent.labels;
                    record.token = parent.token;
                }
            }
            Caller::Pod(pod) => record.labels = pod.labels(),
            Caller::Login(description) => {
                record.labels = [(IssuedRecord::LOGIN_LABEL.to_owned(), description.clone())].into();
            }
            Caller::AttestedWorkload(_)
            | Caller::Jwt(_)
            | Caller::Svid(_)
            | Caller::Internal
            | Caller::Administrator(_) => {}
        }
        self.put_lineage(batch, &issue.caller, &mut record)?;
        let leaf_index = position.leaf_index;
        let tbs_hash = record.tbs_hash();
        self.rows.put(batch, key::serial(&record.serial), leaf_index.encode());
        self.rows.put(batch, key::request(&record.request), leaf_index.encode());
        self.rows.put(batch, key::issued_expiry(record.not_after, leaf_index), Bytes::new());
        self.rows.put(batch, key::issued(leaf_index), record.encode());
        Ok(tbs_hash)
    }
}

/// Builds the record of one certificate, with the exact to-be-signed bytes.
fn build(signer: &Signer, position: EntryPosition, issue: &Issue) -> IssuedRecord {
    let not_before = position.time.saturating_sub(BACKDATE);
    let not_after = position.time.saturating_add(ttl(issue)).min(signer.not_after);
    let tbs = profile::leaf_tbs(&Leaf {
        serial: &issue.serial,
        issuer: &signer.fields,
        not_before,
        not_after,
        spiffe_id: &issue.spiffe_id,
        dns: &issue.dns,
        ips: &issue.ips,
        spki: &issue.spki,
        subject_key: &profile::key_id(&issue.spki).expect("checked: a public key in DER"),
    });
    IssuedRecord {
        leaf_index: position.leaf_index,
        log_index: position.log_index,
        serial: issue.serial,
        spiffe_id: issue.spiffe_id.clone(),
        spki_hash: Sha256::digest(&issue.spki).into(),
        request: request_id(issue),
        issuer_key_id: issue.issuer_key_id,
        not_before,
        not_after,
        tbs: tbs.into(),
        labels: Labels::new(),
        token: None,
        lineage: Lineage::default(),
    }
}

/// The checks that need no state except the [`CaInit`](crate::CaInit).
fn check_well_formed(issue: &Issue, signer: &Signer, time: Time) -> Result<(), Rejection> {
    require_valid("serial", (0x01..0x80).contains(&issue.serial[0]))?;
    require_valid("ttl", (TTL_MIN..=TTL_MAX).contains(&ttl(issue)))?;
    require_valid("public key", issue.spki.len() <= SPKI_BYTES_MAX && profile::key_id(&issue.spki).is_some())?;
    require_valid("names", issue.dns.len() + issue.ips.len() <= SANS_MAX)?;
    require_valid("DNS name", issue.dns.iter().all(|name| types::is_dns_name(name)))?;
    let distinct = issue.dns.iter().collect::<BTreeSet<_>>().len() == issue.dns.len();
    require_valid("DNS names", distinct)?;
    if signer.not_after < time.saturating_add(TTL_MIN) {
        return Err(Rejection::IssuerExpires(signer.not_after));
    }
    Ok(())
}

fn ttl(issue: &Issue) -> Duration {
    Duration::from_secs(issue.ttl_seconds.into())
}

/// Whether an administrator can get a certificate for this identity: a workload's, or a user's.
fn may_issue_for(by: &SpiffeId, id: &SpiffeId) -> bool {
    by.is_administrator()
        && by.trust_domain() == id.trust_domain()
        && (!is_system(id) || (id.user().is_some() && !id.is_login()))
}

/// The idempotency key of a request: a hash of caller, identity, SANs and public key.
fn request_id(issue: &Issue) -> RequestId {
    let mut writer = Writer::default();
    issue.caller.encode(&mut writer);
    writer.text(&issue.spiffe_id).list(&issue.dns, Writer::text).list(&issue.ips, Writer::ip).bytes(&issue.spki);
    Sha256::digest(writer.finish()).into()
}
