//! The tokens of a user, and the claims that follow from them.

use jsonwebtoken::dangerous::insecure_decode_claims;
use serde::{Deserialize, Serialize};
use serde_json::{Value, json};
use types::names::{ANY_CLAIM, WITHHELD_CLAIMS};

use crate::{Claims, LoginError, now};

/// How soon a `UserInfo` endpoint that was unavailable is called again.
const USER_INFO_RETRY_SECONDS: u64 = 60;

/// The verified tokens of a user.
#[derive(Clone, Default, Deserialize, Serialize)]
pub struct Tokens {
    /// The ID token, a JWT. It may have expired.
    pub id_token: String,
    /// The refresh token. `None` if the provider has issued none.
    pub refresh_token: Option<String>,
    /// When the provider should be asked again, in seconds of Unix time.
    pub refresh_at: u64,
    /// When they were obtained, in nanoseconds of Unix time. Each refresh increases it, whatever the clock says.
    pub obtained: u64,
    pub(crate) user_info: UserInfo,
}

/// What the `UserInfo` endpoint has said.
#[derive(Clone, Default, Deserialize, Serialize)]
pub(crate) enum UserInfo {
    /// The claims that the ID token lacks, or in which the ID token is outdated.
    Known(Claims),
    /// Entra ID refuses an access token that has the scope of another API (oauth2-proxy/oauth2-proxy#2314).
    Refused,
    #[default]
    Unavailable,
}

impl Tokens {
    /// All claims about the user, except an email address that the provider marks as unverified.
    /// Without a response of the `UserInfo` endpoint, [`WITHHELD_CLAIMS`] says that any claim may be missing.
    pub fn claims(&self) -> Claims {
        let mut claims = self.signed_claims();
        if let UserInfo::Known(more) = &self.user_info {
            claims.extend(more.clone());
            remove_unverified_email(&mut claims);
        } else {
            without_user_info(&mut claims);
        }
        claims
    }

    /// The claim `sub`, which identifies the user at the provider.
    pub fn subject(&self) -> Value {
        self.signed_claims().remove("sub").unwrap_or_default()
    }

    /// When the ID token expires, in seconds of Unix time.
    pub fn id_token_expiry(&self) -> u64 {
        self.signed_claims().get("exp").and_then(Value::as_u64).unwrap_or(u64::MAX)
    }

    /// Whether a refresh is possible, and is due at `time`, in seconds of Unix time.
    pub fn is_due(&self, time: u64) -> bool {
        self.refresh_token.is_some() && self.refresh_at <= time
    }

    /// Whether only a new login can fetch the claims that an outage of the `UserInfo` endpoint has left out.
    pub fn needs_login_for_claims(&self) -> bool {
        matches!(self.user_info, UserInfo::Unavailable) && self.refresh_token.is_none() && self.refresh_at <= now()
    }

    /// Takes a response of the `UserInfo` endpoint. During an outage, the claims of its last response stay.
    pub(crate) fn set_user_info(
        &mut self,
        response: Result<Option<Claims>, LoginError>,
        has_new_id_token: bool,
    ) -> Result<(), LoginError> {
        let signed = self.signed_claims();
        match response {
            Ok(Some(claims)) if claims.get("sub") != signed.get("sub") => {
                return Err(LoginError::IdToken("the UserInfo endpoint describes another user".to_owned()));
            }
            Ok(Some(claims)) => self.user_info = UserInfo::Known(claims),
            Ok(None) => self.user_info = UserInfo::Refused,
            Err(_) => self.refresh_at = self.refresh_at.min(now() + USER_INFO_RETRY_SECONDS),
        }
        if let UserInfo::Known(claims) = &mut self.user_info {
            remove_unverified_email(claims);
            claims.retain(|name, value| signed.get(name).is_none_or(|old| !has_new_id_token && *old != *value));
        }
        Ok(())
    }

    fn signed_claims(&self) -> Claims {
        insecure_decode_claims::<Claims>(&self.id_token).unwrap_or_default()
    }
}

/// Makes the claims of a token the claims of a user whose `UserInfo` is unknown. Any further claim counts as withheld,
/// and an email address that the provider marks as unverified is left out.
pub fn without_user_info(claims: &mut Claims) {
    claims.insert(WITHHELD_CLAIMS.to_owned(), json!({ANY_CLAIM: "userinfo"}));
    remove_unverified_email(claims);
}

fn remove_unverified_email(claims: &mut Claims) {
    // Amazon Cognito sends this claim as a string.
    if claims.get("email_verified").is_some_and(|verified| verified != true && verified != "true") {
        claims.remove("email");
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn with_user_info(claims: Value) -> Tokens {
        Tokens { user_info: UserInfo::Known(serde_json::from_value(claims).unwrap()), ..Tokens::default() }
    }

    #[test]
    fn an_unverified_email_address_is_no_claim() {
        for (verified, is_kept) in
            [(json!(true), true), (json!("true"), true), (json!(false), false), (json!("false"), false)]
        {
            let tokens = with_user_info(json!({"email": "ann@example.com", "email_verified": verified}));
            assert_eq!(tokens.claims().contains_key("email"), is_kept);
        }
    }

    #[test]
    fn an_outage_of_user_info_keeps_the_claims_and_a_refusal_marks_them_as_withheld() {
        let mut tokens = with_user_info(json!({"groups": ["guests"]}));
        tokens.set_user_info(Err(LoginError::Unavailable(String::new())), true).unwrap();
        assert_eq!(Value::from(tokens.claims()), json!({"groups": ["guests"]}));
        tokens.set_user_info(Ok(None), true).unwrap();
        assert_eq!(Value::from(tokens.claims()), json!({"_claim_names": {"*": "userinfo"}}));
    }
}
