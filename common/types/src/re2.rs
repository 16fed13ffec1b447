//! Regular expressions of Envoy and Istio, which are written for the RE2 library.
//!
//! - The control plane and the proxy use the same functions. So both accept and reject the same expressions.
//! - An expression means what it means in RE2, or it is rejected: `\d`, `\w`, `\s` and `\b` match ASCII only, and what
//!   only the `regex` crate understands is an error.
//! - One search takes linear time, and the compiled size is limited.

mod literals;

use std::borrow::Cow;

use regex::bytes::{Regex, RegexBuilder};
use regex_automata::{
    dfa::{StartKind, dense},
    nfa::thompson,
    util::syntax,
};
use regex_syntax::ast::{
    AssertionKind, Ast, ClassPerl, ClassPerlKind, ClassSet, ClassSetItem, ClassUnicodeKind, Flag, Flags, FlagsItemKind,
    GroupKind, HexLiteralKind, Literal, LiteralKind, RepetitionKind, RepetitionRange, Span, parse::Parser,
};

/// Longest expression, bytes. Istio's limit is 1,024; generated expressions are a little longer.
const TEXT_BYTES_MAX: usize = 2_048;
/// Largest compiled expression, bytes.
const PROGRAM_BYTES_MAX: usize = 1 << 20;
/// Maximum number of repetitions of one subexpression, with those of the groups around it. Source: RE2's `kMaxRepeat`.
const REPEATS_MAX: u32 = 1_000;
/// A replacement can reference the capture groups up to this one. Later ones do not capture, since each takes memory in
/// every NFA state.
const GROUPS_MAX: u32 = 9;
/// The lazy DFA of a substitution, bytes.
const SUBSTITUTION_DFA_BYTES: usize = 32 << 10;
/// The scripts in `\p{…}` that are supported in addition to the general categories.
const SCRIPTS: &[&str] =
    &["Arabic", "Cyrillic", "Devanagari", "Greek", "Han", "Hangul", "Hebrew", "Hiragana", "Katakana", "Latin", "Thai"];

/// Why a regular expression is rejected.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[error("{0}")]
pub struct RegexError(String);

fn error(text: impl Into<String>) -> RegexError {
    RegexError(text.into())
}

/// Compiles an expression that must match the whole text.
pub fn full_match_regex(expression: &str) -> Result<Regex, RegexError> {
    build(&mut RegexBuilder::new(&translate(expression)?.anchored()))
}

/// An upper bound of the memory of [`full_match_regex`] with all states of its DFA, bytes. 0 if the expression is
/// invalid.
///
/// `None` if the DFA is too large, as that of `[ab]*a[ab]{20}`. Such an expression takes about a hundred times longer
/// per byte. Also `None` if it ignores case and has a large Unicode class: compiling that folds up to a million
/// characters, one by one.
pub fn regex_bytes(expression: &str) -> Option<usize> {
    let Ok(translation) = translate(expression) else { return Some(0) };
    if translation.is_slow_to_compile() {
        return None;
    }
    let fits = |bytes: &usize| {
        let limits = dense::Config::new().dfa_size_limit(Some(2 * bytes)).determinize_size_limit(Some(bytes / 4));
        dense::Builder::new()
            .configure(limits.start_kind(StartKind::Anchored))
            .syntax(syntax::Config::new().utf8(false))
            .thompson(thompson::Config::new().utf8(false).nfa_size_limit(Some(*bytes)))
            .build(&translation.anchored())
            .is_ok()
    };
    [PROGRAM_BYTES_MAX / 64, PROGRAM_BYTES_MAX / 8, PROGRAM_BYTES_MAX].into_iter().find(fits)
}

/// Whether every match of an expression begins at the start of the text, so that there is at most one.
///
/// `false` if it is invalid, or ignores case and has a large Unicode class.
pub fn is_anchored_regex(expression: &str) -> bool {
    let Ok(translation) = translate(expression) else { return false };
    if translation.is_slow_to_compile() {
        return false;
    }
    let parsed = regex_syntax::ParserBuilder::new().utf8(false).build().parse(&translation.text);
    parsed.is_ok_and(|hir| hir.properties().look_set_prefix().contains(regex_syntax::hir::Look::Start))
}

/// The most steps for each byte that RE2 takes to find the capture groups of a match. 0 if the expression is invalid.
pub fn submatch_steps(expression: &str) -> usize {
    // Each state of the NFA carries the positions of all groups.
    translate(expression).map_or(0, |translation| translation.size * translation.groups.max(1))
}

