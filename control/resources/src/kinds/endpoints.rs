//! Kubernetes' `EndpointSlice` and its predecessor `Endpoints`: the addresses of a Service without a selector.
//!
//! - For a Service with a selector they have no effect. Kubernetes wrote those, and its pods are not here.

use super::{ConfigKind, Names, check::Check, service::Transport};
use crate::document::{
    Ignored, Unsupported,
    field::{choice, message},
};

message! {
    /// Some addresses of the Service that its label names.
    EndpointSlice {
        address_type: AddressType,
        endpoints: Vec<SliceEndpoint>,
        ports: Vec<EndpointPort>,
    }
}

choice! {
    AddressType { V4 = "IPv4", V6 = "IPv6", }
}

message! {
    SliceEndpoint {
        /// Only the first counts, as in Kubernetes.
        addresses: Vec<String>,
        conditions: EndpointConditions,
    }
}

message! {
    EndpointConditions {
        /// Unset means `true`.
        ready: Option<bool>,
    }
}

message! {
    EndpointPort {
        /// That of the Service's port.
        name: String,
        port: u32,
        protocol: Transport,
    }
}

message! {
    /// The addresses of the Service with the same name.
    Endpoints {
        subsets: Vec<EndpointSubset>,
    }
}

message! {
    EndpointSubset {
        addresses: Vec<EndpointAddress>,
        /// They get no traffic.
        not_ready_addresses: Vec<EndpointAddress>,
        ports: Vec<EndpointPort>,
    }
}

message! {
    EndpointAddress {
        ip: String,
    }
}

/// What Kubernetes copies from pods, nodes and the Service.
const COPIED: &[Ignored] = &[
    ("EndpointAddress", "hostname", &[]),
    ("EndpointAddress", "nodeName", &[]),
    ("EndpointAddress", "targetRef", &[]),
    ("EndpointConditions", "serving", &[]),
    ("EndpointConditions", "terminating", &[]),
    ("EndpointPort", "appProtocol", &[]),
    ("Metadata", "generateName", &[]),
    ("SliceEndpoint", "deprecatedTopology", &[]),
    ("SliceEndpoint", "hints", &[]),
    ("SliceEndpoint", "hostname", &[]),
    ("SliceEndpoint", "nodeName", &[]),
    ("SliceEndpoint", "targetRef", &[]),
    ("SliceEndpoint", "zone", &[]),
];

impl ConfigKind for EndpointSlice {
    const NAMES: Names = Names {
        kind: "EndpointSlice",
        group: "discovery.k8s.io",
        versions: &["v1"],
        plural: "endpointslices",
        short: &[],
    };

    const UNSUPPORTED: &'static [Unsupported] = &[Unsupported::refused(
        "AddressType",
        &["FQDN"],
        "Kubernetes has deprecated it: a ServiceEntry may list names",
    )];

    const FILLED_IN: &'static [Ignored] = COPIED;

    const FIELDS_AT_TOP: bool = true;

    const HAS_REFERENCES: bool = false;

    fn validate(&self, check: &mut Check) {
        check_ports(check, "ports", &self.ports);
        for (index, endpoint) in self.endpoints.iter().enumerate() {
            check.ip(
                format_args!("endpoints[{index}].addresses"),
                endpoint.addresses.first().map_or("", String::as_str),
            );
        }
    }
}

impl ConfigKind for Endpoints {
    const NAMES: Names = Names::core("Endpoints", "endpoints", &["ep"]);

    const FILLED_IN: &'static [Ignored] = COPIED;

    const FIELDS_AT_TOP: bool = true;

    const HAS_REFERENCES: bool = false;

    fn validate(&self, check: &mut Check) {
        for (index, subset) in self.subsets.iter().enumerate() {
            check_ports(check, &format!("subsets[{index}].ports"), &subset.ports);
            for (at, address) in subset.addresses.iter().enumerate() {
                check.ip(format_args!("subsets[{index}].addresses[{at}].ip"), &address.ip);
            }
        }
    }
}

fn check_ports(check: &mut Check, field: &str, ports: &[EndpointPort]) {
    for (index, port) in ports.iter().enumerate() {
        check.port(format_args!("{field}[{index}].port"), port.port);
    }
}
