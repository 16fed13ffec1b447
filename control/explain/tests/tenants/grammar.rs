//! Generates YAML from the grammars in `data/`.
//!
//! A rule is `name = first | second`, and continues on indented lines. An alternative may be empty. `<name>` stands for
//! any alternative of that rule, and ` --- ` separates documents. No rule may be recursive.

use std::{collections::HashMap, sync::LazyLock};

use proptest::{arbitrary::any, collection::vec, strategy::Strategy};

const FILES: [&str; 6] = [
    include_str!("data/kinds.txt"),
    include_str!("data/world.txt"),
    include_str!("data/tenant.txt"),
    include_str!("data/protected.txt"),
    include_str!("data/secrets.txt"),
    include_str!("data/limits.txt"),
];
/// The most decisions between alternatives in one text.
const CHOICES_MAX: usize = 48;

static RULES: LazyLock<HashMap<String, Vec<String>>> = LazyLock::new(|| {
    let lines: Vec<_> = FILES.into_iter().flat_map(data_lines).collect();
    let mut rules = HashMap::new();
    for rule in lines.join("\n").replace("\n ", " ").lines() {
        let (name, body) = rule.split_once(" =").expect("a rule starts with its name");
        let alternatives: Vec<_> =
            body.split('|').map(|one| one.split_whitespace().collect::<Vec<_>>().join(" ")).collect();
        assert!(rules.insert(name.to_owned(), alternatives).is_none(), "two rules have the name {name}");
    }
    rules
});

/// The lines of a data file that are neither empty nor comments.
pub(crate) fn data_lines(file: &str) -> impl Iterator<Item = &str> {
    file.lines().filter(|line| !line.is_empty() && !line.starts_with('#'))
}

/// Random input for [`expand`]. It shrinks towards the first alternative of each rule.
pub(crate) fn choices() -> impl Strategy<Value = Vec<u8>> {
    vec(any::<u8>(), CHOICES_MAX)
}

/// The text of a rule. Each decision between alternatives takes one of the `choices`.
pub(crate) fn expand(rule: &str, choices: &[u8]) -> String {
    let mut text = String::new();
    append(rule, &mut choices.iter(), &mut text);
    text
}

fn append(rule: &str, choices: &mut std::slice::Iter<'_, u8>, text: &mut String) {
    let mut rest = match alternatives(rule) {
        [only] => only.as_str(),
        all => all[usize::from(*choices.next().expect("CHOICES_MAX is enough")) * all.len() / 256].as_str(),
    };
    while let Some((literal, inner, after)) = first_reference(rest) {
        text.push_str(literal);
        append(inner, choices, text);
        rest = after;
    }
    text.push_str(rest);
}

/// Expansions of a template that together have each alternative in each place, but not each combination.
pub(crate) fn each_choice(template: &str) -> Vec<String> {
    each_choice_except(template, &[])
}

/// As [`each_choice`], but the rules in `fixed` have only their first alternative.
pub(crate) fn each_choice_except(template: &str, fixed: &[&str]) -> Vec<String> {
    let Some((literal, rule, rest)) = first_reference(template) else { return vec![template.to_owned()] };
    let chosen = alternatives(rule).iter().take(if fixed.contains(&rule) { 1 } else { usize::MAX });
    let heads: Vec<_> = chosen.flat_map(|one| each_choice_except(one, fixed)).collect();
    let tails = each_choice_except(rest, fixed);
    let pairs = heads.iter().cycle().zip(tails.iter().cycle()).take(heads.len().max(tails.len()));
    pairs.map(|(head, tail)| format!("{literal}{head}{tail}")).collect()
}

/// The documents of a generated text.
pub(crate) fn documents(text: &str) -> impl Iterator<Item = &str> {
    text.split(" --- ").filter(|document| !document.is_empty())
}

/// Splits a template at its first `<name>`.
fn first_reference(template: &str) -> Option<(&str, &str, &str)> {
    let (literal, rest) = template.split_once('<')?;
    let (rule, rest) = rest.split_once('>')?;
    Some((literal, rule, rest))
}

fn alternatives(rule: &str) -> &'static [String] {
    assert!(RULES.contains_key(rule), "no rule has the name {rule}");
    &RULES[rule]
}
