//! The `GatewayClass`, which says whether a Gateway belongs to this mesh.

use super::{ObjectRef, check_required, names};
use crate::{
    document::field::message,
    kinds::{ConfigKind, Names, check::Check},
};

message! {
    /// Names the implementation that serves the Gateways of the class.
    GatewayClass {
        controller_name: String,
        description: String,
        parameters_ref: Option<ObjectRef>,
    }
}

impl ConfigKind for GatewayClass {
    const NAMES: Names = names("GatewayClass", &["v1", "v1beta1"], "gatewayclasses", &["gc"]);

    const IS_NAMESPACED: bool = false;

    fn validate(&self, check: &mut Check) {
        check_required(check, "spec.controllerName", &self.controller_name);
        if self.parameters_ref.is_some() {
            check.warn("spec.parametersRef", "this has no effect: a class has no parameters here", "");
        }
    }
}
