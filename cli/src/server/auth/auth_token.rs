//! Parses `--auth-token`: `simple`, or `jwt` with options.

use std::path::PathBuf;

use member::{JwtConfig, TokenConfig};

use crate::duration;

/// Parses `simple` or `jwt,sign-method=…,pub-key=FILE,priv-key=FILE,ttl=TIME`.
pub(crate) fn parse(text: &str) -> Result<TokenConfig, String> {
    let mut words = text.split(',');
    match words.next() {
        Some("simple") => words.next().map_or(Ok(TokenConfig::Simple), |_| Err("simple has no options".to_owned())),
        Some("jwt") => jwt(words).map(TokenConfig::Jwt),
        _ => Err(format!("unknown token type {text:?}: use simple, or jwt with options")),
    }
}

fn jwt<'a>(options: impl Iterator<Item = &'a str>) -> Result<JwtConfig, String> {
    let mut method = None;
    let mut public_key = None;
    let mut private_key = None;
    let mut ttl = None;
    for option in options {
        let (name, value) = option.split_once('=').ok_or_else(|| format!("{option:?} is not NAME=VALUE"))?;
        let repeated = match name {
            "sign-method" => method.replace(value.parse()?).is_some(),
            "pub-key" => public_key.replace(PathBuf::from(value)).is_some(),
            "priv-key" => private_key.replace(PathBuf::from(value)).is_some(),
            "ttl" => ttl.replace(duration::parse(value).map_err(|error| error.to_string())?).is_some(),
            _ => return Err(format!("unknown option {name:?}: use sign-method, pub-key, priv-key or ttl")),
        };
        if repeated {
            return Err(format!("{name} is given twice"));
        }
    }
    let config = JwtConfig::new(method.ok_or("jwt needs sign-method")?);
    let ttl = ttl.unwrap_or(config.ttl);
    Ok(JwtConfig { public_key, private_key, ttl, ..config })
}

#[cfg(test)]
mod tests {
    use super::*;
    use member::SignMethod;
    use std::time::Duration;

    #[test]
    fn token_types_are_parsed_as_in_etcd() {
        assert_eq!(parse("simple"), Ok(TokenConfig::Simple));
        let rs512 = JwtConfig::new(SignMethod::RS512);
        assert_eq!(parse("jwt,sign-method=RS512"), Ok(TokenConfig::Jwt(rs512.clone())));
        let whole = JwtConfig {
            public_key: Some("a.pub".into()),
            private_key: Some("a".into()),
            ttl: Duration::from_mins(10),
            ..rs512
        };
        let text = "jwt,pub-key=a.pub,priv-key=a,sign-method=RS512,ttl=10m";
        assert_eq!(parse(text), Ok(TokenConfig::Jwt(whole)));
        for text in [
            "",
            "simple,ttl=1s",
            "jwt",
            "jwt,sign-method=none",
            "jwt,sign-method=RS512,ttl",
            "opaque",
            "jwt,sign-method=RS512,sign-method=RS256",
            "jwt,sign-method=RS512,key=a",
        ] {
            assert!(parse(text).is_err(), "{text:?}");
        }
    }
}
