//! Checks whether the version and the network plugin of a cluster suit the mesh. `install` and `doctor` share these
//! checks.

use k8s_openapi::api::core::v1::ConfigMap;
use kube::api::{ApiResource, ListParams};
use serde_json::Value;

use super::{
    chart,
    cluster::{Cluster, InstallError, failed, object_ref, reference},
};
use crate::{api_call::call, json::text};

/// The effect of load balancing in the `connect` system call, which runs before the pod's nftables rules.
const BYPASS: &str = "replaces the IP of a Service before the proxy sees it, so the routes of the Service are skipped";

/// A problem of a cluster.
#[derive(Debug)]
pub struct Finding {
    /// Whether the mesh or a pod cannot run. Otherwise the finding is a warning.
    pub is_error: bool,
    /// What is wrong, and where.
    pub message: String,
    /// What to do.
    pub fix: &'static str,
}

impl Cluster {
    /// The problems of the platform. A setting that the user may not read is a warning.
    ///
    /// # Errors
    /// The API server does not report its version.
    pub async fn check_platform(&self) -> Result<Vec<Finding>, InstallError> {
        let version = call(self.client.apiserver_version()).await;
        let version = version.map_err(|error| failed("get", "the version of Kubernetes", &error))?;
        let of_network = self.check_network_plugin().await.unwrap_or_else(|error| {
            let message = format!("the network plugin was not checked: {error}");
            vec![Finding { is_error: false, message, fix: "run this command as an administrator of the cluster" }]
        });
        Ok(of_version(&version.git_version).into_iter().chain(of_network).collect())
    }

    async fn check_network_plugin(&self) -> Result<Vec<Finding>, InstallError> {
        // Cilium can be installed in any namespace.
        let by_name = ListParams::default().fields("metadata.name=cilium-config");
        let cilium = self.list_matching(&ApiResource::erase::<ConfigMap>(&()), None, by_name, of_cilium).await?;
        let felix = self.get(&reference("crd.projectcalico.org/v1", "FelixConfiguration", "", "default")).await?;
        Ok(cilium.into_iter().flatten().chain(of_calico(&felix)).collect())
    }
}

fn of_version(version: &str) -> Option<Finding> {
    let (major, minor) = major_and_minor(chart::METADATA.split_once("kubeVersion:")?.1)?;
    (major_and_minor(version)? < (major, minor)).then(|| Finding {
        is_error: true,
        message: format!("the cluster runs Kubernetes {version}, and the mesh needs {major}.{minor} or later"),
        fix: "upgrade the cluster",
    })
}

/// The first two numbers in a text such as `v1.31.2-gke.100`.
fn major_and_minor(version: &str) -> Option<(u32, u32)> {
    let mut numbers = version.split(|one: char| !one.is_ascii_digit()).filter_map(|number| number.parse::<u32>().ok());
    Some((numbers.next()?, numbers.next()?))
}

fn of_cilium(config_map: &Value) -> Option<Finding> {
    // Older releases write `strict` for the replacement of kube-proxy.
    let is_on = |key: &str| matches!(text(&config_map["data"][key]), "true" | "True" | "strict");
    // Cilium's kube-proxy replacement turns the socket load balancer on, even if `bpf-lb-sock` is false.
    let is_enabled = is_on("bpf-lb-sock") || is_on("kube-proxy-replacement");
    (is_enabled && !is_on("bpf-lb-sock-hostns-only")).then(|| Finding {
        is_error: false,
        message: format!("{}: Cilium's socket load balancer {BYPASS}", object_ref(config_map)),
        fix: "set Cilium's Helm value socketLB.hostNamespaceOnly=true, and restart Cilium's agents",
    })
}

fn of_calico(felix: &Value) -> Option<Finding> {
    // Calico's connect-time load balancing is on for TCP by default, so only `Disabled` is safe.
    (felix["spec"]["bpfEnabled"] == true && felix["spec"]["bpfConnectTimeLoadBalancing"] != "Disabled").then(|| {
        Finding {
            is_error: false,
            message: format!("{}: Calico's connect-time load balancer {BYPASS}", object_ref(felix)),
            fix: "set bpfConnectTimeLoadBalancing: Disabled and bpfHostNetworkedNATWithoutCTLB: Enabled in its spec",
        }
    })
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    #[test]
    fn the_minimum_version_is_that_of_the_chart() {
        for (version, is_too_old) in
            [("v1.29.15+k3s1", true), ("v1.9.0", true), ("v1.30.0-gke.1", false), ("v2.0.0", false), ("", false)]
        {
            assert_eq!(of_version(version).is_some(), is_too_old, "{version}");
        }
    }

    #[test]
    fn load_balancing_in_the_sockets_of_pods_is_found() {
        for (data, is_found) in [
            (json!({"kube-proxy-replacement": "false", "bpf-lb-sock": "false"}), false),
            (json!({"kube-proxy-replacement": "true", "bpf-lb-sock": "false"}), true),
            (json!({"kube-proxy-replacement": "true", "bpf-lb-sock-hostns-only": "true"}), false),
            (json!({"bpf-lb-sock": "true"}), true),
        ] {
            assert_eq!(of_cilium(&json!({"data": data})).is_some(), is_found, "{data}");
        }
        for (spec, is_found) in [
            (json!({"bpfConnectTimeLoadBalancing": "TCP"}), false),
            (json!({"bpfEnabled": true}), true),
            (json!({"bpfEnabled": true, "bpfConnectTimeLoadBalancing": "Disabled"}), false),
        ] {
            assert_eq!(of_calico(&json!({"spec": spec})).is_some(), is_found, "{spec}");
        }
    }
}
