//! The Service that a workload requests when it registers, on a host without an administrator's credentials.
//!
//! - It has the name of the workload's service account, and selects that `app`. So no account can take another's name.
//! - An existing Service is never changed.

use resources::{
    Id, Kind, Resource, Spec,
    kinds::{
        service::{Service, ServicePort},
        workload_entry::app_ports,
    },
};
use types::names::CREATE_SERVICE_LABEL;

/// The Service that a workload requests, if it may have one and it is valid.
pub(super) fn wanted(workload: &Resource) -> Option<Resource> {
    let Spec::WorkloadEntry(entry) = &workload.spec else { return None };
    let is_requested = entry.labels.contains_key(CREATE_SERVICE_LABEL);
    let name = entry.labels.get("app").filter(|app| is_requested && **app == entry.service_account)?;
    let port =
        |(name, port): (&str, u16)| ServicePort { name: name.to_owned(), port: port.into(), ..ServicePort::default() };
    let spec = Service {
        selector: [("app".to_owned(), name.clone())].into(),
        ports: app_ports(&entry.labels).map(port).collect(),
        ..Service::default()
    };
    let service = Resource::new(Id::new(Kind::Service, &workload.id.namespace, name), Spec::Service(spec));
    let [errors, _] = service.validate();
    errors.is_empty().then_some(service)
}

#[cfg(test)]
mod tests {
    use resources::kinds::workload_entry::WorkloadEntry;

    use super::*;

    const LABEL: &str = CREATE_SERVICE_LABEL;

    #[test]
    fn a_workload_gets_no_name_but_that_of_its_account() {
        for (app, label, expected) in [("shop", LABEL, Some("shop")), ("bank", LABEL, None), ("shop", "other", None)] {
            let labels = [("app", app), (label, "true"), ("app-port.meshstore.io/http", "80")];
            let entry = WorkloadEntry {
                service_account: "shop".to_owned(),
                labels: labels.map(|(key, value)| (key.to_owned(), value.to_owned())).into(),
                ports: [("http".to_owned(), 10080)].into(),
                ..WorkloadEntry::default()
            };
            let workload = Resource::new(Id::new(Kind::WorkloadEntry, "default", "a"), Spec::WorkloadEntry(entry));
            assert_eq!(wanted(&workload).map(|service| service.id.name).as_deref(), expected, "{app} {label}");
        }
    }
}
