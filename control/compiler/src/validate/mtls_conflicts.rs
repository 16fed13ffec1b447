//! Warns of a `DestinationRule` that turns off mTLS towards workloads whose `PeerAuthentication` is `STRICT`, since all
//! its calls fail.
//!
//! Source: Istio's `MTLSPolicyConflict`. Like [`empty_subsets`](super::empty_subsets), it does not run when a workload
//! starts.

use std::collections::BTreeSet;

use resources::{
    Code, FieldError, Kind, ParsedResource, ROOT_NAMESPACE, StoredResource, covers,
    kinds::{
        destination_rule::{ClientTlsMode, DestinationRule, Subset, TrafficPolicy},
        peer_authentication::{MutualTlsMode, PeerAuthentication},
    },
    selects,
};

use crate::{
    encode::endpoints::mtls_mode,
    mesh::{Host, Mesh, Port, mutual_tls::PeerAuthentications},
};

/// The conflicts of the changed rules, and those of other rules that a changed or deleted `PeerAuthentication` causes.
pub(super) fn warnings(changed: &[ParsedResource], before: &Mesh, after: &Mesh) -> Vec<FieldError> {
    let changed: BTreeSet<_> = changed.iter().map(|parsed| &parsed.resource.id).collect();
    let deletes_policy =
        || before.snapshot.all::<PeerAuthentication>().any(|(stored, _)| after.snapshot.get(stored.id()).is_none());
    if !changed.iter().any(|id| id.kind == Kind::PeerAuthentication) && !deletes_policy() {
        return changed.iter().filter_map(|id| conflict(after.snapshot.get(id)?, after)).collect();
    }
    let rules = after.snapshot.all::<DestinationRule>().map(|(stored, _)| stored);
    let is_new = |stored: &StoredResource| changed.contains(stored.id()) || conflict(stored, before).is_none();
    rules.filter_map(|stored| conflict(stored, after).filter(|_| is_new(stored))).collect()
}

/// The first conflict of a rule.
pub(super) fn conflict(stored: &StoredResource, mesh: &Mesh) -> Option<FieldError> {
    let rule = stored.own().spec::<DestinationRule>()?;
    if !rule.host.starts_with('*') {
        return conflict_at(stored, rule, mesh.resolve(&rule.host, stored.id())?, mesh);
    }
    // A wildcard applies only to the hosts that have no more specific rule.
    let applies = |host: &&Host| {
        let namespace = &stored.id().namespace;
        let client = if namespace == ROOT_NAMESPACE { host.namespace() } else { namespace };
        covers(&rule.host, &host.name)
            && mesh.destination_rules.of(&host.name, host.namespace(), client).iter().any(|one| one.id() == stored.id())
    };
    mesh.registry.all().map(AsRef::as_ref).filter(applies).find_map(|host| conflict_at(stored, rule, host, mesh))
}

fn conflict_at(stored: &StoredResource, rule: &DestinationRule, host: &Host, mesh: &Mesh) -> Option<FieldError> {
    let subsets = rule.subsets.iter().enumerate().map(Some);
    let mut targets =
        [None].into_iter().chain(subsets).flat_map(|subset| host.ports.iter().map(move |port| (subset, port)));
    targets.find_map(|(subset, port)| {
        let (field, mode) = match subset {
            Some((index, subset)) => {
                tls_mode(subset.traffic_policy.as_ref()?, &format!("spec.subsets[{index}]"), port)?
            }
            None => tls_mode(rule.traffic_policy.as_ref()?, "spec", port)?,
        };
        let is_without_identity = matches!(mode, ClientTlsMode::Disable | ClientTlsMode::Simple);
        (is_without_identity && is_strict(mesh, host, port, subset.map(|(_, subset)| subset))).then(|| {
            let message = format!(
                "{} requires mTLS (STRICT) on port {}, so it rejects the calls that use this setting",
                host.name, port.number
            );
            let suggestion = "remove tls, or make the port PERMISSIVE by a PeerAuthentication";
            FieldError { code: Some(Code::MtlsConflict), ..FieldError::new(stored.id(), field, message, suggestion) }
        })
    })
}

