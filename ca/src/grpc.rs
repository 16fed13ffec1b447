//! The gRPC services: Istio's certificate service, and the administration of the CA.
//!
//! - A caller is identified by its join token, by the service account token of its pod, by an OIDC token, or by the
//!   client certificate of its connection.
//! - Administration requires the administrator's identity.

mod identities;
mod jwt_svids;
mod proofs;
mod revocation;
mod rotation;
mod workloads;

use std::{
    net::IpAddr,
    sync::Arc,
    time::{Duration, SystemTime},
};

use jsonwebtoken::dangerous::insecure_decode_claims;
use proto::audited;
use proto::{
    ca::{
        CreateCaCsrRequest, CreateCaCsrResponse, CreateCredentialRequest, CreateCredentialResponse,
        CreateJoinTokenRequest, CreateJoinTokenResponse, DeleteJoinTokenRequest, DeleteJoinTokenResponse,
        IssueCertificateRequest, IssueCertificateResponse, ListCasRequest, ListCasResponse, ListIssuedRequest,
        ListIssuedResponse, ListJoinTokensRequest, ListJoinTokensResponse, PlanRevocationResponse, PlugInCaRequest,
        PlugInCaResponse, ProveRequest, ProveResponse, RevokeRequest, RevokeResponse, RotateCaRequest,
        RotateCaResponse,
        certificate_authority_server::{CertificateAuthority, CertificateAuthorityServer},
    },
    istio_ca::{
        IstioCertificateRequest, IstioCertificateResponse,
        istio_certificate_service_server::{IstioCertificateService, IstioCertificateServiceServer},
    },
};
use serde_json::Value;
use tls::PeerInfo;
use tonic::{Request, Response, Status};
use tracing::info;
use types::{
    AttestedJwt, Namespace, ServiceAccount, SpiffeId, UserRole,
    pod::{RELAYED_POD_HEADER, TOKEN_AUDIENCE},
};
use zeroize::Zeroizing;

pub use jwt_svids::jwt_svid_service;
pub use proofs::proof_service;

use crate::{
    ca_log::{AttestedPod, IssuedRecord, Rejection},
    csr::{self, CSR_BYTES_MAX},
    issuer::{Certificate, IssueError, Issuer, LaggingProxies, Verifier},
    log::LogError,
    registration_policy::RegistrationPolicy,
    signer::{ExternalCa, PlugInError, SignError},
    token::JoinToken,
};

/// Longest accepted message: a certificate signing request, and space for Istio's metadata.
const MESSAGE_BYTES_MAX: usize = 2 * CSR_BYTES_MAX;
/// Longest accepted message of administrators, who send the files of a plugged-in CA.
const ADMIN_MESSAGE_BYTES_MAX: usize = 128 << 10;

/// Authenticates Kubernetes pods.
#[tonic::async_trait]
pub trait PodAttestor: Send + Sync {
    /// The pod of a service account token, with its namespace and service account. With `relayed_for`, the token must
    /// belong to a node agent, and the result is the pod that this value of [`RELAYED_POD_HEADER`] names.
    ///
    /// # Errors
    /// `Unauthenticated` if the token is not that of a running pod, for the mesh's audience. `PermissionDenied` if the
    /// named pod is not on the agent's node. Else a retryable status.
    async fn attest(
        &self,
        token: &str,
        relayed_for: Option<&str>,
    ) -> Result<(Namespace, ServiceAccount, AttestedPod), Status>;
}

/// Verifies the OIDC tokens of workloads that request an identity. The errors of both methods go to the caller.
pub trait JwtAttestor: Send + Sync {
    /// Checks, without cryptography, that the identity accepts any tokens of this token's issuer.
    fn check_issuer(&self, identity: &SpiffeId, token: &str) -> Result<(), Status>;

    /// Checks the signature and the claims.
    fn attest(&self, identity: &SpiffeId, token: &str) -> Result<AttestedJwt, Status>;
}

/// Istio's certificate service: issues certificates for tokens, and renews them. `policy`: which proxies get
/// certificates for workloads of their hosts. Without `pods`, service account tokens are rejected.
pub fn certificate_service(
    issuer: Arc<Issuer>,
    policy: RegistrationPolicy,
    pods: Option<Arc<dyn PodAttestor>>,
    jwts: Arc<dyn JwtAttestor>,
) -> IstioCertificateServiceServer<impl IstioCertificateService> {
    let service = IstioCertificateServiceServer::new(CertificateService { issuer, policy, pods, jwts });
    service.max_decoding_message_size(MESSAGE_BYTES_MAX)
}

