//! The CA log's commands, and their encoding in the log.
//!
//! - The encoding is canonical: `decode(encode(x)) == x`, and `encode(decode(b)) == b`.
//! - Decoding never panics. An unknown version or kind is an error.

use std::net::IpAddr;

use bytes::Bytes;
use types::{AttestedJwt, Release, SpiffeId, TrustDomain, pod};

use super::{CA_BYTES_MAX, TokenId, labels::Labels, leaf_index::LeafIndex};
use crate::{
    algorithm::Algorithm,
    codec::{DecodeError, Reader, Writer},
    profile::{IssuerFields, KeyId, Serial},
    time::Time,
};

const VERSION: u8 = 1;

/// A command of the CA log, for the replicated log.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum CaLogCommand {
    /// Creates the CA. Accepted once.
    CaInit(CaInit),
    /// Creates a join token.
    CreateToken(CreateToken),
    /// Deletes an unused join token.
    DeleteToken(DeleteToken),
    /// Issues a certificate.
    Issue(Issue),
    /// Creates a member token.
    CreateMemberToken(CreateMemberToken),
    /// Uses a member token.
    UseMemberToken(UseMemberToken),
    /// Prepares the next CA.
    PrepareCa(PrepareCa),
    /// Activates a CA, or removes it.
    AdvanceRotation(AdvanceRotation),
    /// Stores the key for a plugged-in CA, unless there is one.
    CreateCaCsr(PendingCsr),
    /// Records that the SPIFFE bundle endpoint has clients, for which a rotation waits.
    BundleFetched {
        /// The proposer's clock.
        time: Time,
    },
    /// Revokes certificates.
    Revoke(Revoke),
    /// Revokes all unused join tokens and all member tokens: the CA log may have lost their last use.
    RevokeTokens,
    /// Advances the CA log's time towards the leader's clock, while no certificates are issued.
    Tick {
        /// The leader's clock.
        time: Time,
    },
}

/// Creates a member token. The CA log stores only the hash of its secret.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct CreateMemberToken {
    /// The proposer's clock.
    pub time: Time,
    /// SHA-256 of the token.
    pub token_hash: [u8; 32],
    /// The name that the new member must have.
    pub name: String,
    /// Whether the member joins as a learner.
    pub learner: bool,
    /// When the member token expires.
    pub expires: Time,
}

/// Uses a member token: its bearer becomes a member.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct UseMemberToken {
    /// The proposer's clock.
    pub time: Time,
    /// SHA-256 of the token.
    pub token_hash: [u8; 32],
    /// The bearer's idempotency key, by which a retry is recognized.
    pub nonce: [u8; 32],
    /// The ID of the new member.
    pub member: u64,
}

/// The public part of the CA.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct CaInit {
    /// When the CA was created. The CA log's time starts here.
    pub time: Time,
    /// The trust domain that it issues certificates for.
    pub trust_domain: TrustDomain,
    /// The self-signed root, or the trust anchor of a plugged-in CA, DER.
    pub root: Bytes,
    /// The issuing certificate, DER.
    pub issuing: Bytes,
    /// The identifier of the issuing key.
    pub issuer_key_id: [u8; 20],
    /// When the issuing certificate expires. No certificate outlives it.
    pub issuer_not_after: Time,
}

/// Prepares the next CA, which is trusted from now on. Both keys are encrypted with the members' shared secret.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct PrepareCa {
    /// The proposer's clock.
    pub time: Time,
    /// The self-signed root, whose private key is discarded, or the trust anchor of a plugged-in CA, DER.
    pub root: Bytes,
    /// The issuing certificate, DER.
    pub issuing: Bytes,
    /// The identifier of the issuing key.
    pub issuer_key_id: [u8; 20],
    /// When the issuing certificate expires.
    pub issuer_not_after: Time,
    /// The details of a plugged-in CA. `None` for a self-signed CA.
    pub plugged_in: Option<PluggedInCa>,
    /// The issuing key.
    pub sealed_key: Bytes,
    /// The issuing key of the CA that is active now. Empty if it is lost: see `CaSigner::newer_on_disk`.
    pub sealed_active_key: Bytes,
    /// Whether an administrator requested the rotation.
    pub requested: bool,
    /// The administrator who requested the rotation, or why it was due.
    pub reason: String,
}

