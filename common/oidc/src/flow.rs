//! The authorization code flow with PKCE, the refresh of its tokens, and the logout.

use std::{collections::HashMap, sync::Arc};

use oauth2::{
    AccessToken, AuthType, AuthUrl, AuthorizationCode, ClientId, ClientSecret, CsrfToken, EndpointNotSet, EndpointSet,
    ExtraTokenFields, IntrospectionUrl, PkceCodeChallenge, PkceCodeVerifier, RedirectUrl, RefreshToken,
    RequestTokenError, RevocationUrl, Scope, StandardRevocableToken, StandardTokenResponse,
    TokenIntrospectionResponse as _, TokenResponse as _, TokenUrl,
    basic::{BasicErrorResponse, BasicRevocationErrorResponse, BasicTokenIntrospectionResponse, BasicTokenType},
    url::form_urlencoded,
};
use proto::route::OidcClient;
use serde::{Deserialize, Serialize, de::DeserializeOwned};

use crate::{
    Claims, Cookies, LoginError, Seal, Tokens,
    id_token::{self, PublicKeys},
    now, now_nanos,
    provider::{GOOGLE, Provider, Providers, unavailable},
    tokens::UserInfo,
};

/// Begins the name of a cookie that binds a login to the browser which has started it. Tabs that start at the same
/// moment get different names, so that they do not overwrite each other's cookie. Later tabs reuse one of them.
const BROWSER_COOKIE: &str = "browser-";
/// The cookie of a browser whose login has just started again after an unreadable `state`.
const RESTART_COOKIE: &str = "restarted";
const RESTART_SECONDS: u64 = 60;
/// The time that a user has at the provider.
const LOGIN_SECONDS: u64 = 900;
/// The longest time between two refreshes. It bounds how long a user whom the provider has removed keeps access.
const REFRESH_SECONDS: u64 = 600;
/// The OAuth errors that say nothing about the user's grant.
const OUTAGE_CODES: [&str; 4] = ["invalid_client", "server_error", "slow_down", "temporarily_unavailable"];

#[derive(Debug, Deserialize, Serialize)]
struct IdTokenField {
    id_token: Option<String>,
}

impl ExtraTokenFields for IdTokenField {}

type TokenResponse = StandardTokenResponse<IdTokenField, BasicTokenType>;
type OauthClient = oauth2::Client<
    BasicErrorResponse,
    TokenResponse,
    BasicTokenIntrospectionResponse,
    StandardRevocableToken,
    BasicRevocationErrorResponse,
    EndpointSet,
    EndpointNotSet,
    EndpointNotSet,
    EndpointNotSet,
    EndpointSet,
>;

/// A registered client of one provider.
pub struct Client<'a> {
    provider: Arc<Provider>,
    registration: &'a OidcClient,
}

impl Providers {
    /// A client with this registration. Its provider is discovered if necessary. Clients share the limits of a provider
    /// only within a `namespace`.
    ///
    /// # Errors
    /// [`LoginError::Unavailable`].
    pub async fn client<'a>(&self, namespace: &str, registration: &'a OidcClient) -> Result<Client<'a>, LoginError> {
        Ok(Client { provider: self.get(namespace, registration).await?, registration })
    }
}

/// What a `state` parameter contains.
#[derive(Deserialize, Serialize)]
struct State<T> {
    verifier: String,
    nonce: String,
    redirect_uri: RedirectUrl,
    /// The value of the browser's cookie.
    browser: String,
    /// Seconds of Unix time. Afterwards only the context is used, for a new login.
    expires: u64,
    is_restart: bool,
    context: T,
}

/// The request with which the provider sends a browser back.
pub struct Redirect<T> {
    state: Option<State<T>>,
    /// Whether this browser has recently started the login.
    is_expected: bool,
    parameters: HashMap<String, String>,
}

impl<T: DeserializeOwned> Redirect<T> {
    /// Reads the query of a callback.
    pub fn parse(query: &str, cookies: &Cookies, key: &impl Seal) -> Self {
        let parameters: HashMap<String, String> = form_urlencoded::parse(query.as_bytes()).into_owned().collect();
        let state = parameters.get("state").and_then(|text| key.open::<State<T>>(&state_purpose(cookies), text));
        let is_expected = state.as_ref().is_some_and(|state| {
            now() < state.expires && cookies.get(&browser_cookie(&state.browser), None) == state.browser
        });
        Self { state, is_expected, parameters }
    }

    /// What [`Client::start`] was given. `None` unless the login has started at this origin and with this key.
    pub fn into_context(self) -> Option<T> {
        self.state.map(|state| state.context)
    }
}

