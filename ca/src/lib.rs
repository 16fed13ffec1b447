//! The certificate authority (CA): issues short-lived certificates to workloads that have proven their identity.
//!
//! Owns: the CA log (a deterministic state machine on the replicated log), the signing keys, and
//! the gRPC services that take requests.
//! In:   certificate signing requests with the caller's proof of identity; committed CA log commands.
//! Out:  certificates.
//!
//! - A certificate is recorded in the log before it is signed: [`CaSigner::sign`] takes the leaf index of a CA log
//!   entry, not bytes. So no certificate exists that the log does not have, except for a [`recovery_credential`] that
//!   is valid for minutes.
//! - [`CaLog::apply`] is pure: time, serial number and public key arrive in the command. It reads no clock, no random
//!   numbers and no private key.
//! - The identity comes from the caller's proof. Of the CSR only the public key is used.
//! - Private keys and tokens never appear in the CA log, in logs, in errors or in `Debug`.
//!
//! - The CA is rotated automatically, or when an administrator requests it: see `issuer::rotation`.
//!   The next CA may be an intermediate of an external root: see `signer::plugged_in`.
//!
//! - A revocation is a CA log entry, too. Proxies receive it as a CRL that each member signs: see
//!   [`Issuer::trust_bundle`].
//!
//! Signatures are not recorded. Signing an entry twice may give two valid signatures of the same bytes, since ECDSA
//! generates a new nonce each time. Recording them would cost a second log entry for each certificate.

mod algorithm;
mod bundle;
mod ca_log;
mod codec;
mod csr;
mod der;
#[cfg(any(test, feature = "fuzzing"))]
pub mod fuzzing;
mod grpc;
mod issuer;
mod log;
mod profile;
pub mod proof;
mod registration_policy;
mod revocation_list;
mod signer;
mod time;
mod token;

pub use ca_log::{
    AdvanceRotation, AttestedPod, AttestedWorkload, CaInit, CaLog, CaLogCheckpoint, CaLogCommand, CaLogError,
    CaLogResponse, CaLogView, CaPhase, Caller, CreateMemberToken, CreateToken, DecodeError, Delegator, DeleteToken,
    Issue, IssuedPage, IssuedQuery, IssuedRecord, Labels, LeafIndex, Lineage, ListedCertificate, MemberToken, Outcome,
    PendingCsr, PluggedInCa, PrepareCa, Rejection, Revocation, RevocationTarget, Revoke, RotationStep, TokenId,
    TreeHead, TrustedCa, UnusedToken, UnusedTokens, UseMemberToken,
};
pub use csr::CsrError;
pub use grpc::{JwtAttestor, PodAttestor, ca_admin_service, certificate_service, jwt_svid_service, proof_service};
pub use issuer::{
    CaStatus, Certificate, Credential, IssueError, Issuer, LaggingProxies, LaggingProxiesError, Limits, OidcDocument,
    RevocationCounts, ServerIdentity, ServerIdentityError, TrustBundleSnapshot, keep_ca_log_time, publish_trust_bundle,
    run_rotation,
};
pub use log::{Log, LogError};
pub use registration_policy::RegistrationPolicy;
pub use signer::{
    CaError, CaKeys, CaSigner, ExternalCa, ExternalKeks, Kek, KeyStore, MemberCa, PlugInError, SignError,
    recovery_credential,
};
pub use time::Time;
pub use token::JoinToken;

#[cfg(test)]
mod testing;
