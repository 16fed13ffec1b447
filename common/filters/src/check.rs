//! Checks log formats and CEL expressions before the control plane stores them.
//!
//! A proxy rejects a whole listener for one error in either. What passes here is accepted by our parser, and by Envoy,
//! which is stricter in places. This module is the one place with Envoy's additional rules.

use cel::Env;

use crate::{
    expression::{self, Expression},
    format::{Argument, Command, Format, operators},
    protobuf::XdsError,
};

/// The functions that both an Envoy and our proxy have.
const FUNCTIONS: [&str; 13] = [
    "bytes",
    "contains",
    "double",
    "duration",
    "endsWith",
    "has",
    "int",
    "matches",
    "size",
    "startsWith",
    "string",
    "timestamp",
    "uint",
];
/// The longest expression, in bytes.
const BYTES_MAX: usize = 4096;

/// Why a log format or an expression is rejected.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[error("{message}")]
pub struct CheckError {
    /// What is wrong.
    pub message: String,
    /// What to do, unless a known name is close to the `unknown` one. It may be empty.
    pub suggestion: String,
    /// The name, if the error is an unknown operator or attribute.
    pub unknown: Option<UnknownName>,
}

/// A name that proxies do not support.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct UnknownName {
    /// As it was written.
    pub name: String,
    /// The names that are valid in its place.
    pub known: Vec<&'static str>,
}

impl CheckError {
    fn new(message: String, suggestion: impl Into<String>) -> Self {
        Self { message, suggestion: suggestion.into(), unknown: None }
    }

    fn with_unknown(self, name: &str, known: Vec<&'static str>) -> Self {
        Self { unknown: Some(UnknownName { name: name.to_owned(), known }), ..self }
    }
}

impl From<XdsError> for CheckError {
    fn from(invalid: XdsError) -> Self {
        Self::new(invalid.to_string(), "")
    }
}

/// Checks one of Envoy's access log format strings, such as `%RESPONSE_CODE% %REQ(USER-AGENT)%`.
pub fn check_log_format(text: &str) -> Result<(), CheckError> {
    let mut rest = text;
    while let Some((_, after)) = rest.split_once('%') {
        rest = after.strip_prefix('%').map_or_else(|| check_command(after), Ok)?;
    }
    Format::compile(text)?;
    Ok(())
}

/// Checks a command operator without its first `%`, and returns what follows it.
fn check_command(text: &str) -> Result<&str, CheckError> {
    let name =
        text.split(|character: char| !character.is_ascii_alphanumeric() && character != '_').next().unwrap_or_default();
    let Some((_, argument)) = operators().find(|(known, _)| *known == name) else {
        let error = CheckError::new(format!("proxies do not support %{name}%"), "write %% for a percent sign");
        return Err(error.with_unknown(name, operators().map(|(known, _)| known).collect()));
    };
    let needs_name = matches!(argument, Argument::Headers | Argument::Name);
    let example = if needs_name { "(NAME)" } else { "" };
    let unterminated =
        || CheckError::new(format!("%{name} is not terminated"), format!("for example %{name}{example}%"));
    let (command, rest) = Command::parse(text).ok_or_else(unterminated)?;
    match (argument, command.arguments) {
        (Argument::None, Some(_)) => {
            Err(CheckError::new(format!("%{name}% takes no argument"), format!("write %{name}%")))
        }
        (_, Some("")) | (Argument::Headers | Argument::Name, None) => Err(unterminated()),
        // Envoy takes one alternative only.
        (Argument::Headers, Some(headers))
            if headers.matches('?').count() > 1 || Format::header(headers, String::new()).is_err() =>
        {
            let suggestion = format!("write %{name}(NAME)% or %{name}(NAME?OTHER)%");
            Err(CheckError::new(format!("{headers:?} is not a valid header name"), suggestion))
        }
        // Envoy truncates only the values that are looked up by name.
        _ if command.length.is_some() && !needs_name => Err(unterminated()),
        _ => Ok(rest),
    }
}

