//! Lets an open mTLS connection outlive the certificates of its handshake. TLS 1.3 has no renegotiation, so a second
//! connection does it.
//!
//! Owns: the [`ChannelBinding`] of each inbound connection.
//!
//! 1. The client opens another connection to the same endpoint, with the ALPN protocol [`ALPN`]. Both sides present
//!    their current certificates.
//! 2. The client sends its half of the first connection's channel binding, and the server responds with the other half.
//! 3. Each side now binds the first connection to the peer's new certificate: its expiry, and its revocation.
//!
//! - Only the two ends of a connection know its channel binding. So the renewal of a certificate does not extend the
//!   connection of an attacker who has stolen the old one.
//! - The SPIFFE ID has to be the same.
//! - The client does this before a certificate expires, and as soon as both sides have rotated away from a superseded
//!   CA.
//! - A connection whose peer does not support this, such as Envoy, is closed when a certificate expires or its CA is
//!   removed.

use std::{
    collections::HashMap,
    io,
    sync::Arc,
    time::{Duration, SystemTime},
};

use agent::parent_processes::{ParentProcesses, Secret};
use codecs::ReadAhead;
use net::expiry;
use parking_lot::Mutex;
use tls::{Credentials, PeerSvid, RevocationWatch, RootId};
use tokio::{
    io::{AsyncRead, AsyncReadExt, AsyncWrite, AsyncWriteExt},
    net::TcpStream,
    sync::Notify,
    time::sleep,
};
use tokio_rustls::{
    client,
    rustls::{ConnectionCommon, pki_types::CertificateDer},
    server,
};
use types::SpiffeId;

/// The ALPN protocol of the second connection.
pub(crate) const ALPN: &[u8] = types::sidecar_protocol::REAUTHENTICATION_ALPN;
/// The label of the TLS exporter. RFC 5705, section 4, leaves those with this prefix to private use.
const EXPORTER_LABEL: &[u8] = b"EXPERIMENTAL meshstore reauthentication";
/// The shortest interval between two attempts.
const RETRY_MIN: Duration = Duration::from_millis(250);
/// How often a connection with a certificate of a superseded CA is reauthenticated or replaced, at least. The control
/// plane removes that CA no sooner than three times this after the last renewal.
pub(crate) const ROTATION_INTERVAL: Duration = Duration::from_secs(2);

/// Keying material that both ends export from one TLS connection (RFC 8446, section 7.5).
#[derive(Clone, Copy)]
pub(crate) struct ChannelBinding {
    client: Secret,
    server: Secret,
}

impl ChannelBinding {
    /// Exports the channel binding of a connection. `None` until the handshake completes.
    pub(crate) fn of<Side>(connection: &ConnectionCommon<Side>) -> Option<Self> {
        let both = connection.export_keying_material([0; 2 * size_of::<Secret>()], EXPORTER_LABEL, None).ok()?;
        Some(Self { client: *both.first_chunk()?, server: *both.last_chunk()? })
    }
}

/// The certificate that a connection's peer has last presented.
pub(crate) struct PeerCertificate {
    pub(crate) not_after: SystemTime,
    root: RootId,
    /// Watches for the certificate's revocation. `None` for a certificate from outside the mesh.
    revocation: Option<RevocationWatch>,
}

impl PeerCertificate {
    /// The certificate of a peer that these credentials have verified.
    pub(crate) fn in_mesh(peer: &PeerSvid, credentials: &Credentials) -> Self {
        let revocation = credentials.watch_revocation_of(peer.id.trust_domain(), peer.serial, peer.root);
        Self { not_after: peer.not_after, root: peer.root, revocation: Some(revocation) }
    }

    /// The certificate of a client that a gateway has verified by other CAs.
    pub(crate) fn outside_mesh(chain: &[CertificateDer<'_>]) -> Option<Self> {
        Some(Self { not_after: tls::not_after(chain)?, root: RootId::default(), revocation: None })
    }

    /// Waits until the certificate is revoked.
    pub(crate) async fn revoked(&self) {
        match &self.revocation {
            Some(revocation) => revocation.revoked().await,
            None => std::future::pending().await,
        }
    }

    /// Waits until a rotation has superseded its CA, and then for the peer to renew it.
    pub(crate) async fn superseded(&self) {
        let Some(revocation) = &self.revocation else { return std::future::pending().await };
        superseded(revocation).await;
    }
}

/// Waits until a rotation has superseded the CA of a certificate, and then pauses.
async fn superseded(certificate: &RevocationWatch) {
    certificate.superseded().await;
    rotation_pause().await;
}

/// Sleeps for up to [`ROTATION_INTERVAL`]. The jitter spreads the handshakes.
async fn rotation_pause() {
    let pause = ROTATION_INTERVAL.mul_f64(rand::random_range(0.5..1.0));
    // Boxed, so that the future of every connection does not grow by it.
    Box::pin(sleep(pause)).await;
}

/// The inbound connections that can be reauthenticated, by the client's half of their channel binding.
#[derive(Default)]
pub(crate) struct InboundBindings(Mutex<HashMap<Secret, BoundConnection>>);

struct BoundConnection {
    identity: SpiffeId,
    response: Secret,
    renewed: Option<PeerCertificate>,
    is_renewed: Arc<Notify>,
}

/// Keeps a connection in [`InboundBindings`] until it is dropped.
pub(crate) struct BindingGuard<'a> {
    bindings: &'a InboundBindings,
    key: Secret,
    is_renewed: Arc<Notify>,
}

