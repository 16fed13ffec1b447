//! The labels by which a workload is known to be a gateway proxy.

use super::{gateway_api::GATEWAY_LABEL, ingress::CLASS_LABEL};

/// A gateway proxy has one of these labels: the label of Istio's Helm chart, of a Gateway, or of an `IngressClass`.
pub const GATEWAY_LABELS: [&str; 3] = ["istio", GATEWAY_LABEL, CLASS_LABEL];
