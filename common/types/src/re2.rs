//! Regular expressions of Envoy and Istio, which are written for the RE2 library.
//!
//! - [`Regex`] is the only way to compile an expression of a configuration. `clippy.toml` forbids the others.
//! - An expression means what it means in RE2, or it is rejected: `\d`, `\w`, `\s` and `\b` match ASCII only, and what
//!   only the `regex` crate understands is an error.
//! - Parsing takes linear time, and decides whether an expression is valid. Compiling can take much longer, so the
//!   control plane does it only after it has charged the namespace.
//! - Equal expressions share one parsed and one compiled form, as long as any of them exists.
//! - A match takes at most [`Regex::MATCH_STEPS_MAX`] steps.

mod literals;
mod translation;

use std::{
    borrow::Cow,
    cell::RefCell,
    collections::BTreeMap,
    sync::{Arc, Mutex, OnceLock, PoisonError, Weak},
};

use regex_automata::{
    Anchored, Input,
    dfa::{Automaton, StartKind, dense},
    nfa::thompson::{self, NFA, WhichCaptures},
    util::syntax,
};

use translation::{GROUPS_MAX, NFA_BYTES_MAX, Translation, translate};

/// The largest *small* DFA.
const DFA_BYTES_MAX: usize = 2 << 20;
/// The limits for the sets of NFA states in each attempt to build a DFA, bytes. The builder visits these sets once for
/// each class of bytes, so the limit bounds its work.
const DETERMINIZE_BYTES: [usize; 4] = [4 << 10, 16 << 10, 64 << 10, 256 << 10];
/// The lazy DFA of a substitution, bytes for each thread.
const SUBSTITUTION_DFA_BYTES: usize = 32 << 10;

/// All expressions that exist.
static INTERNED: Mutex<BTreeMap<(RegexUse, String), Weak<Shared>>> = Mutex::new(BTreeMap::new());

thread_local! {
    /// What [`Regex::without_compiling`] collects, while it runs.
    static DEFERRED: RefCell<Option<Vec<Regex>>> = const { RefCell::new(None) };
}

/// Why a regular expression, or the text that replaces its matches, is rejected.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[error("{0}")]
pub struct RegexError(String);

fn error(text: impl Into<String>) -> RegexError {
    RegexError(text.into())
}

/// What an expression is compiled for.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub enum RegexUse {
    /// The expression must match the whole text, as in Envoy's matchers.
    FullMatch,
    /// The expression may match any part of the text.
    Search,
    /// The expression is the pattern of a [`Substitution`].
    Rewrite,
}

/// A valid expression. A clone is cheap.
#[derive(Clone, derive_more::Debug)]
#[debug("{:?}", _0.key)]
pub struct Regex(Arc<Shared>);

struct Shared {
    key: (RegexUse, String),
    translation: Translation,
    cost: OnceLock<RegexCost>,
    engine: OnceLock<Result<Engine, RegexError>>,
}

enum Engine {
    /// Takes one step for each byte, and needs no memory to search.
    Dfa(Box<dense::DFA<Vec<u32>>>),
    /// An expression without a complete DFA. A search may have to visit each state of its NFA for each byte.
    Nfa(regex::bytes::Regex),
}

/// What it takes to compile an expression to a DFA.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct RegexCost {
    /// An upper bound of the work, also of an attempt that fails. A step takes 2 to 30 nanoseconds.
    pub steps: usize,
    /// The size of the NFA and the DFA. `None` if the DFA is not small, as that of `[ab]*a[ab]{20}`. Also `None` if the
    /// expression ignores case and has a large class, such as `(?i)[\W_]`, or if it has very many parts that match
    /// the empty string.
    pub bytes: Option<usize>,
}

impl Regex {
    /// The most steps of one match, and of finding or rewriting one request's route: some milliseconds. A step reads
    /// about one byte. Without a bound, the routes of one namespace could stall a gateway that others share.
    pub const MATCH_STEPS_MAX: usize = 2 << 20;

    /// Checks an expression without compiling it. Use this to validate a configuration.
    pub fn parse(expression: &str, usage: RegexUse) -> Result<Self, RegexError> {
        let key = (usage, expression.to_owned());
        let interned = || INTERNED.lock().unwrap_or_else(PoisonError::into_inner);
        if let Some(known) = interned().get(&key).and_then(Weak::upgrade) {
            return Ok(Self(known));
        }
        let translation = translate(expression)?;
        let shared = Arc::new(Shared { key: key.clone(), translation, cost: OnceLock::new(), engine: OnceLock::new() });
        interned().insert(key, Arc::downgrade(&shared));
        Ok(Self(shared))
    }

