//! `federation export` and `unexport`: short ways to apply and delete a `ServiceExport`.

use std::io::{self, Write};

use resources::{Id, Kind, Resource, Spec, kinds::service_export::ServiceExport};

use super::status::no_gateway;
use crate::{
    document::Output,
    failure::Failure,
    mesh::{AdminFlags, apply_and_print, delete_named, failed},
};

/// Lets the workloads of peers call a service; replaces its earlier export
///
/// If an ALLOW policy selects the service's workloads, it has to name the peer's trust domain, too.
#[derive(Debug, clap::Args)]
#[command(after_help = "Examples: for one peer; in each of several clusters that fail over to each other
  meshstore federation export default/reviews --to west
  meshstore federation export reviews --merge")]
pub(crate) struct ExportArgs {
    /// The service
    #[arg(value_name = "[NAMESPACE/]SERVICE")]
    service: String,
    /// The peers that may call it [default: all, also later ones]
    #[arg(long, value_name = "NAME,…", value_delimiter = ',')]
    to: Vec<String>,
    /// Let this cluster's callers fail over to the services that these peers export under the same name
    #[arg(long)]
    merge: bool,
    #[command(flatten)]
    output: Output,
    #[command(flatten)]
    admin: AdminFlags,
}

impl ExportArgs {
    pub(super) async fn run(self) -> Result<(), Failure> {
        let (namespace, name) = namespace_and_name(&self.service);
        let spec = Spec::ServiceExport(ServiceExport { to: self.to, merge: self.merge });
        let export = Resource::new(Id::new(Kind::ServiceExport, namespace, name), spec);
        let client = self.admin.client().await?;
        apply_and_print(&client, &export, self.output).await?;
        if client.federation_peers().await.map_err(failed)?.gateways.is_empty() {
            writeln!(io::stderr(), "warning: {}", no_gateway())?;
        }
        Ok(())
    }
}

/// Stops exporting a service to any peer
#[derive(Debug, clap::Args)]
#[command(after_help = "Example:\n  meshstore federation unexport default/reviews")]
pub(crate) struct UnexportArgs {
    /// The service
    #[arg(value_name = "[NAMESPACE/]SERVICE")]
    service: String,
    #[command(flatten)]
    output: Output,
    #[command(flatten)]
    admin: AdminFlags,
}

impl UnexportArgs {
    pub(super) async fn run(self) -> Result<(), Failure> {
        let (namespace, name) = namespace_and_name(&self.service);
        delete_named(self.admin, Kind::ServiceExport.name(), namespace, vec![name.to_owned()], self.output).await
    }
}

fn namespace_and_name(service: &str) -> (&str, &str) {
    service.split_once('/').unwrap_or(("default", service))
}
