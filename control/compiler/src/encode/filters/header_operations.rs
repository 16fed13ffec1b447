//! Encodes the header operations of a listener as Envoy's header mutation filters.

use model::HeaderOperations;
use proto::envoy::{
    config::{
        common::mutation_rules::v3::{
            HeaderMutation as Operation,
            header_mutation::{Action, RemoveOnMatch},
        },
        core::v3::header_value_option::HeaderAppendAction,
    },
    extensions::filters::http::header_mutation::v3::{HeaderMutation, Mutations},
};
use types::names::fold_header_name;

use super::NamedFilter;
use crate::encode::wire::{header_option, safe_regex_matcher};

/// The command operator that reads a header of the request.
const REQUEST_OPERATOR: &str = "REQ";
/// A longer header name is removed only as it is spelled. A proxy could reject its regular expression as too large.
const MATCHED_NAME_BYTES_MAX: usize = 256;
/// Matches the punctuation that a header name may have. It does not match the `:` of a pseudo-header.
const SEPARATOR_PATTERN: &str = "[!-.^-`|~]";

/// The filter with these operations on requests, in this order. `None` if they change nothing.
pub(super) fn for_requests(all: &[&HeaderOperations]) -> Option<NamedFilter> {
    let request_mutations = operations(all, REQUEST_OPERATOR);
    header_mutation("meshstore.request_headers", Mutations { request_mutations, ..Default::default() })
}

/// As [`for_requests`], for responses.
pub(super) fn for_responses(all: &[&HeaderOperations]) -> Option<NamedFilter> {
    let response_mutations = operations(all, "RESP");
    header_mutation("envoy.filters.http.header_mutation", Mutations { response_mutations, ..Default::default() })
}

pub(super) fn header_mutation(name: &str, mutations: Mutations) -> Option<NamedFilter> {
    (mutations != Mutations::default())
        .then(|| NamedFilter::new(name, &HeaderMutation { mutations: Some(mutations), ..Default::default() }))
}

/// Encodes header operations as Envoy's mutations. `operator` is the command operator that reads a header of the same
/// message.
fn operations(all: &[&HeaderOperations], operator: &str) -> Vec<Operation> {
    use HeaderAppendAction::{AddIfAbsent, AppendIfExistsOrAdd, OverwriteIfExistsOrAdd};
    let append = |name: &str, value: &str, action| Action::Append(header_option(name, value, action));
    // A request header is removed in all its spellings, such as with `_` for `-`. Only the exact name is removed if the
    // value reads another spelling, or if an earlier operation has written one.
    let remove = |name: &str, value: &str, written: &[&str]| {
        let is_needed = headers_read(value, operator).any(|read| is_other_spelling(name, read))
            || written.iter().any(|other| is_other_spelling(name, other));
        if operator == REQUEST_OPERATOR && !is_needed {
            remove_all_spellings(name)
        } else {
            Action::Remove(name.to_owned())
        }
    };
    let mut actions = Vec::new();
    let mut written: Vec<&str> = Vec::new();
    for header_operations in all {
        for (from, to) in &header_operations.copy {
            let value = format!("%{operator}({from})%");
            // The target header is removed first. If the source header is missing, the target would otherwise keep the
            // client's value.
            actions.push(remove(to, &value, &written));
            actions.push(append(to, &value, OverwriteIfExistsOrAdd));
            written.push(to.as_str());
        }
        actions.extend(header_operations.remove.iter().map(|name| remove(name, "", &written)));
        for (name, value) in &header_operations.set {
            // The header is removed before it is set. An empty value sets nothing, so the client's value would stay.
            // The client's other spellings of the name would stay, too.
            let has_spellings = operator == REQUEST_OPERATOR && name.contains(is_separator);
            let is_read = headers_read(value, operator).any(|read| read.eq_ignore_ascii_case(name));
            if (value.is_empty() || value.contains('%') || has_spellings) && !is_read {
                actions.push(remove(name, value, &written));
            }
            actions.push(append(name, value, OverwriteIfExistsOrAdd));
            written.push(name.as_str());
        }
        for (headers, action) in
            [(&header_operations.add, AppendIfExistsOrAdd), (&header_operations.set_if_absent, AddIfAbsent)]
        {
            actions.extend(headers.iter().map(|(name, value)| append(name, value, action)));
        }
    }
    actions.into_iter().map(|action| Operation { action: Some(action) }).collect()
}

/// The names in each `%OPERATOR(NAME)%` of a value, also with an alternative as in `%REQ(A?B)%`.
fn headers_read<'a>(value: &'a str, operator: &str) -> impl Iterator<Item = &'a str> {
    let commands = value.split('%').skip(1);
    let arguments = commands.filter_map(move |rest| rest.strip_prefix(operator)?.strip_prefix('(')?.split(')').next());
    arguments.flat_map(|list| list.split('?'))
}

/// Whether two header names differ, but many applications read them as the same name.
fn is_other_spelling(name: &str, other: &str) -> bool {
    !name.eq_ignore_ascii_case(other) && fold_header_name(name) == fold_header_name(other)
}

fn is_separator(character: char) -> bool {
    !character.is_ascii_alphanumeric()
}

/// Removes a header in each spelling that has the same [folded name](fold_header_name).
pub(super) fn remove_all_spellings(name: &str) -> Action {
    if !name.contains(is_separator) || name.len() > MATCHED_NAME_BYTES_MAX {
        return Action::Remove(name.to_owned());
    }
    let pattern = fold_header_name(name).replace('-', SEPARATOR_PATTERN);
    Action::RemoveOnMatch(RemoveOnMatch { key_matcher: Some(safe_regex_matcher(&pattern)) })
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeMap;

    use proto::envoy::r#type::matcher::v3::string_matcher::MatchPattern;

    use super::*;

    #[test]
    fn other_spellings_are_removed_unless_an_operation_needs_them() {
        let pairs = |text: &str| -> Vec<_> {
            let pairs = text.split(' ').filter_map(|pair| pair.split_once('='));
            pairs.map(|(left, right)| (left.to_owned(), right.to_owned())).collect()
        };
        let describe = |operation: Operation| match operation.action.unwrap() {
            Action::Append(_) => "+".to_owned(),
            Action::Remove(name) => name,
            Action::RemoveOnMatch(removal) => match removal.key_matcher.unwrap().match_pattern.unwrap() {
                MatchPattern::SafeRegex(matcher) => matcher.regex.replace(SEPARATOR_PATTERN, "?"),
                other => panic!("{other:?}"),
            },
        };
        for (copy, remove, set, expected) in [
            ("", "X-a.b_c d", "", "x?a?b?c d"),
            ("", "", "x-a=v", "x?a +"),
            ("", "", "x-a=%REQ(x-a)%", "+"),
            ("", "", "x-a=v x_a=v", "x?a + x_a +"),
            ("x-a=x-b", "x-a", "", "x?b + x?a"),
            ("x_a=x-a", "x_a", "", "x-a + x_a"),
        ] {
            let all = HeaderOperations {
                copy: pairs(copy),
                remove: remove.split_whitespace().map(str::to_owned).collect(),
                set: pairs(set).into_iter().collect(),
                add: BTreeMap::new(),
                set_if_absent: BTreeMap::new(),
            };
            let found: Vec<_> = operations(&[&all], REQUEST_OPERATOR).into_iter().map(describe).collect();
            assert_eq!(found.join(" "), expected, "{all:?}");
        }
    }
}