/// The administration of the CA. `proxies`: see [`LaggingProxies`].
pub fn ca_admin_service(
    issuer: Arc<Issuer>,
    proxies: LaggingProxies,
) -> CertificateAuthorityServer<impl CertificateAuthority> {
    CertificateAuthorityServer::new(CaAdminService(issuer, proxies)).max_decoding_message_size(ADMIN_MESSAGE_BYTES_MAX)
}

struct CertificateService {
    issuer: Arc<Issuer>,
    policy: RegistrationPolicy,
    pods: Option<Arc<dyn PodAttestor>>,
    jwts: Arc<dyn JwtAttestor>,
}

#[tonic::async_trait]
impl IstioCertificateService for CertificateService {
    async fn create_certificate(
        &self,
        request: Request<IstioCertificateRequest>,
    ) -> Result<Response<IstioCertificateResponse>, Status> {
        let token = bearer_token(&request)?.map(|token| Zeroizing::new(token.to_owned()));
        let connection = request.extensions().get::<PeerInfo>().cloned();
        let connection = connection.ok_or_else(|| Status::internal("the connection's peer is not known"))?;
        let relayed_for =
            request.metadata().get(RELAYED_POD_HEADER).map(|pod| pod.to_str().unwrap_or_default().to_owned());
        let IstioCertificateRequest { csr, validity_duration, metadata } = request.into_inner();
        let ttl = u64::try_from(validity_duration).ok().filter(|&requested| requested > 0).map(Duration::from_secs);
        let id = if token.is_none() { peer_id(&connection)? } else { None };
        let workload = metadata.as_ref().and_then(workloads::requested).transpose()?;
        let replaced = metadata.as_ref().and_then(workloads::replaced);
        if let Some(expired) = &replaced {
            self.check_not_revoked(expired)?;
        }
        let issued = match (token, id, workload) {
            (None, Some(proxy), Some(requested)) => {
                let (identity, attestation) = requested.check(&self.policy, proxy, connection.serial)?;
                self.issuer.issue_to_workload(identity, attestation, csr, ttl).await
            }
            (Some(_), _, Some(_)) => {
                return Err(Status::permission_denied("a token is valid only for its own identity"));
            }
            (Some(token), _, None) => match (JoinToken::parse(&token), &self.pods) {
                (Some(token), _) => self.issuer.join(&token, connection.addr.ip(), csr, ttl).await,
                (None, Some(pods)) if !has_other_audience(&token) => {
                    self.issuer.rate_limit_jwt(connection.addr.ip()).map_err(status)?;
                    let (namespace, service_account, pod) = pods.attest(&token, relayed_for.as_deref()).await?;
                    let id = SpiffeId::new(self.issuer.trust_domain().map_err(status)?, namespace, service_account);
                    self.issuer.issue_to_pod(id, pod, csr, ttl).await
                }
                (None, _) if token.contains('.') => {
                    Ok(self.join_by_jwt(&token, connection.addr.ip(), csr, ttl).await?)
                }
                (None, _) => Err(IssueError::Unauthenticated),
            },
            (None, Some(id), None) => {
                self.check_grant(&id, connection.serial).await?;
                self.issuer.renew(id, connection.serial, csr, ttl).await
            }
            (None, None, None) if let Some(serial) = replaced => {
                let record = self.issuer.expired_with_ca(&serial, csr.clone()).await.map_err(status)?;
                let record =
                    record.ok_or_else(|| Status::unauthenticated("the expired certificate cannot be renewed"))?;
                self.check_grant(&record.spiffe_id, replaced).await?;
                self.issuer.renew(record.spiffe_id, replaced, csr, ttl).await
            }
            (None, None, _) => {
                return Err(Status::unauthenticated(
                    "send a join token, or connect with a client certificate of this mesh",
                ));
            }
        };
        let cert_chain = issued.map_err(status)?.chain_pem();
        Ok(Response::new(IstioCertificateResponse { cert_chain }))
    }
}

/// Whether a token is a JWT for another audience than that of pods. The API server need not review it then.
fn has_other_audience(token: &str) -> bool {
    insecure_decode_claims::<Value>(token).is_ok_and(|claims| match &claims["aud"] {
        Value::Array(audiences) => audiences.iter().all(|audience| audience != TOKEN_AUDIENCE),
        audience => audience != TOKEN_AUDIENCE,
    })
}

