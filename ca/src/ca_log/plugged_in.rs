//! What the CA log records of a plugged-in CA, and of its certificate signing request (CSR).

use bytes::Bytes;

use super::{
    CA_BYTES_MAX, CaLog, CaLogError, CaLogResponse, CaLogView, CheckError, CheckOutcome, KEYSPACE, record::key,
    require_valid, trusted_cas::SEALED_BYTES_MAX,
};
use crate::{
    algorithm::Algorithm,
    codec::{DecodeError, Reader, Writer},
    profile::{IssuerFields, KeyId},
    time::Time,
};

/// Maximum number of certificates above a plugged-in CA.
pub(crate) const PARENTS_MAX: usize = 5;

/// What a plugged-in CA has beyond a self-signed one.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct PluggedInCa {
    /// They are recorded, so that the bytes of a certificate do not depend on a member's X.509 parser.
    pub(crate) fields: IssuerFields,
    /// The certificates from its issuer up to the external root, DER. Empty if it is that root.
    pub(crate) parents: Vec<Bytes>,
}

/// The key of a CA that is yet to be plugged in, and its CSR. There is at most one.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct PendingCsr {
    /// The proposer's clock.
    pub(crate) time: Time,
    pub(crate) key_id: KeyId,
    /// Encrypted with the members' shared secret.
    pub(crate) sealed_key: Bytes,
    /// PKCS#10, DER.
    pub(crate) csr: Bytes,
}

impl PluggedInCa {
    pub(super) fn is_well_formed(&self) -> bool {
        let mut parts = self.parents.iter().chain([&self.fields.name, &self.fields.key_identifier]);
        self.parents.len() <= PARENTS_MAX && parts.all(|part| part.len() <= CA_BYTES_MAX)
    }

    pub(super) fn write(&self, out: &mut Writer) {
        let IssuerFields { name, key_identifier, algorithm } = &self.fields;
        out.bytes(name).bytes(key_identifier).array(&algorithm.tls_code());
        out.list(&self.parents, |out, parent| out.bytes(parent));
    }

    pub(super) fn read(input: &mut Reader<'_>) -> Result<Self, DecodeError> {
        let name = input.bytes()?;
        let key_identifier = input.bytes()?;
        let code: [u8; 2] = input.array()?;
        let algorithm = Algorithm::ALL.into_iter().find(|known| known.tls_code() == code).ok_or(input.error())?;
        Ok(Self { fields: IssuerFields { name, key_identifier, algorithm }, parents: input.list(Reader::bytes)? })
    }
}

impl PendingCsr {
    pub(super) fn encode(&self) -> Bytes {
        let mut out = Writer::default();
        out.time(self.time).array(&self.key_id).bytes(&self.sealed_key).bytes(&self.csr);
        out.finish()
    }

    pub(super) fn decode(bytes: &[u8]) -> Result<Self, DecodeError> {
        let mut input = Reader::new(bytes, "pending CSR");
        let pending =
            Self { time: input.time()?, key_id: input.array()?, sealed_key: input.bytes()?, csr: input.bytes()? };
        input.finish().map(|()| pending)
    }
}

impl CaLogView {
    /// The CSR whose certificate has not been plugged in yet.
    pub(crate) fn pending_csr(&self) -> Result<Option<PendingCsr>, CaLogError> {
        Ok(self.engine().get(KEYSPACE, key::PENDING_CSR)?.as_deref().map(PendingCsr::decode).transpose()?)
    }
}

impl CaLog {
    pub(super) fn pending_csr(&self) -> Result<Option<PendingCsr>, CaLogError> {
        Ok(self.rows.get(key::PENDING_CSR)?.as_deref().map(PendingCsr::decode).transpose()?)
    }

    /// The first CSR is retained: it may have been submitted to the external CA already.
    pub(super) fn check_csr(&self, new: &PendingCsr) -> Result<CheckOutcome, CheckError> {
        let time = self.time_after(new.time)?;
        require_valid("CSR", new.sealed_key.len() <= SEALED_BYTES_MAX && new.csr.len() <= CA_BYTES_MAX)?;
        Ok(match self.pending_csr()? {
            Some(_) => CheckOutcome::Duplicate(CaLogResponse::Time(self.head.time)),
            None => CheckOutcome::Record(time),
        })
    }
}