    /// Parses an expression and compiles it now, so that no request waits for that.
    pub fn compile(expression: &str, usage: RegexUse) -> Result<Self, RegexError> {
        let regex = Self::parse(expression, usage)?;
        if DEFERRED.with_borrow_mut(|deferred| deferred.as_mut().map(|all| all.push(regex.clone()))).is_none() {
            regex.engine().as_ref().map_err(Clone::clone)?;
        }
        Ok(regex)
    }

    /// Runs `load`, in which [`Self::compile`] only parses. Also returns each expression that it would have compiled.
    ///
    /// The control plane runs the proxy's decoder in this way. It then knows all expressions of a resource, whichever
    /// fields have them.
    pub fn without_compiling<T>(load: impl FnOnce() -> T) -> (T, Vec<Self>) {
        /// Ends the mode also after a panic.
        struct Restore(Option<Vec<Regex>>);

        impl Drop for Restore {
            fn drop(&mut self) {
                DEFERRED.set(self.0.take());
            }
        }

        let _restore = Restore(DEFERRED.replace(Some(Vec::new())));
        (load(), DEFERRED.take().unwrap_or_default())
    }

    /// The expression as it was written.
    pub fn as_str(&self) -> &str {
        &self.0.key.1
    }

    /// What the expression was parsed for.
    pub fn usage(&self) -> RegexUse {
        self.0.key.0
    }

    /// Builds the DFA to measure it, unless that was done before. It takes at most 70 million steps.
    pub fn cost(&self) -> RegexCost {
        *self.0.cost.get_or_init(|| {
            let Some(nfa) = self.nfa() else { return RegexCost { steps: NFA_BYTES_MAX, bytes: None } };
            let mut cost = RegexCost::default();
            for limit in DETERMINIZE_BYTES {
                cost.steps = nfa.memory_usage() + limit * nfa.byte_classes().alphabet_len();
                cost.bytes = determinize(&nfa, limit).map(|dfa| nfa.memory_usage() + dfa.memory_usage());
                if cost.bytes.is_some() {
                    break;
                }
            }
            cost
        })
    }

    /// Whether every match begins at the start of the text, so that there is at most one. `false` if the expression
    /// ignores case and has a large class.
    pub fn is_anchored(&self) -> bool {
        let translation = &self.0.translation;
        let hir = || regex_syntax::ParserBuilder::new().utf8(false).build().parse(&translation.text).ok();
        !translation.is_slow_to_compile()
            && hir().is_some_and(|hir| hir.properties().look_set_prefix().contains(regex_syntax::hir::Look::Start))
    }

    /// The number of capture groups that a replacement can reference, without the whole match.
    pub fn groups(&self) -> usize {
        self.0.translation.groups.min(GROUPS_MAX as usize)
    }

    /// The most steps for each byte that RE2 takes to find the capture groups of a match.
    pub fn submatch_steps(&self) -> usize {
        // Each state of the NFA carries the positions of all groups.
        self.0.translation.size * self.0.translation.groups.max(1)
    }

    /// What one search in a text of this length counts in a request's budget. That exceeds [`Self::MATCH_STEPS_MAX`] if
    /// the search alone could.
    ///
    /// Otherwise it is one step for each byte, also without a complete DFA. No tenant's expression is such a one at a
    /// shared proxy, and an administrator's long list of user agents must not use up the budget of ordinary requests.
    #[inline]
    pub fn steps(&self, bytes: usize) -> usize {
        let worst = bytes.saturating_mul(self.0.translation.size);
        if worst <= Self::MATCH_STEPS_MAX || matches!(self.engine(), Ok(Engine::Dfa(_))) { bytes } else { worst }
    }

    /// Whether the expression matches `text`, which need not be UTF-8. `None` if that could take more than
    /// [`Self::MATCH_STEPS_MAX`] steps.
    pub fn is_match(&self, text: &[u8]) -> Option<bool> {
        if self.steps(text.len()) > Self::MATCH_STEPS_MAX {
            return None;
        }
        // A dot matches no invalid byte, so one such byte in a header would evade an expression such as `.*bot.*`.
        let text = String::from_utf8_lossy(text);
        let input = Input::new(&*text).anchored(Anchored::Yes).earliest(true);
        match self.engine().as_ref().ok()? {
            Engine::Dfa(dfa) => Some(dfa.try_search_fwd(&input).ok()?.is_some()),
            Engine::Nfa(nfa) => Some(nfa.is_match(text.as_bytes())),
        }
    }

    #[expect(clippy::disallowed_methods, reason = "this type is the way to compile an expression")]
    fn engine(&self) -> &Result<Engine, RegexError> {
        self.0.engine.get_or_init(|| {
            let (pattern, cache_bytes) = if self.usage() == RegexUse::Rewrite {
                (self.0.translation.text.clone(), SUBSTITUTION_DFA_BYTES)
            } else if let Some(dfa) = self.nfa().and_then(|nfa| determinize(&nfa, *DETERMINIZE_BYTES.last()?)) {
                return Ok(Engine::Dfa(Box::new(dfa)));
            } else {
                (self.anchored(), DFA_BYTES_MAX)
            };
            // Parsing has limited an estimate of the size. This limit is far above what that estimate can miss.
            let mut builder = regex::bytes::RegexBuilder::new(&pattern);
            let built = builder.size_limit(32 * NFA_BYTES_MAX).dfa_size_limit(cache_bytes).build();
            built.map(Engine::Nfa).map_err(|failure| error(failure.to_string()))
        })
    }