/// The next step of a CA.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct AdvanceRotation {
    /// The proposer's clock.
    pub time: Time,
    /// The identifier of the issuing key of the CA that takes the step.
    pub issuer_key_id: [u8; 20],
    /// The step.
    pub step: RotationStep,
    /// The administrator who requested the step, or why it was due.
    pub reason: String,
}

/// A step of a CA rotation.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum RotationStep {
    /// The CA starts to issue the certificates. The CA that did so until now becomes old.
    Activate,
    /// The CA is no longer trusted.
    Remove,
}

/// Creates a join token. The CA log stores only its hash.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct CreateToken {
    /// The proposer's clock.
    pub time: Time,
    /// SHA-256 of the token.
    pub token_hash: [u8; 32],
    /// The identity that the token is for.
    pub spiffe_id: SpiffeId,
    /// When the token expires.
    pub expires: Time,
    /// Labels that a workload with this token must have.
    pub labels: Labels,
}

/// Deletes an unused join token.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct DeleteToken {
    /// The proposer's clock.
    pub time: Time,
    /// SHA-256 of the token.
    pub token_hash: [u8; 32],
}

/// Issues a certificate.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Issue {
    /// The proposer's clock.
    pub time: Time,
    /// The identifier of the issuing key that will sign the certificate.
    pub issuer_key_id: [u8; 20],
    /// How the caller is authenticated.
    pub caller: Caller,
    /// The identity.
    pub spiffe_id: SpiffeId,
    /// DNS names, for administrators and the cluster's members only.
    pub dns: Vec<String>,
    /// IP addresses, for administrators and the cluster's members only.
    pub ips: Vec<IpAddr>,
    /// The public key, a `SubjectPublicKeyInfo` in DER. The caller has proven possession of the private key.
    pub spki: Bytes,
    /// The random serial number; its first octet is 0x01 to 0x7f.
    pub serial: [u8; 16],
    /// The lifetime. It is shortened if the issuing certificate expires earlier.
    pub ttl_seconds: u32,
}

/// The authenticated caller. Apply checks that it may have the requested identity.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Caller {
    /// The bearer of the join token with this hash. The CA log records the token's ID, so that all descendants of the
    /// token can be revoked.
    Token([u8; 32]),
    /// A workload that renews its certificate, authenticated by mTLS.
    Svid(SpiffeId),
    /// A renewing workload, with the serial number of its certificate. The new certificate allows the same labels.
    Certificate(SpiffeId, [u8; 16]),
    /// The member itself, for its own certificate or the first administrator's.
    Internal,
    /// An administrator, authenticated by mTLS, who requests a certificate for a workload or for another administrator.
    Administrator(SpiffeId),
    /// A workload on the host of a proxy, which may obtain this identity for it.
    AttestedWorkload(AttestedWorkload),
    /// A Kubernetes pod, whose service account token the proposing member has had reviewed by the API server.
    Pod(AttestedPod),
    /// A workload whose OIDC token the proposing member has verified against a registration entry.
    Jwt(AttestedJwt),
    /// A person whom the proposing member has authenticated by single sign-on or by Kubernetes. The text describes the
    /// person and its access. The CA does not interpret it.
    Login(String),
}

/// The pod that a service account token is bound to.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct AttestedPod {
    /// The pod's name, in the namespace of the identity.
    pub name: String,
    /// The pod's `metadata.uid`.
    pub uid: String,
    /// The pod's node; empty if the token names none.
    pub node: String,
}

impl AttestedPod {
    /// The labels of the pod's certificates.
    pub(super) fn labels(&self) -> Labels {
        let labels = [(pod::NAME_LABEL, &self.name), (pod::UID_LABEL, &self.uid), (pod::NODE_LABEL, &self.node)];
        labels.map(|(key, value)| (key.to_owned(), value.clone())).into()
    }
}