impl CertificateService {
    /// Issues the identity that the CSR names to the bearer of an OIDC token.
    async fn join_by_jwt(
        &self,
        token: &str,
        from: IpAddr,
        csr: String,
        ttl: Option<Duration>,
    ) -> Result<Certificate, Status> {
        let trust_domain = self.issuer.trust_domain().map_err(status)?;
        let id = csr::spiffe_id(&csr).filter(|id| *id.trust_domain() == trust_domain).ok_or_else(|| {
            Status::unauthenticated("with an OIDC token, the CSR needs a SPIFFE ID of this mesh as its URI SAN")
        })?;
        // A token of an unknown issuer takes no cryptography, so it does not count against the limit of its address.
        self.jwts.check_issuer(&id, token)?;
        self.issuer.rate_limit_jwt(from).map_err(status)?;
        let refused = |status: &Status| info!(spiffe_id = %id, %from, reason = status.message(), "OIDC token rejected");
        let jwt = self.jwts.attest(&id, token).inspect_err(refused)?;
        let certificate = self.issuer.issue_to_jwt(id.clone(), jwt.clone(), csr, ttl).await.map_err(status)?;
        // The token is checked again after issuing. If its `RegistrationEntry` has changed meanwhile, the search for
        // that entry's certificates may have missed this one.
        if self.jwts.attest(&id, token)? != jwt {
            return Err(Status::unavailable("the RegistrationEntry has changed: try again"));
        }
        Ok(certificate)
    }

    /// A workload of a joined host renews its certificate only while a grant lets the host run it.
    async fn check_grant(&self, id: &SpiffeId, serial: Option<[u8; 16]>) -> Result<(), Status> {
        let Some(serial) = serial else { return Ok(()) };
        let record = self.issuer.record(&serial).await.map_err(status)?;
        let Some(host) = record.as_ref().and_then(IssuedRecord::granted_to) else { return Ok(()) };
        workloads::find_entry(&self.policy, host, id, &[]).map(drop)
    }

    /// Rejects a proxy whose expired certificate was revoked. The proxy may have missed the revocation while it was
    /// disconnected.
    fn check_not_revoked(&self, expired: &[u8; 16]) -> Result<(), Status> {
        match self.issuer.ca_log().revocation(expired).map_err(|error| status(error.into()))? {
            Some(_) => Err(Status::permission_denied(Rejection::CertificateRevoked.to_string())),
            None => Ok(()),
        }
    }
}

struct CaAdminService(Arc<Issuer>, LaggingProxies);

#[tonic::async_trait]
impl CertificateAuthority for CaAdminService {
    async fn create_join_token(
        &self,
        request: Request<CreateJoinTokenRequest>,
    ) -> Result<Response<CreateJoinTokenResponse>, Status> {
        self.require_admin(&request)?;
        let CreateJoinTokenRequest { namespace, service_account, ttl_seconds, labels } = request.into_inner();
        let namespace = Namespace::parse(&namespace).map_err(invalid)?;
        let service_account = ServiceAccount::parse(&service_account).map_err(invalid)?;
        let ttl = requested_ttl(ttl_seconds)?;
        let created = self.0.create_token(namespace, service_account, labels.into_iter().collect(), ttl).await;
        let (token, spiffe_id, expires) = created.map_err(status)?;
        let response = CreateJoinTokenResponse {
            token: token.expose_secret().to_owned(),
            spiffe_id: spiffe_id.to_string(),
            expires_at: expires.to_wire(),
        };
        Ok(audited(response, format!("created a join token for {spiffe_id}")))
    }

    async fn create_credential(
        &self,
        request: Request<CreateCredentialRequest>,
    ) -> Result<Response<CreateCredentialResponse>, Status> {
        let administrator = self.require_admin(&request)?;
        let CreateCredentialRequest { name, csr, role, ttl_seconds } = request.into_inner();
        let ttl = requested_ttl(ttl_seconds)?;
        let unknown =
            || Status::invalid_argument(format!("{role:?} is not a role: use viewer, editor or administrator"));
        let role = UserRole::parse(&role).ok_or_else(unknown)?;
        let certificate = self.0.create_user(administrator, role, &name, csr, ttl).await.map_err(status)?;
        let response = CreateCredentialResponse {
            cert_chain: certificate.chain_pem(),
            spiffe_id: certificate.record.spiffe_id.to_string(),
            expires_at: certificate.record.not_after.to_wire(),
        };
        Ok(audited(response, format!("created a credential for {}", certificate.record.spiffe_id)))
    }

