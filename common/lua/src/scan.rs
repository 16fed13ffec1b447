//! Finds out from a script's tokens what it calls, without running it.
//!
//! The scan knows neither scopes nor types. It takes a name for the script's own if the script may define it anywhere,
//! so it rather misses a failure than warns of code that works.

use std::{
    collections::{HashMap, HashSet},
    sync::{Arc, LazyLock},
};

use types::names::ClusterName;

use crate::{
    host::Limits,
    script::{Script, ScriptError, printable},
    tokens::{self, is_name, is_string, literal},
    vm::Vm,
};

/// Maximum number of warnings about one script.
const WARNINGS_MAX: usize = 16;
/// A warning quotes at most this much of a name.
const NAME_BYTES_MAX: usize = 128;
/// The words that can look like a call of a global. A method has the variable `self` without declaring it.
const KEYWORDS: &str =
    "and break continue do else elseif end false function if in nil not or repeat return self then true until while";

/// The names that a new VM offers, as [`Vm::names`] writes them.
static OFFERED: LazyLock<Option<HashSet<String>>> = LazyLock::new(|| {
    Vm::new(Arc::new(Script::new(String::new(), String::new())), Limits::default()).ok()?.names().ok()
});

/// The tokens of one script.
pub struct Scan<'a> {
    lines: Vec<usize>,
    tokens: Vec<&'a str>,
}

/// The names that a script may define.
#[derive(Default)]
struct Defined<'a> {
    variables: HashSet<&'a str>,
    /// The fields and methods of any table.
    fields: HashSet<&'a str>,
}

impl<'a> Scan<'a> {
    /// Reads the source, which need not compile.
    pub fn new(code: &'a str) -> Self {
        let (lines, tokens) = tokens::split(code).unzip();
        Self { lines, tokens }
    }

    /// The line and the cluster of each use of `httpCall`. The cluster is `None` if the script chooses it at run time.
    pub fn calls(&self) -> Vec<(usize, Option<&'a str>)> {
        // A constant gets a literal, and otherwise occurs only as the cluster of calls.
        let mut constants = HashMap::new();
        for at in (0..self.tokens.len()).filter(|at| is_name(self.tokens[*at]) && !self.is_cluster(*at)) {
            let is_assigned = self.near(at, -1) != "," && self.near(at, 1) == "=" && self.near(at, 3) != "..";
            let value = literal(self.near(at, 2)).filter(|_| is_assigned);
            constants.entry(self.tokens[at]).and_modify(|earlier| *earlier = None).or_insert(value);
        }
        let cluster = |argument: &'a str| literal(argument).or_else(|| *constants.get(argument)?);
        let uses = self.tokens.iter().enumerate().filter(|(_, token)| literal(token).unwrap_or(token) == "httpCall");
        uses.map(|(at, _)| (self.lines[at], cluster(self.near(at, 2)).filter(|_| self.is_cluster(at + 2)))).collect()
    }

    /// What raises an error in the sandbox once a run gets there, each with its first line.
    pub fn warnings(&self) -> Vec<ScriptError> {
        let defined = self.defined();
        let missing = (0..self.tokens.len()).filter_map(|at| {
            let name = printable(self.missing(at, &defined)?.as_bytes(), NAME_BYTES_MAX);
            Some((self.lines[at], format!("the built-in proxy has no {name}")))
        });
        let impossible = self.calls().into_iter().filter_map(|(line, cluster)| {
            let cluster = cluster.filter(|name| ClusterName::parse(name).and_then(ClusterName::host).is_none())?;
            let name = printable(cluster.as_bytes(), NAME_BYTES_MAX);
            Some((line, format!("the cluster \"{name}\" cannot exist: httpCall needs outbound|PORT|SUBSET|HOST")))
        });
        let mut seen = HashSet::new();
        let distinct = missing.chain(impossible).filter(|(_, message)| seen.insert(message.clone()));
        distinct.take(WARNINGS_MAX).map(|(line, message)| ScriptError { line: Some(line), message }).collect()
    }

    /// Describes the name at this index, if the script uses it, and neither the script nor the sandbox defines it.
    fn missing(&self, at: usize, Defined { variables, fields }: &Defined<'_>) -> Option<String> {
        let name = self.tokens[at];
        let offered = OFFERED.as_ref().filter(|_| is_name(name) && !fields.contains(name))?;
        let lacks = |name: String| !offered.contains(&name);
        match self.near(at, -1) {
            ":" => (self.is_called(at) && lacks(format!(":{name}")) && lacks(format!("string.{name}")))
                .then(|| format!("method {name}()")),
            _ if variables.contains(name) => None,
            "." => {
                let library = self.near(at, -2);
                let is_library = offered.contains(library) && !variables.contains(library) && self.near(at, -3) != ".";
                (is_library && self.is_called(at) && lacks(format!("{library}.{name}")))
                    .then(|| format!("function {library}.{name}()"))
            }
            _ => (!offered.contains(name) && KEYWORDS.split(' ').all(|keyword| keyword != name))
                .then(|| format!("global {name}")),
        }
    }

