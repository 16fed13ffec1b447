//! Logs in with user name and password, and adds the token to all requests.
//!
//! - When the server rejects a token, the first caller that notices logs in again for all others.
//! - If the server has authentication disabled, there is no further login until it rejects a request without a token.
//! - Token and password are never printed or logged.

use arc_swap::ArcSwap;
use proto::etcdserverpb::{AuthenticateRequest, AuthenticateResponse};
use std::sync::Arc;
use tokio::sync::Mutex;
use tonic::{
    Response, Status,
    codegen::http::{HeaderMap, HeaderName, HeaderValue},
};
use zeroize::Zeroizing;

/// etcd's header for the token.
const TOKEN: HeaderName = HeaderName::from_static("token");
/// etcd's error if authentication is disabled.
const NOT_ENABLED: &str = "etcdserver: authentication is not enabled";
/// etcd's errors for an invalid, outdated or missing token.
const TOKEN_ERRORS: [&str; 3] =
    ["etcdserver: invalid auth token", "etcdserver: revision of auth store is old", "etcdserver: user name is empty"];

/// A password. It is never printed, and is zeroized when dropped.
#[derive(Clone, PartialEq, Eq, derive_more::Debug)]
#[debug("Password(…)")]
pub struct Password(Zeroizing<String>);

impl Password {
    /// Wraps a password.
    pub fn new(password: String) -> Self {
        Self(Zeroizing::new(password))
    }

    /// Whether the password is empty.
    pub fn is_empty(&self) -> bool {
        self.0.is_empty()
    }

    /// The password as text. Never print it.
    pub fn expose_secret(&self) -> String {
        self.0.to_string()
    }
}

/// A user to log in as.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct User {
    /// The user's name.
    pub name: String,
    /// The user's password.
    pub password: Password,
}

/// The state of a login.
enum LoginState {
    /// Not logged in yet, or the token was rejected.
    LoggedOut,
    /// The server has authentication disabled.
    AuthDisabled,
    Token(HeaderValue),
}

/// The login of a client and its clones.
pub(crate) struct Login {
    user: User,
    state: ArcSwap<LoginState>,
    /// Held during a login, so that only one runs at a time.
    running: Mutex<()>,
}

/// The login state with which a request was sent.
pub(crate) struct SentLogin(Arc<LoginState>);

impl Login {
    pub(crate) fn new(user: User) -> Self {
        Self { user, state: ArcSwap::from_pointee(LoginState::LoggedOut), running: Mutex::new(()) }
    }

    /// Adds the token to a request.
    pub(crate) fn add_token(&self, headers: &mut HeaderMap) {
        if let LoginState::Token(token) = &**self.state.load() {
            headers.insert(TOKEN, token.clone());
        }
    }

    /// Logs in by `authenticate`, if that has not happened yet.
    pub(crate) async fn ensure<F>(
        &self,
        authenticate: impl FnOnce(AuthenticateRequest) -> F,
    ) -> Result<SentLogin, Status>
    where
        F: Future<Output = Result<Response<AuthenticateResponse>, Status>>,
    {
        let state = self.state.load_full();
        if !matches!(*state, LoginState::LoggedOut) {
            return Ok(SentLogin(state));
        }
        let _running = self.running.lock().await;
        let state = self.state.load_full();
        if !matches!(*state, LoginState::LoggedOut) {
            return Ok(SentLogin(state));
        }
        let request =
            AuthenticateRequest { name: self.user.name.clone(), password: self.user.password.expose_secret() };
        let state = Arc::new(self.state_after(authenticate(request).await)?);
        self.state.store(state.clone());
        Ok(SentLogin(state))
    }

    fn state_after(&self, response: Result<Response<AuthenticateResponse>, Status>) -> Result<LoginState, Status> {
        match response {
            Ok(reply) => {
                let mut token = HeaderValue::try_from(reply.into_inner().token)
                    .map_err(|_| Status::internal("the server sent an invalid token"))?;
                token.set_sensitive(true);
                tracing::debug!(user = %self.user.name, "logged in");
                Ok(LoginState::Token(token))
            }
            Err(status) if status.message() == NOT_ENABLED => Ok(LoginState::AuthDisabled),
            Err(status) => Err(status),
        }
    }

    /// Invalidates a rejected token, unless another caller has logged in again already.
    pub(crate) fn invalidate(&self, used: &SentLogin) {
        self.state.compare_and_swap(&used.0, Arc::new(LoginState::LoggedOut));
    }
}

/// Whether the server's error means that the client must log in again.
pub(crate) fn is_token_error(text: &str) -> bool {
    TOKEN_ERRORS.contains(&text)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_password_is_not_printed() {
        let user = User { name: "root".into(), password: Password::new("secret".into()) };
        let shown = format!("{user:?}");
        assert!(shown.contains("root") && !shown.contains("secret"), "{shown}");
    }

    #[test]
    fn a_rejected_token_is_invalidated_once() {
        let login = Login::new(User { name: "a".into(), password: Password::new("b".into()) });
        let first = Arc::new(LoginState::Token(HeaderValue::from_static("first")));
        login.state.store(first.clone());
        let mut headers = HeaderMap::new();
        login.add_token(&mut headers);
        assert_eq!(headers["token"], "first");
        login.state.store(Arc::new(LoginState::Token(HeaderValue::from_static("second"))));
        login.invalidate(&SentLogin(first));
        login.add_token(&mut headers);
        assert_eq!(headers["token"], "second");
        let second = login.state.load_full();
        login.invalidate(&SentLogin(second));
        assert!(matches!(**login.state.load(), LoginState::LoggedOut));
    }
}
