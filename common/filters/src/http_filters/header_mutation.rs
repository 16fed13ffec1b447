//! Header operations for all requests and responses of a listener. Source: Envoy's
//! `envoy.filters.http.header_mutation`.
//!
//! - Unlike the mutations of a route, each operation sees the result of the one before it.
//! - The proxy applies them, since command operators read its `StreamInfo`.

use std::sync::Arc;

use proto::{
    envoy::{
        config::common::mutation_rules::v3::{HeaderMutation as Operation, header_mutation::Action},
        extensions::filters::http::header_mutation::v3::HeaderMutation as WireFilter,
    },
    google::protobuf::Any,
};

use super::{Decision, FilterRequest, HttpFilter};
use crate::{
    Sanitizer,
    matcher::StringMatcher,
    mutation::Mutations,
    protobuf::{XdsError, reject_unread_fields, take_all, unpack},
};

/// The operations of one filter, in order.
#[derive(Debug)]
pub struct HeaderMutation {
    /// The request header mutations.
    pub request: Vec<Mutations>,
    /// The response header mutations.
    pub response: Vec<Mutations>,
    /// Whether a value has command operators, which need the request's `StreamInfo`.
    pub has_operators: bool,
}

pub(super) fn compile(config: &Any) -> Result<Arc<dyn HttpFilter>, XdsError> {
    let mut wire: WireFilter = unpack(config)?;
    let mut mutations = wire.mutations.take().unwrap_or_default();
    let request = take_all(&mut mutations.request_mutations, operation)?;
    let response = take_all(&mut mutations.response_mutations, operation)?;
    reject_unread_fields(&mutations)?;
    reject_unread_fields(&wire)?;
    let has_operators = request.iter().chain(&response).any(Mutations::has_operators);
    Ok(Arc::new(HeaderMutation { request, response, has_operators }))
}

fn operation(wire: Operation) -> Result<Mutations, XdsError> {
    let mutations = match wire.action.ok_or(XdsError::Missing("action"))? {
        Action::Remove(name) => Mutations::compile(Vec::new(), vec![name])?,
        Action::Append(option) => Mutations::compile(vec![option], Vec::new())?,
        Action::RemoveOnMatch(removal) => {
            Mutations::removing(StringMatcher::compile(removal.key_matcher.ok_or(XdsError::Missing("key_matcher"))?)?)
        }
    };
    if mutations.host().is_some() {
        return Err(XdsError::invalid("header name", "only a route can set host"));
    }
    Ok(mutations)
}

impl HttpFilter for HeaderMutation {
    fn reserve_headers(&self, sanitizer: &mut Sanitizer) {
        if !self.request.is_empty() {
            sanitizer.reserve_all_trailers();
        }
    }

    fn request(&self, _request: &mut FilterRequest<'_>) -> Decision {
        Decision::Continue
    }

    fn header_mutation(&self) -> Option<&HeaderMutation> {
        Some(self)
    }
}
