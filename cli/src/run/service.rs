//! The Service that exposes the workload.

use std::collections::BTreeMap;

use client::{Client, mesh::GetRequest};
use resources::{Id, Kind, Resource, kinds::service};
use serde::Deserialize;

use crate::{
    failure::Failure,
    mesh::{CREATED_BY, apply_one, failed},
};

/// A port of the application, as its Service names it.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) struct Port {
    pub(super) number: u16,
    pub(super) name: String,
    pub(super) protocol: String,
}

/// The parts of a Service that matter here. Unlike [`service::Service`], it ignores the fields of a newer server.
#[derive(Debug, Deserialize)]
struct Service {
    spec: Spec,
}

#[derive(Debug, Deserialize)]
#[serde(rename_all = "camelCase")]
struct Spec {
    #[serde(default)]
    selector: BTreeMap<String, String>,
    #[serde(default)]
    ports: Vec<ServicePort>,
}

#[derive(Debug, Deserialize)]
#[serde(rename_all = "camelCase")]
struct ServicePort {
    #[serde(default)]
    name: String,
    port: u16,
    target_port: Option<TargetPort>,
}

/// A port's number, or its name.
#[derive(Debug, Deserialize)]
#[serde(untagged)]
enum TargetPort {
    Number(u16),
    Name(String),
}

/// The names of ports, without those that a Service may give them.
pub(super) fn default_ports(numbers: &[u16], protocol: &str) -> Vec<Port> {
    let port = |&number| Port { number, name: format!("{protocol}-{number}"), protocol: protocol.to_owned() };
    numbers.iter().map(port).collect()
}

/// The ports of an application, as the Service `name` names them. Creates the Service if there is none.
///
/// # Errors
/// The Service selects other workloads or ports.
pub(super) async fn service_ports(
    client: &Client,
    (namespace, name): (&str, &str),
    labels: &BTreeMap<String, String>,
    numbers: &[u16],
    protocol: &str,
) -> Result<Vec<Port>, Failure> {
    let namespace = namespace.to_owned();
    let name = name.to_owned();
    let request =
        GetRequest { kind: "service".to_owned(), namespace: namespace.clone(), name: name.clone(), revision: 0 };
    let found = client.mesh_get(request).await.map_err(failed)?;
    if let Some(resource) = found.resources.first() {
        let service: Service = serde_json::from_str(&resource.json)
            .map_err(|error| Failure::error(format!("cannot read Service {namespace}/{name}: {error}")))?;
        return service.spec.ports(&format!("{namespace}/{name}"), labels, numbers, protocol);
    }
    let ports = default_ports(numbers, protocol);
    let listed =
        |port: &Port| service::ServicePort { name: port.name.clone(), port: port.number.into(), ..Default::default() };
    let id = Id::new(Kind::Service, &namespace, &name);
    let selector = [("app".to_owned(), name)].into();
    let spec = service::Service { selector, ports: ports.iter().map(listed).collect(), ..Default::default() };
    let annotations = [(CREATED_BY.to_owned(), "meshstore run".to_owned())].into();
    apply_one(client, &Resource { annotations, ..Resource::new(id, resources::Spec::Service(spec)) }).await?;
    Ok(ports)
}

impl Spec {
    fn ports(
        &self,
        service: &str,
        labels: &BTreeMap<String, String>,
        numbers: &[u16],
        protocol: &str,
    ) -> Result<Vec<Port>, Failure> {
        if let Some((key, value)) = self.selector.iter().find(|(key, value)| labels.get(*key) != Some(value)) {
            let failure =
                Failure::bad_args(format!("Service {service} only selects workloads with the label {key}={value}"));
            return Err(failure.hint(format!("give --labels {key}={value}, or another --service")));
        }
        let named = |number: &u16| {
            // A named target port matches any port of an application.
            let by_name = || self.ports.iter().find(|port| matches!(port.target_port, Some(TargetPort::Name(_))));
            let port = self.ports.iter().find(|port| port.targets(*number)).or_else(by_name);
            Ok(port.ok_or_else(|| self.no_port(service, *number))?.as_port(*number, protocol))
        };
        numbers.iter().map(named).collect()
    }

    fn no_port(&self, service: &str, number: u16) -> Failure {
        let known: Vec<_> = self.ports.iter().map(|port| port.port.to_string()).collect();
        let failure = Failure::bad_args(format!("Service {service} has port {}, not {number}", known.join(", ")));
        failure.hint(format!(
            "give --port {}, or add the port to the Service: 'meshstore mesh get service -o yaml', then 'meshstore mesh apply'. \
             If the instances use different ports, each port needs a named targetPort, such as auto-{number}",
            known.first().map_or("", String::as_str)
        ))
    }
}

impl ServicePort {
    /// Whether its requests go to this port of an application, by the port numbers alone.
    fn targets(&self, number: u16) -> bool {
        match &self.target_port {
            None | Some(TargetPort::Name(_)) => self.port == number,
            Some(TargetPort::Number(target)) => *target == number,
        }
    }

    fn as_port(&self, number: u16, protocol: &str) -> Port {
        let name = match &self.target_port {
            Some(TargetPort::Name(name)) => name.clone(),
            _ => self.name.clone(),
        };
        let name = if name.is_empty() { format!("{protocol}-{number}") } else { name };
        Port { number, name, protocol: protocol.to_owned() }
    }
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    fn ports(spec: serde_json::Value, number: u16) -> Result<Vec<Port>, Failure> {
        let spec: Spec = serde_json::from_value(spec).unwrap();
        spec.ports("default/reviews", &[("app".to_owned(), "reviews".to_owned())].into(), &[number], "auto")
    }

    #[test]
    fn a_port_has_the_name_that_its_service_gives_it() {
        let named = |name: &str| Port { number: 9080, name: name.into(), protocol: "auto".into() };
        for (port, expected) in [
            (json!({"name": "http", "port": 9080}), named("http")),
            (json!({"name": "grpc-api", "port": 80, "targetPort": 9080}), named("grpc-api")),
            (json!({"name": "web", "port": 80, "targetPort": "app", "appProtocol": "http2"}), named("app")),
            (json!({"port": 9080}), named("auto-9080")),
        ] {
            let spec = json!({"selector": {"app": "reviews"}, "ports": [port]});
            assert_eq!(ports(spec.clone(), 9080).unwrap(), [expected], "{spec}");
        }
    }

    #[test]
    fn instances_on_different_ports_take_the_named_target_port_of_their_number() {
        let listed = [7000, 7001].map(|port| json!({"port": port, "targetPort": format!("auto-{port}")}));
        assert_eq!(ports(json!({"ports": listed}), 7001).unwrap(), default_ports(&[7001], "auto"));
    }

    #[test]
    fn a_service_for_other_workloads_is_rejected() {
        let other_port = json!({"selector": {"app": "reviews"}, "ports": [{"name": "http", "port": 80}]});
        let failure = ports(other_port, 9080).unwrap_err().to_string();
        assert!(failure.contains("has port 80, not 9080") && failure.contains("--port 80"), "{failure}");
        let other_workload = json!({"selector": {"app": "ratings"}, "ports": [{"name": "http", "port": 9080}]});
        let failure = ports(other_workload, 9080).unwrap_err().to_string();
        assert!(failure.contains("--labels app=ratings"), "{failure}");
    }
}