fn state_purpose(cookies: &Cookies) -> String {
    format!("OIDC state {}", cookies.origin.0)
}

fn browser_cookie(value: &str) -> String {
    format!("{BROWSER_COOKIE}{value:.8}")
}

impl Client<'_> {
    /// Starts a login. Returns the URL to which the browser is redirected. The provider sends the browser back to
    /// `callback_path`, where a [`Redirect`] has `context` again.
    pub fn start(
        &self,
        callback_path: &str,
        context: impl Serialize,
        cookies: &mut Cookies,
        key: &impl Seal,
    ) -> Result<String, LoginError> {
        self.authorization_url(callback_path, context, false, cookies, key)
    }

    /// As [`Self::start`], after an [outdated callback](LoginError::is_outdated_callback). `None` if that login was
    /// already the second attempt, so that a browser without cookies does not loop.
    pub fn restart<T: Default + Serialize>(
        &self,
        callback_path: &str,
        redirect: Redirect<T>,
        cookies: &mut Cookies,
        key: &impl Seal,
    ) -> Option<String> {
        let context = match redirect.state {
            Some(state) if !state.is_restart || state.expires <= now() => state.context,
            None if cookies.get(RESTART_COOKIE, None).is_empty() => {
                cookies.set(RESTART_COOKIE, None, "1", RESTART_SECONDS).ok()?;
                T::default()
            }
            _ => return None,
        };
        self.authorization_url(callback_path, context, true, cookies, key).ok()
    }

    fn authorization_url(
        &self,
        callback_path: &str,
        context: impl Serialize,
        is_restart: bool,
        cookies: &mut Cookies,
        key: &impl Seal,
    ) -> Result<String, LoginError> {
        let random = || CsrfToken::new_random().into_secret();
        let browser = cookies.find(BROWSER_COOKIE).map_or_else(random, str::to_owned);
        cookies.set(&browser_cookie(&browser), None, &browser, LOGIN_SECONDS)?;
        let redirect_uri =
            RedirectUrl::new(format!("{}{callback_path}", cookies.origin.0)).map_err(|_| LoginError::State)?;
        let (challenge, verifier) = PkceCodeChallenge::new_random_sha256();
        let verifier = verifier.into_secret();
        let expires = now() + LOGIN_SECONDS;
        let state = State { verifier, nonce: random(), redirect_uri, browser, expires, is_restart, context };
        let sealed = key.seal(&state_purpose(cookies), &state, u64::MAX);
        let client = self.oauth().set_redirect_uri(state.redirect_uri);
        let mut request = client
            .authorize_url(|| CsrfToken::new(sealed))
            .set_pkce_challenge(challenge)
            .add_extra_param("nonce", state.nonce);
        let mut parameters = self.registration.authorization_parameters.clone();
        for scope in &self.registration.scopes {
            if scope == "offline_access" && self.registration.issuer == GOOGLE {
                // Google refuses this scope with `invalid_scope`. It issues a refresh token for these parameters.
                parameters.entry("access_type".to_owned()).or_insert_with(|| "offline".to_owned());
                parameters.entry("prompt".to_owned()).or_insert_with(|| "consent".to_owned());
            } else {
                request = request.add_scope(Scope::new(scope.clone()));
            }
        }
        for (name, value) in parameters {
            request = request.add_extra_param(name, value);
        }
        Ok(request.url().0.into())
    }

    /// Exchanges the code of a redirect for tokens. The provider accepts each code once.
    ///
    /// # Errors
    /// [`LoginError::State`] unless this browser has recently started the login. The code is not used then.
    pub async fn finish<T>(&self, redirect: &Redirect<T>) -> Result<Tokens, LoginError> {
        let Redirect { state: Some(state), is_expected: true, parameters } = redirect else {
            return Err(LoginError::State);
        };
        // This prevents a mix-up of two providers that share the callback. Source: RFC 9207.
        if parameters.get("iss").is_some_and(|issuer| *issuer != self.registration.issuer) {
            return Err(LoginError::State);
        }
        let Some(code) = parameters.get("code") else {
            let code = parameters.get("error").map_or("it has sent no code", String::as_str);
            return Err(LoginError::Refused(error_code(code)));
        };
        let client = self.oauth().set_redirect_uri(state.redirect_uri.clone());
        let _permit = self.provider.transport.admit_code().await?;
        let verifier = PkceCodeVerifier::new(state.verifier.clone());
        let request = client.exchange_code(AuthorizationCode::new(code.clone())).set_pkce_verifier(verifier);
        let response = request.request_async(&self.provider.transport).await.map_err(token_error)?;
        let jwks = self.jwks().await?;
        let token = response.extra_fields().id_token.as_deref().unwrap_or_default();
        id_token::verify(token, &jwks, self.registration, ("nonce", &state.nonce.as_str().into()))?;
        self.update(Tokens::default(), &response).await
    }

    /// Gets new tokens, with the user's current claims. Source: OIDC Core 1.0, section 12.
    ///
    /// # Errors
    /// After [`LoginError::Unavailable`], the session goes on with the old tokens. Any other error ends it.
    pub async fn refresh(&self, old: &Tokens) -> Result<Tokens, LoginError> {
        let refresh_token = RefreshToken::new(old.refresh_token.clone().ok_or(LoginError::State)?);
        // The JWKS is fetched first, because a failure after the refresh would lose a rotated refresh token.
        let jwks = self.jwks().await?;
        let client = self.oauth();
        let request = client.exchange_refresh_token(&refresh_token);
        let response = match request.request_async(&self.provider.transport).await.map_err(token_error) {
            Err(LoginError::NoToken(code)) if OUTAGE_CODES.contains(&code.as_str()) => return Err(unavailable(code)),
            result => result?,
        };
        if let Some(token) = &response.extra_fields().id_token {
            id_token::verify(token, &jwks, self.registration, ("sub", &old.subject()))?;
        }
        self.update(old.clone(), &response).await
    }

    /// Whether the refresh token is still active. Unlike a refresh, this does not use the token up. `None` if the
    /// provider offers this client no introspection. Source: RFC 7662.
    ///
    /// # Errors
    /// [`LoginError::Unavailable`].
    pub async fn introspect(&self, tokens: &Tokens) -> Result<Option<bool>, LoginError> {
        let Some(url) = self.provider.metadata.introspection_endpoint.clone() else { return Ok(None) };
        let client = self.oauth().set_introspection_url(IntrospectionUrl::from_url(url));
        let token = AccessToken::new(tokens.refresh_token.clone().unwrap_or_default());
        let request = client.introspect(&token).set_token_type_hint("refresh_token");
        match request.request_async(&self.provider.transport).await {
            Ok(response) => Ok(Some(response.active())),
            Err(RequestTokenError::Request(error)) => Err(error),
            Err(_) => Ok(None),
        }
    }

    /// Revokes the refresh token, if the provider supports that. Source: RFC 7009.
    pub async fn revoke(&self, tokens: &Tokens) -> Result<(), LoginError> {
        let Some((url, token)) = self.provider.metadata.revocation_endpoint.clone().zip(tokens.refresh_token.clone())
        else {
            return Ok(());
        };
        let client = self.oauth().set_revocation_url(RevocationUrl::from_url(url));
        let request = client.revoke_token(RefreshToken::new(token).into()).map_err(unavailable)?;
        request
            .request_async(&self.provider.transport)
            .await
            .map_err(|_| unavailable("it has not revoked the refresh token"))
    }

    /// The page at which the user logs out of the provider, if it has one. Source: OIDC RP-Initiated Logout 1.0.
    pub fn logout_url(&self, tokens: &Tokens) -> Option<String> {
        let mut url = self.provider.metadata.end_session_endpoint.clone()?;
        url.query_pairs_mut()
            .append_pair("client_id", &self.registration.client_id)
            .append_pair("id_token_hint", &tokens.id_token);
        Some(url.into())
    }

    /// The JWKS is not cached. Only a valid code or session leads here, and a rotation of keys then needs no handling.
    async fn jwks(&self) -> Result<PublicKeys, LoginError> {
        Ok(PublicKeys::of(&self.provider.transport.get(self.provider.metadata.jwks_uri.as_str()).await?))
    }

    /// Adds a verified token response, and the claims of the `UserInfo` endpoint. In the code flow, a provider may keep
    /// the email address and the groups out of the ID token. Source: OIDC Core 1.0, section 5.4.
    async fn update(&self, mut tokens: Tokens, response: &TokenResponse) -> Result<Tokens, LoginError> {
        tokens.obtained = now_nanos().max(tokens.obtained.saturating_add(1));
        tokens.refresh_token = response.refresh_token().map(|token| token.secret().clone()).or(tokens.refresh_token);
        tokens.refresh_at = now() + response.expires_in().map_or(u64::MAX, |time| time.as_secs()).min(REFRESH_SECONDS);
        let id_token = response.extra_fields().id_token.as_ref();
        if let Some(id_token) = id_token {
            tokens.id_token.clone_from(id_token);
            tokens.refresh_at = tokens.refresh_at.min(tokens.id_token_expiry());
        }
        if let Some(url) = &self.provider.metadata.userinfo_endpoint {
            let user_info = self.provider.transport.user_info(url, response.access_token().secret()).await;
            tokens.set_user_info(user_info, id_token.is_some())?;
        } else {
            tokens.user_info = UserInfo::Known(Claims::new());
        }
        Ok(tokens)
    }

    fn oauth(&self) -> OauthClient {
        let OidcClient { client_id, client_secret, .. } = self.registration;
        let metadata = &self.provider.metadata;
        let methods = metadata.token_endpoint_auth_methods_supported.as_ref();
        let supports_basic = methods.is_none_or(|methods| methods.iter().any(|method| method == "client_secret_basic"));
        let client = oauth2::Client::new(ClientId::new(client_id.clone()))
            .set_auth_uri(AuthUrl::from_url(metadata.authorization_endpoint.clone()))
            .set_token_uri(TokenUrl::from_url(metadata.token_endpoint.clone()))
            .set_auth_type(if supports_basic { AuthType::BasicAuth } else { AuthType::RequestBody });
        if client_secret.is_empty() {
            client
        } else {
            client.set_client_secret(ClientSecret::new(client_secret.clone()))
        }
    }
}

