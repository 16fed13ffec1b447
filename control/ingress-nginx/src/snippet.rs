//! Reads snippets of nginx's configuration language. No snippet is ever run.
//!
//! In:   the text of a snippet, and the kind of block into which ingress-nginx inserts it.
//! Out:  a [`Snippet`], whose [`Case`]s say what happens to which requests. The front end makes a route of each case.
//!
//! - `docs/reference/ingress-nginx-snippets.md` has the subset that is translated.
//! - Any other directive closes the requests of its block, unless it is known to keep no client out.
//! - A closed block matches at least the requests that it would match in nginx.

mod condition;
mod headers;
mod reader;
mod reply;
mod syntax;

use std::{collections::BTreeSet, sync::Arc};

use model::HeaderMatch;

use crate::Finding;

pub use condition::{Modifier, has_alternatives, inverted, path_match};
pub(crate) use headers::format_of;
pub use headers::{Headers, SERVER_NAME, set_header};
pub use reader::TRANSLATED;
pub(crate) use reader::{Context, blocked_clients, read};
pub use reply::{Reply, is_url};

/// Those of the [`TRANSLATED`] directives that the text of a snippet has, in any block.
pub fn translated_directives(text: &str) -> impl Iterator<Item = &'static str> + use<> {
    fn has(directives: &[syntax::Directive], name: &str) -> bool {
        directives.iter().any(|one| one.words.first().is_some_and(|first| first == name) || has(&one.block, name))
    }
    let directives = syntax::parse(text).unwrap_or_default();
    TRANSLATED.split(' ').filter(move |name| has(&directives, name))
}

/// What a snippet, or one block of it, does.
#[derive(Clone, Debug, Default)]
pub struct Snippet {
    /// The text of a whole snippet. It is empty for a block, for joined snippets, and for a list of blocked clients.
    pub text: String,
    /// Its header directives outside of inner blocks.
    pub headers: Arc<Headers>,
    /// Its `allow` and `deny` directives outside of inner blocks.
    pub access: Vec<AccessRule>,
    /// The cases of its `if`, `return` and `rewrite` directives, in their order.
    steps: Vec<Case>,
    /// The `location` blocks, in the order of their precedence.
    pub locations: Vec<LocationBlock>,
    /// The request headers whose formats read the response of the `auth-url`.
    pub auth_request_headers: Vec<(String, String)>,
    /// The response headers whose formats read the response of the `auth-url`.
    pub auth_response_headers: Vec<(String, String)>,
    /// Why all of its requests are closed.
    closed: Option<String>,
    /// The messages about directives that have no effect.
    warnings: BTreeSet<String>,
}

/// An `allow` or a `deny`. The first rule that contains the client's address decides.
#[derive(Clone, Debug)]
pub struct AccessRule {
    /// An IP address, a CIDR range, or `all`.
    pub range: String,
    /// Whether the directive is `allow`.
    pub allows: bool,
}

/// A `location` of a snippet.
#[derive(Clone, Debug)]
pub struct LocationBlock {
    /// How the block matches a path, which also decides its precedence.
    pub modifier: Modifier,
    /// The path of the block. Empty for a regular expression.
    pub path: String,
    /// The cases, which together match all requests of the block.
    pub cases: Vec<Case>,
}

/// The requests that a snippet treats alike. In a list of cases, the first case that matches applies.
#[derive(Clone, Debug)]
pub struct Case {
    /// The conditions on a request, all of which must hold.
    pub conditions: Vec<HeaderMatch>,
    /// The header directives of the blocks around the case, the outermost block first.
    pub headers: Vec<Arc<Headers>>,
    /// What happens to the requests that meet the conditions.
    pub outcome: Outcome,
}

/// What happens to the requests of a case.
#[derive(Clone, Debug)]
pub enum Outcome {
    /// The requests go on. The snippet only changes their headers.
    Proceed,
    /// The gateway responds before it checks addresses and credentials.
    Reply(Reply),
    /// The requests end in a `location` of the snippet, which has no backend. A client that these rules allow gets
    /// status 404.
    NotFound(Arc<[AccessRule]>),
    /// The requests get status 503, for this reason.
    Closed(String),
}

impl Snippet {
    /// What does not work in the snippet. `field` names its setting in messages.
    pub(crate) fn findings(&self, field: &str) -> Vec<Finding> {
        let closing = |message: &String| {
            Finding::closing(
                field,
                message,
                "replace it by an annotation, a path of its own, or an AuthorizationPolicy",
            )
        };
        let mut findings: Vec<_> = self.closed.iter().map(closing).collect();
        for case in self.cases() {
            if let Outcome::Closed(message) = &case.outcome {
                findings.push(Finding { is_of_block: true, ..closing(message) });
            }
        }
        findings.extend(self.warnings.iter().map(|message| Finding::warning(field, message, "")));
        findings.dedup();
        findings
    }

    /// Joins the snippets that ingress-nginx inserts into the same block.
    pub fn joined<'a>(parts: impl IntoIterator<Item = &'a Arc<Self>>) -> Self {
        let mut all = Self::default();
        for part in parts {
            Arc::make_mut(&mut all.headers).append(&part.headers);
            all.access.extend_from_slice(&part.access);
            all.steps.extend_from_slice(&part.steps);
            all.locations.extend_from_slice(&part.locations);
            all.auth_request_headers.extend_from_slice(&part.auth_request_headers);
            all.auth_response_headers.extend_from_slice(&part.auth_response_headers);
        }
        all
    }

    /// The cases in which an `if`, a `return` or a `rewrite` ends a request.
    pub fn final_cases(&self) -> impl Iterator<Item = &Case> {
        self.steps.iter().filter(|case| !matches!(case.outcome, Outcome::Proceed))
    }

    /// The cases of a snippet within a `location`. A request that matches none of them proceeds.
    pub fn cases(&self) -> impl Iterator<Item = &Case> {
        // If several conditions hold, nginx takes the headers of the last `if`.
        let proceeding = self.steps.iter().rev().filter(|case| matches!(case.outcome, Outcome::Proceed));
        self.locations.iter().flat_map(|block| &block.cases).chain(self.final_cases()).chain(proceeding)
    }
}

impl Case {
    /// A case for all requests.
    pub fn of(outcome: Outcome) -> Self {
        Self { conditions: Vec::new(), headers: Vec::new(), outcome }
    }
}

#[cfg(test)]
mod tests;