    async fn issue_certificate(
        &self,
        request: Request<IssueCertificateRequest>,
    ) -> Result<Response<IssueCertificateResponse>, Status> {
        let administrator = self.require_admin(&request)?;
        let response = identities::issue_certificate(&self.0, administrator, request.into_inner()).await?;
        let event = format!("issued a certificate for {}", response.spiffe_id);
        Ok(audited(response, event))
    }

    async fn revoke(&self, request: Request<RevokeRequest>) -> Result<Response<RevokeResponse>, Status> {
        let administrator = self.require_admin(&request)?;
        revocation::revoke(&self.0, request.into_inner(), &administrator).await
    }

    async fn plan_revocation(
        &self,
        request: Request<RevokeRequest>,
    ) -> Result<Response<PlanRevocationResponse>, Status> {
        self.require_admin(&request)?;
        revocation::plan(&self.0, request.into_inner()).await.map(Response::new)
    }

    async fn list_issued(&self, request: Request<ListIssuedRequest>) -> Result<Response<ListIssuedResponse>, Status> {
        self.require_admin(&request)?;
        identities::list_issued(&self.0, request.into_inner()).await.map(Response::new)
    }

    async fn prove(&self, request: Request<ProveRequest>) -> Result<Response<ProveResponse>, Status> {
        self.require_admin(&request)?;
        identities::prove(&self.0, Verifier::Administrator, request.into_inner()).await.map(Response::new)
    }

    async fn list_join_tokens(
        &self,
        request: Request<ListJoinTokensRequest>,
    ) -> Result<Response<ListJoinTokensResponse>, Status> {
        self.require_admin(&request)?;
        identities::list_join_tokens(&self.0, request.into_inner()).await.map(Response::new)
    }

    async fn delete_join_token(
        &self,
        request: Request<DeleteJoinTokenRequest>,
    ) -> Result<Response<DeleteJoinTokenResponse>, Status> {
        self.require_admin(&request)?;
        let response = identities::delete_join_token(&self.0, request.into_inner()).await?;
        let event = format!("deleted a join token for {}", response.spiffe_id);
        Ok(audited(response, event))
    }

    async fn rotate_ca(&self, request: Request<RotateCaRequest>) -> Result<Response<RotateCaResponse>, Status> {
        let administrator = self.require_admin(&request)?;
        let step = request.get_ref().step();
        rotation::rotate(&self.0, request.into_inner(), &administrator).await.map_err(status)?;
        Ok(audited(RotateCaResponse {}, format!("rotated the CA: {}", step.as_str_name().to_lowercase())))
    }

    async fn create_ca_csr(
        &self,
        request: Request<CreateCaCsrRequest>,
    ) -> Result<Response<CreateCaCsrResponse>, Status> {
        self.require_admin(&request)?;
        let csr = self.0.ca_csr().await.map_err(status)?;
        Ok(audited(CreateCaCsrResponse { csr }, "requested the CSR for a plugged-in CA".to_owned()))
    }

    async fn plug_in_ca(&self, request: Request<PlugInCaRequest>) -> Result<Response<PlugInCaResponse>, Status> {
        let administrator = self.require_admin(&request)?;
        let PlugInCaRequest { cert_chain, root_cert, key } = request.into_inner();
        let reason = format!("plugged in by {administrator}");
        self.0.plug_in(ExternalCa { cert_chain, root_cert, key }, reason).await.map_err(status)?;
        Ok(audited(PlugInCaResponse {}, "plugged in a CA".to_owned()))
    }

    async fn list_cas(&self, request: Request<ListCasRequest>) -> Result<Response<ListCasResponse>, Status> {
        self.require_admin(&request)?;
        rotation::list(&self.0, &self.1).await.map(Response::new).map_err(status)
    }
}

impl CaAdminService {
    fn require_admin<T>(&self, request: &Request<T>) -> Result<SpiffeId, Status> {
        let id = request.extensions().get().map(peer_id).transpose()?.flatten();
        let peer = id.ok_or_else(|| {
            Status::unauthenticated("connect with the administrator's certificate: this connection has none")
        })?;
        let trust_domain = self.0.trust_domain().map_err(status)?;
        if peer.is_administrator() && *peer.trust_domain() == trust_domain {
            return Ok(peer);
        }
        info!(spiffe_id = %peer, "denied: only an administrator may manage the CA");
        Err(Status::permission_denied(
            "only an administrator may do this: use the credentials that 'meshstore cluster bootstrap' wrote",
        ))
    }
}

