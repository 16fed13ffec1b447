//! Generates the Helm chart from the manifests, except its values and `templates/checks.yaml`.
//! `UPDATE_DOCS=1 cargo test -p meshstore-kubernetes chart` writes it.

use std::{fs, path::Path};

use serde_json::{Value, json};

use super::manifests::{self, Options};
use crate::{names::SERVER, syncer::custom_kinds};

const UPDATE: &str = "UPDATE_DOCS=1 cargo test -p meshstore-kubernetes chart";

fn yaml(objects: &[Value]) -> String {
    let document = |object: &Value| format!("{}\n", serde_saphyr::to_string(object).unwrap().trim_end());
    objects.iter().map(document).collect::<Vec<_>>().join("---\n")
}

fn servers() -> String {
    let options = Options { image: "IMAGE".to_owned(), storage_class: Some("CLASS".to_owned()), ..Options::default() };
    let mut text = yaml(&manifests::server(&options));
    for (value, template) in [
        ("IMAGE", r#"{{ .Values.image | default (print "meshstore:" .Chart.AppVersion) }}"#),
        ("replicas: 1", "replicas: {{ .Values.servers }}"),
        ("--mtls=permissive", "--mtls={{ .Values.mtls }}"),
        ("storageClassName: CLASS", "{{ with .Values.storageClass }}storageClassName: {{ quote . }}{{ end }}"),
    ] {
        assert!(text.contains(value), "the manifests have no {value}");
        text = text.replace(value, template);
    }
    text
}

fn webhooks() -> String {
    let [with, without] = [true, false]
        .map(|istio_injection| yaml(&manifests::webhooks(&Options { istio_injection, ..Options::default() })));
    ["{{ if .Values.istioInjection -}}\n", &with, "{{ else -}}\n", &without, "{{ end -}}\n"].concat()
}

/// They are templates, since Helm 4 applies those of `crds/` also over Istio's own. The release omits those that another has created.
fn crds() -> String {
    let template = |mut crd: Value| {
        crd["metadata"]["annotations"]["helm.sh/resource-policy"] = "keep".into();
        let lookup =
            format!(r#"lookup "apiextensions.k8s.io/v1" "CustomResourceDefinition" "" {}"#, crd["metadata"]["name"]);
        let is_ours = r#"eq (dig "metadata" "annotations" "meta.helm.sh/release-name" "" $known) .Release.Name"#;
        let condition = format!("{{{{ $known := {lookup} -}}}}\n{{{{ if or (not $known) ({is_ours}) -}}}}");
        format!("{condition}\n---\n{}{{{{ end -}}}}\n", yaml(&[crd]))
    };
    custom_kinds().filter_map(manifests::crd).map(template).collect()
}

fn gateway_class() -> String {
    let condition = "{{ if .Capabilities.APIVersions.Has \"gateway.networking.k8s.io/v1/GatewayClass\" -}}\n";
    [condition, &yaml(&[manifests::gateway_class()]), "{{ end -}}\n"].concat()
}

#[test]
fn the_chart_has_the_manifests() {
    let version = env!("CARGO_PKG_VERSION");
    let chart = json!({
        "apiVersion": "v2",
        "name": SERVER,
        "description": "A service mesh with the APIs of Istio and the Gateway API",
        "version": version,
        "appVersion": version,
        "kubeVersion": ">=1.33.0-0",
    });
    for (name, content) in [
        ("Chart.yaml", yaml(&[chart])),
        ("templates/crds.yaml", crds()),
        ("templates/servers.yaml", servers()),
        ("templates/webhooks.yaml", webhooks()),
        ("templates/gateway-class.yaml", gateway_class()),
    ] {
        let path = Path::new(env!("CARGO_MANIFEST_DIR")).join("../../deploy/helm/meshstore").join(name);
        // Helm would send a file that has only a comment of YAML to the API server.
        let (open, close) = if name.starts_with("templates/") { ("{{/*", " */ -}}") } else { ("#", "") };
        let content = format!("{open} Generated. To update: {UPDATE}{close}\n{content}");
        if std::env::var_os("UPDATE_DOCS").is_some() {
            fs::create_dir_all(path.parent().unwrap()).unwrap();
            fs::write(&path, &content).unwrap();
        }
        assert!(fs::read_to_string(&path).is_ok_and(|found| found == content), "{name} is outdated. Run {UPDATE}");
    }
}
