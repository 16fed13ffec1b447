//! Header mutations that routes apply to requests and responses.
//!
//! - A value may have command operators, as in access log formats. They see the headers after the removals, and before
//!   the additions.
//! - An empty value changes nothing, unless the configuration says to keep it.
//! - If the command operators copy too much, their remaining headers are removed, so that none keeps what the client
//!   has sent.

use std::sync::Arc;

use http::{HeaderName, HeaderValue, header::HOST};
use message::{
    Headers,
    known::{self, KnownHeader},
};
use proto::envoy::config::core::v3::{HeaderValueOption, header_value_option::HeaderAppendAction};

use super::{
    StreamInfo,
    format::{EXPANDED_BYTES_MAX, Format},
    matcher::StringMatcher,
    protobuf::{XdsError, header_option},
};

/// Removals, then additions in order. Most routes have none, or share those of their virtual host.
#[derive(Clone, Debug, Default)]
pub struct Mutations(Option<Arc<Operations>>);

#[derive(Clone, Debug, Default)]
struct Operations {
    remove_known: Vec<KnownHeader>,
    /// The headers to remove, other than the known ones.
    remove: Vec<HeaderName>,
    /// Matchers for the names of further headers to remove.
    remove_on_match: Vec<StringMatcher>,
    add: Vec<(HeaderName, Value, HeaderAppendAction)>,
    /// The new `host`, which `:authority` sets too.
    host: Option<HeaderValue>,
}

#[derive(Clone, Debug)]
enum Value {
    Literal(HeaderValue),
    Variable { format: Format, keep_empty: bool },
}

impl Mutations {
    /// Parses the headers to add, whose values may have command operators, and the names of those to remove.
    pub fn compile(add: Vec<HeaderValueOption>, remove: Vec<String>) -> Result<Self, XdsError> {
        let mut mutations = Self::default();
        for name in remove {
            let name = header_name(&name)?;
            match KnownHeader::of(name.as_ref()) {
                Some(known) => mutations.operations_mut().remove_known.push(known),
                None => mutations.operations_mut().remove.push(name),
            }
        }
        for option in add {
            mutations.push(option)?;
        }
        Ok(mutations)
    }

    /// Removes the headers whose names match, except for `host`.
    pub(crate) fn removing(names: StringMatcher) -> Self {
        Self(Some(Arc::new(Operations { remove_on_match: vec![names], ..Operations::default() })))
    }

    fn operations_mut(&mut self) -> &mut Operations {
        Arc::make_mut(self.0.get_or_insert_default())
    }

    fn additions(&self) -> &[(HeaderName, Value, HeaderAppendAction)] {
        self.0.as_ref().map_or(&[], |operations| &operations.add)
    }

    fn push(&mut self, option: HeaderValueOption) -> Result<(), XdsError> {
        let (name, value, action, keep_empty) = header_option(option)?;
        let action = HeaderAppendAction::try_from(action).map_err(|error| XdsError::invalid("append_action", error))?;
        self.add_format(&name, &value, action, keep_empty)
    }

    /// Appends these headers.
    pub(crate) fn appending(headers: &[proto::route::Header]) -> Result<Self, XdsError> {
        let mut mutations = Self::default();
        for header in headers {
            mutations.add_format(&header.name, &header.format, HeaderAppendAction::AppendIfExistsOrAdd, false)?;
        }
        Ok(mutations)
    }

    fn add_format(
        &mut self,
        name: &str,
        value: &str,
        action: HeaderAppendAction,
        keep_empty: bool,
    ) -> Result<(), XdsError> {
        let format = Format::compile(value)?;
        match format.as_literal() {
            Some("") if !keep_empty => {}
            Some(text) => self.add(name, text.as_bytes(), action)?,
            None => {
                self.operations_mut().add.push((header_name(name)?, Value::Variable { format, keep_empty }, action));
            }
        }
        Ok(())
    }

