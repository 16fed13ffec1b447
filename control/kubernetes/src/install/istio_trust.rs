//! Checks whether the mesh and an Istio in the same cluster trust each other, for `doctor`.
//!
//! - Without any trust, the meshes call each other in plaintext. That is a warning, since it is how each move begins.
//! - Once the mesh is beside Istio, both meshes use mTLS. Then each gap in the trust fails calls, and is an error.

use std::{collections::BTreeSet, sync::Arc};

use compiler::{TLS_MODE_LABEL, istio_namespaces::is_istiod};
use k8s_openapi::{
    ByteString,
    api::core::v1::{ConfigMap, Pod, Service},
};
use kube::api::{ApiResource, ListParams};
use resources::{
    Id, Kind, ROOT_NAMESPACE, Resource,
    kinds::config_map::{DEFAULT_TRUST_DOMAIN, MESH, MeshConfig, NAME, mesh_config},
};
use serde::Deserialize;
use serde_json::{Value, json};
use tls::{
    Svid, TrustBundle,
    rustls::{pki_types::UnixTime, server::WebPkiClientVerifier},
};
use types::{TrustDomain, pod::CONTAINER};

use super::{
    cluster::{Cluster, InstallError, reference},
    platform::Finding,
};
use crate::{
    istio,
    json::{named, text},
    names::{ISTIO_REVISION_LABEL, PROXY_GATE},
    node,
    proxy_container::is_proxyless,
};

/// The `ConfigMap` with the roots that Istio's proxies trust, and its key.
const ROOTS: (&str, &str) = ("istio-ca-root-cert", "root-cert.pem");
/// The Secrets that can have istiod's CA, in its order of preference: a plugged-in CA, and a self-signed one.
const CA_SECRETS: [&str; 2] = ["cacerts", "istio-ca-secret"];

/// What the check reads of a cluster.
#[derive(Debug, Default)]
struct Istio {
    /// The `MeshConfig` that this mesh reads. Istio's default revision reads the same.
    shared: MeshConfig,
    /// Whether the servers have another version of it, because they have rejected this one.
    is_rejected: bool,
    /// The `MeshConfig` of each revision of Istio, with the name of its `ConfigMap`.
    revisions: Vec<(String, MeshConfig)>,
    /// The roots that Istio's proxies trust, in PEM.
    roots: String,
    /// The certificate with which istiod signs, in PEM. `None` if another program signs, such as cert-manager's
    /// istio-csr.
    issuer: Option<Vec<u8>>,
    /// The namespaces with a pod whose label for mTLS is missing, or has outlasted its proxy.
    mislabelled: BTreeSet<String>,
}

impl Cluster {
    /// Whether istiod runs in the cluster, or the `MeshConfig` trusts Istio.
    ///
    /// # Errors
    /// The user may not read `istio-system`.
    pub async fn has_istio(&self) -> Result<bool, InstallError> {
        let istiod = |service: &Value| is_istiod(ROOT_NAMESPACE, text(&service["metadata"]["name"])).then_some(());
        let services = ApiResource::erase::<Service>(&());
        let found = self.list_matching(&services, Some(ROOT_NAMESPACE), ListParams::default(), istiod).await?;
        Ok(found.is_some_and(|found| !found.is_empty())
            || parse_mesh_config(&self.mesh_config_map().await?).is_beside_istio())
    }