/// The attestation for the identity of a workload.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct AttestedWorkload {
    /// The identity of the proxy, which has attested the workload.
    pub proxy: SpiffeId,
    /// The serial number of the proxy's certificate.
    pub serial: [u8; 16],
    /// The registration entry that allows the identity, `NAMESPACE/NAME`. The proposing member has checked it.
    pub entry: String,
    /// The selectors from the proxy's workload attestation.
    pub selectors: Vec<String>,
}

impl CaLogCommand {
    /// The first release with this command. All members must run it before the command is proposed.
    pub fn since(&self) -> Release {
        match self {
            Self::Issue(Issue { caller: Caller::Jwt(_), .. })
            | Self::Revoke(Revoke { target: RevocationTarget::Serials(_), .. }) => Release::new(0, 5),
            Self::CaInit(_)
            | Self::PrepareCa(_)
            | Self::CreateCaCsr(_)
            | Self::AdvanceRotation(_)
            | Self::BundleFetched { .. }
            | Self::Revoke(_)
            | Self::DeleteToken(_)
            | Self::RevokeTokens
            | Self::CreateToken(_)
            | Self::Issue(_)
            | Self::CreateMemberToken(_)
            | Self::UseMemberToken(_)
            | Self::Tick { .. } => Release::FIRST,
        }
    }

    /// Whether the command changes which certificates are trusted: CAs or revocations.
    pub(super) fn changes_trust_bundle(&self) -> bool {
        matches!(self, Self::CaInit(_) | Self::PrepareCa(_) | Self::AdvanceRotation(_) | Self::Revoke(_))
    }

    /// Encodes the command for the log.
    pub fn encode(&self) -> Bytes {
        let mut out = Writer::default();
        out.byte(VERSION);
        match self {
            Self::CaInit(ca_init) => ca_init.write(out.byte(0)),
            Self::CreateToken(CreateToken { time, token_hash, spiffe_id, expires, labels }) => {
                out.byte(1).time(*time).array(token_hash).text(spiffe_id).time(*expires).labels(labels);
            }
            Self::Issue(issue) => issue.write(out.byte(2)),
            Self::Tick { time } => {
                out.byte(3).time(*time);
            }
            Self::CreateMemberToken(CreateMemberToken { time, token_hash, name, learner, expires }) => {
                out.byte(4).time(*time).array(token_hash).text(name).byte((*learner).into()).time(*expires);
            }
            Self::UseMemberToken(UseMemberToken { time, token_hash, nonce, member }) => {
                out.byte(5).time(*time).array(token_hash).array(nonce).u64(*member);
            }
            Self::PrepareCa(new) => new.write(out.byte(if new.plugged_in.is_some() { 14 } else { 10 })),
            Self::CreateCaCsr(pending) => {
                out.byte(15).bytes(&pending.encode());
            }
            Self::BundleFetched { time } => {
                out.byte(16).time(*time);
            }
            Self::AdvanceRotation(AdvanceRotation { time, issuer_key_id, step, reason }) => {
                out.byte(11).time(*time).array(issuer_key_id).byte((*step == RotationStep::Remove).into()).text(reason);
            }
            Self::RevokeTokens => {
                out.byte(9);
            }
            Self::DeleteToken(DeleteToken { time, token_hash }) => {
                out.byte(13).time(*time).array(token_hash);
            }
            Self::Revoke(revoke) => revoke.write(out.byte(12)),
        }
        out.finish()
    }