/// The TLS mode that the policy below the field `parent` sets for `port`, and the field that sets it.
fn tls_mode(policy: &TrafficPolicy, parent: &str, port: &Port) -> Option<(String, ClientTlsMode)> {
    let mut of_ports = policy.port_level_settings.iter().enumerate();
    // As in Istio, the settings of a port inherit nothing.
    match of_ports.find(|(_, own)| own.port.as_ref().is_some_and(|own| own.number == u32::from(port.number))) {
        Some((index, own)) => {
            Some((format!("{parent}.trafficPolicy.portLevelSettings[{index}].tls.mode"), own.tls.as_ref()?.mode))
        }
        None => Some((format!("{parent}.trafficPolicy.tls.mode"), policy.tls.as_ref()?.mode)),
    }
}

/// Whether an endpoint of `host`, or of its subset, requires mTLS on `port`.
fn is_strict(mesh: &Mesh, host: &Host, port: &Port, subset: Option<&Subset>) -> bool {
    let policies = PeerAuthentications::new(&mesh.snapshot, None).of(host.namespace());
    host.endpoints().into_iter().any(|(_, workload)| {
        subset.is_none_or(|subset| selects(&subset.labels, &workload.labels))
            && port.at(workload).is_some_and(|number| {
                mtls_mode(&mesh.snapshot.mesh_config, &policies, port, workload, number) == MutualTlsMode::Strict
            })
    })
}

#[cfg(test)]
mod tests {
    use resources::Code;

    use crate::{
        mesh::Mesh,
        testing::{istio, mesh, warnings, with},
    };

    #[test]
    fn a_conflict_is_reported_by_whichever_resource_comes_second() {
        let service =
            "{apiVersion: v1, kind: Service, metadata: {name: web}, spec: {selector: {app: web}, ports: [{port: 80}]}}";
        let workload = "address: 10.0.0.1, labels: {app: web, version: v1, security.istio.io/tlsMode: istio}";
        let running = with(&mesh(service), &istio("WorkloadEntry", "a", workload));
        let policy = |mode| {
            format!(
                "{{apiVersion: security.istio.io/v1, kind: PeerAuthentication, metadata: {{name: a}}, spec: {{mtls: {{mode: {mode}}}}}}}"
            )
        };
        let subset =
            |version| format!("subsets: [{{name: a, labels: {{version: {version}}}, trafficPolicy: {{tls: {{}}}}}}]");
        let port = |number| format!("portLevelSettings: [{{port: {{number: {number}}}, tls: {{mode: DISABLE}}}}]");
        for (settings, expected) in [
            ("trafficPolicy: {tls: {mode: DISABLE}}".to_owned(), "spec.trafficPolicy.tls.mode"),
            ("trafficPolicy: {tls: {mode: ISTIO_MUTUAL}}".to_owned(), ""),
            (format!("trafficPolicy: {{{}}}", port(80)), "spec.trafficPolicy.portLevelSettings[0].tls.mode"),
            (format!("trafficPolicy: {{{}}}", port(81)), ""),
            (subset("v1"), "spec.subsets[0].trafficPolicy.tls.mode"),
            (subset("v2"), ""),
        ] {
            let rule = istio("DestinationRule", "web", &format!("host: web, {settings}"));
            let fields = |first: &str, second: &str| {
                let found = warnings(&with(&running, first), second).into_iter();
                found
                    .filter(|warning| warning.code == Some(Code::MtlsConflict))
                    .map(|warning| warning.field)
                    .collect::<String>()
            };
            assert_eq!(fields(&policy("STRICT"), &rule), expected, "{settings}");
            assert_eq!(fields(&rule, &policy("STRICT")), expected, "{settings}");
            assert_eq!(fields(&policy("PERMISSIVE"), &rule), "", "{settings}");
            let mesh_wide = policy("STRICT").replace("name: a", "name: a, namespace: istio-system");
            let strict = with(&with(&running, &rule), &mesh_wide);
            let found =
                super::warnings(&[], &Mesh::new(with(&strict, &policy("PERMISSIVE")), None), &Mesh::new(strict, None));
            assert_eq!(
                found.into_iter().map(|warning| warning.field).collect::<String>(),
                expected,
                "a deleted override"
            );
            let wildcard = istio("DestinationRule", "all", &format!("host: '*.local', {settings}"));
            assert_eq!(fields(&policy("STRICT"), &wildcard), expected, "{settings}");
            let overridden = format!("{}\n---\n{}", policy("STRICT"), istio("DestinationRule", "web", "host: web"));
            assert_eq!(fields(&overridden, &wildcard), "", "{settings}");
        }
    }
}