#[expect(clippy::needless_pass_by_value, reason = "for map_err")]
fn invalid(error: types::IdentityError) -> Status {
    Status::invalid_argument(error.to_string())
}

/// Parses the field `ttl_seconds`, in which 0 means the default.
fn requested_ttl(seconds: i64) -> Result<Option<Duration>, Status> {
    let seconds = u64::try_from(seconds).map_err(|_| Status::invalid_argument("ttl_seconds is negative"))?;
    Ok((seconds > 0).then(|| Duration::from_secs(seconds)))
}

/// The identity in the connection's client certificate, which may have expired since the connection was opened.
fn peer_id(peer: &PeerInfo) -> Result<Option<SpiffeId>, Status> {
    if peer.not_after.is_some_and(|not_after| not_after <= SystemTime::now()) {
        return Err(Status::unauthenticated(
            "the certificate of this connection has expired: connect with a valid one, or use a new join token",
        ));
    }
    Ok(peer.spiffe_id.clone())
}

/// The token in the `authorization` header, if there is one. Anything else in that header is rejected.
fn bearer_token<T>(request: &Request<T>) -> Result<Option<&str>, Status> {
    let Some(value) = request.metadata().get("authorization") else { return Ok(None) };
    let text = value.to_str().ok().and_then(|value| value.strip_prefix("Bearer "));
    text.map(Some).ok_or_else(|| status(IssueError::Unauthenticated))
}

/// The response to the caller. Internal errors are logged here, and not sent.
fn status(error: IssueError) -> Status {
    match error {
        IssueError::Csr(error) => Status::invalid_argument(error.to_string()),
        IssueError::PlugIn(PlugInError::Keys(error)) => status(error.into()),
        IssueError::PlugIn(PlugInError::CaLog(error)) => status(error.into()),
        IssueError::PlugIn(error) => Status::invalid_argument(error.to_string()),
        IssueError::Invalid(text) => Status::invalid_argument(text),
        IssueError::NotFound(text) => Status::not_found(text),
        IssueError::Unauthenticated => Status::unauthenticated(error.to_string()),
        IssueError::Busy | IssueError::RateLimited { .. } | IssueError::Log(LogError::Busy) => {
            Status::resource_exhausted(error.to_string())
        }
        IssueError::Log(LogError::Unavailable(_)) | IssueError::Sign(SignError::NotOurKey) => {
            Status::unavailable(error.to_string())
        }
        IssueError::SpiffeIdMismatch { .. } => Status::permission_denied(error.to_string()),
        IssueError::Rejected(rejection) => rejection_status(&rejection),
        IssueError::Sign(_) | IssueError::CaLog(_) | IssueError::CaSigner(_) | IssueError::Interrupted => {
            tracing::error!(%error, "cannot issue certificates");
            Status::internal("the CA failed: see the server's log")
        }
    }
}

fn rejection_status(rejection: &Rejection) -> Status {
    match rejection {
        Rejection::CertificateRevoked => Status::unauthenticated(rejection.to_string()),
        Rejection::TokenUnknown | Rejection::TokenExpired | Rejection::TokenUsed => {
            info!(reason = %rejection, "join token rejected");
            Status::unauthenticated(rejection.to_string())
        }
        Rejection::NothingToRevoke => Status::not_found(rejection.to_string()),
        Rejection::IdentityNotAllowed(_) | Rejection::SansNotAllowed | Rejection::NotRenewable => {
            Status::permission_denied(rejection.to_string())
        }
        Rejection::Malformed(_) => Status::invalid_argument(rejection.to_string()),
        Rejection::NoCa
        | Rejection::ClockAhead { .. }
        | Rejection::WrongIssuer
        | Rejection::SerialTaken
        | Rejection::TokenExists => Status::unavailable(rejection.to_string()),
        Rejection::CaExists
        | Rejection::IssuerExpires(_)
        | Rejection::RotationInProgress
        | Rejection::TooManyCas
        | Rejection::CaActive
        | Rejection::ServersRevoked
        | Rejection::KeyRevoked
        | Rejection::StepAlreadyDone => Status::failed_precondition(rejection.to_string()),
    }
}

#[cfg(test)]
mod tests;
