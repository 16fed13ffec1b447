use proptest::prelude::*;

use super::*;

fn full_match_regex(expression: &str) -> Result<Regex, RegexError> {
    Regex::compile(expression, RegexUse::FullMatch)
}

fn substitution(pattern: &str, replacement: &str) -> Result<Substitution, RegexError> {
    Substitution::new(Regex::compile(pattern, RegexUse::Rewrite)?, replacement)
}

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
        assert_eq!(regex.is_match(text.as_bytes()), Some(expected), "{expression} {text}");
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
        assert!(Regex::parse(expression, RegexUse::FullMatch).is_err(), "{expression}");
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
        let substitution = substitution("/(v[0-9])/(.*)", text).ok();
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
        let substitution = substitution(pattern, &replacement).expect("valid");
        assert_eq!(substitution.apply(path.as_bytes(), 1 << 20, 1 << 18).is_some(), is_replaced, "{pattern}");
    }
}

#[test]
fn only_the_groups_that_a_replacement_can_name_capture() {
    let regex = full_match_regex(&format!("{}(?P<last>b|(c))()", "(a)".repeat(9))).expect("valid");
    assert_eq!(regex.groups(), 9);
    assert_eq!(regex.is_match(b"aaaaaaaaac"), Some(true));
}

#[test]
fn the_cost_of_an_expression_is_that_of_its_dfa() {
    for (expression, steps_max, bytes_max) in [
        (r"/api/v[0-9]+/users/[^/]+/orders(/.*)?", 256 << 10, Some(16 << 10)),
        (r"(?i).*\b(android|iphone|ipad)\b.*", 2 << 20, Some(128 << 10)),
        ("/files/[^/]{1,255}", 8 << 20, Some(1 << 20)),
        ("/[a-zA-Z0-9äöüÄÖÜßéèêàâçîôû]{1,255}", 8 << 20, Some(1 << 20)),
        ("[ab]*a[ab]{20}c", 2 << 20, None),
        ("(?:.(?:a||||||||){28})*", 2 << 20, None),
        (r"(?i)[\W_]", 2 << 20, None),
    ] {
        let cost = Regex::parse(expression, RegexUse::FullMatch).unwrap().cost();
        assert!(cost.steps <= steps_max && cost.bytes <= bytes_max, "{expression}: {cost:?}");
        assert_eq!(cost.bytes.is_some(), bytes_max.is_some(), "{expression}");
    }
}

#[test]
fn a_match_without_a_small_dfa_is_bounded() {
    let path = format!("/{}", "a".repeat(12_000));
    let costly = full_match_regex(&format!("/[ab]*a{}", "[ab]{1000}".repeat(8))).unwrap();
    assert_eq!([path.as_bytes(), b"/a"].map(|text| costly.is_match(text)), [None, Some(false)]);
    assert_eq!(full_match_regex("/[ab]*a[ab]{4}").unwrap().steps(path.len()), path.len());
    // Several lists without a DFA must fit into the budget of one ordinary request.
    assert_eq!(full_match_regex("/[ab]*a[ab]{1000}").unwrap().steps(500), 500);
}

#[test]
fn a_search_matches_any_part() {
    for pattern in ["CN=(ann|bob)$", "CN=(ann|bob)$|[ab]*a[ab]{20}c"] {
        let regex = Regex::compile(pattern, RegexUse::Search).unwrap();
        assert_eq!(["O=é\n,CN=bob", "CN=bobby"].map(|text| regex.is_match(text.as_bytes())), [Some(true), Some(false)]);
    }
}

#[test]
fn equal_expressions_are_compiled_once_and_then_forgotten() {
    let (first, deferred) = Regex::without_compiling(|| full_match_regex("only in this test").unwrap());
    assert!(deferred.len() == 1 && first.0.engine.get().is_none());
    let second = full_match_regex("only in this test").unwrap();
    assert!(first.0.engine.get().is_some());
    let key = first.0.key.clone();
    drop((first, second, deferred));
    assert!(!INTERNED.lock().unwrap().contains_key(&key));
}

#[test]
fn the_largest_valid_expressions_compile() {
    let nested = format!("{}\\b{}", "(".repeat(240), ")".repeat(240));
    let repeated = ["a", ".", r"\pL", r"\P{Zl}", "(?i)[Ā-ǿ]", "(?i)k", "[^é]", r"[^\pL]", "𐍈"].map(|atom| {
        let sizes = [1, 10, 40, 1_000, 3_000, 30_000].into_iter().rev();
        let mut all = sizes.map(|count: usize| format!("{atom}{{{}}}", count.min(1_000)).repeat(count.div_ceil(1_000)));
        all.find(|text| Regex::parse(text, RegexUse::Rewrite).is_ok()).unwrap()
    });
    for expression in repeated.iter().chain([&nested]) {
        assert_eq!(Regex::compile(expression, RegexUse::Rewrite).err(), None, "{expression}");
    }
}

proptest! {
    #[test]
    fn what_parses_also_compiles(text in r"([a-zé0-9:/.*+?|(){}\[\]^$\\-]|\\[dwsbpxuQE]){0,24}") {
        for usage in [RegexUse::FullMatch, RegexUse::Search, RegexUse::Rewrite] {
            prop_assert_eq!(Regex::parse(&text, usage).is_ok(), Regex::compile(&text, usage).is_ok());
        }
    }
}
