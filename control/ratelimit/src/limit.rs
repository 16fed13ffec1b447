//! Finds a limit in the configuration by the ID that proxies send.

use compiler::Snapshot;
use proto::ratelimit::TokenRequest;
use resources::{
    Id, Kind, StoredResource,
    kinds::{
        api::{ApiClient, ApiProduct},
        rate_limit::RateLimit,
    },
};
use types::rate::{BucketKey, Rate};

/// `KIND/NAMESPACE/NAME`: see [`types::rate::Charge::limit`].
pub(crate) struct LimitId<'a> {
    kind: &'a str,
    pub(crate) namespace: &'a str,
    name: &'a str,
}

/// A bucket of a global limit.
#[derive(Clone, Copy, Debug)]
pub(crate) struct GlobalBucket {
    pub(crate) key: BucketKey,
    pub(crate) rate: Rate,
}

impl<'a> LimitId<'a> {
    pub(crate) fn parse(id: &'a str) -> Option<Self> {
        let (kind, rest) = id.split_once('/')?;
        let (namespace, name) = rest.split_once('/')?;
        Some(Self { kind, namespace, name })
    }

    pub(crate) fn is_of_product(&self) -> bool {
        self.kind == "limit" || self.kind == "quota"
    }

    pub(crate) fn rate_limit<'s>(&self, snapshot: &'s Snapshot) -> Option<&'s StoredResource> {
        self.get(Kind::RateLimit, self.name, snapshot).filter(|_| self.kind == "ratelimit")
    }

    fn get<'s>(&self, kind: Kind, name: &str, snapshot: &'s Snapshot) -> Option<&'s StoredResource> {
        snapshot.get(&Id::new(kind, self.namespace, name)).map(|stored| &**stored)
    }

    /// Whether its resource exists.
    pub(crate) fn exists(&self, snapshot: &Snapshot) -> bool {
        self.get(if self.is_of_product() { Kind::ApiProduct } else { Kind::RateLimit }, self.name, snapshot).is_some()
    }

    /// The bucket that a proxy requests. Its rate is that of the configuration, whatever the proxy has.
    pub(crate) fn bucket(&self, request: &TokenRequest, snapshot: &Snapshot) -> Option<GlobalBucket> {
        if !self.is_of_product() {
            let spec = self.rate_limit(snapshot)?.spec::<RateLimit>().filter(|spec| spec.enforcement().is_global)?;
            let key = if spec.by.is_empty() { BucketKey::default() } else { request.key[..].try_into().ok()? };
            return Some(GlobalBucket { key, rate: spec.rate().bucket()? });
        }
        let product = self.get(Kind::ApiProduct, self.name, snapshot)?.spec::<ApiProduct>()?;
        let client = self.get(Kind::ApiClient, &request.client, snapshot)?.spec::<ApiClient>()?;
        let rates =
            if self.kind == "quota" { [&client.quota, &product.quota] } else { [&client.limit, &product.limit] };
        let rate =
            rates.into_iter().flatten().next().filter(|_| client.products.iter().any(|name| name == self.name))?;
        Some(GlobalBucket { key: filters::bucket_key([&request.client]), rate: rate.bucket()? })
    }
}

/// Whether the configuration may have a global bucket.
pub(crate) fn any_is_global(snapshot: &Snapshot) -> bool {
    snapshot.all::<ApiProduct>().next().is_some()
        || snapshot.all::<RateLimit>().any(|(_, spec)| spec.enforcement().is_global)
}