    /// What keeps the workloads of the two meshes from calling each other by mTLS. `own`: a certificate of the mesh's
    /// active CA. `stored`: the `ConfigMap` with the `MeshConfig`, as the servers have it, or null.
    ///
    /// # Errors
    /// The user may not read `istio-system` with its Secrets, or list all pods.
    pub async fn check_istio_trust(&self, own: &Svid, stored: &Value) -> Result<Vec<Finding>, InstallError> {
        let revision = |map: &Value| {
            map["data"][MESH].is_string().then(|| (text(&map["metadata"]["name"]).to_owned(), parse_mesh_config(map)))
        };
        // Istio's charts give this label to the ConfigMap of each revision.
        let of_revisions = ListParams::default().labels(ISTIO_REVISION_LABEL);
        let config_maps = ApiResource::erase::<ConfigMap>(&());
        let revisions = self.list_matching(&config_maps, Some(ROOT_NAMESPACE), of_revisions, revision).await?;
        let mut issuer = None;
        for name in CA_SECRETS {
            issuer = issuer.or(ca_certificate(&self.get(&reference("v1", "Secret", ROOT_NAMESPACE, name)).await?));
        }
        let roots = self.get(&reference("v1", "ConfigMap", ROOT_NAMESPACE, ROOTS.0)).await?;
        let namespace = |pod: &Value| is_mislabelled(pod).then(|| text(&pod["metadata"]["namespace"]).to_owned());
        let mislabelled = self.list(&ApiResource::erase::<Pod>(&()), namespace).await?;
        let shared = self.mesh_config_map().await?;
        let istio = Istio {
            shared: parse_mesh_config(if shared.is_null() { stored } else { &shared }),
            is_rejected: !shared.is_null() && shared["data"][MESH] != stored["data"][MESH],
            revisions: revisions.unwrap_or_default(),
            roots: text(&roots["data"][ROOTS.1]).to_owned(),
            issuer,
            mislabelled: mislabelled.into_iter().flatten().collect(),
        };
        Ok(istio.findings(own))
    }

    /// The `ConfigMap` with the `MeshConfig`. Null if there is none.
    pub(super) async fn mesh_config_map(&self) -> Result<Value, InstallError> {
        self.get(&reference("v1", "ConfigMap", ROOT_NAMESPACE, NAME)).await
    }
}

/// The certificate in one of [`CA_SECRETS`]. cert-manager writes it under the second key.
fn ca_certificate(secret: &Value) -> Option<Vec<u8>> {
    let encoded = ["ca-cert.pem", "tls.crt"].iter().find_map(|key| secret["data"].get(key))?;
    Some(ByteString::deserialize(encoded).ok()?.0)
}

/// Parses the `MeshConfig` in a `ConfigMap`. Returns the default if the `ConfigMap` is missing or invalid.
fn parse_mesh_config(map: &Value) -> MeshConfig {
    let metadata = json!({"name": NAME, "namespace": ROOT_NAMESPACE});
    let document = json!({"metadata": metadata, "data": {MESH: text(&map["data"][MESH])}});
    let resource =
        Resource::from_json(&Id::new(Kind::ConfigMap, ROOT_NAMESPACE, NAME), document.to_string().as_bytes());
    resource.ok().and_then(|resource| mesh_config(&resource)).unwrap_or_default()
}

/// Whether Istio's proxies send plaintext to a pod with our proxy, or mTLS to a pod that has left node mode.
fn is_mislabelled(pod: &Value) -> bool {
    let spec = &pod["spec"];
    if named(&spec["initContainers"], CONTAINER).is_some() && !is_proxyless(spec) || node::is_in_mesh(pod) {
        pod["metadata"]["labels"][TLS_MODE_LABEL].is_null()
    } else {
        istio::has_mtls_label(pod) && node::has_container(pod, PROXY_GATE)
    }
}

