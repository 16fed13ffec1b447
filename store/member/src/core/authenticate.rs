//! Authentication and authorization of callers.

use std::sync::Arc;

use store::{AuthRejection, Principal};
use tonic::Status;
use types::{KeyRange, access::StoreRule};

use crate::{
    auth::{
        caller::{Caller, Credential},
        tokens::TokenCheck,
    },
    core::Core,
    wire::{deadline::Deadline, status::auth_rejected},
};

impl Core {
    /// Authenticates the caller of a stream again, because a stream may outlive its user's password and permissions.
    ///
    /// A stream stays authenticated after its token has expired, since a client cannot send another token on it
    /// (etcd-io/etcd#12385).
    pub(crate) async fn reauthenticate(&self, caller: &Caller) -> Result<Principal, Status> {
        let Caller::Client { principal, credential: Some(credential), .. } = caller else {
            return Ok(caller.principal());
        };
        self.authenticate(Some(credential)).await.or_else(|invalid| {
            let auth = self.view.auth();
            match principal {
                Principal::User { name, .. } if auth.require_user(principal).is_ok() => {
                    Ok(Principal::User { name: Arc::clone(name), revision: auth.revision() })
                }
                _ => Err(invalid),
            }
        })
    }

    /// Checks whether the caller of a stream may still read its keys. The expiry of a token does not close a stream,
    /// but a change of its user's password does.
    pub(crate) fn check_still_readable(&self, caller: &Caller, keys: &KeyRange) -> Result<(), Status> {
        let auth = self.view.auth();
        let principal = match caller {
            Caller::Client { credential: Some(Credential::CommonName(name)), .. } => {
                Principal::User { name: Arc::clone(name), revision: auth.revision() }
            }
            Caller::Client { .. } | Caller::ControlPlane => caller.principal(),
        };
        auth.access_now(&principal).and_then(|access| access.read(keys)).map_err(auth_rejected)
    }

    /// Requires the role `root`.
    pub(crate) fn require_root(&self, caller: &Caller) -> Result<(), Status> {
        self.view.auth().require_root(&caller.principal()).map_err(auth_rejected)
    }

    async fn authenticate(&self, credential: Option<&Credential>) -> Result<Principal, Status> {
        if !self.view.auth_is_enabled() {
            return Ok(Principal::Anonymous);
        }
        let token = match credential {
            None => return Ok(Principal::Anonymous),
            Some(Credential::CommonName(name)) => {
                return Ok(Principal::User { name: Arc::clone(name), revision: self.view.auth_revision() });
            }
            Some(Credential::Token(token)) => token,
        };
        let check_token = || {
            let applied = self.raft.status().applied_index;
            self.auth.tokens.authenticate(token.text(), &self.view, applied).map_err(auth_rejected)
        };
        if let TokenCheck::Valid(principal) = check_token()? {
            return Ok(principal);
        }
        // Another member issued the token, and this one has not applied that login yet.
        self.wait_for_read_index().await?;
        match check_token()? {
            TokenCheck::Valid(principal) => Ok(principal),
            TokenCheck::NotApplied => Err(auth_rejected(AuthRejection::InvalidToken)),
        }
    }

    pub(crate) async fn authorize(
        &self,
        rule: StoreRule,
        credential: Option<Credential>,
        deadline: Option<Deadline>,
    ) -> Result<Caller, Status> {
        let principal = match rule {
            StoreRule::Public => Principal::Anonymous,
            // As in etcd, the stream opens even with an invalid token. Each of its messages then fails.
            StoreRule::KeysOfEachMessage => self.authenticate(credential.as_ref()).await.unwrap_or_default(),
            StoreRule::User | StoreRule::Keys | StoreRule::Root => self.authenticate(credential.as_ref()).await?,
        };
        let auth = self.view.auth();
        let authorized = match rule {
            StoreRule::Keys if principal == Principal::Anonymous && auth.is_enabled() => Err(AuthRejection::UserEmpty),
            StoreRule::Public | StoreRule::Keys | StoreRule::KeysOfEachMessage => Ok(()),
            StoreRule::User => auth.require_user(&principal),
            StoreRule::Root => auth.require_root(&principal),
        };
        authorized.map_err(auth_rejected)?;
        Ok(Caller::Client { principal, credential, deadline })
    }
}