/// Checks an expression in CEL, such as `response.code >= 400`: its syntax and depth, and the names of attributes and
/// functions.
pub fn check_expression(text: &str) -> Result<(), CheckError> {
    if text.trim().is_empty() || text.len() > BYTES_MAX {
        return Err(CheckError::new(format!("an expression must have 1 to {BYTES_MAX} bytes"), ""));
    }
    // This includes the rules of the parser's macros, such as that `has` takes a field.
    expression::check_syntax(text).map_err(|reason| CheckError::new(reason, ""))?;
    // Without macros, `exists` and the like are functions, which an Envoy does not have.
    let program = Env::default().with_optional_support(false).compile(text);
    let program = program.map_err(|errors| CheckError::new(expression::syntax_error(text, &errors), ""))?;
    let references = program.references();
    let mut roots: Vec<_> = expression::roots().collect();
    roots.sort_unstable();
    if let Some(name) = references.variables().into_iter().filter(|name| !roots.contains(name)).min() {
        let error = CheckError::new(format!("there is no attribute {name:?}"), format!("use {}", roots.join(", ")));
        return Err(error.with_unknown(name, roots));
    }
    let is_unknown = |name: &&str| name.starts_with(char::is_alphabetic) && !FUNCTIONS.contains(name);
    if let Some(name) = references.functions().into_iter().filter(is_unknown).min() {
        return Err(CheckError::new(
            format!("proxies have no function {name:?}"),
            format!("use {}", FUNCTIONS.join(", ")),
        ));
    }
    types::Regex::without_compiling(|| Expression::compile(text)).0?;
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn formats_use_only_operators_that_every_proxy_supports() {
        for (text, wrong) in [
            ("", ""),
            ("100 %% of %REQ(X-ENVOY-ORIGINAL-PATH?:PATH)% %REQ(USER-AGENT):20%\n", ""),
            ("[%START_TIME%] %START_TIME(%Y-%m-%dT%H:%M:%S%z)% %PROTOCOL%", ""),
            ("%RESPONSE_CODES%", "do not support %RESPONSE_CODES%"),
            ("50 % off", "do not support %%"),
            ("%REQ%", "not terminated"),
            ("%REQ(a b)%", "not a valid header name"),
            ("%REQ(a", "not terminated"),
            ("%REQ()%", "not terminated"),
            ("%PROTOCOL:3%", "not terminated"),
            ("%PROTOCOL(a)%", "takes no argument"),
            ("%REQ(a?b?c)%", "not a valid header name"),
            ("%REQ(a):%", "not terminated"),
            ("%START_TIME(%Q)%", "time format"),
        ] {
            let found = check_log_format(text).err().map_or_default(|error| error.message);
            assert!(found.contains(wrong) && found.is_empty() == wrong.is_empty(), "{text}: {found}");
        }
    }

    #[test]
    fn expressions_use_only_attributes_that_every_proxy_supports() {
        for (text, wrong) in [
            ("response.code >= 400", ""),
            ("has(request.headers.debug) && !request.path.startsWith('/health')", ""),
            ("'x-debug' in request.headers", ""),
            ("has(request.headers['x-debug'])", "is not valid CEL: invalid argument to has()"),
            ("request.method in ['GET', 'HEAD'] ? 'read' : 'write'", ""),
            ("request.duration > duration('1s')", ""),
            ("connection.mtls || source.address.matches('^10[.]')", ""),
            ("response.code >=", "is not valid CEL"),
            ("", "1 to 4096 bytes"),
            ("responce.code == 1", "no attribute \"responce\""),
            ("metadata.x == 1", "no attribute \"metadata\""),
            ("[1].exists(x, x == 1)", "no attribute \"x\""),
            ("request.headers.all(request, true)", "no function \"all\""),
            ("lower(request.path) == 'x'", "no function \"lower\""),
        ] {
            let found = check_expression(text).err().map_or_default(|error| error.message);
            assert!(found.contains(wrong) && found.is_empty() == wrong.is_empty(), "{text}: {found}");
        }
    }

    #[test]
    fn an_unknown_name_comes_with_the_known_ones() {
        for (checked, name, meant) in [
            (check_log_format("%HOSTNAMES%"), "HOSTNAMES", "HOSTNAME"),
            (check_expression("responce.code == 1"), "responce", "response"),
        ] {
            let unknown = checked.expect_err(name).unknown.expect(name);
            assert!(unknown.name == name && unknown.known.contains(&meant), "{unknown:?}");
        }
    }
}
