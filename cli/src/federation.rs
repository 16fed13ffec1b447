//! `federation`: joins clusters, and shares services between them.

mod exports;
mod peers;
mod status;

use super::failure::Failure;

pub(super) use peers::{await_acknowledgements, fail_if_lagging, has_peers};

/// Joins clusters into one mesh, and shares services between them
#[derive(Debug, clap::Subcommand)]
pub(crate) enum Federation {
    #[command(alias = "invite")]
    GenerateToken(peers::GenerateTokenArgs),
    Join(peers::JoinArgs),
    Manifest(peers::ManifestArgs),
    Export(exports::ExportArgs),
    Unexport(exports::UnexportArgs),
    /// Lists the peers, and the services that are shared with each
    #[command(after_help = "Example:\n  meshstore federation list")]
    List(status::ListArgs),
    /// Shows each peering: its state, its lag, and the peer's gateways
    #[command(after_help = "Example:\n  meshstore federation status")]
    Status(status::ListArgs),
    Verify(peers::VerifyArgs),
    Remove(peers::RemoveArgs),
}

impl Federation {
    pub(crate) async fn run(self) -> Result<(), Failure> {
        match self {
            Self::GenerateToken(arguments) => arguments.run().await,
            Self::Join(arguments) => arguments.run().await,
            Self::Manifest(arguments) => arguments.run().await,
            Self::Export(arguments) => arguments.run().await,
            Self::Unexport(arguments) => arguments.run().await,
            Self::List(arguments) => arguments.print(status::services).await,
            Self::Status(arguments) => arguments.print(status::peerings).await,
            Self::Verify(arguments) => arguments.run().await,
            Self::Remove(arguments) => arguments.run().await,
        }
    }
}