/// Replaces every match of an expression in a string.
#[derive(Clone, Debug)]
pub struct Substitution {
    pattern: Regex,
    /// The most steps that a search takes for one byte.
    steps_per_byte: usize,
    replacement: String,
}

/// Which part of a [`Substitution`] is invalid.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum SubstitutionError {
    /// The regular expression.
    #[error("{0}")]
    Pattern(RegexError),
    /// The text that replaces its matches.
    #[error("{0}")]
    Replacement(RegexError),
}

impl Substitution {
    /// An upper bound of what searches keep in memory in addition to the compiled expression, bytes for each thread.
    pub const CACHE_BYTES: usize = 256 << 10;

    /// Compiles an expression, and RE2's replacement text, in which `\1` is the first group.
    pub fn new(expression: &str, replacement: &str) -> Result<Self, SubstitutionError> {
        let translation = translate(expression).map_err(SubstitutionError::Pattern)?;
        let pattern = build(RegexBuilder::new(&translation.text).dfa_size_limit(SUBSTITUTION_DFA_BYTES))
            .map_err(SubstitutionError::Pattern)?;
        let replacement = convert_replacement(&pattern, replacement).map_err(SubstitutionError::Replacement)?;
        Ok(Self { pattern, steps_per_byte: translation.size, replacement })
    }

    /// The text with all matches replaced. `None` if that could take more than `steps_max` steps, or add more than
    /// `bytes_max` bytes.
    pub fn apply<'a>(&self, text: &'a [u8], steps_max: usize, bytes_max: usize) -> Option<Cow<'a, [u8]>> {
        // Each search may read the whole rest, so all of them take quadratic time: `.*[^a]|a` in `aaa…`.
        let search = |start: usize| (text.len() - start).saturating_mul(self.steps_per_byte);
        let references = self.replacement.matches('$').count();
        let mut steps_left = steps_max.checked_sub(search(0))?;
        let mut bytes_left = bytes_max;
        for found in self.pattern.find_iter(text) {
            steps_left = steps_left.checked_sub(search(found.end()))?;
            bytes_left = bytes_left.checked_sub(self.replacement.len() + references * found.len())?;
        }
        Some(self.pattern.replace_all(text, self.replacement.as_bytes()))
    }
}