    /// Adds a mutation with a literal value.
    pub(crate) fn add(&mut self, name: &str, value: &[u8], action: HeaderAppendAction) -> Result<(), XdsError> {
        let value = HeaderValue::from_bytes(value).map_err(|error| XdsError::invalid("header value", error))?;
        if name.eq_ignore_ascii_case(":authority") || name.eq_ignore_ascii_case("host") {
            self.operations_mut().host = Some(value);
        } else {
            self.operations_mut().add.push((header_name(name)?, Value::Literal(value), action));
        }
        Ok(())
    }

    pub(crate) fn is_empty(&self) -> bool {
        self.0.is_none()
    }

    /// These mutations, then those of the outer level. Envoy uses the same order.
    #[must_use]
    pub fn then(mut self, outer: &Self) -> Self {
        if self.is_empty() {
            return outer.clone();
        }
        let Some(outer) = &outer.0 else { return self };
        let own = self.operations_mut();
        own.remove_known.extend(&outer.remove_known);
        own.remove.extend(outer.remove.iter().cloned());
        own.remove_on_match.extend(outer.remove_on_match.iter().cloned());
        own.add.extend(outer.add.iter().cloned());
        own.host = own.host.take().or_else(|| outer.host.clone());
        self
    }

    /// The new `host`, if it changes.
    pub fn host(&self) -> Option<&HeaderValue> {
        self.0.as_ref()?.host.as_ref()
    }

    /// The added headers whose values have no command operators.
    pub(crate) fn literals(&self) -> impl Iterator<Item = (&HeaderName, &HeaderValue)> {
        self.additions().iter().filter_map(|(name, value, _)| match value {
            Value::Literal(value) => Some((name, value)),
            Value::Variable { .. } => None,
        })
    }

    /// Whether a value has a command operator, which needs the request's `StreamInfo`.
    #[inline]
    pub fn has_operators(&self) -> bool {
        self.additions().iter().any(|(_, value, _)| matches!(value, Value::Variable { .. }))
    }

    /// The headers that it sets or adds to.
    pub(crate) fn added_names(&self) -> impl Iterator<Item = &HeaderName> + Clone {
        self.additions().iter().map(|(name, ..)| name)
    }

    /// Keeps only the additions to the headers that pass the test.
    pub(crate) fn retain_added(&mut self, is_kept: impl Fn(&HeaderName) -> bool) {
        self.operations_mut().add.retain(|(name, ..)| is_kept(name));
    }

    /// Applies mutations that have no command operators.
    pub fn apply(&self, headers: &mut Headers) {
        self.apply_with(headers, |_| None);
    }

    /// Applies the mutations. Only command operators call `stream_info`, with the headers that they are to see.
    pub fn apply_with<'a>(&self, headers: &mut Headers, stream_info: impl FnOnce(&Headers) -> Option<&'a StreamInfo>) {
        if !self.is_empty() {
            let mut budget = EXPANDED_BYTES_MAX;
            self.apply_within(headers, &mut budget, stream_info);
        }
    }

    /// As [`Self::apply_with`], for one of several mutations of a message. `budget`: the bytes that their command
    /// operators may still copy.
    pub fn apply_within<'a>(
        &self,
        headers: &mut Headers,
        budget: &mut usize,
        stream_info: impl FnOnce(&Headers) -> Option<&'a StreamInfo>,
    ) {
        let Some(Operations { remove_known, remove, remove_on_match, add, .. }) = self.0.as_deref() else { return };
        for name in remove_known {
            headers.remove(*name);
        }
        if !remove.is_empty() {
            let is_listed = |name: &[u8]| remove.iter().any(|one| name.eq_ignore_ascii_case(one.as_str().as_bytes()));
            headers.retain(|header| header.known.is_some() || !is_listed(header.name));
        }
        for names in remove_on_match {
            headers.retain(|header| {
                header.known == Some(known::HOST) || !names.matches(header.lowercase_name().as_bytes())
            });
        }
        let stream_info = if *budget > 0 && self.has_operators() { stream_info(headers) } else { None };
        for (name, value, action) in add {
            let value = match (value, stream_info) {
                (Value::Literal(value), _) => Some(value.clone()),
                (Value::Variable { .. }, None) if *budget == 0 => {
                    headers.remove(name);
                    continue;
                }
                (Value::Variable { .. }, None) => None,
                (Value::Variable { format, keep_empty }, Some(stream_info)) => {
                    let text = format.text_within(stream_info, "", budget);
                    if *budget == 0 {
                        headers.remove(name);
                        continue;
                    }
                    HeaderValue::try_from(text).ok().filter(|value| *keep_empty || !value.is_empty())
                }
            };
            let Some(value) = value else { continue };
            match action {
                HeaderAppendAction::AppendIfExistsOrAdd => {
                    headers.append(name, value);
                }
                HeaderAppendAction::AddIfAbsent if headers.contains(name) => {}
                HeaderAppendAction::OverwriteIfExists if !headers.contains(name) => {}
                HeaderAppendAction::AddIfAbsent
                | HeaderAppendAction::OverwriteIfExists
                | HeaderAppendAction::OverwriteIfExistsOrAdd => {
                    headers.insert(name, value);
                }
            }
        }
    }
}