fn token_error(error: RequestTokenError<LoginError, BasicErrorResponse>) -> LoginError {
    match error {
        RequestTokenError::Request(error) => error,
        RequestTokenError::ServerResponse(response) => LoginError::NoToken(error_code(response.error().as_ref())),
        RequestTokenError::Parse(..) | RequestTokenError::Other(_) => unavailable("its token response is malformed"),
    }
}

fn error_code(code: &str) -> String {
    format!("{:.64}", types::printable(code))
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;
    use crate::{CookieKey, Origin, provider::Transport};

    fn registration() -> OidcClient {
        OidcClient { issuer: "http://localhost:1".into(), ..OidcClient::default() }
    }

    fn client(own: &OidcClient) -> Client<'_> {
        let url = &own.issuer;
        let metadata = json!({"issuer": url, "authorization_endpoint": url, "token_endpoint": url, "jwks_uri": url});
        let provider = Provider {
            metadata: serde_json::from_value(metadata).unwrap(),
            transport: Transport::new(&registration()).unwrap(),
        };
        Client { provider: Arc::new(provider), registration: own }
    }

    fn key() -> CookieKey {
        CookieKey::derive(b"secret", "")
    }

    fn start(cookies: &mut Cookies) -> String {
        client(&registration()).start("/callback", 7, cookies, &key()).unwrap()
    }

    fn parse(query: &str, cookies: &Cookies) -> Redirect<u8> {
        Redirect::parse(query, cookies, &key())
    }

    #[test]
    fn a_state_works_only_in_the_browser_and_at_the_origin_that_have_started_it() {
        let mut browser = Cookies::of_new_browser();
        let tabs = [start(&mut browser), start(&mut browser), start(&mut browser)];
        assert!(tabs[0].contains("code_challenge_method=S256"));
        let mut browser = browser.returned();
        assert!(tabs.iter().all(|query| parse(query, &browser).is_expected));
        assert!(parse(&start(&mut browser), &browser).is_expected, "a later tab needs no further cookie");
        assert!(!parse(&start(&mut Cookies::of_new_browser()), &browser).is_expected);
        browser.origin = Origin("https://other.test".to_owned());
        assert_eq!(parse(&tabs[0], &browser).into_context(), None);
    }

    #[test]
    fn an_outdated_callback_starts_the_login_again_once() {
        let restart = |query: &str, cookies: &mut Cookies| {
            client(&registration()).restart("/callback", parse(query, cookies), cookies, &key())
        };
        let mut browser = Cookies::of_new_browser();
        let second = restart(&start(&mut browser), &mut browser).unwrap();
        assert_eq!(parse(&second, &browser).into_context(), Some(7));
        assert_eq!(restart(&second, &mut browser), None);
        assert!(restart("state=forged", &mut browser).is_some());
        assert_eq!(restart("state=forged", &mut browser.returned()), None);
    }

    #[test]
    fn google_gets_parameters_in_place_of_offline_access() {
        let google = OidcClient { issuer: GOOGLE.into(), scopes: vec!["offline_access".into()], ..registration() };
        let url = client(&google).start("/callback", 7, &mut Cookies::of_new_browser(), &key()).unwrap();
        assert!(url.contains("access_type=offline") && !url.contains("offline_access"), "{url}");
    }
}
