//! Checks expressions in CEL, which proxies evaluate for each request.
//!
//! An Envoy refuses the whole configuration of a listener if an expression calls a function that it does not have.

use std::fmt::Display;

use cel::Env;

use super::check::Check;
use crate::document::did_you_mean;

/// The outermost names of the attributes that both an Envoy and our proxy have.
const ATTRIBUTES: [&str; 7] = ["connection", "destination", "request", "response", "source", "upstream", "xds"];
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

/// Why an expression is not valid, and what to do.
#[derive(Debug)]
struct Invalid {
    message: String,
    suggestion: String,
}

impl Check {
    /// An expression in CEL, such as `response.code >= 400`.
    pub(crate) fn expression(&mut self, field: impl Display, text: &str) {
        if let Err(Invalid { message, suggestion }) = check(text) {
            self.issue(field, message, suggestion);
        }
    }
}

/// Checks the syntax, and the names of attributes and functions.
fn check(text: &str) -> Result<(), Invalid> {
    let invalid = |message: String, suggestion: String| Err(Invalid { message, suggestion });
    if text.trim().is_empty() || text.len() > BYTES_MAX {
        return invalid(format!("an expression must have 1 to {BYTES_MAX} bytes"), String::new());
    }
    // Without macros, `exists` and the like are functions, which an Envoy does not have.
    let program = match Env::default().with_optional_support(false).compile(text) {
        Ok(program) => program,
        Err(errors) => {
            let first = errors.errors.first();
            let reason = first.map(|error| format!(": {} at character {}", error.msg, error.pos.1)).unwrap_or_default();
            return invalid(format!("{text:?} is not valid CEL{reason}"), String::new());
        }
    };
    let references = program.references();
    if let Some(name) = references.variables().into_iter().filter(|name| !ATTRIBUTES.contains(name)).min() {
        let meant = did_you_mean(name, ATTRIBUTES);
        let known = format!("use {}", ATTRIBUTES.join(", "));
        return invalid(format!("there is no attribute {name:?}"), if meant.is_empty() { known } else { meant });
    }
    let is_unknown = |name: &&str| name.starts_with(char::is_alphabetic) && !FUNCTIONS.contains(name);
    if let Some(name) = references.functions().into_iter().filter(is_unknown).min() {
        return invalid(format!("proxies have no function {name:?}"), format!("use {}", FUNCTIONS.join(", ")));
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn expressions_use_what_every_proxy_has() {
        for (text, wrong) in [
            ("response.code >= 400", ""),
            ("has(request.headers['x-debug']) && !request.path.startsWith('/health')", ""),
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
            let found = check(text).err().map(|invalid| invalid.message).unwrap_or_default();
            assert!(found.contains(wrong) && found.is_empty() == wrong.is_empty(), "{text}: {found}");
        }
        assert_eq!(check("responce.code == 1").expect_err("wrong").suggestion, "did you mean \"response\"?");
    }
}
