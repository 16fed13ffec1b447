//! `identity verify`: checks that a certificate is valid, and that the CA log contains it.
//!
//! - Every check is made here, by the roots alone. The server only supplies the proof, which a file can do as well.

use std::{
    fs,
    io::{self, Write},
    path::{Path, PathBuf},
    time::SystemTime,
};

use ca::{
    Time,
    proof::{SignedTreeHead, verify_consistency, verify_entry, verify_inclusion},
};
use client::identity::ProveRequest;
use serde_json::json;
use tls::TrustBundle;
use tokio_rustls::rustls::pki_types::CertificateDer;

use super::{
    bundle,
    proof_file::{ProofFile, hash},
    show,
};
use crate::{
    document::Output,
    failure::{Failure, unwritable},
    mesh::{AdminFlags, failed},
};

/// Verifies that a certificate is valid, and that the CA log contains it
///
/// With an earlier tree head, it also verifies that nothing in the CA log was changed since. With a proof from a file,
/// no server is needed.
#[derive(Debug, clap::Args)]
#[command(after_help = "Examples: with a server; without one
  meshstore identity verify tls.crt --save-proof tls.proof
  meshstore identity verify tls.crt --proof tls.proof --trust-bundle ca.crt")]
pub(crate) struct VerifyArgs {
    /// The certificate, followed by its issuing certificate, PEM
    certificate: PathBuf,
    /// Root certificates of the mesh, PEM [default: those of the server; with --proof, ca.crt in --credentials]
    #[arg(long, value_name = "FILE")]
    trust_bundle: Option<PathBuf>,
    /// Earlier tree head, which 'meshstore identity list --tree-head' printed
    #[arg(long, value_name = "FILE")]
    tree_head: Option<PathBuf>,
    /// Proof that --save-proof wrote, instead of one from the server
    #[arg(long, value_name = "FILE")]
    proof: Option<PathBuf>,
    /// Write the proof to this file, for others to verify it
    #[arg(long, value_name = "FILE", conflicts_with = "proof")]
    save_proof: Option<PathBuf>,
    #[command(flatten)]
    output: Output,
    #[command(flatten)]
    admin: AdminFlags,
}

/// What the certificate is checked by.
struct Proofs {
    roots: TrustBundle,
    proof: ProofFile,
    /// The consistency proof from the earlier tree head.
    consistency: Vec<[u8; 32]>,
}

impl VerifyArgs {
    pub(super) async fn run(self) -> Result<(), Failure> {
        let chain = tls::certificates_in_file(&self.certificate).map_err(Failure::bad_args)?;
        // The signature of the earlier tree head need not be checked: a forged one has another hash than the CA log.
        let earlier = self.tree_head.as_deref().map(|path| ProofFile::read(path, "--tree-head")?.tree_head());
        let earlier = earlier.transpose()?;
        let Proofs { roots, proof, consistency } = match &self.proof {
            Some(path) => self.read_proof(path)?,
            None => self.fetch_proof(&chain, earlier.as_ref()).await?,
        };
        let id = roots.verify_chain(&chain, SystemTime::now()).map_err(Failure::error)?;
        let mut out = self.output.progress();
        writeln!(out, "valid      {id}")?;
        let head = verify_proof(&proof, &chain[0], &roots)?;
        writeln!(out, "recorded   {}", proof.summary())?;
        if let Some(path) = &self.save_proof {
            save(&proof, path)?;
        }
        if let Some(earlier) = &earlier {
            if self.proof.is_some() && earlier.head.size != head.head.size {
                let failure = Failure::bad_args("--proof and --tree-head have different tree sizes");
                return Err(failure.hint("leave --proof out: the server can supply a consistency proof"));
            }
            verify_consistency(&earlier.head, &head.head, &consistency).map_err(Failure::error)?;
            writeln!(out, "unchanged  the first {} entries, since {}", earlier.head.size, timestamp(earlier))?;
        }
        let document = json!({
            "spiffeId": id.to_string(),
            "leafIndex": proof.inclusion.map(|inclusion| inclusion.leaf_index),
            "treeSize": head.head.size,
            "unchangedEntries": earlier.map(|earlier| earlier.head.size),
        });
        self.output.print(&document, &mut io::stdout(), |_| Ok(()))
    }

    fn read_proof(&self, proof: &Path) -> Result<Proofs, Failure> {
        let roots = self.trust_bundle.clone().map_or_else(|| self.admin.roots(), Ok)?;
        let roots = TrustBundle::from_file(&roots).map_err(Failure::bad_args)?;
        Ok(Proofs { roots, proof: ProofFile::read(proof, "--proof")?, consistency: Vec::new() })
    }

    async fn fetch_proof(
        &self,
        chain: &[CertificateDer<'_>],
        earlier: Option<&SignedTreeHead>,
    ) -> Result<Proofs, Failure> {
        let client = self.admin.reader().await?;
        let roots = match &self.trust_bundle {
            Some(file) => TrustBundle::from_file(file).map_err(Failure::bad_args)?,
            None => bundle::fetch(&client).await?,
        };
        let serial = ca::proof::serial(&chain[0]).map_err(Failure::error)?;
        if let Some(one) = show::with_serial(&client, serial.clone()).await?.filter(|one| !one.revoked.is_empty()) {
            return Err(Failure::error(format!("the certificate of {} was revoked {}", one.spiffe_id, one.revoked)));
        }
        roots.verify_chain(chain, SystemTime::now()).map_err(Failure::error)?;
        let first_tree_size = earlier.map_or(0, |earlier| earlier.head.size);
        let response = client.prove(ProveRequest { serial, first_tree_size }).await.map_err(failed)?;
        let consistency = response.consistency.iter().map(|one| hash(one)).collect::<Result<_, _>>()?;
        Ok(Proofs { roots, proof: response.into(), consistency })
    }
}

/// Checks the proof, and returns its tree head. `certificate`: DER.
pub(super) fn verify_proof(
    proof: &ProofFile,
    certificate: &[u8],
    roots: &TrustBundle,
) -> Result<SignedTreeHead, Failure> {
    let head = proof.tree_head()?;
    head.verify(roots.roots()).map_err(Failure::error)?;
    let inclusion = proof.inclusion.as_ref().ok_or_else(|| {
        Failure::bad_args("the proof is a tree head only").hint("--save-proof writes the proof of a certificate")
    })?;
    verify_entry(&inclusion.leaf_input.0, certificate).map_err(Failure::error)?;
    verify_inclusion(&head.head, inclusion.leaf_index, &inclusion.leaf_input.0, &inclusion.path()?)
        .map_err(Failure::error)?;
    Ok(head)
}

fn save(proof: &ProofFile, path: &Path) -> Result<(), Failure> {
    let text = serde_json::to_string_pretty(proof).map_err(io::Error::from)? + "\n";
    fs::write(path, text).map_err(|error| unwritable(path, &error))
}

fn timestamp(head: &SignedTreeHead) -> String {
    Time::new(head.timestamp / 1000).map_or_else(String::new, Time::rfc3339)
}