    /// Decodes the bytes of [`CaLogCommand::encode`].
    pub fn decode(bytes: &[u8]) -> Result<Self, DecodeError> {
        let mut input = Reader::new(bytes, "CA log command");
        if input.byte()? != VERSION {
            return Err(DecodeError("CA log command: unknown version"));
        }
        let command = match input.byte()? {
            0 => Self::CaInit(CaInit::read(&mut input)?),
            1 => Self::CreateToken(CreateToken {
                time: input.time()?,
                token_hash: input.array()?,
                spiffe_id: input.spiffe_id()?,
                expires: input.time()?,
                labels: input.labels()?,
            }),
            2 => Self::Issue(Issue::read(&mut input)?),
            3 => Self::Tick { time: input.time()? },
            4 => Self::CreateMemberToken(CreateMemberToken {
                time: input.time()?,
                token_hash: input.array()?,
                name: input.text()?,
                learner: input.flag()?,
                expires: input.time()?,
            }),
            5 => Self::UseMemberToken(UseMemberToken {
                time: input.time()?,
                token_hash: input.array()?,
                nonce: input.array()?,
                member: input.u64()?,
            }),
            9 => Self::RevokeTokens,
            kind @ (10 | 14) => Self::PrepareCa(PrepareCa::read(&mut input, kind == 14)?),
            11 => Self::AdvanceRotation(AdvanceRotation {
                time: input.time()?,
                issuer_key_id: input.array()?,
                step: if input.flag()? { RotationStep::Remove } else { RotationStep::Activate },
                reason: input.text()?,
            }),
            13 => Self::DeleteToken(DeleteToken { time: input.time()?, token_hash: input.array()? }),
            12 => Self::Revoke(Revoke::read(&mut input)?),
            15 => Self::CreateCaCsr(PendingCsr::decode(&input.bytes()?)?),
            16 => Self::BundleFetched { time: input.time()? },
            _ => return Err(input.error()),
        };
        input.finish()?;
        Ok(command)
    }
}

impl CaInit {
    fn write(&self, out: &mut Writer) {
        let Self { time, trust_domain, root, issuing, issuer_key_id, issuer_not_after } = self;
        out.time(*time).text(trust_domain).bytes(root).bytes(issuing).array(issuer_key_id).time(*issuer_not_after);
    }

    fn read(input: &mut Reader<'_>) -> Result<Self, DecodeError> {
        Ok(Self {
            time: input.time()?,
            trust_domain: input.trust_domain()?,
            root: input.bytes()?,
            issuing: input.bytes()?,
            issuer_key_id: input.array()?,
            issuer_not_after: input.time()?,
        })
    }

    pub(super) fn encode(&self) -> Bytes {
        let mut out = Writer::default();
        self.write(&mut out);
        out.finish()
    }

    pub(super) fn decode(bytes: &[u8]) -> Result<Self, DecodeError> {
        let mut input = Reader::new(bytes, "CA row");
        let ca_init = Self::read(&mut input)?;
        input.finish().map(|()| ca_init)
    }
}

impl PrepareCa {
    fn write(&self, out: &mut Writer) {
        let Self {
            time,
            root,
            issuing,
            issuer_key_id,
            issuer_not_after,
            plugged_in,
            sealed_key,
            sealed_active_key,
            requested,
            reason,
        } = self;
        out.time(*time).bytes(root).bytes(issuing).array(issuer_key_id).time(*issuer_not_after);
        out.bytes(sealed_key).bytes(sealed_active_key).byte((*requested).into()).text(reason);
        if let Some(plugged_in) = plugged_in {
            plugged_in.write(out);
        }
    }

    fn read(input: &mut Reader<'_>, is_plugged_in: bool) -> Result<Self, DecodeError> {
        Ok(Self {
            time: input.time()?,
            root: input.bytes()?,
            issuing: input.bytes()?,
            issuer_key_id: input.array()?,
            issuer_not_after: input.time()?,
            sealed_key: input.bytes()?,
            sealed_active_key: input.bytes()?,
            requested: input.flag()?,
            reason: input.text()?,
            plugged_in: is_plugged_in.then(|| PluggedInCa::read(input)).transpose()?,
        })
    }
}

impl Issue {
    fn write(&self, out: &mut Writer) {
        let Self { time, issuer_key_id, caller, spiffe_id, dns, ips, spki, serial, ttl_seconds } = self;
        let (issuer_key_id, serial): (&KeyId, &Serial) = (issuer_key_id, serial);
        out.time(*time).array(issuer_key_id);
        caller.encode(out);
        out.text(spiffe_id).list(dns, Writer::text).list(ips, Writer::ip);
        out.bytes(spki).array(serial).u32(*ttl_seconds);
    }

