//! What the CA log records of a plugged-in CA, and of its certificate signing request (CSR).

use super::{
    CA_BYTES_MAX, CaLog, CaLogError, CaLogResponse, CaLogView, CheckError, CheckOutcome, KEYSPACE, SEALED_BYTES_MAX,
    command::PendingCsr, record::key, require_valid,
};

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
