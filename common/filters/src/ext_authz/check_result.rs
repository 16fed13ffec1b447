//! The result of an authorization check: allow with header and query mutations, or deny with a response.

use http::{HeaderMap, HeaderName, HeaderValue, StatusCode, Uri, header::HOST};
use message::RequestHead;
use proto::envoy::config::core::v3::{HeaderValueOption, header_value_option::HeaderAppendAction};

use crate::{
    AmbiguousPath,
    mutation::Mutations,
    protobuf::XdsError,
    query::with_parameters,
    sanitizer::{is_peer_identity, remove_aliases},
};

/// A valid decision of the authorization service.
#[derive(Debug)]
pub(super) enum CheckResult {
    /// The request continues, after these mutations.
    Allowed(Box<CheckMutations>),
    /// The client gets this local reply.
    Denied { status: StatusCode, headers: HeaderMap, body: Vec<u8> },
}

/// The mutations that a service requests for a request that it allows, and for the response.
#[derive(Debug, Default)]
pub(super) struct CheckMutations {
    set: Mutations,
    /// Values that are comma-joined to the request's in one field line. Applications that read one line see them all.
    joined: Vec<(HeaderName, HeaderValue)>,
    /// The headers to remove. They are removed after the other mutations.
    remove: Vec<HeaderName>,
    target: Option<Uri>,
    removed_parameters: Vec<String>,
    /// `NAME=VALUE`; they replace all others of that name.
    parameters: Vec<String>,
    pub(super) response: Mutations,
}

impl CheckMutations {
    /// Sets a header of the request. `:path` and `:authority` change its target.
    pub(super) fn set(&mut self, name: &str, value: &[u8], action: HeaderAppendAction) -> Result<(), XdsError> {
        if name != ":path" {
            return self.set.add(name, value, action);
        }
        let target =
            Uri::try_from(value).ok().filter(|target| target.path().starts_with('/') && target.host().is_none());
        self.target = Some(target.ok_or_else(|| XdsError::invalid("header", "an invalid :path"))?);
        Ok(())
    }

    /// Overwrites a header of the request, even if an earlier mutation removes it.
    pub(super) fn replace(&mut self, name: &str, value: &[u8]) -> Result<(), XdsError> {
        self.remove.retain(|removed| removed != name);
        self.set.add(name, value, HeaderAppendAction::OverwriteIfExistsOrAdd)
    }

    /// Adds a value to those that a header of the request has. As in Envoy, a request without the header is not
    /// changed.
    pub(super) fn join(&mut self, name: &str, value: &[u8]) -> Result<(), XdsError> {
        let name = name.parse().map_err(|error| XdsError::invalid("header name", error))?;
        if name == HOST {
            return Err(XdsError::invalid("header name", "host has one value"));
        }
        self.joined.push((name, header_value(value)?));
        Ok(())
    }

    /// Removes a header of the request. A request keeps those without which it is malformed.
    pub(super) fn remove(&mut self, name: &str) -> Result<(), XdsError> {
        if !name.starts_with(':') {
            let name = name.parse().map_err(|error| XdsError::invalid("header name", error))?;
            self.remove.extend(Some(name).filter(|name| *name != HOST));
        }
        Ok(())
    }

    /// Drops the mutations of the headers in which the proxy names its client.
    pub(super) fn keep_peer_identity(&mut self) {
        self.set.retain_added(|name| !is_peer_identity(name));
        self.joined.retain(|(name, _)| !is_peer_identity(name));
        self.remove.retain(|name| !is_peer_identity(name));
    }

    pub(super) fn set_parameter(&mut self, name: String, value: &str) {
        self.parameters.push(format!("{name}={value}"));
        self.removed_parameters.push(name);
    }

    pub(super) fn remove_parameter(&mut self, name: String) {
        self.removed_parameters.push(name);
    }

    /// Applies the mutations to a request, and returns whether there are any. Response mutations are applied later.
    pub(super) fn apply(&self, head: &mut RequestHead) -> Result<bool, XdsError> {
        let no_header = self.set.is_empty() && self.joined.is_empty() && self.remove.is_empty();
        let is_changed = !no_header || self.target.is_some() || !self.removed_parameters.is_empty();
        if let Some(target) = &self.target {
            head.uri = target.clone();
            match AmbiguousPath::of(target.path()) {
                Some(ambiguous) => head.extensions.insert(ambiguous),
                None => head.extensions.remove(),
            };
        }
        remove_aliases(&mut head.headers, &self.set.added_names().chain(&self.remove));
        self.set.apply(&mut head.headers);
        if let Some(host) = self.set.host() {
            head.headers.insert(HOST, host);
        }
        for (name, value) in &self.joined {
            if head.headers.contains(name) {
                head.headers.append_to_list(name, value);
            }
        }
        for name in &self.remove {
            head.headers.remove(name);
        }
        if !self.removed_parameters.is_empty() {
            let removed: Vec<_> = self.removed_parameters.iter().map(String::as_str).collect();
            head.uri = with_parameters(&head.uri, &removed, &self.parameters)
                .ok_or_else(|| XdsError::invalid("query_parameters_to_set", "not valid in a target"))?;
        }
        Ok(is_changed)
    }
}

/// A header that a service changes.
pub(super) struct Header {
    pub(super) name: String,
    pub(super) value: Vec<u8>,
    /// Whether the value is added to others. Most services set this, not `action`.
    pub(super) append: Option<bool>,
    pub(super) action: HeaderAppendAction,
}

pub(super) fn header(option: HeaderValueOption) -> Result<Header, XdsError> {
    #[expect(deprecated, reason = "most services still use it")]
    let append = option.append.map(|append| append.value);
    let action = option.append_action.try_into().map_err(|error| XdsError::invalid("append_action", error))?;
    let header = option.header.ok_or(XdsError::Missing("header"))?;
    let value = if header.value.is_empty() { header.raw_value } else { header.value.into_bytes() };
    Ok(Header { name: header.key, value, append, action })
}

/// Adds a header to a denied response.
pub(super) fn append(headers: &mut HeaderMap, name: &str, value: &[u8]) -> Result<(), XdsError> {
    let name: HeaderName = name.parse().map_err(|error| XdsError::invalid("header name", error))?;
    headers.append(name, header_value(value)?);
    Ok(())
}

fn header_value(value: &[u8]) -> Result<HeaderValue, XdsError> {
    HeaderValue::from_bytes(value).map_err(|error| XdsError::invalid("header value", error))
}
