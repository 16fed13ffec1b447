//! The service `KeyBrowser`: the keys of the store as a tree, for the dashboard.
//!
//! - A page takes one seek for each of its entries. An etcd `Range` would count all keys below a prefix instead.
//! - The values of the mesh's own keys never leave this service.
//! - The service does not check its callers. The control plane port admits only administrators to it.

use std::sync::Arc;

use bytes::Bytes;
use proto::mesh::{self as pb, key_browser_server::KeyBrowser};
use store::{Failure, GrantUsage, KeyValue, Principal, Range, Rejection, View};
use tonic::{Request, Response, Status};
use types::{KeyRange, Revision, store_grant::MESH_PREFIX};

use crate::core::Core;

const DELIMITER: u8 = b'/';
/// A page ends after this many entries, or as soon as its keys are this long together.
const ENTRIES_MAX: usize = 100;
const PAGE_BYTES_MAX: usize = 256 << 10;
/// The versions of one key in a response, and the bytes of each value.
const VERSIONS_MAX: usize = 10;
const VALUE_BYTES_MAX: usize = 32 << 10;
/// The prefixes whose values are not shown: the mesh's own, and that of a Kubernetes API server's Secrets.
const CONFIDENTIAL_PREFIXES: [&str; 2] = [MESH_PREFIX, "/registry/secrets/"];

/// The service `meshstore.mesh.v1.KeyBrowser`.
#[derive(Clone, Debug)]
pub(crate) struct KeyBrowserService(pub(crate) Arc<Core>);

#[tonic::async_trait]
impl KeyBrowser for KeyBrowserService {
    async fn list_keys(&self, request: Request<pb::ListKeysRequest>) -> Result<Response<pb::ListKeysResponse>, Status> {
        let pb::ListKeysRequest { prefix, start } = request.into_inner();
        self.0.scan_as(&Principal::Trusted, move |view| list(view, &prefix, start)).await.map(Response::new)
    }

    async fn describe_key(
        &self,
        request: Request<pb::DescribeKeyRequest>,
    ) -> Result<Response<pb::DescribeKeyResponse>, Status> {
        let key = request.into_inner().key;
        let found = self.0.scan_as(&Principal::Trusted, move |view| describe(view, &key)).await?;
        found.map(Response::new).ok_or_else(|| Status::not_found("the store has no such key"))
    }

    async fn list_grants(&self, _: Request<pb::ListGrantsRequest>) -> Result<Response<pb::ListGrantsResponse>, Status> {
        let with_use = |GrantUsage { name, grant, bytes, .. }| pb::GrantUse {
            name: name.to_string(),
            prefix: grant.prefix.clone(),
            writers: grant.writers.iter().cloned().collect(),
            readers: grant.readers.iter().cloned().collect(),
            bytes,
            bytes_max: grant.limits.bytes,
        };
        Ok(Response::new(pb::ListGrantsResponse { grants: self.0.view.grants().into_iter().map(with_use).collect() }))
    }
}

/// One page of the entries below `prefix`, from `start` on.
fn list(view: &View, prefix: &Bytes, start: Bytes) -> Result<pb::ListKeysResponse, Failure> {
    let mut page = pb::ListKeysResponse { revision: view.revision().get(), ..pb::ListKeysResponse::default() };
    let (_, end) = KeyRange::prefix(prefix.clone()).to_wire();
    let mut start = start.max(prefix.clone());
    let mut bytes = 0;
    while let Some(found) = view.first_key(&KeyRange::from_wire(start.clone(), end.clone()))? {
        if page.entries.len() == ENTRIES_MAX || bytes > PAGE_BYTES_MAX {
            page.next_start = start;
            break;
        }
        let entry = entry_of(found, prefix.len());
        start = if entry.is_prefix {
            KeyRange::prefix(entry.key.clone()).to_wire().1
        } else {
            [&entry.key[..], &[0]].concat().into()
        };
        bytes += entry.key.len();
        page.entries.push(entry);
    }
    Ok(page)
}

/// The entry that stands for a key, below a prefix of this length.
fn entry_of(found: KeyValue, prefix_length: usize) -> pb::KeyEntry {
    match found.key[prefix_length..].iter().position(|byte| *byte == DELIMITER) {
        Some(position) => pb::KeyEntry {
            key: found.key.slice(..=prefix_length + position),
            is_prefix: true,
            ..pb::KeyEntry::default()
        },
        None => pb::KeyEntry {
            key: found.key,
            is_prefix: false,
            mod_revision: found.mod_revision.get(),
            value_bytes: found.value.len() as u64,
            has_lease: found.lease.is_some(),
        },
    }
}

/// Describes one key for the dashboard. `None` if the key does not exist.
fn describe(view: &View, key: &Bytes) -> Result<Option<pb::DescribeKeyResponse>, Failure> {
    let read = |revision| match view.range(&Range { revision, ..Range::new(KeyRange::One(key.clone())) }) {
        Err(Failure::Rejected(Rejection::Compacted { .. })) => Ok(None),
        found => found.map(|mut found| found.kvs.pop()),
    };
    let Some(newest) = read(None)? else { return Ok(None) };
    let mut response = pb::DescribeKeyResponse {
        versions: Vec::new(),
        create_revision: newest.create_revision.get(),
        lease: newest.lease.map_or_default(|id| format!("{:016x}", id.get())),
        lease_ttl_seconds: newest.lease.and_then(|id| view.lease(id)).map_or(0, |lease| lease.ttl.as_secs()),
        is_confidential: CONFIDENTIAL_PREFIXES.iter().any(|prefix| key.starts_with(prefix.as_bytes())),
    };
    let shown_bytes = if response.is_confidential { 0 } else { VALUE_BYTES_MAX };
    let mut next = Some(newest);
    while let Some(KeyValue { value, mod_revision, version, .. }) = next {
        response.versions.push(pb::KeyVersion {
            mod_revision: mod_revision.get(),
            version,
            value: value.slice(..value.len().min(shown_bytes)),
            value_bytes: value.len() as u64,
        });
        let has_more = version > 1 && response.versions.len() < VERSIONS_MAX;
        next = if has_more { read(Revision::new(mod_revision.get() - 1))? } else { None };
    }
    Ok(Some(response))
}
