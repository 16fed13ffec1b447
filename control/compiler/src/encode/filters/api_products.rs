//! Compiles API products, and their clients and keys. All gateways share the result.

use std::{collections::BTreeMap, sync::Arc, time::SystemTime};

use prost::Message;
use proto::{
    envoy::extensions::transport_sockets::tls::v3::{GenericSecret, Secret, secret::Type},
    ratelimit::{ApiClientShard, ApiProductsFilter, Client, Credential, Operation, Product},
};
use resources::{
    StoredResource, covers,
    kinds::{
        api::{ApiClient, ApiKey, ApiOperation, ApiProduct},
        editor_grant::EditorGrant,
        rate_limit::Rate,
    },
};
use types::names::{API_SHARDS, api_shard};

use crate::{
    encode::{
        resource::EncodedResource,
        wire::{inline, rate},
    },
    mesh::{Snapshot, namespace_trust::is_by_tenant},
};

/// What a gateway needs to authorize API requests.
#[derive(Debug)]
pub struct ApiConfig {
    /// The products of all namespaces.
    pub filter: ApiProductsFilter,
    /// The SDS secrets with their clients.
    pub secrets: Vec<Arc<EncodedResource>>,
}

impl ApiConfig {
    /// The filter for a gateway in `namespace`, where the products of that namespace apply to all routes.
    pub(crate) fn filter_in(&self, namespace: &str) -> ApiProductsFilter {
        let mut filter = self.filter.clone();
        for product in &mut filter.products {
            product.is_confined &= product.namespace != namespace;
        }
        filter
    }
}

/// Compiles the products of all namespaces.
pub(crate) fn compile(snapshot: &Snapshot) -> ApiConfig {
    let products: Vec<_> = snapshot.all::<ApiProduct>().map(|(stored, spec)| product(snapshot, stored, spec)).collect();
    let mut namespaces: Vec<_> = products.iter().map(|product| &product.namespace).collect();
    namespaces.dedup();
    let secret = |(name, shard): (String, ApiClientShard)| {
        let content = GenericSecret { secret: inline(shard.encode_to_vec()), ..GenericSecret::default() };
        let secret = Secret { name, r#type: Some(Type::GenericSecret(content)) };
        EncodedResource::new(&secret.name, &secret, snapshot.revision)
    };
    let secrets = namespaces.into_iter().flat_map(|namespace| shards(snapshot, namespace)).map(secret).collect();
    ApiConfig { filter: ApiProductsFilter { products }, secrets }
}

fn product(snapshot: &Snapshot, stored: &StoredResource, spec: &ApiProduct) -> Product {
    let grants = snapshot.all_in::<EditorGrant>(&stored.id().namespace);
    let grants: Vec<_> = grants.filter_map(|grant| grant.spec::<EditorGrant>()).collect();
    let is_confined = is_by_tenant(snapshot, stored);
    let is_administrators = grants.is_empty() && !is_confined;
    let is_granted =
        |host: &str| is_administrators || grants.iter().flat_map(|grant| &grant.hostnames).any(|own| covers(own, host));
    let credentials = spec.all_credentials();
    let operation = |operation: ApiOperation| Operation {
        name: operation.display_name(),
        methods: operation.methods,
        path: operation.path,
        anonymous: operation.anonymous,
        cost: operation.cost.unwrap_or(1).into(),
    };
    Product {
        namespace: stored.id().namespace.clone(),
        name: stored.id().name.clone(),
        hosts: spec.hosts.clone(),
        ungranted_hosts: spec.hosts.iter().filter(|host| !is_granted(host)).cloned().collect(),
        operations: spec.all_operations().into_iter().map(operation).collect(),
        header: credentials.header,
        query: credentials.query,
        cookie: credentials.cookie,
        jwt_claim: credentials.jwt_claim,
        limit: spec.limit.as_ref().and_then(Rate::bucket).map(rate),
        quota: spec.quota.as_ref().and_then(Rate::bucket).map(rate),
        dry_run: spec.dry_run,
        fail_open: spec.fail_open,
        fail_closed: spec.fail_closed,
        is_confined,
    }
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

#[cfg(test)]
mod tests {
    use super::*;
    use crate::testing::mesh;

    #[test]
    fn an_editors_product_gains_no_host_when_the_last_grant_is_deleted() {
        let snapshot =
            mesh("{apiVersion: meshstore.io/v1, kind: ApiProduct, metadata: {name: a}, spec: {hosts: [a.test]}}");
        let (stored, spec) = snapshot.all::<ApiProduct>().next().unwrap();
        for is_by_editor in [false, true] {
            let stored = StoredResource { is_by_editor, ..StoredResource::clone(stored) };
            assert_eq!(product(&snapshot, &stored, spec).ungranted_hosts.len(), usize::from(is_by_editor));
        }
    }
}
