//! The clients of API products and their credentials. They come as SDS secrets, so that a new key changes no listener.

use std::{collections::HashMap, sync::Arc};

use prost::Message;
use proto::ratelimit as wire;
use sha2::{Digest, Sha256};
use types::rate::{BucketKey, Rate};

use crate::{
    protobuf::XdsError,
    rate_limits::{bucket_key, rate},
};

/// What a client presents, as it is stored.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub struct Credential {
    /// SHA-256.
    pub digest: [u8; 32],
    /// Whether the digest is of a JWT's issuer and claim. This keeps any API key from colliding with a JWT, whatever
    /// its bytes.
    pub(crate) is_jwt: bool,
}

impl Credential {
    /// An API key. Keys are random, so a fast hash protects them.
    pub fn of_key(key: &[u8]) -> Self {
        Self { digest: Sha256::digest(key).into(), is_jwt: false }
    }

    /// The issuer of a JWT, and the value of the claim that names its client.
    pub fn of_jwt(issuer: &str, value: &str) -> Self {
        Self { digest: Sha256::digest(bucket_key([issuer, value])).into(), is_jwt: true }
    }
}

/// The clients of all API products: each shard by the name of its SDS secret.
pub type ApiClients = HashMap<Arc<str>, Arc<ApiClientShard>>;

/// A shard of the clients and credentials of one namespace.
#[derive(Debug)]
pub struct ApiClientShard {
    /// The clients, by the key of their rate limit buckets.
    pub(crate) clients: HashMap<BucketKey, Client>,
    pub(crate) credentials: HashMap<Credential, CredentialOwner>,
}

#[derive(Debug)]
pub(crate) struct Client {
    pub(crate) name: Arc<str>,
    pub(crate) key: BucketKey,
    pub(crate) products: Vec<String>,
    pub(crate) is_suspended: bool,
    pub(crate) limit: Option<Rate>,
    pub(crate) quota: Option<Rate>,
}

#[derive(Debug)]
pub(crate) struct CredentialOwner {
    pub(crate) client: BucketKey,
    /// When the credential expires, in seconds of Unix time.
    pub(crate) expires: Option<u64>,
}

impl ApiClientShard {
    /// Parses the content of an SDS secret.
    pub fn decode(bytes: &[u8]) -> Result<Self, XdsError> {
        let shard = wire::ApiClientShard::decode(bytes).map_err(|error| XdsError::invalid("secret", error))?;
        let client = |wire: wire::Client| {
            let key = bucket_key([&wire.name]);
            let limit = wire.limit.as_ref().map(rate).transpose()?;
            let quota = wire.quota.as_ref().map(rate).transpose()?;
            let name = wire.name.into();
            Ok((key, Client { name, key, products: wire.products, is_suspended: wire.suspended, limit, quota }))
        };
        let credential = |wire: wire::Credential| {
            let digest = wire.digest[..].try_into().map_err(|error| XdsError::invalid("digest", error))?;
            let expires = Some(wire.expires).filter(|expires| *expires > 0);
            Ok((
                Credential { digest, is_jwt: wire.is_jwt },
                CredentialOwner { client: bucket_key([wire.client]), expires },
            ))
        };
        Ok(Self {
            clients: shard.clients.into_iter().map(client).collect::<Result<_, XdsError>>()?,
            credentials: shard.credentials.into_iter().map(credential).collect::<Result<_, XdsError>>()?,
        })
    }
}
