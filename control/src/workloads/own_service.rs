//! The Service that a workload asks for when it registers, on a host without an administrator's credentials.
//!
//! - It has the name of the workload's service account, and selects that `app`. So no account can take another's name.
//! - An existing Service is never changed.

use client::{Client, Compare, Get, Op, Put, Txn};
use config::validate_alone;
use resources::{
    Resource, SourceText, Spec,
    kinds::workload_entry::{WorkloadEntry, app_ports},
    parse,
};
use serde_json::json;
use tonic::Status;

use crate::status::status;

/// A workload with this label asks for the Service.
const LABEL: &str = "meshstore.io/create-service";

/// Creates the Service of a registered workload, if it asks for one and there is none.
pub(super) async fn create(client: &Client, workload: &Resource) -> Result<(), Status> {
    let Spec::WorkloadEntry(entry) = &workload.spec else { return Ok(()) };
    let Some(service) = wanted(entry, &workload.id.namespace) else { return Ok(()) };
    let key = service.id.key();
    // A transaction that changes nothing would still be written to the log.
    if client.get(Get { count_only: true, ..Get::key(key.clone()) }).await.map_err(|error| status(&error))?.count == 0 {
        let absent = Compare::mod_revision(key.clone()).equal(0);
        let put = Op::Put(Put::new(key, service.to_json()));
        client.txn(Txn::new().when(absent).then(put)).await.map_err(|error| status(&error))?;
    }
    Ok(())
}

/// The Service, if the workload may have one and it is valid.
fn wanted(entry: &WorkloadEntry, namespace: &str) -> Option<Resource> {
    let name =
        entry.labels.get("app").filter(|app| **app == entry.service_account && entry.labels.contains_key(LABEL))?;
    let ports: Vec<_> = app_ports(&entry.labels).map(|(name, port)| json!({"name": name, "port": port})).collect();
    let spec = json!({"selector": {"app": name}, "ports": ports});
    let text = json!({"apiVersion": "v1", "kind": "Service", "metadata": {"name": name}, "spec": spec}).to_string();
    let (mut parsed, problems) = parse(&[SourceText { name: name.clone(), text }], namespace);
    let is_valid = problems.is_empty() && validate_alone(&parsed, &problems).is_empty();
    parsed.pop().filter(|_| is_valid).map(|parsed| parsed.resource)
}

#[cfg(test)]
mod tests {
    use super::*;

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
            assert_eq!(wanted(&entry, "default").map(|service| service.id.name).as_deref(), expected, "{app} {label}");
        }
    }
}
