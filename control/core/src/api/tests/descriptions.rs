//! The statuses and descriptions of resources.

use super::*;

const ROUTE: &str = "
{apiVersion: v1, kind: Service, metadata: {name: web}, spec: {ports: [{name: http, port: 80}]}}
---
{apiVersion: gateway.networking.k8s.io/v1, kind: Gateway, metadata: {name: edge},
 spec: {gatewayClassName: istio, listeners: [{name: plain, port: 80, protocol: HTTP}]}}
---
{apiVersion: gateway.networking.k8s.io/v1, kind: HTTPRoute, metadata: {name: cart},
 spec: {parentRefs: [{name: edge}], rules: [{backendRefs: [{name: web, port: 80}, {name: missing, port: 80}]}]}}";

impl Fixture {
    pub(super) async fn describe(&self, kind: &str, name: &str) -> Result<DescribeResponse, Status> {
        let name = ResourceName { kind: kind.to_owned(), name: name.to_owned(), ..Default::default() };
        Ok(self.api.describe(by(ADMIN, name)).await?.into_inner())
    }
}

#[tokio::test]
async fn a_description_has_the_conditions_of_each_parent_and_the_references() {
    let fixture = Fixture::new();
    fixture.apply(ROUTE, false).await;
    let route = fixture.describe("httproute", "cart").await.unwrap();
    let conditions = route.status.unwrap().conditions;
    let failing = conditions.iter().find(|condition| condition.status == "False").unwrap();
    assert_eq!([&failing.r#type, &failing.reason, &failing.scope], ["ResolvedRefs", "BackendNotFound", "edge"]);
    let names: HashSet<_> = route.references.iter().map(|resource| resource.name.as_str()).collect();
    assert_eq!(names, HashSet::from(["edge", "web"]));
    assert_eq!(fixture.describe("service", "web").await.unwrap().referrers[0].name, "cart");
    assert_eq!(fixture.describe("service", "missing").await.unwrap_err().code(), tonic::Code::NotFound);
}

#[tokio::test]
async fn the_yaml_applies_until_the_resource_changes() {
    let fixture = Fixture::new();
    fixture.apply(ROUTE, false).await;
    let yaml = fixture.describe("service", "web").await.unwrap().yaml;
    assert_eq!(actions(&fixture.apply(&yaml, false).await.changes), [Action::Unchanged]);
    assert_eq!(actions(&fixture.apply(&yaml.replace("80", "81"), false).await.changes), [Action::Updated]);
    let stale = fixture.apply(&yaml.replace("80", "82"), false).await;
    assert_eq!(stale.errors[0].field, "metadata.resourceVersion");
}

#[tokio::test]
async fn a_secret_is_neither_shown_nor_merged_into_an_edit() {
    let fixture = Fixture::new();
    let secret = "{apiVersion: v1, kind: Secret, metadata: {name: login}, stringData: {client-secret: hunter2}}";
    fixture.apply(secret, false).await;
    let yaml = fixture.describe("secret", "login").await.unwrap().yaml;
    assert!(!yaml.contains("hunter2") && !yaml.contains("aHVudGVyMg"), "{yaml}");
    let relabelled = yaml.replace("metadata:\n", "metadata:\n  labels: {team: a}\n");
    assert_ne!(fixture.apply(&relabelled, false).await.errors, [], "{relabelled}");
}

#[tokio::test]
async fn the_list_has_the_warnings_that_still_hold_and_quotes_no_confidential_resource() {
    let fixture = Fixture::new();
    let route = |name: &str, header: &str| {
        format!(
            "{{apiVersion: networking.istio.io/v1, kind: VirtualService, metadata: {{name: {name}}}, spec: {{hosts: [{name}.test],
             http: [{{headers: {{request: {{set: {{{header}: hunter2}}}}}}, directResponse: {{status: 200}}, timeout: 1s}}]}}}}"
        )
    };
    let applied =
        fixture.apply(&[route("open", "x-color"), route("secret", "authorization")].join("\n---\n"), false).await;
    let listed = fixture.api.list_statuses(by(ADMIN, ResourceName::default())).await.unwrap().into_inner();
    let [open, secret] = &listed.statuses[..] else { panic!("{listed:?}") };
    assert!(applied.warnings.iter().any(|warning| warning.message == open.warnings[0].message), "{open:?}");
    assert_eq!(secret.warnings[0].field, open.warnings[0].field);
    assert!(secret.warnings.iter().all(|warning| warning.message.contains("withheld")), "{secret:?}");
}

#[tokio::test]
async fn the_list_has_the_warnings_about_several_resources() {
    let fixture = Fixture::new();
    let resources = "
{apiVersion: v1, kind: Service, metadata: {name: web}, spec: {selector: {app: web}, ports: [{port: 80}]}}
---
{apiVersion: networking.istio.io/v1, kind: WorkloadEntry, metadata: {name: web},
 spec: {address: 10.0.0.1, labels: {app: web, security.istio.io/tlsMode: istio}}}
---
{apiVersion: security.istio.io/v1, kind: PeerAuthentication, metadata: {name: strict}, spec: {mtls: {mode: STRICT}}}
---
{apiVersion: networking.istio.io/v1, kind: DestinationRule, metadata: {name: web}, spec: {host: web, trafficPolicy: {tls: {mode: DISABLE}}}}
---
{apiVersion: telemetry.istio.io/v1, kind: Telemetry, metadata: {name: first}, spec: {}}
---
{apiVersion: telemetry.istio.io/v1, kind: Telemetry, metadata: {name: second}, spec: {}}";
    let applied = fixture.apply(resources, false).await;
    let listed = fixture.api.list_statuses(by(ADMIN, ResourceName::default())).await.unwrap().into_inner();
    let standing: Vec<_> = listed.statuses.iter().flat_map(|status| &status.warnings).collect();
    for expected in ["requires mTLS", "no effect"] {
        let warning = applied.warnings.iter().find(|warning| warning.message.contains(expected)).expect(expected);
        assert!(standing.iter().any(|one| one.message == warning.message), "{expected}: {standing:?}");
    }
}