/// Converts RE2's replacement text for [`Regex::replace_all`].
fn convert_replacement(regex: &Regex, text: &str) -> Result<String, RegexError> {
    let mut converted = String::with_capacity(text.len());
    let mut chars = text.chars();
    while let Some(char) = chars.next() {
        match char {
            '$' => converted.push_str("$$"),
            '\\' => match chars.next() {
                Some('\\') => converted.push('\\'),
                Some(digit) if digit.to_digit(10).is_some_and(|group| (group as usize) < regex.captures_len()) => {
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

fn build(builder: &mut RegexBuilder) -> Result<Regex, RegexError> {
    builder.size_limit(PROGRAM_BYTES_MAX).build().map_err(|failure| match failure {
        regex::Error::CompiledTooBig(_) => error("it is too large: use fewer or smaller repetitions"),
        other => error(last_line(&other.to_string())),
    })
}

/// The reason in the `regex` crate's message. The lines before it show the expression.
fn last_line(message: &str) -> String {
    message.lines().last().unwrap_or_default().trim_start_matches("error: ").to_owned()
}

/// Checks an expression and writes it in the `regex` crate's form.
fn translate(expression: &str) -> Result<Translation, RegexError> {
    if expression.is_empty() || expression.len() > TEXT_BYTES_MAX {
        return Err(error(format!("it must have 1 to {TEXT_BYTES_MAX} bytes")));
    }
    let expression = literals::escape_literals(expression);
    let ast = Parser::new().parse(&expression).map_err(|failure| error(last_line(&failure.to_string())))?;
    let mut translation =
        Translation { text: String::with_capacity(expression.len()), expression, ..Translation::default() };
    translation.node(&ast, 1)?;
    translation.text.push_str(&translation.expression[translation.copied..]);
    Ok(translation)
}

/// Copies an expression and replaces some parts, in the order of the text.
#[derive(Default)]
struct Translation {
    expression: String,
    text: String,
    /// The number of bytes of `expression` that are in `text`.
    copied: usize,
    /// The number of nodes of the syntax tree, each as often as it is repeated. The NFA grows with it.
    size: usize,
    /// The number of capture groups.
    groups: usize,
    /// Whether any subexpression has the flag `i`.
    ignores_case: bool,
    /// Whether a class has more than 256 characters before it is negated.
    has_large_class: bool,
}

impl Translation {
    fn is_slow_to_compile(&self) -> bool {
        self.ignores_case && self.has_large_class
    }

    fn anchored(&self) -> String {
        format!("^(?:{})$", self.text)
    }

    fn replace(&mut self, span: &Span, by: &str) {
        self.text.push_str(&self.expression[self.copied..span.start.offset]);
        self.text.push_str(by);
        self.copied = span.end.offset;
    }

    /// `repeats` is how often the groups around the node repeat it.
    fn node(&mut self, ast: &Ast, repeats: u32) -> Result<(), RegexError> {
        self.size += repeats as usize;
        match ast {
            Ast::Empty(_) | Ast::Dot(_) => Ok(()),
            Ast::Flags(set) => self.flags(&set.flags),
            Ast::Literal(one) => literal(one),
            Ast::Assertion(assertion) => match assertion.kind {
                AssertionKind::WordBoundary => {
                    self.replace(&assertion.span, r"(?-u:\b)");
                    Ok(())
                }
                AssertionKind::NotWordBoundary => {
                    self.replace(&assertion.span, r"(?-u:\B)");
                    Ok(())
                }
                AssertionKind::StartLine
                | AssertionKind::EndLine
                | AssertionKind::StartText
                | AssertionKind::EndText => Ok(()),
                _ => Err(error(r"of the word boundaries, only \b and \B are supported")),
            },
            Ast::ClassUnicode(class) => {
                self.has_large_class = true;
                unicode(&class.kind)
            }
            Ast::ClassPerl(class) => {
                self.perl(class);
                Ok(())
            }
            Ast::ClassBracketed(class) => self.set(&class.kind),
            Ast::Repetition(repetition) => {
                if matches!(*repetition.ast, Ast::Repetition(_)) {
                    return Err(error("a repetition cannot be repeated without a group"));
                }
                let times = match &repetition.op.kind {
                    RepetitionKind::Range(RepetitionRange::Exactly(times) | RepetitionRange::AtLeast(times)) => *times,
                    RepetitionKind::Range(RepetitionRange::Bounded(_, most)) => *most,
                    _ => 1,
                };
                let repeats = repeats.saturating_mul(times.max(1));
                if repeats > REPEATS_MAX {
                    return Err(error(format!("it repeats a subexpression more than {REPEATS_MAX} times")));
                }
                self.node(&repetition.ast, repeats)
            }
            Ast::Group(group) => {
                let is_word = |name: &str| name.bytes().all(|byte| byte.is_ascii_alphanumeric() || byte == b'_');
                match &group.kind {
                    GroupKind::NonCapturing(set) => self.flags(set)?,
                    // Older versions of RE2 lack the form without P.
                    GroupKind::CaptureName { starts_with_p, name } if !starts_with_p || !is_word(&name.name) => {
                        return Err(error("a named group must be written as (?P<NAME>…), with letters, digits and _"));
                    }
                    GroupKind::CaptureName { .. } | GroupKind::CaptureIndex(_) => self.groups += 1,
                }
                if group.capture_index().is_some_and(|index| index > GROUPS_MAX) {
                    self.replace(&Span::new(group.span.start, group.ast.span().start), "(?:");
                }
                self.node(&group.ast, repeats)
            }
            Ast::Alternation(parts) => parts.asts.iter().try_for_each(|part| self.node(part, repeats)),
            Ast::Concat(parts) => parts.asts.iter().try_for_each(|part| self.node(part, repeats)),
        }
    }

    /// The inside of a bracketed class.
    fn set(&mut self, set: &ClassSet) -> Result<(), RegexError> {
        match set {
            ClassSet::Item(item) => self.item(item),
            ClassSet::BinaryOp(_) => Err(error("operations on character classes (&&, --, ~~) are not supported")),
        }
    }

    fn item(&mut self, item: &ClassSetItem) -> Result<(), RegexError> {
        self.has_large_class |= match item {
            ClassSetItem::Ascii(class) => class.negated,
            ClassSetItem::Perl(class) => class.negated,
            ClassSetItem::Range(range) => u32::from(range.end.c).abs_diff(range.start.c.into()) > 0xff,
            ClassSetItem::Unicode(_) => true,
            _ => false,
        };
        match item {
            ClassSetItem::Empty(_) | ClassSetItem::Ascii(_) => Ok(()),
            ClassSetItem::Literal(one) => literal(one),
            ClassSetItem::Range(range) => literal(&range.start).and_then(|()| literal(&range.end)),
            ClassSetItem::Unicode(class) => unicode(&class.kind),
            ClassSetItem::Perl(class) => {
                self.perl(class);
                Ok(())
            }
            ClassSetItem::Bracketed(_) => Err(error("unknown name of a class in [:…:]")),
            ClassSetItem::Union(union) => union.items.iter().try_for_each(|item| self.item(item)),
        }
    }

    fn perl(&mut self, class: &ClassPerl) {
        let ascii = match (&class.kind, class.negated) {
            (ClassPerlKind::Digit, false) => "[0-9]",
            (ClassPerlKind::Digit, true) => "[^0-9]",
            (ClassPerlKind::Space, false) => r"[\t\n\f\r ]",
            (ClassPerlKind::Space, true) => r"[^\t\n\f\r ]",
            (ClassPerlKind::Word, false) => "[0-9A-Za-z_]",
            (ClassPerlKind::Word, true) => "[^0-9A-Za-z_]",
        };
        self.replace(&class.span, ascii);
    }

    fn flags(&mut self, flags: &Flags) -> Result<(), RegexError> {
        self.ignores_case |= flags.flag_state(Flag::CaseInsensitive) == Some(true);
        let known = |flag: &Flag| {
            matches!(flag, Flag::CaseInsensitive | Flag::MultiLine | Flag::DotMatchesNewLine | Flag::SwapGreed)
        };
        let all_known = flags.items.iter().all(|item| match &item.kind {
            FlagsItemKind::Negation => true,
            FlagsItemKind::Flag(flag) => known(flag),
        });
        if all_known { Ok(()) } else { Err(error("of the flags, only i, m, s and U are supported")) }
    }
}

fn literal(literal: &Literal) -> Result<(), RegexError> {
    match &literal.kind {
        LiteralKind::HexFixed(kind) | LiteralKind::HexBrace(kind) if *kind != HexLiteralKind::X => {
            Err(error(r"a character must be written as \x{…}, not with \u"))
        }
        // Envoy runs RE2 in Latin-1 mode, and rejects the whole resource.
        LiteralKind::HexBrace(_) if u8::try_from(literal.c).is_err() => {
            Err(error(r"Envoy supports no escape above \x{FF}: write the character itself"))
        }
        _ => Ok(()),
    }
}

/// A general category such as `L` or `Lu`, or the name of a script.
fn unicode(kind: &ClassUnicodeKind) -> Result<(), RegexError> {
    match kind {
        ClassUnicodeKind::OneLetter('L' | 'M' | 'N' | 'P' | 'S' | 'Z' | 'C') => Ok(()),
        ClassUnicodeKind::Named(name) if SCRIPTS.contains(&name.as_str()) || is_category(name) => Ok(()),
        _ => Err(error(r"\p supports general categories such as \p{Lu}, and common scripts such as \p{Greek}")),
    }
}

fn is_category(name: &str) -> bool {
    const CATEGORIES: [&str; 31] = [
        "L", "Ll", "Lm", "Lo", "Lt", "Lu", "M", "Mc", "Me", "Mn", "N", "Nd", "Nl", "No", "P", "Pc", "Pd", "Pe", "Pf",
        "Pi", "Po", "Ps", "S", "Sc", "Sk", "Sm", "So", "Z", "Zl", "Zp", "Zs",
    ];
    CATEGORIES.contains(&name)
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    #[test]
    fn expressions_match_as_in_re2() {
        for (expression, text, expected) in [
            ("/a|/b", "/b", true),
            ("/a|/b", "/bc", false),
            (r"/v\d+", "/v12", true),
            (r"/v\d+", "/v\u{0663}", false),
            (r"[\w-]+", "a_b-9", true),
            (r"[\w-]+", "é", false),
            (r"[^\w]", "é", true),
            (r".*\bid\b.*", "an id!", true),
            ("(?i)/ABC.*", "/abcd", true),
            (r"\x41\.", "A.", true),
            ("é{2}", "éé", true),
            ("[]-][-a]{0,10}?", "-a-", true),
            ("[[:digit:]]a", "7a", true),
            (r"/files/[\w-.]+", "/files/a-b.c", true),
            (r"[\d-z]", "a", false),
            (r"[\pL-9]+", "a-9", true),
            (r"[\x41-\x43-z]+", "B-z", true),
            ("[a-c-e]", "d", false),
            ("[--/]", ".", true),
            ("[^]-a]", "_", false),
            ("[a&&b~~]+", "a&b~", true),
            ("[a[b]]", "[]", true),
            ("/orders/{id}/.*", "/orders/{id}/1", true),
            ("a{1, 2}b{01}c{,2}d{", "a{1, 2}b{01}c{,2}d{", true),
            ("a{0}b{1,}c{1,2}", "bbc", true),
            (r"\Q/a.b[\E+", "/a.b[[", true),
            (r"\Q.*", "ab", false),
            (r"\<a\>\101\x{41}", "<a>AA", true),
        ] {
            let regex = full_match_regex(expression).unwrap_or_else(|error| panic!("{expression}: {error}"));
            assert_eq!(regex.is_match(text.as_bytes()), expected, "{expression} {text}");
        }
    }

    #[test]
    fn syntax_that_re2_lacks_is_rejected() {
        let long = "a".repeat(3_000);
        for expression in [
            "",
            "(",
            "a**",
            "(?=a)",
            r"(a)\1",
            r"\u0041",
            r"\u{41}",
            r"\x{100}",
            r"[a-\x{D7FF}]",
            "(?x)a # b",
            "(?P<a.b>x)",
            "(?P<a[0]>x)",
            "(?<a>x)",
            "[--+]",
            "[a",
            r"[a-\d]",
            "[[:alfa:]]",
            r"a\",
            "a{1001}",
            &long,
            "((a{100}){100}){100}",
            r"\p{Alphabetic}",
            r"\w{1000}\pL{1000}",
        ] {
            assert!(full_match_regex(expression).is_err(), "{expression}");
        }
    }

    #[test]
    fn replacements_reference_capture_groups_with_a_backslash() {
        for (text, expected) in [
            (r"/\2/\1", Some("/a/v1")),
            (r"/$1\\", Some(r"/$1\")),
            (r"\0?", Some("/v1/a?")),
            (r"\3", None),
            (r"\x", None),
            (r"a\", None),
        ] {
            let substitution = Substitution::new("/(v[0-9])/(.*)", text).ok();
            let replaced = substitution.and_then(|substitution| substitution.apply(b"/v1/a", 1000, 1000));
            assert_eq!(replaced.as_deref(), expected.map(str::as_bytes), "{text}");
        }
    }

    #[test]
    fn a_substitution_is_bounded_in_time_and_size() {
        let path = "a".repeat(30_000);
        for (pattern, replacement, is_replaced) in [
            ("^a(.*)", r"b\1".to_owned(), true),
            ("a$", "b".repeat(8000), true),
            (".*[^a]|a", "b".to_owned(), false),
            ("(.*){500}", "b".to_owned(), false),
            (".+", r"\0".repeat(100), false),
        ] {
            let substitution = Substitution::new(pattern, &replacement).expect("valid");
            assert_eq!(substitution.apply(path.as_bytes(), 1 << 20, 1 << 18).is_some(), is_replaced, "{pattern}");
        }
    }

    #[test]
    fn only_the_groups_that_a_replacement_can_name_capture() {
        let regex = full_match_regex(&format!("{}(?P<last>b|(c))()", "(a)".repeat(9))).expect("valid");
        assert_eq!(regex.captures_len(), 10);
        assert!(regex.is_match(b"aaaaaaaaac"));
    }

    #[test]
    fn the_size_of_an_expression_includes_its_dfa() {
        assert_eq!(regex_bytes(r"/api/v[0-9]+/users/[^/]+/orders(/.*)?"), Some(16 << 10));
        assert_eq!(regex_bytes(r"(?i).*\b(android|iphone|ipad)\b.*").map(|bytes| bytes <= 128 << 10), Some(true));
        assert_eq!(regex_bytes("/files/[^/]{1,255}"), Some(1 << 20));
        assert_eq!(regex_bytes("[ab]*a[ab]{20}c"), None);
    }

    proptest! {
        #[test]
        fn arbitrary_text_never_panics(text in r"([a-zé0-9:/.*+?|(){}\[\]^$\\-]|\\[dwsbpxuQE]){0,24}") {
            prop_assert_eq!(full_match_regex(&text).is_ok(), Substitution::new(&text, "").is_ok());
        }
    }
}
