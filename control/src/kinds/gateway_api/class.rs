//! The `GatewayClass`, which says whether a Gateway belongs to this mesh.

use std::sync::Arc;

use super::{Fault, ObjectRef, Resolver, check_required, names, status};
use crate::{
    kinds::{ConfigKind, Kind, Names},
    mesh::Stored,
    model::{Id, field::message},
    validate::{Check, MeshIndex, References},
};

/// The name of this implementation in classes and statuses.
pub(super) const CONTROLLER: &str = "meshstore.io/gateway-controller";
/// Classes of Istio count as ours.
const ISTIO_CONTROLLER: &str = "istio.io/gateway-controller";
/// The classes that exist without a resource.
const BUILT_IN: [&str; 2] = ["meshstore", "istio"];
/// The reason of a resource that waits for another controller.
pub(super) const PENDING: &str = "Pending";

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

    fn check_own_references(&self, stored: &Arc<Stored>, mesh: &MeshIndex<'_>, references: &mut References) {
        status::warn(stored, mesh, references);
    }
}

impl Resolver<'_> {
    /// Checks that this mesh serves the Gateways of the class `name`.
    pub(super) fn own_class(self, name: &str) -> Result<(), Fault> {
        let id = Id::new(Kind::GatewayClass, "", name);
        let class = self.snapshot.get(&id).and_then(|stored| stored.spec::<GatewayClass>());
        let message = match class.map(|class| class.controller_name.as_str()) {
            Some(CONTROLLER | ISTIO_CONTROLLER) => return Ok(()),
            None if BUILT_IN.contains(&name) => return Ok(()),
            Some(other) => format!("{id} belongs to the controller {other}, and this mesh is {CONTROLLER}"),
            None => {
                format!("there is no {id}: use {}, or add it with controllerName {CONTROLLER}", BUILT_IN.join(" or "))
            }
        };
        Err(Fault::new(PENDING, message))
    }
}