impl Istio {
    fn findings(&self, own: &Svid) -> Vec<Finding> {
        if self.is_rejected {
            return vec![Finding {
                is_error: true,
                message: format!(
                    "the ConfigMap {ROOT_NAMESPACE}/{NAME} is not in effect, so neither is its trust in Istio"
                ),
                fix: "correct it in Istio's values: 'meshstore mesh analyze' or the ConfigMap's Events say what is wrong",
            }];
        }
        let own_domain = own.id().trust_domain();
        let is_beside = self.shared.is_beside_istio();
        let mut findings = Vec::new();
        let mut add = |message: String, fix| findings.push(Finding { is_error: is_beside, message, fix });
        if let Err(reason) = verify(own, &self.roots) {
            add(
                format!("Istio's proxies reject this mesh's certificates, by the ConfigMap {}: {reason}", ROOTS.0),
                "have Istio's root sign the request of 'meshstore identity csr', and plug that CA in by 'meshstore \
                 identity rotate'",
            );
        }
        let only_shared = [(NAME.to_owned(), self.shared.clone())];
        for (name, config) in if self.revisions.is_empty() { &only_shared[..] } else { &self.revisions } {
            let domain = if config.trust_domain.is_empty() { DEFAULT_TRUST_DOMAIN } else { &config.trust_domain };
            if domain != own_domain.as_str() && !config.trust_domain_aliases.contains(&own_domain.to_string()) {
                add(
                    format!("Istio does not accept this mesh's trust domain {own_domain}, by the ConfigMap {name}"),
                    "add that trust domain to meshConfig.trustDomainAliases in Istio's values",
                );
            }
            if !self.shared.trust_domains(own_domain).iter().any(|known| known == domain) {
                add(
                    format!("Istio's trust domain {domain} is no alias of this mesh's, by the ConfigMap {NAME}"),
                    "add that trust domain to meshConfig.trustDomainAliases in Istio's values",
                );
            } else if self.trusts_issuer(own_domain, domain) == Some(false) {
                add(
                    format!("this mesh does not trust istiod's CA for the trust domain {domain}"),
                    "add ca-cert.pem of the Secret cacerts or istio-ca-secret to meshConfig.caCertificates in Istio's values",
                );
            }
        }
        if is_beside && !self.mislabelled.is_empty() {
            let namespaces = Vec::from_iter(self.mislabelled.iter().map(String::as_str)).join(", ");
            add(
                format!("Istio's proxies choose the wrong transport for pods in {namespaces}, by their label tlsMode"),
                "restart the pods of these namespaces: a pod gets that label when it is created",
            );
        }
        findings.extend(self.issuer.is_none().then(|| Finding {
            is_error: false,
            message:
                "whether this mesh trusts Istio's CA was not checked, because istiod has no CA of its own".to_owned(),
            fix: "make sure that meshConfig.caCertificates has the CA that signs the certificates of Istio's workloads",
        }));
        findings
    }

    /// Whether the mesh trusts istiod's CA for Istio's trust domain. `None` if that CA is unknown.
    fn trusts_issuer(&self, own_domain: &TrustDomain, domain: &str) -> Option<bool> {
        let chain = tls::certificates(self.issuer.as_ref()?, "istiod's CA").unwrap_or_default();
        // Only the first certificate is istiod's CA. The file may continue with the CAs above it.
        let issuer = chain.first().map_or_default(|issuer| tls::certificate_pem(issuer));
        let needed =
            TrustDomain::parse(domain).ok().and_then(|domain| TrustBundle::external(domain, issuer.as_bytes()).ok());
        Some(needed.is_some_and(|needed| self.shared.external_cas(own_domain).iter().any(|ca| ca.includes(&needed))))
    }
}

/// Verifies a certificate's chain up to one of `roots`, as Istio's proxies do.
fn verify(own: &Svid, roots: &str) -> Result<(), String> {
    let roots = tls::web::ca_certificates(roots.as_bytes()).map_err(|error| error.to_string())?;
    let verifier = WebPkiClientVerifier::builder_with_provider(Arc::new(roots), tls::provider()).build();
    let (leaf, intermediates) = own.chain().split_first().ok_or("the chain is empty")?;
    let result = verifier.map_err(|error| error.to_string())?.verify_client_cert(leaf, intermediates, UnixTime::now());
    result.map(drop).map_err(|error| error.to_string())
}

#[cfg(test)]
mod tests {
    use rcgen::{BasicConstraints, CertificateParams, CertifiedIssuer, IsCa, KeyPair, KeyUsagePurpose, SanType};

    use super::*;

    type Ca = CertifiedIssuer<'static, KeyPair>;