impl InboundBindings {
    /// Adds a connection whose client has this identity.
    pub(crate) fn add(&self, binding: ChannelBinding, identity: SpiffeId) -> BindingGuard<'_> {
        let is_renewed = Arc::<Notify>::default();
        let connection =
            BoundConnection { identity, response: binding.server, renewed: None, is_renewed: is_renewed.clone() };
        self.0.lock().insert(binding.client, connection);
        BindingGuard { bindings: self, key: binding.client, is_renewed }
    }

    /// Serves a connection that has negotiated [`ALPN`].
    ///
    /// # Errors
    /// The client names no open connection of its own identity, or the connection fails.
    pub(crate) async fn serve(
        &self,
        mut stream: server::TlsStream<ReadAhead>,
        credentials: &Credentials,
        parents: &ParentProcesses,
    ) -> io::Result<()> {
        let key = read_secret(&mut stream).await?;
        let chain = stream.get_ref().1.peer_certificates().unwrap_or_default();
        let mut response = self.reauthenticate(&key, chain, credentials);
        if response.is_none() {
            response = parents.reauthenticate(key, chain.iter().map(|der| der.to_vec()).collect()).await;
        }
        let response =
            response.ok_or_else(|| io::Error::other("the client has no such connection to reauthenticate"))?;
        write_secret(&mut stream, &response).await?;
        stream.shutdown().await
    }

    /// Binds a connection to a chain that a handshake has verified. Returns the server's half of its channel binding,
    /// or `None` if this identity has no such connection.
    pub(crate) fn reauthenticate(
        &self,
        key: &Secret,
        chain: &[CertificateDer<'_>],
        credentials: &Credentials,
    ) -> Option<Secret> {
        let peer = PeerSvid::parse(chain).ok()?;
        self.renew(key, &peer.id, PeerCertificate::in_mesh(&peer, credentials))
    }

    fn renew(&self, key: &Secret, identity: &SpiffeId, certificate: PeerCertificate) -> Option<Secret> {
        let mut all = self.0.lock();
        let connection = all.get_mut(key).filter(|connection| connection.identity == *identity)?;
        connection.renewed = Some(certificate);
        connection.is_renewed.notify_one();
        Some(connection.response)
    }
}

impl BindingGuard<'_> {
    /// Waits until the client presents a certificate that expires after `current`, or is of another CA. Cancel-safe.
    pub(crate) async fn renewed(&self, current: &PeerCertificate) -> PeerCertificate {
        loop {
            self.is_renewed.notified().await;
            let renewed = self.bindings.0.lock().get_mut(&self.key).and_then(|connection| connection.renewed.take());
            if let Some(renewed) =
                renewed.filter(|renewed| renewed.not_after > current.not_after || renewed.root != current.root)
            {
                return renewed;
            }
        }
    }
}

impl Drop for BindingGuard<'_> {
    fn drop(&mut self) {
        self.bindings.0.lock().remove(&self.key);
    }
}

/// What the client of a connection needs to reauthenticate it.
pub(crate) struct OutboundBinding {
    pub(crate) binding: ChannelBinding,
    pub(crate) server: SpiffeId,
    pub(crate) credentials: Credentials,
    /// The expiry and the CA of the certificate that this proxy has last presented.
    pub(crate) own_not_after: SystemTime,
    pub(crate) own_rotation: RevocationWatch,
    pub(crate) server_certificate: PeerCertificate,
}

