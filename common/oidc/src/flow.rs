//! The authorization code flow with PKCE, the refresh of its tokens, and the logout.

use std::{collections::HashMap, sync::Arc};

use jsonwebtoken::dangerous::insecure_decode_claims;
use oauth2::{
    AuthType, AuthUrl, AuthorizationCode, ClientId, ClientSecret, CsrfToken, EndpointNotSet, EndpointSet,
    ExtraTokenFields, PkceCodeChallenge, PkceCodeVerifier, RedirectUrl, RefreshToken, RequestTokenError, RevocationUrl,
    Scope, StandardRevocableToken, StandardTokenResponse, TokenResponse as _, TokenUrl,
    basic::{BasicErrorResponse, BasicRevocationErrorResponse, BasicTokenIntrospectionResponse, BasicTokenType},
    url::form_urlencoded,
};
use proto::route::OidcClient;
use serde::{Deserialize, Serialize, de::DeserializeOwned};
use serde_json::Value;

use crate::{
    Claims, Cookies, LoginError, Seal, id_token, now,
    provider::{Provider, Providers, unavailable},
};

/// The cookie that binds a login to the browser which has started it. The logins of all its tabs share one value.
const BROWSER_COOKIE: &str = "browser";
/// The time that a user has at the provider.
const LOGIN_SECONDS: u64 = 900;
/// The lifetime of an ID token whose `exp` is not a whole number.
const DEFAULT_TOKEN_SECONDS: u64 = 300;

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
    /// A client with this registration. Its provider is discovered if necessary.
    ///
    /// # Errors
    /// [`LoginError::Unavailable`].
    pub async fn client<'a>(&self, registration: &'a OidcClient) -> Result<Client<'a>, LoginError> {
        Ok(Client { provider: self.get(registration).await?, registration })
    }
}

/// What a `state` parameter contains.
#[derive(Deserialize, Serialize)]
struct State<T> {
    verifier: PkceCodeVerifier,
    nonce: String,
    redirect_uri: RedirectUrl,
    context: T,
}

/// The request with which the provider sends a browser back. Its `state` is verified.
pub struct Redirect<T> {
    state: State<T>,
    parameters: HashMap<String, String>,
}

impl<T: DeserializeOwned> Redirect<T> {
    /// `None` unless this browser has recently started the login, at this origin and with this key.
    pub fn parse(query: &str, cookies: &Cookies, key: &impl Seal) -> Option<Self> {
        let parameters: HashMap<_, _> = form_urlencoded::parse(query.as_bytes()).into_owned().collect();
        let state = key.open(&state_purpose(cookies, &cookies.get(BROWSER_COOKIE)), parameters.get("state")?)?;
        Some(Self { state, parameters })
    }
}

fn state_purpose(cookies: &Cookies, browser: &str) -> String {
    format!("OIDC state {} {browser}", cookies.origin.0)
}

/// The verified tokens of a user.
#[derive(Clone, Deserialize, Serialize)]
pub struct Tokens {
    /// A JWT.
    pub id_token: String,
    /// The claims that only the `UserInfo` endpoint has returned.
    user_info: Claims,
    /// `None` if the provider has issued none.
    pub refresh_token: Option<String>,
    /// When they expire, in seconds of Unix time.
    pub expires: u64,
}

impl Tokens {
    /// All claims about the user, except an email address that the provider marks as unverified.
    pub fn claims(&self) -> Claims {
        let mut claims = self.user_info.clone();
        claims.extend(insecure_decode_claims::<Claims>(&self.id_token).unwrap_or_default());
        remove_unverified_email(&mut claims);
        claims
    }
}

fn remove_unverified_email(claims: &mut Claims) {
    // Amazon Cognito sends this claim as a string.
    if claims.get("email_verified").is_some_and(|verified| verified != true && verified != "true") {
        claims.remove("email");
    }
}

