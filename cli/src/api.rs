//! `api`: the keys of API clients, their usage, and products from OpenAPI documents.

mod import;
mod key;
mod usage;

use super::failure::Failure;

/// Manages API keys, reports the usage of APIs, and imports API products
#[derive(Debug, clap::Subcommand)]
pub(crate) enum Api {
    #[command(subcommand)]
    Key(key::Key),
    Usage(usage::UsageArgs),
    Import(import::ImportArgs),
}

impl Api {
    pub(crate) async fn run(self) -> Result<(), Failure> {
        match self {
            Self::Key(key) => key.run().await,
            Self::Usage(arguments) => arguments.run().await,
            Self::Import(arguments) => arguments.run(),
        }
    }
}