pub(crate) fn header_name(name: &str) -> Result<HeaderName, XdsError> {
    let parsed: HeaderName = name.parse().map_err(|error| XdsError::invalid("header name", error))?;
    if parsed == HOST {
        return Err(XdsError::invalid("header name", "host can be set, but not removed or appended to"));
    }
    Ok(parsed)
}

#[cfg(test)]
mod tests {
    use proto::envoy::config::core::v3::HeaderValue as WireHeader;

    use super::*;

    fn option(key: &str, value: &str, action: HeaderAppendAction) -> HeaderValueOption {
        HeaderValueOption {
            header: Some(WireHeader { key: key.into(), value: value.into(), ..WireHeader::default() }),
            append_action: action.into(),
            ..HeaderValueOption::default()
        }
    }

    #[test]
    fn each_action_behaves_as_in_envoy() {
        use HeaderAppendAction as A;
        for (action, present, absent) in [
            (A::AppendIfExistsOrAdd, vec!["old", "new"], vec!["new"]),
            (A::AddIfAbsent, vec!["old"], vec!["new"]),
            (A::OverwriteIfExistsOrAdd, vec!["new"], vec!["new"]),
            (A::OverwriteIfExists, vec!["new"], vec![]),
        ] {
            let mutations = Mutations::compile(vec![option("x", "new", action)], vec!["gone".into()]).expect("valid");
            for (initial, expected) in [(Some("old"), present), (None, absent)] {
                let mut headers = Headers::default();
                headers.insert("gone", "1");
                if let Some(value) = initial {
                    headers.insert("x", value);
                }
                mutations.apply(&mut headers);
                let values: Vec<_> = headers.get_all("x").map(|value| str::from_utf8(value).expect("text")).collect();
                assert_eq!(values, expected, "{action:?} {initial:?}");
                assert!(!headers.contains("gone"));
            }
        }
    }

    #[test]
    fn only_known_command_operators_are_accepted() {
        for (value, expected) in [("100%%", Some(false)), ("%REQ(x)%", Some(true)), ("%NONE%", None), ("1%", None)] {
            let mutations = Mutations::compile(vec![option("x", value, HeaderAppendAction::AddIfAbsent)], vec![]);
            assert_eq!(mutations.ok().as_ref().map(Mutations::has_operators), expected, "{value}");
        }
    }

    #[test]
    fn setting_host_rewrites_it() {
        let set = option("Host", "other", HeaderAppendAction::OverwriteIfExistsOrAdd);
        let mutations = Mutations::compile(vec![set], vec![]).expect("valid");
        assert_eq!(mutations.host().map(HeaderValue::as_bytes), Some(&b"other"[..]));
    }
}