impl Client<'_> {
    /// Starts a login. Returns the URL to which the browser is redirected. The provider sends it back to `callback_path`, where
    /// [`Self::finish`] returns `context` again.
    pub fn start(
        &self,
        callback_path: &str,
        context: impl Serialize,
        cookies: &mut Cookies,
        key: &impl Seal,
    ) -> Result<String, LoginError> {
        let random = || CsrfToken::new_random().into_secret();
        let browser = Some(cookies.get(BROWSER_COOKIE)).filter(|value| !value.is_empty()).unwrap_or_else(random);
        cookies.set(BROWSER_COOKIE, &browser, LOGIN_SECONDS)?;
        let redirect_uri =
            RedirectUrl::new(format!("{}{callback_path}", cookies.origin.0)).map_err(|_| LoginError::State)?;
        let (challenge, verifier) = PkceCodeChallenge::new_random_sha256();
        let state = State { verifier, nonce: random(), redirect_uri, context };
        let sealed = key.seal(&state_purpose(cookies, &browser), &state, now() + LOGIN_SECONDS);
        let client = self.oauth().set_redirect_uri(state.redirect_uri);
        let mut request = client
            .authorize_url(|| CsrfToken::new(sealed))
            .add_scopes(self.registration.scopes.iter().cloned().map(Scope::new))
            .set_pkce_challenge(challenge)
            .add_extra_param("nonce", state.nonce);
        for (name, value) in &self.registration.authorization_parameters {
            request = request.add_extra_param(name, value);
        }
        Ok(request.url().0.into())
    }

    /// Exchanges the code of a redirect for tokens. The provider accepts each code once.
    pub async fn finish<T>(&self, Redirect { state, mut parameters }: Redirect<T>) -> Result<(Tokens, T), LoginError> {
        // This prevents a mix-up of two providers that share the callback. Source: RFC 9207.
        if parameters.get("iss").is_some_and(|issuer| *issuer != self.registration.issuer) {
            return Err(LoginError::State);
        }
        let Some(code) = parameters.remove("code") else {
            return Err(refused(parameters.get("error").map_or("it has sent no code", String::as_str)));
        };
        let client = self.oauth().set_redirect_uri(state.redirect_uri);
        let _permit = self.provider.transport.admit_code().await?;
        let request = client.exchange_code(AuthorizationCode::new(code)).set_pkce_verifier(state.verifier);
        let response = request.request_async(&self.provider.transport).await.map_err(token_error)?;
        let id_token = response.extra_fields().id_token.clone().unwrap_or_default();
        let expires = self.verify(&id_token, ("nonce", &state.nonce.into())).await?;
        let tokens = Tokens { id_token, user_info: Claims::new(), refresh_token: None, expires };
        Ok((self.complete(tokens, &response).await?, state.context))
    }

    /// Gets new tokens, with the user's current claims. Source: OIDC Core 1.0, section 12.
    pub async fn refresh(&self, old: &Tokens) -> Result<Tokens, LoginError> {
        let refresh_token = RefreshToken::new(old.refresh_token.clone().ok_or(LoginError::State)?);
        let client = self.oauth();
        let request = client.exchange_refresh_token(&refresh_token);
        let response = request.request_async(&self.provider.transport).await.map_err(token_error)?;
        // A provider may leave it out. The claims of the old ID token may be outdated, so the browser then has to visit the provider.
        let id_token = response.extra_fields().id_token.clone().ok_or(LoginError::State)?;
        let expires = self.verify(&id_token, ("sub", &old.claims().remove("sub").unwrap_or_default())).await?;
        let tokens = Tokens { id_token, user_info: Claims::new(), refresh_token: old.refresh_token.clone(), expires };
        self.complete(tokens, &response).await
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

    /// Returns the token's expiry. The JWKS is not cached: only a successful call of the provider leads here, and a rotation of its
    /// keys then needs no handling.
    async fn verify(&self, id_token: &str, expected: (&str, &Value)) -> Result<u64, LoginError> {
        let jwks = self.provider.transport.get(self.provider.metadata.jwks_uri.as_str(), None).await?;
        let claims = id_token::verify(id_token, &jwks, self.registration, expected)?;
        Ok(claims.get("exp").and_then(Value::as_u64).unwrap_or(now() + DEFAULT_TOKEN_SECONDS))
    }

    /// Adds the rest of a token response, and the claims of the `UserInfo` endpoint. In the code flow, a provider may keep
    /// the email address and the groups out of the ID token. Source: OIDC Core 1.0, section 5.4.
    async fn complete(&self, mut tokens: Tokens, response: &TokenResponse) -> Result<Tokens, LoginError> {
        tokens.refresh_token = response.refresh_token().map(|token| token.secret().clone()).or(tokens.refresh_token);
        if let Some(lifetime) = response.expires_in() {
            tokens.expires = tokens.expires.min(now().saturating_add(lifetime.as_secs()));
        }
        let Some(url) = &self.provider.metadata.userinfo_endpoint else { return Ok(tokens) };
        let signed = tokens.claims();
        tokens.user_info = self.provider.transport.get(url.as_str(), Some(response.access_token().secret())).await?;
        if tokens.user_info.get("sub") != signed.get("sub") {
            return Err(LoginError::IdToken("the UserInfo endpoint describes another user".to_owned()));
        }
        remove_unverified_email(&mut tokens.user_info);
        tokens.user_info.retain(|name, _| !signed.contains_key(name));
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
        RequestTokenError::ServerResponse(response) => refused(response.error().as_ref()),
        RequestTokenError::Parse(..) | RequestTokenError::Other(_) => unavailable("its token response is malformed"),
    }
}

