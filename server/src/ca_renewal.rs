//! Renews the mesh's CA from the company's PKI, which gets only a CSR.
//!
//! This job does what an administrator does with `identity csr` and `identity rotate`. The rotation then takes its
//! usual steps.

use std::{path::PathBuf, sync::Arc, time::Duration};

use anyhow::{Context, ensure};
use ca::{CaPhase, ExternalCa, IssueError, Issuer, Time, TrustedCa};
use kubernetes::{
    ApiClient,
    cert_manager::{self, IssuerRef},
};
use tokio::process::Command;

use crate::job::Job;

/// What signs the mesh's CA.
#[derive(Clone, Debug)]
pub enum UpstreamCa {
    /// A program that reads a CSR on its standard input, and prints the chain up to the root. Both are PEM.
    Command(PathBuf),
    /// An issuer of cert-manager.
    CertManager {
        /// The `issuerRef` of the requests.
        issuer: IssuerRef,
        /// The lifetime that the requests ask for.
        duration: Duration,
    },
}

#[derive(Clone)]
pub(crate) struct CaRenewal {
    pub(crate) upstream: UpstreamCa,
    pub(crate) issuer: Arc<Issuer>,
    /// The API server, and the namespace of the servers.
    pub(crate) kubernetes: Option<(ApiClient, String)>,
    /// When the last chain was refused for its lifetime, and the reason.
    pub(crate) refused: Option<(Time, String)>,
}

impl Job for CaRenewal {
    const NAME: &str = "ca-renewal";

    async fn run_if_due(&mut self) -> anyhow::Result<()> {
        let Some(active) = self.issuer.ca_log().trusted_cas()?.pop().filter(is_due) else { return Ok(()) };
        // After a chain was refused, the job waits for a twentieth of the CA's remaining time. Otherwise a PKI whose
        // own CA expires soon would sign a useless intermediate each minute, for months.
        if let Some((time, reason)) = &self.refused {
            ensure!(Time::now().since(*time) >= active.issuer_not_after.since(*time) / 20, "{reason}");
        }
        let csr = self.issuer.ca_csr().await?;
        let signed = match &self.upstream {
            UpstreamCa::Command(program) => {
                let chain = tasks::command_output(Command::new(program), csr.as_bytes()).await;
                let chain = chain.with_context(|| format!("the command {} has failed", program.display()))?;
                ExternalCa { cert_chain: chain.into(), ..ExternalCa::default() }
            }
            UpstreamCa::CertManager { issuer, duration } => {
                let (api, namespace) = self.kubernetes.as_ref().context("--ca-issuer needs --kubernetes")?;
                cert_manager::sign(api.clone(), namespace, issuer, *duration, csr).await?
            }
        };
        let result = self.issuer.plug_in_renewal(signed, "automatic renewal".to_owned()).await;
        self.refused =
            if let Err(IssueError::Invalid(reason)) = &result { Some((Time::now(), reason.clone())) } else { None };
        Ok(result?)
    }
}

/// Whether the CA has to be renewed now. A self-signed CA is replaced at once. A plugged-in CA is replaced after half
/// of its time, which leaves the other half for retries.
fn is_due(newest: &TrustedCa) -> bool {
    let now = Time::now();
    newest.phase == CaPhase::Active
        && (newest.plugged_in.is_none() || newest.issuer_not_after.since(now) <= now.since(newest.since))
}