    fn read(input: &mut Reader<'_>) -> Result<Self, DecodeError> {
        Ok(Self {
            time: input.time()?,
            issuer_key_id: input.array()?,
            caller: Caller::decode(input)?,
            spiffe_id: input.spiffe_id()?,
            dns: input.list(Reader::text)?,
            ips: input.list(Reader::ip)?,
            spki: input.bytes()?,
            serial: input.array()?,
            ttl_seconds: input.u32()?,
        })
    }
}

impl Caller {
    pub(super) fn encode(&self, out: &mut Writer) {
        match self {
            Self::Token(hash) => out.byte(0).array(hash),
            Self::Svid(id) => out.byte(1).text(id),
            Self::Internal => out.byte(2),
            Self::Certificate(id, serial) => out.byte(3).text(id).array(serial),
            Self::Administrator(id) => out.byte(4).text(id),
            Self::AttestedWorkload(AttestedWorkload { proxy, serial, entry, selectors }) => {
                out.byte(5).text(proxy).array(serial).text(entry).list(selectors, Writer::text)
            }
            Self::Pod(AttestedPod { name, uid, node }) => out.byte(7).text(name).text(uid).text(node),
            Self::Login(description) => out.byte(8).text(description),
            Self::Jwt(AttestedJwt { entry, issuer, subject, claims }) => {
                out.byte(9).text(entry).text(issuer).text(subject).text(claims)
            }
        };
    }

    fn decode(input: &mut Reader<'_>) -> Result<Self, DecodeError> {
        match input.byte()? {
            0 => Ok(Self::Token(input.array()?)),
            1 => Ok(Self::Svid(input.spiffe_id()?)),
            2 => Ok(Self::Internal),
            3 => Ok(Self::Certificate(input.spiffe_id()?, input.array()?)),
            4 => Ok(Self::Administrator(input.spiffe_id()?)),
            5 => Ok(Self::AttestedWorkload(AttestedWorkload {
                proxy: input.spiffe_id()?,
                serial: input.array()?,
                entry: input.text()?,
                selectors: input.list(Reader::text)?,
            })),
            7 => Ok(Self::Pod(AttestedPod { name: input.text()?, uid: input.text()?, node: input.text()? })),
            8 => Ok(Self::Login(input.text()?)),
            9 => Ok(Self::Jwt(AttestedJwt {
                entry: input.text()?,
                issuer: input.text()?,
                subject: input.text()?,
                claims: input.text()?,
            })),
            _ => Err(input.error()),
        }
    }
}

/// Maximum number of certificates above a plugged-in CA.
pub(crate) const PARENTS_MAX: usize = 5;

/// What a plugged-in CA has beyond a self-signed one.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct PluggedInCa {
    /// What certificates say about this CA as their issuer. The fields are recorded, so that the bytes of a certificate
    /// do not depend on a member's X.509 parser.
    pub(crate) fields: IssuerFields,
    /// The certificates from the CA's issuer up to the external root, DER. Empty if the CA is that root.
    pub(crate) parents: Vec<Bytes>,
}

/// The key of a CA that is yet to be plugged in, and its CSR. There is at most one.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct PendingCsr {
    /// The proposer's clock.
    pub(crate) time: Time,
    pub(crate) key_id: KeyId,
    /// The CA's private key, encrypted with the members' shared secret.
    pub(crate) sealed_key: Bytes,
    /// The CSR, as PKCS#10 in DER.
    pub(crate) csr: Bytes,
}

impl PluggedInCa {
    pub(super) fn is_well_formed(&self) -> bool {
        let mut parts = self.parents.iter().chain([&self.fields.name, &self.fields.key_identifier]);
        self.parents.len() <= PARENTS_MAX && parts.all(|part| part.len() <= CA_BYTES_MAX)
    }

    pub(super) fn write(&self, out: &mut Writer) {
        let IssuerFields { name, key_identifier, algorithm } = &self.fields;
        out.bytes(name).bytes(key_identifier).array(&algorithm.tls_code());
        out.list(&self.parents, |out, parent| out.bytes(parent));
    }