    /// A script cannot have defined a variable that it only ever calls or indexes.
    fn defined(&self) -> Defined<'a> {
        let mut defined = Defined::default();
        for (at, &token) in self.tokens.iter().enumerate() {
            let (previous, next) = (self.near(at, -1), self.near(at, 1));
            let is_declared = self.is_called(at) && self.follows_function(at);
            if !is_name(token) {
                defined.fields.extend(literal(token).filter(|_| next == "]" && self.near(at, 2) == "="));
            } else if matches!(previous, "." | ":") {
                defined.fields.extend((is_declared || next == "=").then_some(token));
            } else {
                let is_indexed = matches!(next, "." | "[") || (next == ":" && self.is_called(at + 2));
                defined.variables.extend((is_declared || !(is_indexed || self.is_called(at))).then_some(token));
                // The field of `{metadata = handle:metadata()}` has a method's result, and not a method.
                let is_field = matches!(previous, "{" | "," | ";") && next == "=" && self.near(at, 3) != ":";
                defined.fields.extend(is_field.then_some(token));
            }
        }
        defined
    }

    /// The token at this distance from an index. It is empty beyond the script.
    fn near(&self, at: usize, distance: isize) -> &'a str {
        at.checked_add_signed(distance).and_then(|at| self.tokens.get(at)).copied().unwrap_or_default()
    }

    fn is_called(&self, at: usize) -> bool {
        let next = self.near(at, 1);
        is_name(self.near(at, 0)) && (matches!(next, "(" | "{") || is_string(next))
    }

    /// Whether the token ends a name such as `a.b:c` that follows the keyword `function`.
    fn follows_function(&self, at: usize) -> bool {
        let before = self.tokens[..at].rchunks(2).find(|pair| !matches!(pair, [_, "." | ":"]));
        matches!(before, Some([.., "function"]))
    }

    /// Whether the token is the whole first argument of `httpCall`.
    fn is_cluster(&self, at: usize) -> bool {
        [-3, -2, -1, 1].map(|distance| self.near(at, distance)) == [":", "httpCall", "(", ","]
    }
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    fn warnings(code: &str) -> String {
        let all: Vec<_> = Scan::new(code).warnings().iter().map(ToString::to_string).collect();
        all.join("; ").replace("the built-in proxy has ", "")
    }

    #[test]
    fn what_the_sandbox_lacks_is_named_once_with_its_line() {
        for (code, expected) in [
            ("local h = nil\nlocal trailers = h:trailers()\nh:trailers()", "line 2: no method trailers()"),
            ("local h, t = nil, {metadata = h:metadata()}", "line 1: no method metadata()"),
            (
                "--[[\n]] local s = [=[\n]]\n]=] local json = require 'cjson' json.encode(1)",
                "line 4: no global require",
            ),
            ("loadfile('a')()\ndofile[[a]]", "line 1: no global loadfile; line 2: no global dofile"),
            ("local f = io.open('a')", "line 1: no global io"),
            ("print(os.getenv('A'))", "line 1: no function os.getenv()"),
            (
                "local h = nil\nlocal AUTH = 'auth' h:httpCall(AUTH, {})",
                "line 2: the cluster \"auth\" cannot exist: httpCall needs outbound|PORT|SUBSET|HOST",
            ),
        ] {
            assert_eq!(warnings(code), expected, "{code}");
        }
    }

    #[test]
    fn code_that_works_has_no_warning() {
        for code in [
            "-- require('a')\nlocal s = 'h:trailers()' .. \"\\\" io.open()\" .. `dofile()` --[==[ ]] x:y() ]==]",
            "function f(h) if (h) then return (h:headers():get('a'):lower()) end end f(1 .. 2.5)",
            "local M = {a = function() end} function M:b() self:a() end function M.n.c() end M:b() M.n:c()",
            "local M = {} M.d = print M['e'] = print M:d() M:e() function string.twice() end print(('a'):twice())",
            "_G.shared = print shared() if io then io.open() end local unpack = table.missing or unpack",
            "local function f(os, n: number) return os.name(), n end for _, g in ipairs({}) do g() end",
            "local h = nil h:httpCall('outbound|80||a.test', {}) h:timestamp(EnvoyTimestampResolution.MILLISECOND)",
        ] {
            assert_eq!(warnings(code), "", "{code}");
        }
    }

    #[test]
    fn only_a_literal_or_a_constant_is_a_known_cluster() {
        for (code, expected) in [
            ("h:httpCall('a', {})", Some("a")),
            ("local A = [[a]] h:httpCall(A, {})", Some("a")),
            ("h:httpCall('a' .. b, {})", None),
            ("local A = 'a' .. b h:httpCall(A, {})", None),
            ("local A = 'a' A = b h:httpCall(A, {})", None),
            ("local b, A = 'a', c h:httpCall(A, {})", None),
            ("local A = 'a' function f(A) h:httpCall(A, {}) end", None),
            ("pcall(h.httpCall, h, 'a', {})", None),
            ("h['httpCall'](h, 'a', {})", None),
        ] {
            assert_eq!(Scan::new(code).calls(), [(1, expected)], "{code}");
        }
    }

    proptest! {
        #[test]
        fn any_text_can_be_scanned(code in r#"([-\[\]=.:,("'`\\\n aä]|httpCall|function){0,24}"#) {
            prop_assert!(Scan::new(&code).warnings().len() <= WARNINGS_MAX);
        }
    }
}
