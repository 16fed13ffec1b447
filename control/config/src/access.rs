//! Whether the workloads of a service would accept a request or a connection, without sending it: for `meshstore mesh check`.
//!
//! - The filters are those that the compiler makes for the workloads' proxies, and the proxy's own xDS code evaluates
//!   them.

use std::net::{IpAddr, Ipv4Addr};

use http::Request;
use proto::mesh::CheckVerdict;
use resources::{
    Id, Protocol,
    kinds::{peer_authentication::MutualTlsMode, service::Service, workload_entry::WorkloadEntry},
};
use types::SpiffeId;
use xds::{ConnectionInfo, Verdict, VerdictError};

use crate::{
    compile::{Authorization, Compiled, app_port, connection_manager},
    mesh::{
        Host, Port,
        mutual_tls::{PeerAuthentications, mode},
    },
    proxy::Role,
};

/// What the access log has if no `ALLOW` rule matches.
const UNMATCHED: &str = "rbac_access_denied_matched_policy[none]";

/// What a caller would send.
#[derive(Debug)]
pub struct Call {
    /// The Service that is called.
    pub service: Id,
    /// One of its ports. `None`: its only one.
    pub port: Option<u16>,
    /// `None`: a TCP connection.
    pub request: Option<Request<()>>,
    /// `None`: a caller without a certificate.
    pub caller: Option<SpiffeId>,
    /// The caller's address.
    pub address: IpAddr,
}

/// Why a call cannot be checked.
#[derive(Debug, thiserror::Error)]
pub enum CheckError {
    /// The service does not exist.
    #[error("there is no service {}/{}", .0.namespace, .0.name)]
    NoService(Id),
    /// The call names none of these ports of the service, and has to.
    #[error("choose one of the service's ports with --port: {0:?}")]
    NoPort(Vec<u16>),
    /// The call has no request, but this port is for HTTP.
    #[error("port {0} is for HTTP: add a method and a path, such as 'GET /'")]
    NoRequest(u16),
    /// A proxy would reject the request, or its configuration.
    #[error(transparent)]
    Rejected(#[from] VerdictError),
}

/// The verdict of each workload that serves the port. For a Service without any, the verdict of its future ones.
pub fn check_access(compiled: &Compiled, call: &Call) -> Result<Vec<CheckVerdict>, CheckError> {
    let missing = || CheckError::NoService(call.service.clone());
    let stored = compiled.snapshot.get(&call.service).ok_or_else(missing)?;
    let declared = compiled.registry.named(&stored.fqdn(&call.service.name));
    let host = declared.iter().find(|host| *host.stored.id() == call.service).ok_or_else(missing)?;
    let port = destination_port(host, call)?;
    let mut verdicts = Vec::new();
    for (id, workload) in host.endpoints().into_iter().filter(|(_, workload)| port.at(workload).is_some()) {
        let name = id.map(|id| id.name.clone()).unwrap_or_default();
        verdicts.push(check_workload(compiled, call, port, name, workload)?);
    }
    if verdicts.is_empty() {
        let labels = stored.spec::<Service>().map(|service| service.selector.clone()).unwrap_or_default();
        let placeholder = WorkloadEntry { labels, ..WorkloadEntry::default() };
        verdicts.push(check_workload(compiled, call, port, String::new(), &placeholder)?);
    }
    Ok(verdicts)
}

fn destination_port<'a>(host: &'a Host, call: &Call) -> Result<&'a Port, CheckError> {
    let port = match (call.port, &host.ports[..]) {
        (None, [only]) => Some(only),
        (number, ports) => ports.iter().find(|port| Some(port.number) == number),
    };
    let port = port.ok_or_else(|| CheckError::NoPort(host.ports.iter().map(|port| port.number).collect()))?;
    if call.request.is_none() && ![Protocol::Tcp, Protocol::Unknown].contains(&port.protocol) {
        return Err(CheckError::NoRequest(port.number));
    }
    Ok(port)
}

fn check_workload(
    compiled: &Compiled,
    call: &Call,
    port: &Port,
    workload: String,
    entry: &WorkloadEntry,
) -> Result<CheckVerdict, CheckError> {
    let snapshot = &compiled.snapshot;
    let namespace = &call.service.namespace;
    let listener_port = port.at(entry).unwrap_or(port.number);
    // As for the real listener, a policy may name the application's port or the proxy's port in front of it.
    let ports = [app_port(entry, listener_port).unwrap_or(listener_port), listener_port];
    let caller = match mode(&PeerAuthentications::new(snapshot, None).of(namespace), &entry.labels, &ports) {
        MutualTlsMode::Strict if call.caller.is_none() => {
            let rules = vec!["PeerAuthentication: mutual TLS is required".to_owned()];
            return Ok(CheckVerdict { workload, rules, ..CheckVerdict::default() });
        }
        // Callers send plaintext, which proves no identity.
        MutualTlsMode::Disable => None,
        _ => call.caller.as_ref(),
    };
    let connection = ConnectionInfo {
        peer_address: (call.address, 0).into(),
        local_address: (entry.address.parse().unwrap_or(IpAddr::V4(Ipv4Addr::UNSPECIFIED)), listener_port).into(),
        peer_identity: caller.map(|id| id.to_string().into()),
        certificate: None,
        tls: caller.is_some(),
        server_name: None,
    };
    let authorization = Authorization::of(compiled, namespace, &entry.labels, Role::Sidecar, false);
    let Verdict { is_allowed, mut rules, ext_authz, auditing } = match &call.request {
        Some(request) if port.protocol.is_http() => {
            xds::request_verdict(connection_manager(snapshot, &authorization, &ports), request.clone(), &connection)?
        }
        // On a TCP port, the proxy does not parse HTTP.
        _ => xds::connection_verdict(&authorization.tcp(&ports, port.protocol), &connection)?,
    };
    for rule in rules.iter_mut().filter(|rule| *rule == UNMATCHED) {
        *rule = format!("no ALLOW rule matches, of {}", authorization.allowing().join(", "));
    }
    Ok(CheckVerdict { workload, is_allowed, rules, ext_authz, auditing })
}

