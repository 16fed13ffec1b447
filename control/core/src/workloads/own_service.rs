//! The Service that a workload requests when it registers, on a host without an administrator's credentials.
//!
//! - It has the name of the workload's service account, and selects that `app`. So no service account can take
//!   another's name.
//! - An existing Service is never changed.
//! - It outlives its workloads, and a host may create any service account. So the ports of a namespace are bounded.

use compiler::Snapshot;
use resources::{
    Id, Kind, Resource, Spec,
    kinds::{
        service::{Service, ServicePort},
        workload_entry::app_ports,
    },
};
use tonic::Status;
use types::names::CREATE_SERVICE_LABEL;

/// Workloads create no Service beyond this many ports in their namespace. Each port is an xDS cluster of every Envoy.
const NAMESPACE_PORTS_MAX: usize = 1_000;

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

/// Checks that the namespace of a [`wanted`] Service can take it.
pub(super) fn check_quota(wanted: &Resource, snapshot: &Snapshot) -> Result<(), Status> {
    let Spec::Service(new) = &wanted.spec else { return Ok(()) };
    let namespace = &wanted.id.namespace;
    let existing = snapshot.all_in::<Service>(namespace).filter_map(|stored| stored.spec::<Service>());
    let ports = new.ports.len() + existing.map(|service| service.ports.len()).sum::<usize>();
    if ports <= NAMESPACE_PORTS_MAX {
        return Ok(());
    }
    Err(Status::invalid_argument(format!(
        "the Services of namespace {namespace} would have {ports} ports, and workloads create none beyond \
         {NAMESPACE_PORTS_MAX}: delete unused Services, or let an administrator apply this one"
    )))
}

#[cfg(test)]
mod tests {
    use resources::kinds::workload_entry::WorkloadEntry;

    use super::*;

    const LABEL: &str = CREATE_SERVICE_LABEL;

    #[test]
    fn workloads_do_not_fill_a_namespace_with_ports() {
        let ports = (1..=250).map(|port| format!("{{name: p{port}, port: {port}}}")).collect::<Vec<_>>().join(", ");
        let service = |number| {
            format!(
                "---\n{{apiVersion: v1, kind: Service, metadata: {{name: s{number}}}, spec: {{ports: [{ports}]}}}}\n"
            )
        };
        let full = compiler::testing::mesh(&(0..4).map(service).collect::<String>());
        for (namespace, name, fits) in [("default", "new", false), ("other", "new", true)] {
            let spec = Service { ports: vec![ServicePort::default()], ..Service::default() };
            let wanted = Resource::new(Id::new(Kind::Service, namespace, name), Spec::Service(spec));
            assert_eq!(check_quota(&wanted, &full).is_ok(), fits, "{namespace}/{name}");
        }
    }

    #[test]
    fn a_service_account_with_a_dot_gets_no_service() {
        let labels = [("app", "pay.bank"), (LABEL, "true"), ("app-port.meshstore.io/http", "80")];
        let entry = WorkloadEntry {
            service_account: "pay.bank".to_owned(),
            labels: labels.map(|(key, value)| (key.to_owned(), value.to_owned())).into(),
            ..WorkloadEntry::default()
        };
        let workload = Resource::new(Id::new(Kind::WorkloadEntry, "default", "a"), Spec::WorkloadEntry(entry));
        assert!(wanted(&workload).is_none());
    }

    #[test]
    fn a_workload_gets_no_name_but_that_of_its_service_account() {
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