fn refused(code: &str) -> LoginError {
    LoginError::Refused(format!("{:.64}", types::printable(code)))
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;
    use crate::{CookieKey, Origin, provider::Transport};

    #[test]
    fn a_state_works_only_in_the_browser_and_at_the_origin_that_have_started_it() {
        let url = "http://localhost:1";
        let registration = &OidcClient { issuer: url.into(), ..OidcClient::default() };
        let metadata = json!({"issuer": url, "authorization_endpoint": url, "token_endpoint": url, "jwks_uri": url});
        let provider = Provider {
            metadata: serde_json::from_value(metadata).unwrap(),
            transport: Transport::new(registration).unwrap(),
        };
        let client = Client { provider: Arc::new(provider), registration };
        let key = CookieKey::derive(b"secret", "");
        let start =
            |mut cookies: Cookies| (client.start("/callback", 7, &mut cookies, &key).unwrap(), cookies.returned());
        let (query, browser) = start(Cookies::of_new_browser());
        assert!(query.contains("code_challenge_method=S256"));
        let context =
            |cookies: &Cookies| Redirect::<u8>::parse(&query, cookies, &key).map(|redirect| redirect.state.context);
        let (_, mut after_second_tab) = start(browser);
        assert_eq!(context(&after_second_tab), Some(7));
        assert_eq!(context(&Cookies::of_new_browser()), None);
        assert_eq!(context(&start(Cookies::of_new_browser()).1), None);
        after_second_tab.origin = Origin("https://other.test".to_owned());
        assert_eq!(context(&after_second_tab), None);
    }

    #[test]
    fn an_unverified_email_address_is_no_claim() {
        for (verified, is_kept) in
            [(json!(true), true), (json!("true"), true), (json!(false), false), (json!("false"), false)]
        {
            let user_info =
                serde_json::from_value(json!({"email": "ann@example.com", "email_verified": verified})).unwrap();
            let tokens = Tokens { id_token: String::new(), user_info, refresh_token: None, expires: 0 };
            assert_eq!(tokens.claims().contains_key("email"), is_kept);
        }
    }
}