#[cfg(test)]
mod tests {
    use resources::Kind;

    use super::*;
    use crate::testing::{istio, mesh, trust_domain};

    /// The verdict on a call of `default/shop` to a workload with a port for HTTP (80) and one for TCP (5432).
    /// Port 7000 is undeclared.
    fn is_allowed(policies: &str, port: Option<u16>, has_request: bool) -> Result<bool, String> {
        let service = "{apiVersion: v1, kind: Service, metadata: {name: orders}, spec: {selector: {app: orders}, \
                       ports: [{name: http, port: 80}, {name: tcp, port: 5432}, {name: other, port: 7000}]}}\n";
        let workload = "address: 10.0.0.7, ports: {http: 18080, tcp: 15432}, \
                        labels: {app: orders, app-port.meshstore.io/http: '8080', app-port.meshstore.io/tcp: '5432'}";
        let snapshot = mesh(&format!("{service}{}{policies}", istio("WorkloadEntry", "orders-1", workload)));
        let call = Call {
            service: Id::new(Kind::Service, "default", "orders"),
            port,
            request: has_request.then(|| Request::get("/").header("host", "orders").body(()).unwrap()),
            caller: Some(SpiffeId::parse("spiffe://cluster.local/ns/default/sa/shop").unwrap()),
            address: [10, 0, 0, 1].into(),
        };
        let verdicts = check_access(&Compiled::new(snapshot, &trust_domain(), None), &call);
        verdicts.map(|verdicts| verdicts[0].is_allowed).map_err(|error| error.to_string())
    }

    fn security(kind: &str, spec: &str) -> String {
        istio(kind, "a", spec).replace("networking.istio.io", "security.istio.io")
    }

    #[test]
    fn each_port_gets_the_verdict_of_its_listener() {
        for (rule, expected) in [
            ("{to: [{operation: {ports: ['8080']}}]}", [false, true]),
            ("{to: [{operation: {ports: ['5432']}}]}", [true, false]),
            ("{when: [{key: destination.ip, values: [10.0.0.7]}]}", [false, false]),
            ("{when: [{key: destination.ip, values: [10.0.0.1]}]}", [true, true]),
            // As in Istio, a DENY rule loses its HTTP conditions on a TCP port, and so matches every connection.
            ("{to: [{operation: {paths: [/admin]}}]}", [true, false]),
        ] {
            let policy = security("AuthorizationPolicy", &format!("action: DENY, rules: [{rule}]"));
            assert_eq!([80, 5432].map(|port| is_allowed(&policy, Some(port), true)), expected.map(Ok), "{rule}");
        }
    }

    #[test]
    fn an_undeclared_port_with_a_request_authentication_denies_tcp() {
        let policy = security("RequestAuthentication", "jwtRules: [{issuer: id, jwksUri: 'https://id.example/keys'}]");
        assert_eq!(is_allowed("", Some(7000), false), Ok(true));
        assert_eq!([7000, 5432].map(|port| is_allowed(&policy, Some(port), false)), [Ok(false), Ok(true)]);
        assert_eq!(is_allowed(&policy, Some(7000), true), Ok(true));
    }

    #[test]
    fn a_caller_has_no_identity_where_mutual_tls_is_disabled() {
        let policy = security("AuthorizationPolicy", "rules: [{from: [{source: {namespaces: [default]}}]}]");
        assert_eq!(is_allowed(&policy, Some(5432), false), Ok(true));
        let disabled = policy + &security("PeerAuthentication", "mtls: {mode: DISABLE}");
        assert_eq!(is_allowed(&disabled, Some(5432), false), Ok(false));
    }

    #[test]
    fn an_ambiguous_call_gets_no_verdict() {
        for (port, has_request, error) in
            [(None, true, "[80, 5432, 7000]"), (Some(81), true, "[80, 5432, 7000]"), (Some(80), false, "is for HTTP")]
        {
            assert!(is_allowed("", port, has_request).unwrap_err().contains(error), "{port:?}");
        }
    }
}
