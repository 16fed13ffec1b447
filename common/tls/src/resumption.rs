//! TLS session resumption between proxies. A resumed handshake has a new key exchange, but no certificates and no
//! signatures.
//!
//! - Any change of the [`Credentials`] discards all sessions: of the own certificate, a trust bundle or a CRL. So a
//!   resumed session was verified against the current ones.
//! - rustls does not notice that the peer's certificate has expired since. [`crate::PeerSvid::of_handshake`] does.
//! - A ticket is valid once, and only in the process that has issued it. There is no early data.

use std::{
    sync::{Arc, Weak},
    time::{Duration, Instant},
};

use parking_lot::Mutex;
use rustls::{ClientConfig, ServerConfig, client::Resumption, server::ServerSessionMemoryCache};

use crate::{Credentials, credentials::State};

/// A peer proves possession of its private key at least this often, although each resumption gives it a new ticket.
const LIFETIME: Duration = Duration::from_mins(5);
/// The sessions of a client with one server. rustls keeps no more.
const CLIENT_SESSIONS_MAX: usize = 8;
/// The sessions of a server. Each has its client's certificate chain, about 1.5 KiB.
const SERVER_SESSIONS_MAX: usize = 512;

/// The sessions of one [`ServerConfig`], or those of one [`ClientConfig`] with one server. It allocates on first use.
pub struct SessionCache<C>(Mutex<Option<Sessions<C>>>);

struct Sessions<C> {
    /// The rustls configuration, which owns the session store. A handshake that is in progress when the configuration
    /// is replaced adds its ticket to the discarded store.
    config: Arc<C>,
    credentials: Weak<State>,
    expires: Instant,
}

impl<C> Default for SessionCache<C> {
    fn default() -> Self {
        Self(Mutex::new(None))
    }
}

impl SessionCache<ClientConfig> {
    /// `base` with resumption, for one handshake. It has to be the same on each call, and made from `credentials`.
    pub fn client_config(&self, base: &ClientConfig, credentials: &Credentials) -> Arc<ClientConfig> {
        self.current(credentials, || {
            let mut config = base.clone();
            config.resumption = Resumption::in_memory_sessions(CLIENT_SESSIONS_MAX);
            config
        })
    }
}

impl SessionCache<ServerConfig> {
    /// `base` with resumption, for one handshake. It has to be the same on each call, and made from `credentials`.
    pub fn server_config(&self, base: &ServerConfig, credentials: &Credentials) -> Arc<ServerConfig> {
        self.current(credentials, || {
            let mut config = base.clone();
            config.session_storage = ServerSessionMemoryCache::new(SERVER_SESSIONS_MAX);
            config.send_tls13_tickets = 1;
            config
        })
    }
}

impl<C> SessionCache<C> {
    fn current(&self, credentials: &Credentials, new_config: impl FnOnce() -> C) -> Arc<C> {
        let mut current = self.0.lock();
        let credentials = Arc::downgrade(&credentials.state());
        let now = Instant::now();
        current.take_if(|sessions| !sessions.credentials.ptr_eq(&credentials) || now >= sessions.expires);
        let new_sessions = || Sessions { config: Arc::new(new_config()), credentials, expires: now + LIFETIME };
        current.get_or_insert_with(new_sessions).config.clone()
    }
}

#[cfg(test)]
mod tests {
    use rustls::{
        CertificateError, Error,
        HandshakeKind::{self, Full, Resumed},
    };

    use super::*;
    use crate::{
        ClientAuth, ExpectedPeer, Revocations, client_config, peer_id, server_config,
        testing::{TestCa, handshake},
    };

    /// A client and a server that have resumed a session.
    struct Peers {
        ca: TestCa,
        client: Credentials,
        server: Credentials,
        client_sessions: SessionCache<ClientConfig>,
        server_sessions: SessionCache<ServerConfig>,
    }

    impl Peers {
        fn new() -> Self {
            let ca = TestCa::new("cluster.local");
            let [client, server] = [("client", 1), ("server", 2)].map(|(service_account, serial)| {
                let issued = ca.issue(service_account, |leaf| leaf.serial_number = Some(vec![serial; 16].into()));
                Credentials::new(ca.bundle(), Some(issued.svid())).unwrap()
            });
            let peers = Self {
                ca,
                client,
                server,
                client_sessions: SessionCache::default(),
                server_sessions: SessionCache::default(),
            };
            assert_eq!([(); 3].map(|()| peers.connect().unwrap()), [Full, Resumed, Resumed]);
            peers
        }

        fn connect(&self) -> Result<HandshakeKind, Error> {
            let client = client_config(&self.client, ExpectedPeer::OwnTrustDomain, &[]);
            let server = server_config(&self.server, ClientAuth::Required, ExpectedPeer::OwnTrustDomain, &[]);
            let (server, client) = handshake(
                self.server_sessions.server_config(&server, &self.server),
                self.client_sessions.client_config(&client, &self.client),
            )?;
            assert_eq!(peer_id(server.peer_certificates().unwrap()).ok(), self.client.id());
            assert_eq!(peer_id(client.peer_certificates().unwrap()).ok(), self.server.id());
            Ok(server.handshake_kind().unwrap())
        }

        /// The credentials of one side of the handshake, and those of its peer.
        fn sides(&self, is_client: bool) -> (&Credentials, &Credentials) {
            if is_client { (&self.client, &self.server) } else { (&self.server, &self.client) }
        }
    }

    #[test]
    fn a_revoked_peer_cannot_resume() {
        for is_client in [true, false] {
            let peers = Peers::new();
            let (own, peer) = peers.sides(is_client);
            own.replace_revocations(&Revocations::default().with(peer.svid().unwrap().serial().unwrap()));
            assert_eq!(peers.connect(), Err(CertificateError::Revoked.into()));
        }
    }

    #[test]
    fn a_peer_of_a_removed_root_cannot_resume() {
        for is_client in [true, false] {
            let peers = Peers::new();
            peers.sides(is_client).0.replace_bundle(&TestCa::named("cluster.local", "next").bundle()).unwrap();
            assert_eq!(peers.connect(), Err(CertificateError::UnknownIssuer.into()));
        }
    }

    #[test]
    fn a_new_certificate_is_presented_at_once() {
        for is_client in [true, false] {
            let peers = Peers::new();
            peers.sides(is_client).0.replace_svid(&peers.ca.svid("renewed")).unwrap();
            assert_eq!([peers.connect(), peers.connect()], [Ok(Full), Ok(Resumed)]);
        }
    }

    #[test]
    fn sessions_expire_although_they_are_used() {
        let peers = Peers::new();
        peers.server_sessions.0.lock().as_mut().unwrap().expires -= LIFETIME;
        assert_eq!(peers.connect(), Ok(Full));
    }
}
