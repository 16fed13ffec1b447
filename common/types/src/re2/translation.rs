//! Checks an RE2 expression, estimates its size, and writes it in the syntax of the `regex` crate. Nothing here
//! compiles an expression, so the work is linear in its text.

use regex_syntax::ast::{
    AssertionKind, Ast, ClassAscii, ClassPerl, ClassPerlKind, ClassSet, ClassSetItem, ClassSetRange, ClassUnicode,
    ClassUnicodeKind, Flag, Flags, FlagsItemKind, GroupKind, HexLiteralKind, Literal, LiteralKind, RepetitionKind,
    RepetitionRange, Span, parse::ParserBuilder,
};
use regex_syntax::hir::{Class, Hir, HirKind};

use super::{RegexError, error, literals};

/// Longest expression, bytes. Istio's limit is 1,024; generated expressions are a little longer.
const TEXT_BYTES_MAX: usize = 2_048;
/// The largest NFA that may become a DFA, bytes.
pub(super) const NFA_BYTES_MAX: usize = 1 << 20;
/// About what one state of an NFA takes.
const STATE_BYTES: usize = 32;
/// About what an NFA takes for a class with characters beyond ASCII, which it matches byte by byte.
const WIDE_CLASS_BYTES: usize = 8 * STATE_BYTES;
/// The most nodes without input in an expression with a DFA.
const EMPTY_NODES_MAX: usize = 128;
/// The deepest nesting of an expression. The `regex` crate allows 250 levels, and the translation adds a few.
const DEPTH_MAX: u32 = 240;
/// Maximum number of repetitions of one subexpression, with those of the groups around it. Source: RE2's `kMaxRepeat`.
const REPEATS_MAX: u32 = 1_000;
/// A replacement can reference the capture groups up to this one. Later ones do not capture, since each takes memory in
/// every NFA state.
pub(super) const GROUPS_MAX: u32 = 9;
/// The scripts in `\p{…}` that are supported in addition to the general categories.
const SCRIPTS: &[&str] =
    &["Arabic", "Cyrillic", "Devanagari", "Greek", "Han", "Hangul", "Hebrew", "Hiragana", "Katakana", "Latin", "Thai"];

/// Checks an expression and writes it in the `regex` crate's form.
pub(super) fn translate(expression: &str) -> Result<Translation, RegexError> {
    if expression.is_empty() || expression.len() > TEXT_BYTES_MAX {
        return Err(error(format!("it must have 1 to {TEXT_BYTES_MAX} bytes")));
    }
    let expression = literals::escape_literals(expression);
    let ast = ParserBuilder::new().nest_limit(DEPTH_MAX).build().parse(&expression);
    let ast = ast.map_err(|failure| error(failure.kind().to_string()))?;
    let mut translation =
        Translation { text: String::with_capacity(expression.len()), expression, ..Translation::default() };
    translation.node(&ast, 1)?;
    translation.text.push_str(&translation.expression[translation.copied..]);
    Ok(translation)
}

/// Copies an expression and replaces some parts, in the order of the text.
#[derive(Default)]
pub(super) struct Translation {
    expression: String,
    pub(super) text: String,
    /// The number of bytes of `expression` that are in `text`.
    copied: usize,
    /// The number of nodes of the syntax tree, each as often as it is repeated. The NFA grows with it.
    pub(super) size: usize,
    /// An estimate of the NFA, from the syntax tree.
    nfa_bytes: usize,
    /// The number of capture groups.
    pub(super) groups: usize,
    /// Whether any subexpression has the flag `i`.
    ignores_case: bool,
    /// Whether a class has more than 256 characters before it is negated.
    has_large_class: bool,
    /// The number of nodes that add only empty transitions to the NFA, each as often as it is repeated.
    empty_nodes: usize,
}

impl Translation {
    /// Compiling a large class that ignores case folds up to a million characters, one by one. And each transition of
    /// a DFA may visit all empty transitions of the NFA, although they count in none of the builder's limits.
    pub(super) fn is_slow_to_compile(&self) -> bool {
        self.ignores_case && self.has_large_class || self.empty_nodes > EMPTY_NODES_MAX
    }

    fn grow(&mut self, bytes: usize, repeats: u32) -> Result<(), RegexError> {
        self.nfa_bytes += bytes * repeats as usize;
        // The estimate may be too high, and must accept each expression whose real NFA is within the limit.
        if self.nfa_bytes > 2 * NFA_BYTES_MAX {
            return Err(error("it is too large: use fewer or smaller repetitions"));
        }
        Ok(())
    }

