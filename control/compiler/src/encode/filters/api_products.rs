//! Encodes API products as a filter, and their clients and keys as secrets.

use std::{collections::BTreeMap, sync::Arc, time::SystemTime};

use model::{ApiOperation, Source};
use prost::Message;
use proto::{
    envoy::extensions::transport_sockets::tls::v3::{GenericSecret, Secret, secret::Type},
    ratelimit::{ApiClientShard, ApiProductsFilter, Client, Credential, Operation, Product},
};
use resources::{
    StoredResource,
    kinds::{
        api::{ApiClient, ApiKey, ApiProduct},
        rate_limit::Rate,
    },
};
use types::names::{API_SHARDS, api_shard};

use super::NamedFilter;
use crate::{
    encode::{
        resource::EncodedResource,
        wire::{inline, rate},
    },
    mesh::Snapshot,
};

pub(super) const NAME: &str = "meshstore.api_products";

/// The filter with all products of a listener. `None` without any.
pub(super) fn encode(products: Vec<Product>) -> Option<NamedFilter> {
    (!products.is_empty()).then(|| NamedFilter::new(NAME, &ApiProductsFilter { products }))
}

pub(super) fn product(source: &Source, product: &model::ApiProduct) -> Product {
    let ((namespace, name), product) = (source.names(), product.clone());
    let operation = |ApiOperation { name, methods, path, is_anonymous, cost }| Operation {
        name,
        methods,
        path,
        anonymous: is_anonymous,
        cost,
    };
    Product {
        namespace: namespace.to_owned(),
        name: name.to_owned(),
        hosts: product.hosts,
        ungranted_hosts: product.ungranted_hosts,
        operations: product.operations.into_iter().map(operation).collect(),
        header: product.header,
        query: product.query,
        cookie: product.cookie,
        jwt_claim: product.jwt_claim,
        limit: product.limit.map(rate),
        quota: product.quota.map(rate),
        dry_run: product.is_dry_run,
        fail_open: product.fails_open,
        fail_closed: product.fails_closed,
        is_confined: product.is_confined,
    }
}

/// The SDS secrets with the clients of all namespaces that have a product.
pub(crate) fn client_secrets(snapshot: &Snapshot) -> Arc<[Arc<EncodedResource>]> {
    let mut namespaces: Vec<_> = snapshot.all::<ApiProduct>().map(|(stored, _)| &stored.id().namespace).collect();
    namespaces.dedup();
    let secret = |(name, shard): (String, ApiClientShard)| {
        let content = GenericSecret { secret: inline(shard.encode_to_vec()), ..GenericSecret::default() };
        let secret = Secret { name, r#type: Some(Type::GenericSecret(content)) };
        EncodedResource::new(&secret.name, &secret, snapshot.revision)
    };
    namespaces.into_iter().flat_map(|namespace| shards(snapshot, namespace)).map(secret).collect()
}

/// All shards of a namespace, by their names.
fn shards<'a>(snapshot: &'a Snapshot, namespace: &str) -> impl Iterator<Item = (String, ApiClientShard)> {
    let mut shards = vec![ApiClientShard::default(); API_SHARDS.into()];
    let index = |digest: &[u8]| usize::from(digest[0] % API_SHARDS);
    // Of two resources with the same credential, the older keeps it.
    let mut credentials = BTreeMap::new();
    let mut claim = |stored: &'a StoredResource, credential: Credential| {
        let entry = credentials.entry((credential.digest.clone(), credential.is_jwt));
        let oldest = entry.or_insert_with(|| (stored.creation(), credential.clone()));
        if stored.creation() < oldest.0 {
            *oldest = (stored.creation(), credential);
        }
    };
    for stored in snapshot.all_in::<ApiClient>(namespace) {
        let Some(spec) = stored.spec::<ApiClient>() else { continue };
        let name = &stored.id().name;
        for jwt in &spec.jwt {
            let digest = filters::Credential::of_jwt(&jwt.issuer, &jwt.value).digest.to_vec().into();
            claim(stored, Credential { digest, is_jwt: true, client: name.clone(), expires: 0 });
        }
        shards[index(&filters::bucket_key([name]))].clients.push(Client {
            name: name.clone(),
            products: spec.products.clone(),
            suspended: spec.suspended,
            limit: spec.limit.as_ref().and_then(Rate::bucket).map(rate),
            quota: spec.quota.as_ref().and_then(Rate::bucket).map(rate),
        });
    }
    for stored in snapshot.all_in::<ApiKey>(namespace) {
        let Some((key, digest)) = stored.spec::<ApiKey>().and_then(|key| Some((key, key.digest()?))) else { continue };
        // A time that cannot be read, or that is before 1970, counts as expired.
        let seconds = key.expiry().and_then(|time| time.duration_since(SystemTime::UNIX_EPOCH).ok());
        let expires = if key.expires.is_empty() { 0 } else { seconds.unwrap_or_default().as_secs().max(1) };
        claim(
            stored,
            Credential { digest: digest.to_vec().into(), is_jwt: false, client: key.client.clone(), expires },
        );
    }
    for (_, credential) in credentials.into_values() {
        shards[index(&credential.digest)].credentials.push(credential);
    }
    (0..).zip(shards).map(move |(number, shard)| (api_shard(namespace, number), shard))
}
