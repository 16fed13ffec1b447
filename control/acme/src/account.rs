//! The ACME account of each issuer. Its key is encrypted in the store.

use base64::{Engine, prelude::BASE64_URL_SAFE_NO_PAD};
use client::{ClientError, Get, Op};
use compiler::AcmeRequest;
use instant_acme::{Account, AccountCredentials, ExternalAccountKey, NewAccount};
use resources::{
    Id, Kind, Record,
    kinds::{acme_issuer::ExternalAccountBinding, secret::Secret},
};
use tracing::info;

use crate::{Leader, certificate::issuer, error::OrderError, transport::Transport};

impl Leader<'_> {
    /// The stored account of the request's issuer. Registers one if there is none for the issuer's settings.
    pub(crate) async fn account(&self, request: &AcmeRequest) -> Result<Account, OrderError> {
        let issuer = issuer(request);
        let binding = issuer.external_account_binding.as_ref();
        let key = account_key(request);
        // An account that was registered with other settings does not decrypt, and is replaced.
        let key_id = binding.map_or("", |binding| binding.key_id.as_str());
        let purpose = format!("{key} {} {} {key_id}", issuer.directory(), issuer.email);
        let stored = self.config.store.get(Get::key(key.clone())).await?.kvs.pop();
        let json = stored.and_then(|stored| self.config.cipher.decrypt(&purpose, &stored.value).ok());
        let builder = Account::builder_with_http(Box::new(Transport::new(issuer)?));
        if let Some(credentials) = json.and_then(|json| serde_json::from_slice::<AccountCredentials>(&json).ok()) {
            return Ok(builder.from_credentials(credentials).await?);
        }
        let external = match binding {
            Some(binding) => Some(self.external_account(request, binding).await?),
            None => None,
        };
        let mailto = format!("mailto:{}", issuer.email);
        let contact = if issuer.email.is_empty() { Vec::new() } else { vec![mailto.as_str()] };
        let new = NewAccount { contact: &contact, terms_of_service_agreed: true, only_return_existing: false };
        let (account, credentials) = builder.create(&new, issuer.directory().to_owned(), external.as_ref()).await?;
        let json = serde_json::to_vec(&credentials).map_err(instant_acme::Error::from)?;
        let encrypted = self.config.cipher.encrypt(&purpose, &json)?;
        self.config.store.write_fenced(&self.tenure.fence, vec![Op::put(key, encrypted)]).await?;
        info!(issuer = %request.issuer.id(), "registered an ACME account");
        Ok(account)
    }

    /// Deletes the stored account, so that the next order registers a new one.
    pub(crate) async fn delete_account(&self, request: &AcmeRequest) -> Result<(), ClientError> {
        self.config.store.write_fenced(&self.tenure.fence, vec![Op::delete(account_key(request))]).await
    }

    async fn external_account(
        &self,
        request: &AcmeRequest,
        binding: &ExternalAccountBinding,
    ) -> Result<ExternalAccountKey, OrderError> {
        let id = Id::new(Kind::Secret, &request.issuer.id().namespace, &binding.secret_name);
        let stored = self.config.config_store.get(&id, None).await?.and_then(Record::into_stored);
        let text = stored.and_then(|stored| String::from_utf8(stored.spec::<Secret>()?.mac_key()?).ok());
        let key = text.and_then(|text| BASE64_URL_SAFE_NO_PAD.decode(text.trim().trim_end_matches('=')).ok());
        Ok(ExternalAccountKey::new(binding.key_id.clone(), &key.ok_or(OrderError::NoMacKey(id))?))
    }
}

/// The account's key in the store.
fn account_key(request: &AcmeRequest) -> String {
    let Id { namespace, name, .. } = request.issuer.id();
    format!("/mesh/acme/accounts/{namespace}/{name}")
}
