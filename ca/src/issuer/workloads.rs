//! Certificates for workloads that a proxy, Kubernetes or the issuer of an OIDC token has attested.

use std::{net::IpAddr, time::Duration};

use types::{AttestedJwt, SpiffeId};

use super::{Certificate, IssueError, Issuer};
use crate::ca_log::{AttestedPod, AttestedWorkload, Caller};

impl Issuer {
    /// Issues a certificate to a workload on the host of a proxy. The caller has checked that the registration entry in
    /// `attestation` allows it. The certificate counts against the rate limit of the proxy or its host. `csr`: PEM;
    /// `ttl`: the longest allowed if `None`.
    pub(crate) async fn issue_to_workload(
        &self,
        identity: SpiffeId,
        attestation: AttestedWorkload,
        csr: String,
        ttl: Option<Duration>,
    ) -> Result<Certificate, IssueError> {
        let quota_identity = self.quota_identity(&attestation.proxy, Some(attestation.serial)).await?;
        self.rate_limits.check_renewal(&quota_identity, None, self.ttl_for(&identity, ttl))?;
        let _permit = self.acquire_permit()?;
        self.sign_csr(Caller::AttestedWorkload(attestation), identity, csr, ttl).await
    }

    /// Applies the rate limit of this address to a JWT, before the work of verifying it.
    pub(crate) fn rate_limit_jwt(&self, from: IpAddr) -> Result<(), IssueError> {
        self.rate_limits.check_token(from)
    }

    /// Issues a certificate to a pod whose token has passed a `TokenReview`. `csr`: PEM; `ttl`: the longest allowed if
    /// `None`.
    pub(crate) async fn issue_to_pod(
        &self,
        identity: SpiffeId,
        pod: AttestedPod,
        csr: String,
        ttl: Option<Duration>,
    ) -> Result<Certificate, IssueError> {
        self.rate_limits.check_renewal(&identity, None, self.ttl_for(&identity, ttl))?;
        let _permit = self.acquire_permit()?;
        self.sign_csr(Caller::Pod(pod), identity, csr, ttl).await
    }

    /// Issues a certificate to a workload whose OIDC token was verified. `csr`: PEM; `ttl`: the longest allowed if
    /// `None`.
    pub(crate) async fn issue_to_jwt(
        &self,
        identity: SpiffeId,
        jwt: AttestedJwt,
        csr: String,
        ttl: Option<Duration>,
    ) -> Result<Certificate, IssueError> {
        self.rate_limits.check_renewal(&identity, Some(&jwt), self.ttl_for(&identity, ttl))?;
        let _permit = self.acquire_permit()?;
        self.sign_csr(Caller::Jwt(jwt), identity, csr, ttl).await
    }
}