    fn ca(name: &str, parent: Option<&Ca>) -> Ca {
        let mut params = CertificateParams::default();
        params.is_ca = IsCa::Ca(BasicConstraints::Unconstrained);
        params.distinguished_name.push(rcgen::DnType::CommonName, name);
        let key = KeyPair::generate().unwrap();
        match parent {
            Some(parent) => CertifiedIssuer::signed_by(params, key, parent).unwrap(),
            None => CertifiedIssuer::self_signed(params, key).unwrap(),
        }
    }

    fn svid(ca: &Ca) -> Svid {
        let mut params = CertificateParams::default();
        params.subject_alt_names = vec![SanType::URI("spiffe://ours/ns/a/sa/b".try_into().unwrap())];
        params.key_usages = vec![KeyUsagePurpose::DigitalSignature];
        params.use_authority_key_identifier_extension = true;
        let key = KeyPair::generate().unwrap();
        let chain = params.signed_by(&key, ca).unwrap().pem() + &ca.pem();
        Svid::from_pem(chain.as_bytes(), key.serialize_pem().as_bytes()).unwrap()
    }

    #[test]
    fn each_gap_in_the_trust_is_named() {
        let root = ca("istio", None);
        let (below_root, own_root) = (ca("below", Some(&root)), ca("own", None));
        let both = json!(["cluster.local", "ours"]);
        for (own, aliases, trusted, expected) in [
            (&below_root, &both, &root, None),
            (&own_root, &both, &root, Some("reject this mesh's certificates")),
            (&below_root, &json!(["cluster.local"]), &root, Some("does not accept this mesh's trust domain ours")),
            (&below_root, &json!(["ours"]), &root, Some("trust domain cluster.local is no alias")),
            (&below_root, &both, &own_root, Some("does not trust istiod's CA")),
        ] {
            let config = json!({"trustDomainAliases": aliases, "caCertificates": [{"pem": trusted.pem()}]});
            let shared = parse_mesh_config(&json!({"data": {MESH: config.to_string()}}));
            let istio = Istio { shared, roots: root.pem(), issuer: Some(root.pem().into()), ..Istio::default() };
            let findings = istio.findings(&svid(own));
            assert_eq!(findings.len(), usize::from(expected.is_some()), "{findings:?}");
            assert!(
                findings.iter().zip(expected).all(|(one, text)| one.is_error && one.message.contains(text)),
                "{findings:?}"
            );
        }
        let rejected = Istio { is_rejected: true, ..Istio::default() }.findings(&svid(&below_root));
        assert!(rejected.len() == 1 && rejected[0].message.contains("not in effect"), "{rejected:?}");
        let fresh = Istio { roots: root.pem(), issuer: Some(root.pem().into()), ..Istio::default() };
        let findings = fresh.findings(&svid(&own_root));
        assert!(findings.len() == 3 && findings.iter().all(|finding| !finding.is_error), "{findings:?}");
    }

    /// Regression test: a missing Secret `cacerts` counted as an empty CA, and hid Istio's self-signed one.
    #[test]
    fn a_missing_secret_has_no_ca() {
        assert_eq!(ca_certificate(&Value::Null), None);
        assert_eq!(ca_certificate(&json!({"data": {"tls.crt": "cGVt"}})), Some(b"pem".to_vec()));
    }

    #[test]
    fn a_pod_is_mislabelled_if_its_label_and_its_proxy_disagree() {
        let left = json!([{"type": "meshstore.io/InMesh", "status": "False"}]);
        for (container, label, conditions, expected) in [
            (CONTAINER, None, &Value::Null, true),
            (CONTAINER, Some("istio"), &Value::Null, false),
            (PROXY_GATE, None, &Value::Null, true),
            (PROXY_GATE, Some("istio"), &left, true),
            ("migrate", None, &Value::Null, false),
        ] {
            let pod = json!({
                "metadata": {"labels": {TLS_MODE_LABEL: label}},
                "spec": {"initContainers": [{"name": container}]},
                "status": {"conditions": conditions},
            });
            assert_eq!(is_mislabelled(&pod), expected, "{pod}");
        }
    }
}
