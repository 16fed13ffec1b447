//! The format of certificate revocation lists.
//!
//! Source: RFC 5280, section 5.

use crate::{
    ca_log::RevokedCertificate,
    der,
    profile::{self, IssuerFields, KeyId},
    time::Time,
};

const CRL_NUMBER: &[u8] = &[0x55, 0x1d, 0x14];

/// The content of a CA's CRL.
pub(crate) struct RevocationList<'a> {
    /// The issuing key that signs the CRL.
    pub(crate) issuer_key_id: &'a KeyId,
    pub(crate) issuer: &'a IssuerFields,
    /// The CRL number, which increases monotonically.
    pub(crate) number: u64,
    pub(crate) this_update: Time,
    pub(crate) next_update: Time,
    /// The revoked certificates of all CAs. The CRL lists only those of its issuer.
    pub(crate) revoked: &'a [RevokedCertificate],
}

impl RevocationList<'_> {
    /// The to-be-signed bytes.
    pub(crate) fn tbs(&self) -> Vec<u8> {
        let own = self.revoked.iter().filter(|revoked| revoked.issuer_key_id == *self.issuer_key_id);
        let revoked: Vec<_> =
            own.map(|revoked| der::sequence(&[der::integer(&revoked.serial), der::time(revoked.time)])).collect();
        let extensions = [
            profile::authority_key_id(&self.issuer.key_identifier),
            profile::extension(CRL_NUMBER, false, &der::integer(&self.number.to_be_bytes())),
        ];
        der::sequence(&[
            der::integer(&[1]), // version 2
            self.issuer.algorithm.identifier(),
            self.issuer.name.to_vec(),
            der::time(self.this_update),
            der::time(self.next_update),
            // A CRL without entries must omit the list of revoked certificates, instead of having an empty one.
            if revoked.is_empty() { Vec::new() } else { der::sequence(&revoked) },
            der::explicit(0, &der::sequence(&extensions)),
        ])
    }
}
