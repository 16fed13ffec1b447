//! The mesh at one revision: its resources, and an index of its hosts.
//!
//! - Everything here is a pure function of a [`Snapshot`]. Nothing reads a clock or depends on the order of a hash map.
//! - Of two resources in conflict the older one wins, then the one with the lesser name, then the lesser namespace.

mod attachments;
mod catalog;
mod host;
mod host_names;
mod indexed;
mod ordered_map;
mod reads;
mod snapshot;
mod subnet;
mod visibility;

pub(crate) use catalog::{Catalog, Host, Port, Protocol, Resolution, Source, Target};
pub(crate) use host::{
    DOMAIN, MESH, ROOT_NAMESPACE, covers, full_name, gateway_id, more_specific, narrower, selects, visible,
};
pub(crate) use indexed::Mesh;
pub(crate) use ordered_map::OrderedMap;
pub(crate) use reads::{Changes, Read, Reads, note, recording};
pub(crate) use snapshot::{ChangedResource, Snapshot, Stored};
pub(crate) use subnet::Subnet;
