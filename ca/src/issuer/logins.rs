//! Certificates for people whom an identity provider or Kubernetes has authenticated. They cannot be renewed.

use sha2::{Digest, Sha256};
use types::{LOGIN_PREFIX, Namespace, ServiceAccount, SpiffeId, UserRole};

use super::{Certificate, IssueError, Issuer};
use crate::{Caller, IssuedRecord};

const DESCRIPTION_BYTES_MAX: usize = 64 << 10;
/// The characters of a person's name that its SPIFFE ID shows.
const NAME_LENGTH_MAX: usize = 40;

impl Issuer {
    /// Issues a certificate to a person who has logged in. `name` may be any text, such as an email address. The CA log
    /// records `description`: see [`IssuedRecord::login`]. `csr`: PEM.
    pub async fn issue_to_login(
        &self,
        role: UserRole,
        name: &str,
        description: String,
        csr: String,
    ) -> Result<Certificate, IssueError> {
        if description.len() > DESCRIPTION_BYTES_MAX {
            return Err(IssueError::Invalid("this user has too many groups or namespaces".to_owned()));
        }
        let id = SpiffeId::new(self.trust_domain()?, Namespace::system(), service_account(role, name));
        self.rate_limits.check_renewal(&id, None, self.limits.login_ttl)?;
        let _permit = self.acquire_permit()?;
        self.sign_csr(Caller::Login(description), id, csr, None).await
    }

    /// The valid certificates of all logins. Reads the whole CA log, and needs a quorum.
    pub async fn certificates_of_logins(&self) -> Result<Vec<IssuedRecord>, IssueError> {
        self.read(|ca_log| ca_log.valid_certificates(|record| record.spiffe_id.is_login())).await
    }
}

/// The hash keeps names apart that differ only in the characters which a service account cannot have.
fn service_account(role: UserRole, name: &str) -> ServiceAccount {
    let allowed = |letter: char| if letter.is_ascii_alphanumeric() { letter.to_ascii_lowercase() } else { '-' };
    let readable: String = name.chars().take(NAME_LENGTH_MAX).map(allowed).collect();
    let label = format!("{readable}-{}", const_hex::encode(&Sha256::digest(name)[..4]));
    let name = format!("{}-{LOGIN_PREFIX}{}", role.service_account_prefix(), label.trim_start_matches('-'));
    ServiceAccount::parse(&name).expect("two DNS labels")
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeSet;

    use super::*;

    #[test]
    fn each_name_has_a_service_account_of_its_own() {
        let names = ["Ann@example.com", "ann.example.com", "", "ü", "-", &"x".repeat(300)];
        let accounts = names.map(|name| service_account(UserRole::Viewer, name));
        assert!(accounts[0].as_str().starts_with("viewer-login.ann-example-com-"));
        assert_eq!(BTreeSet::from(accounts).len(), names.len());
    }
}