    /// A pattern whose matches begin at the start of the text.
    fn anchored(&self) -> String {
        let text = &self.0.translation.text;
        if self.usage() == RegexUse::Search { format!("^(?s-u:.)*?(?:{text})") } else { format!("^(?:{text})$") }
    }

    /// Builds the NFA. `None` if it is too large for a small DFA, or slow to build.
    #[expect(clippy::disallowed_methods, reason = "this type is the way to compile an expression")]
    fn nfa(&self) -> Option<NFA> {
        if self.0.translation.is_slow_to_compile() {
            return None;
        }
        let config = thompson::Config::new().utf8(false).which_captures(WhichCaptures::None);
        let mut compiler = thompson::Compiler::new();
        compiler.syntax(syntax::Config::new().utf8(false)).configure(config.nfa_size_limit(Some(NFA_BYTES_MAX)));
        compiler.build(&self.anchored()).ok()
    }
}

#[expect(clippy::disallowed_methods, reason = "`Regex` is the way to compile an expression")]
fn determinize(nfa: &NFA, bytes_max: usize) -> Option<dense::DFA<Vec<u32>>> {
    let limits = dense::Config::new().dfa_size_limit(Some(DFA_BYTES_MAX)).determinize_size_limit(Some(bytes_max));
    dense::Builder::new().configure(limits.start_kind(StartKind::Anchored).accelerate(false)).build_from_nfa(nfa).ok()
}

impl Drop for Shared {
    fn drop(&mut self) {
        let mut interned = INTERNED.lock().unwrap_or_else(PoisonError::into_inner);
        // Another thread may have parsed the same expression again.
        if interned.get(&self.key).is_some_and(|known| known.strong_count() == 0) {
            interned.remove(&self.key);
        }
    }
}

/// Replaces every match of an expression in a string.
#[derive(Clone, Debug)]
pub struct Substitution {
    pattern: Regex,
    replacement: String,
}

impl Substitution {
    /// An upper bound of what searches keep in memory in addition to the compiled expression, bytes for each thread.
    pub const CACHE_BYTES: usize = 256 << 10;

    /// Checks RE2's replacement text, in which `\1` is the first group. `pattern` must be for [`RegexUse::Rewrite`].
    pub fn new(pattern: Regex, replacement: &str) -> Result<Self, RegexError> {
        Ok(Self { replacement: convert_replacement(&pattern, replacement)?, pattern })
    }

    /// The text with all matches replaced. `None` if that could take more than `steps_max` steps, or add more than
    /// `bytes_max` bytes.
    pub fn apply<'a>(&self, text: &'a [u8], steps_max: usize, bytes_max: usize) -> Option<Cow<'a, [u8]>> {
        let Ok(Engine::Nfa(pattern)) = self.pattern.engine() else { return None };
        // Each search may read the whole rest, so all of them take quadratic time: `.*[^a]|a` in `aaa…`.
        let search = |start: usize| (text.len() - start).saturating_mul(self.pattern.0.translation.size);
        let references = self.replacement.matches('$').count();
        let mut steps_left = steps_max.checked_sub(search(0))?;
        let mut bytes_left = bytes_max;
        for found in pattern.find_iter(text) {
            steps_left = steps_left.checked_sub(search(found.end()))?;
            bytes_left = bytes_left.checked_sub(self.replacement.len() + references * found.len())?;
        }
        Some(pattern.replace_all(text, self.replacement.as_bytes()))
    }
}

/// Converts RE2's replacement text for the `regex` crate.
fn convert_replacement(regex: &Regex, text: &str) -> Result<String, RegexError> {
    let mut converted = String::with_capacity(text.len());
    let mut chars = text.chars();
    while let Some(char) = chars.next() {
        match char {
            '$' => converted.push_str("$$"),
            '\\' => match chars.next() {
                Some('\\') => converted.push('\\'),
                Some(digit) if digit.to_digit(10).is_some_and(|group| group as usize <= regex.groups()) => {
                    converted.extend(["${", digit.to_string().as_str(), "}"]);
                }
                Some(digit @ '0'..='9') => return Err(error(format!("the expression has no group \\{digit}"))),
                _ => return Err(error("after a backslash, only a digit or another backslash is allowed")),
            },
            other => converted.push(other),
        }
    }
    Ok(converted)
}

#[cfg(test)]
mod tests;
