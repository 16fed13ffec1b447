//! The logins of people: single sign-on, the sessions of the dashboard, and the logouts of routes.
//!
//! Owns: the unused sign-in links of this member. In the store: the sign-outs, the logouts of routes, and the encrypted
//!       tokens of the identity provider.
//! In:   the `SingleSignOn` of the configuration; the requests of browsers, commands and gateways, which `dashboard`
//!       and `server` pass on.
//! Out:  the certificate of each login, from the CA; the user of each session.
//!
//! - Every login is a certificate in the CA log. Its revocation ends all sessions of that login.
//! - Sessions and unfinished logins are encrypted with a key that all members share, so each member accepts them.

mod logouts;
mod sessions;
mod single_sign_on;

use std::sync::Arc;

use client::Client;
use control::{Cipher, ConfigStore, Directory, SharedCertificateLog};
use tasks::TaskGroup;
use tls::Credentials;

pub use logouts::Logouts;
pub use sessions::{SESSION_TTL, SIGN_OUTS_PREFIX, Sessions, SignOutError};
use single_sign_on::refresh_logins;
pub use single_sign_on::{
    CALLBACK_PATH, CertificateRequest, CertificateResponse, Confirmation, NextStep, RelyingParty, Requester,
    SignOnError, confirmation_code, csr_hash,
};

types::limits! {
    /// The limits of one member.
    #[derive(Clone, Copy, Debug)]
    pub struct Limits {
        /// Unused sign-in links that this member keeps.
        pub sessions_max: usize = 1000,
    }
}

/// What a member needs to serve logins.
pub struct Config {
    /// The store, for sign-outs and tokens.
    pub store: Client,
    /// Has the `SingleSignOn`, the grants of groups, and the logins of routes.
    pub config_store: ConfigStore,
    /// All members, whose addresses `meshstore login` saves.
    pub directory: Directory,
    /// Encrypts sessions and tokens.
    pub cipher: Cipher,
    /// This member's credentials, whose trust bundle tells which certificates are revoked.
    pub credentials: Credentials,
    /// Checks the certificates of sessions, and issues those of logins.
    pub ca_log: SharedCertificateLog,
    /// The ID of the Raft cluster. A restore changes it.
    pub cluster_id: String,
    /// The limits.
    pub limits: Limits,
}

/// The logins of one member. Clones share everything.
#[derive(Clone)]
pub struct Logins {
    /// The sessions of the dashboard.
    pub sessions: Arc<Sessions>,
    /// Single sign-on, for the dashboard and for `meshstore login`.
    pub relying_party: Arc<RelyingParty>,
    /// The logouts that gateways exchange.
    pub logouts: Arc<Logouts>,
}

impl Logins {
    /// No task runs until [`Self::start`].
    pub fn new(config: Config) -> Self {
        let sessions = Arc::new(Sessions::new(&config));
        let logouts = Arc::new(Logouts::new(config.store.clone(), config.config_store.clone()));
        let relying_party = Arc::new(RelyingParty::new(config, Arc::clone(&sessions)));
        Self { sessions, relying_party, logouts }
    }

    /// Refreshes the logins at the identity provider, and deletes expired logouts, until `tasks` stops.
    pub fn start(&self, tasks: &TaskGroup) {
        let relying_party = Arc::clone(&self.relying_party);
        tasks.spawn_restarting("login-refresh", move || refresh_logins(Arc::clone(&relying_party)));
        let logouts = Arc::clone(&self.logouts);
        tasks.spawn_restarting("logout-expiry", move || Arc::clone(&logouts).sweep());
    }
}