/// Why a connection was not reauthenticated.
#[derive(Debug, thiserror::Error)]
enum Failure {
    #[error("the server does not support it")]
    Unsupported,
    #[error("another server has responded")]
    OtherServer,
    #[error(transparent)]
    Io(#[from] io::Error),
}

impl OutboundBinding {
    /// Reauthenticates the connection in time, until the server's certificate expires or is revoked, or its CA is
    /// removed.
    ///
    /// `connect` opens a connection to the same endpoint that offers [`ALPN`]. `limit` is the timeout of one attempt.
    pub(crate) async fn maintain<Connecting>(mut self, connect: impl Fn() -> Connecting, limit: Duration)
    where
        Connecting: Future<Output = io::Result<client::TlsStream<TcpStream>>>,
    {
        let mut is_supported = true;
        // Certificates are renewed at half of their lifetime. The server begins to drain in the last quarter.
        let mut next = self.next_attempt(2);
        loop {
            let attempt = async {
                tokio::select! {
                    () = expiry(next) => {}
                    () = self.ca_rotated(), if is_supported => {}
                }
                let own = self.credentials.svid();
                // Boxed, so that the future of every connection does not grow by it.
                let exchanged = Box::pin(tokio::time::timeout(limit, self.exchange(connect()))).await;
                (own, exchanged.unwrap_or_else(|elapsed| Err(Failure::Io(elapsed.into()))))
            };
            let (own, outcome) = tokio::select! {
                biased;
                () = self.server_certificate.revoked() => return,
                () = expiry(Some(self.server_certificate.not_after)) => return,
                attempted = attempt => attempted,
            };
            let before = self.not_after();
            match outcome {
                Ok(certificate) => {
                    if let Some(own) = own {
                        self.own_not_after = own.validity().not_after;
                        self.own_rotation = self.credentials.watch_rotation(&own);
                    }
                    self.server_certificate = certificate;
                }
                Err(Failure::Unsupported) => {
                    is_supported = false;
                    next = None;
                    continue;
                }
                Err(error) => tracing::debug!(server = %self.server, %error, "cannot reauthenticate a connection"),
            }
            next = self.next_attempt(if self.not_after() > before { 2 } else { 4 });
        }
    }

    /// Waits until the CA of either certificate is superseded, and this proxy has a certificate of the active CA. Only
    /// an attempt to reauthenticate shows whether the server has a new certificate, too.
    async fn ca_rotated(&self) {
        tokio::select! {
            () = superseded(&self.own_rotation) => {}
            () = self.server_certificate.superseded() => {}
        }
        while self.credentials.svid().is_some_and(|own| self.credentials.is_superseded(own.root())) {
            rotation_pause().await;
        }
    }

    /// When the first of the two certificates expires.
    fn not_after(&self) -> SystemTime {
        self.own_not_after.min(self.server_certificate.not_after)
    }

    /// The time of the next attempt: after `1 / parts` of the time until a certificate expires. `None` if one has
    /// expired.
    fn next_attempt(&self, parts: u32) -> Option<SystemTime> {
        let now = SystemTime::now();
        Some(now + (self.not_after().duration_since(now).ok()? / parts).max(RETRY_MIN))
    }

    async fn exchange(
        &self,
        connecting: impl Future<Output = io::Result<client::TlsStream<TcpStream>>>,
    ) -> Result<PeerCertificate, Failure> {
        let mut stream = connecting.await?;
        let (_, session) = stream.get_ref();
        if session.alpn_protocol() != Some(ALPN) {
            return Err(Failure::Unsupported);
        }
        let chain = session.peer_certificates().unwrap_or_default();
        let peer = PeerSvid::parse(chain).ok().filter(|peer| peer.id == self.server).ok_or(Failure::OtherServer)?;
        let certificate = PeerCertificate::in_mesh(&peer, &self.credentials);
        write_secret(&mut stream, &self.binding.client).await?;
        // Each guess costs a handshake, and only this proxy can start one. So the comparison's timing reveals nothing.
        if read_secret(&mut stream).await? == self.binding.server { Ok(certificate) } else { Err(Failure::OtherServer) }
    }
}

async fn read_secret(stream: &mut (impl AsyncRead + Unpin)) -> io::Result<Secret> {
    let mut secret = Secret::default();
    stream.read_exact(&mut secret).await?;
    Ok(secret)
}

async fn write_secret(stream: &mut (impl AsyncWrite + Unpin), secret: &Secret) -> io::Result<()> {
    stream.write_all(secret).await?;
    stream.flush().await
}

#[cfg(test)]
mod tests {
    use futures_util::FutureExt;

    use super::*;

    fn identity(service_account: &str) -> SpiffeId {
        SpiffeId::parse(&format!("spiffe://mesh/ns/default/sa/{service_account}")).expect("valid")
    }

    fn expiring_at(seconds: u64) -> PeerCertificate {
        PeerCertificate {
            not_after: SystemTime::UNIX_EPOCH + Duration::from_secs(seconds),
            root: RootId::default(),
            revocation: None,
        }
    }

    #[test]
    fn only_the_client_of_a_connection_extends_it() {
        let bindings = InboundBindings::default();
        let [own, stolen] = [1, 2]
            .map(|byte| bindings.add(ChannelBinding { client: [byte; 32], server: [!byte; 32] }, identity("shop")));
        assert_eq!(bindings.renew(&[1; 32], &identity("blog"), expiring_at(20)), None);
        assert_eq!(bindings.renew(&[3; 32], &identity("shop"), expiring_at(20)), None);
        assert!(own.renewed(&expiring_at(10)).now_or_never().is_none());

        assert_eq!(bindings.renew(&[1; 32], &identity("shop"), expiring_at(20)), Some([!1; 32]));
        assert!(stolen.renewed(&expiring_at(10)).now_or_never().is_none());
        assert!(own.renewed(&expiring_at(10)).now_or_never().is_some());
        drop((own, stolen));
        assert!(bindings.0.lock().is_empty());
    }
}