    fn unicode_class(&mut self, class: &ClassUnicode, repeats: u32) -> Result<(), RegexError> {
        self.has_large_class = true;
        unicode(&class.kind)?;
        let hir = regex_syntax::parse(&self.expression[class.span.start.offset..class.span.end.offset]);
        let ranges = match hir.as_ref().map(Hir::kind) {
            Ok(HirKind::Class(Class::Unicode(class))) => class.ranges().len(),
            _ => 1,
        };
        self.grow(ranges * STATE_BYTES, repeats)
    }

    fn replace(&mut self, span: &Span, by: &str) {
        self.text.push_str(&self.expression[self.copied..span.start.offset]);
        self.text.push_str(by);
        self.copied = span.end.offset;
    }

    /// `repeats` is how often the groups around the node repeat it.
    fn node(&mut self, ast: &Ast, repeats: u32) -> Result<(), RegexError> {
        self.size += repeats as usize;
        self.empty_nodes += if adds_no_input(ast) { repeats as usize } else { 0 };
        let is_wide = match ast {
            Ast::Dot(_) => true,
            Ast::ClassPerl(class) => class.negated,
            Ast::ClassBracketed(class) => class.negated,
            _ => false,
        };
        self.grow(if is_wide { WIDE_CLASS_BYTES } else { STATE_BYTES }, repeats)?;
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
            Ast::ClassUnicode(class) => self.unicode_class(class, repeats),
            Ast::ClassPerl(class) => {
                self.perl(class);
                Ok(())
            }
            Ast::ClassBracketed(class) => self.set(&class.kind, repeats),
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
    fn set(&mut self, set: &ClassSet, repeats: u32) -> Result<(), RegexError> {
        match set {
            ClassSet::Item(item) => self.item(item, repeats),
            ClassSet::BinaryOp(_) => Err(error("operations on character classes (&&, --, ~~) are not supported")),
        }
    }

    fn item(&mut self, item: &ClassSetItem, repeats: u32) -> Result<(), RegexError> {
        self.has_large_class |= match item {
            ClassSetItem::Ascii(class) => class.negated,
            ClassSetItem::Perl(class) => class.negated,
            ClassSetItem::Range(range) => u32::from(range.end.c).abs_diff(range.start.c.into()) > 0xff,
            _ => false,
        };
        let is_wide = match item {
            ClassSetItem::Ascii(ClassAscii { negated, .. }) | ClassSetItem::Perl(ClassPerl { negated, .. }) => *negated,
            ClassSetItem::Range(ClassSetRange { end, .. }) => !end.c.is_ascii(),
            _ => false,
        };
        let is_multibyte = matches!(item, ClassSetItem::Literal(one) if !one.c.is_ascii());
        let narrow = if is_multibyte { STATE_BYTES } else { STATE_BYTES / 4 };
        self.grow(if is_wide { WIDE_CLASS_BYTES } else { narrow }, repeats)?;
        match item {
            ClassSetItem::Empty(_) | ClassSetItem::Ascii(_) => Ok(()),
            ClassSetItem::Literal(one) => literal(one),
            ClassSetItem::Range(range) => literal(&range.start).and_then(|()| literal(&range.end)),
            ClassSetItem::Unicode(class) => self.unicode_class(class, repeats),
            ClassSetItem::Perl(class) => {
                self.perl(class);
                Ok(())
            }
            ClassSetItem::Bracketed(_) => Err(error("unknown name of a class in [:…:]")),
            ClassSetItem::Union(union) => union.items.iter().try_for_each(|item| self.item(item, repeats)),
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

/// Whether a node reads no input of its own, and does not merely join other nodes.
fn adds_no_input(ast: &Ast) -> bool {
    let Ast::Repetition(repetition) = ast else {
        return matches!(ast, Ast::Empty(_) | Ast::Flags(_) | Ast::Assertion(_));
    };
    let mut operand = &*repetition.ast;
    while let Ast::Group(group) = operand {
        operand = &group.ast;
    }
    matches!(operand, Ast::Repetition(_))
        || matches!(
            repetition.op.kind,
            RepetitionKind::Range(RepetitionRange::Exactly(0) | RepetitionRange::Bounded(_, 0))
        )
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
