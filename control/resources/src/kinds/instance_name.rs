//! `InstanceName`: a DNS name of a Service's instance that outlives the instance's registration.

use super::{
    ConfigKind, Id, Kind, KindNames,
    check::{ResourceCheck, is_dns_label},
};
use crate::document::field::message;

message! {
    /// Keeps the DNS name `INSTANCE.SERVICE` resolvable while that instance is not registered. Connections to it are refused meanwhile.
    ///
    /// The resource has that name, and no fields. A workload creates it when it registers, if it has a `--name`; it is then deleted with its
    /// Service. Apply one for an instance that has never run: that stays until you delete it.
    InstanceName {}
}

impl ConfigKind for InstanceName {
    const NAMES: KindNames = KindNames::meshstore("InstanceName", "instancenames", &[]);

    fn validate(&self, check: &mut ResourceCheck) {
        let parts = Self::instance_and_service(check.id());
        if !parts.is_some_and(|(instance, service)| is_dns_label(instance) && is_dns_label(&service.name)) {
            let suggestion = "use two DNS labels, such as db-0.db, and leave namespace and domain out";
            check.error("metadata.name", "the name is not INSTANCE.SERVICE", suggestion);
        }
    }
}

impl InstanceName {
    /// The resource for an instance of a Service.
    pub fn id(instance: &str, service: &Id) -> Id {
        Id::new(Kind::InstanceName, &service.namespace, &format!("{instance}.{}", service.name))
    }

    /// The inverse of [`Self::id`]. `None` for another kind, or an invalid name.
    pub fn instance_and_service(id: &Id) -> Option<(&str, Id)> {
        let (instance, service) = id.name.split_once('.').filter(|_| id.kind == Kind::InstanceName)?;
        Some((instance, Id::new(Kind::Service, &id.namespace, service)))
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::{Resource, Spec};

    #[test]
    fn the_name_has_exactly_two_dns_labels() {
        let too_long = format!("{}.db", "a".repeat(64));
        for (name, is_valid) in [("db-0.db", true), ("db", false), ("db-0.db.default", false), (&too_long, false)] {
            let id = Id::new(Kind::InstanceName, "default", name);
            let [errors, _] = Resource::new(id, Spec::InstanceName(InstanceName {})).validate();
            assert_eq!(errors.is_empty(), is_valid, "{name}");
        }
    }
}
