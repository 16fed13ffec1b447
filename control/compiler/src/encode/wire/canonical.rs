//! Sorts the map entries of encoded messages, so that equal messages have equal bytes.
//!
//! Protobuf does not define the order of map entries. `prost` writes them in the order of a `HashMap`, which differs
//! from run to run. The version of a resource is a hash of its bytes, so their order must not matter.
//!
//! - Only the order of map entries changes. The decoded message is the same.
//! - Bytes that are not a valid message are returned unchanged.

use Field::{Map, Message};
use bytes::Buf;
use prost::encoding::{WireType, decode_key, decode_varint};

/// The fields of a message that are maps, or contain maps.
struct MapFields(&'static [(u32, Field)]);

enum Field {
    /// A map, with the shape of its values (field 2 of an entry).
    Map(&'static MapFields),
    Message(&'static MapFields),
}

static LEAF: MapFields = MapFields(&[]);
static STRUCT: MapFields = MapFields(&[(1, Map(&VALUE))]);
static VALUE: MapFields = MapFields(&[(5, Message(&STRUCT)), (6, Message(&LIST_VALUE))]);
static LIST_VALUE: MapFields = MapFields(&[(1, Message(&VALUE))]);
/// `envoy.config.core.v3.Metadata`
static METADATA: MapFields = MapFields(&[(1, Map(&STRUCT)), (2, Map(&LEAF))]);
static LB_ENDPOINT: MapFields = MapFields(&[(3, Message(&METADATA))]);
static LOCALITY: MapFields = MapFields(&[(2, Message(&LB_ENDPOINT)), (9, Message(&METADATA))]);
static ASSIGNMENT: MapFields = MapFields(&[(2, Message(&LOCALITY))]);
static SOCKET_MATCH: MapFields = MapFields(&[(2, Message(&STRUCT))]);
static CLUSTER: MapFields =
    MapFields(&[(25, Message(&METADATA)), (33, Message(&ASSIGNMENT)), (36, Map(&LEAF)), (43, Message(&SOCKET_MATCH))]);
static LISTENER: MapFields = MapFields(&[(6, Message(&METADATA))]);
static ROUTE: MapFields = MapFields(&[(4, Message(&METADATA)), (13, Map(&LEAF))]);
static VIRTUAL_HOST: MapFields = MapFields(&[(3, Message(&ROUTE)), (15, Map(&LEAF))]);
static ROUTES: MapFields = MapFields(&[(2, Message(&VIRTUAL_HOST))]);
static CONNECTION_MANAGER: MapFields = MapFields(&[(4, Message(&ROUTES))]);

/// `envoy.config.rbac.v3.RBAC`
static RBAC: MapFields = MapFields(&[(2, Map(&LEAF))]);
/// The filter for HTTP, and that for connections, have the rules in the same fields.
static RBAC_FILTER: MapFields = MapFields(&[(1, Message(&RBAC)), (2, Message(&RBAC))]);
static RBAC_PER_ROUTE: MapFields = MapFields(&[(2, Message(&RBAC_FILTER))]);

/// `envoy.extensions.filters.http.jwt_authn.v3.JwtAuthentication`
static JWT_AUTHN: MapFields = MapFields(&[(1, Map(&LEAF))]);

/// The canonical form of an encoded message with the full name `name`.
pub(crate) fn canonical(name: &str, message: &[u8]) -> Vec<u8> {
    let map_fields = match name {
        "envoy.config.cluster.v3.Cluster" => &CLUSTER,
        "envoy.config.endpoint.v3.ClusterLoadAssignment" => &ASSIGNMENT,
        "envoy.config.listener.v3.Listener" => &LISTENER,
        "envoy.config.rbac.v3.RBAC" => &RBAC,
        "envoy.config.route.v3.Route" => &ROUTE,
        "envoy.config.route.v3.RouteConfiguration" => &ROUTES,
        "envoy.config.route.v3.VirtualHost" => &VIRTUAL_HOST,
        "envoy.extensions.filters.network.http_connection_manager.v3.HttpConnectionManager" => &CONNECTION_MANAGER,
        "envoy.extensions.filters.http.rbac.v3.RBAC" | "envoy.extensions.filters.network.rbac.v3.RBAC" => &RBAC_FILTER,
        "envoy.extensions.filters.http.rbac.v3.RBACPerRoute" => &RBAC_PER_ROUTE,
        "envoy.extensions.filters.http.jwt_authn.v3.JwtAuthentication" => &JWT_AUTHN,
        _ => return message.to_vec(),
    };
    sorted(map_fields.0, message).unwrap_or_else(|| message.to_vec())
}

/// An encoded message with its map entries sorted. `None` if the bytes are not a valid message.
fn sorted(map_fields: &[(u32, Field)], message: &[u8]) -> Option<Vec<u8>> {
    let mut output = Vec::with_capacity(message.len());
    let mut maps = Vec::<(u32, Vec<u8>)>::new();
    let mut rest = message;
    while rest.has_remaining() {
        let start = rest;
        let (tag, wire) = decode_key(&mut rest).ok()?;
        let body = skip(wire, &mut rest)?;
        let whole = &start[..start.len() - rest.len()];
        match map_fields.iter().find(|(field, _)| *field == tag).map(|(_, field)| field) {
            Some(Message(inner)) => delimited(tag, &sorted(inner.0, body)?, &mut output),
            Some(Map(inner)) => {
                let mut entry = Vec::with_capacity(whole.len());
                delimited(tag, &sorted(&[(2, Message(inner))], body)?, &mut entry);
                maps.push((tag, entry));
            }
            None => output.extend_from_slice(whole),
        }
    }
    maps.sort();
    for (_, entry) in maps {
        output.extend_from_slice(&entry);
    }
    Some(output)
}

fn delimited(tag: u32, body: &[u8], output: &mut Vec<u8>) {
    prost::encoding::encode_key(tag, WireType::LengthDelimited, output);
    prost::encoding::encode_varint(body.len() as u64, output);
    output.extend_from_slice(body);
}

/// Skips the value of a field. Returns the content of a length-delimited one.
fn skip<'a>(wire: WireType, rest: &mut &'a [u8]) -> Option<&'a [u8]> {
    let length = match wire {
        WireType::Varint => {
            decode_varint(rest).ok()?;
            0
        }
        WireType::ThirtyTwoBit => 4,
        WireType::SixtyFourBit => 8,
        WireType::LengthDelimited => usize::try_from(decode_varint(rest).ok()?).ok()?,
        WireType::StartGroup | WireType::EndGroup => return None,
    };
    let (body, after) = rest.split_at_checked(length)?;
    *rest = after;
    Some(body)
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;
    use prost::{Message as _, Name};
    use proto::{envoy::config::cluster::v3::Cluster, google::protobuf::Struct};

    use super::*;
    use crate::encode::wire::{fields, list, metadata, string_value, structure};

    fn cluster() -> Cluster {
        let names = ["a", "b", "c", "d", "e", "f", "g", "h"];
        let inner = || structure(fields(names.map(|name| (name, string_value(name)))));
        let one: Struct = fields(names.map(|name| (name, list(vec![inner(), string_value("x")]))));
        Cluster {
            name: "c".to_owned(),
            metadata: Some(metadata([("x", one.clone()), ("y", one)])),
            ..Default::default()
        }
    }

    #[test]
    fn equal_messages_have_equal_bytes() {
        let bytes = |message: &Cluster| canonical(&Cluster::full_name(), &message.encode_to_vec());
        let first = bytes(&cluster());
        for _ in 0..20 {
            assert_eq!(bytes(&cluster()), first);
        }
        assert_eq!(Cluster::decode(&first[..]).expect("a message"), cluster());
    }

    proptest! {
        #[test]
        fn arbitrary_bytes_do_not_panic(bytes in any::<Vec<u8>>()) {
            let _ = canonical(&Cluster::full_name(), &bytes);
        }
    }
}