    pub(super) fn read(input: &mut Reader<'_>) -> Result<Self, DecodeError> {
        let name = input.bytes()?;
        let key_identifier = input.bytes()?;
        let code: [u8; 2] = input.array()?;
        let algorithm = Algorithm::ALL.into_iter().find(|known| known.tls_code() == code).ok_or(input.error())?;
        Ok(Self { fields: IssuerFields { name, key_identifier, algorithm }, parents: input.list(Reader::bytes)? })
    }
}

impl PendingCsr {
    pub(super) fn encode(&self) -> Bytes {
        let mut out = Writer::default();
        out.time(self.time).array(&self.key_id).bytes(&self.sealed_key).bytes(&self.csr);
        out.finish()
    }

    pub(super) fn decode(bytes: &[u8]) -> Result<Self, DecodeError> {
        let mut input = Reader::new(bytes, "pending CSR");
        let pending =
            Self { time: input.time()?, key_id: input.array()?, sealed_key: input.bytes()?, csr: input.bytes()? };
        input.finish().map(|()| pending)
    }
}

/// Revokes certificates.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Revoke {
    /// The proposer's clock.
    pub time: Time,
    /// What is revoked.
    pub target: RevocationTarget,
    /// The reason that the administrator gave.
    pub reason: String,
    /// The SPIFFE ID of the administrator who requested the revocation.
    pub administrator: String,
    /// The entries of the certificates that the proposer has found.
    pub found: Vec<LeafIndex>,
    /// The proposer has searched all entries before this one.
    pub searched: LeafIndex,
}

/// Which certificates are revoked, each with its descendants.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum RevocationTarget {
    /// The certificates of an identity.
    Identity(SpiffeId),
    /// The certificate with this serial number.
    Serial([u8; 16]),
    /// The certificates with these serial numbers. The log can decode at most 256.
    Serials(Vec<[u8; 16]>),
    /// The certificates of a public key, by the SHA-256 hash of its `SubjectPublicKeyInfo`.
    Key([u8; 32]),
    /// The certificate that was issued for the join token with this ID, and those that have renewed it.
    Token(TokenId),
}

impl RevocationTarget {
    fn write(&self, out: &mut Writer) {
        match self {
            Self::Identity(id) => out.byte(0).text(id),
            Self::Serial(serial) => out.byte(1).array(serial),
            Self::Key(hash) => out.byte(2).array(hash),
            Self::Token(id) => out.byte(3).array(id.bytes()),
            Self::Serials(serials) => out.byte(4).list(serials, |out, serial| out.array(serial)),
        };
    }

    fn read(input: &mut Reader<'_>) -> Result<Self, DecodeError> {
        Ok(match input.byte()? {
            0 => Self::Identity(input.spiffe_id()?),
            1 => Self::Serial(input.array()?),
            2 => Self::Key(input.array()?),
            3 => Self::Token(TokenId::from_bytes(input.array()?)),
            4 => Self::Serials(input.list(Reader::array)?),
            _ => return Err(input.error()),
        })
    }
}

impl Revoke {
    pub(super) fn write(&self, out: &mut Writer) {
        let Self { time, target, reason, administrator, found, searched } = self;
        target.write(out.time(*time));
        out.text(reason).text(administrator).u64(searched.get());
        let found: Vec<u8> = found.iter().flat_map(|entry| entry.get().to_be_bytes()).collect();
        out.bytes(&found);
    }

    pub(super) fn read(input: &mut Reader<'_>) -> Result<Self, DecodeError> {
        let time = input.time()?;
        let target = RevocationTarget::read(input)?;
        let reason = input.text()?;
        let administrator = input.text()?;
        let searched = LeafIndex::new(input.u64()?);
        let found = input.bytes()?;
        let found = found.chunks(size_of::<u64>()).map(LeafIndex::decode).collect::<Result<_, _>>()?;
        Ok(Self { time, target, reason, administrator, found, searched })
    }
}
