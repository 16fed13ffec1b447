//! The headers that a route computes from the response of its authorization service, for example to rename one.

use message::Headers;
use proto::{
    envoy::config::core::v3::header_value_option::HeaderAppendAction::AppendIfExistsOrAdd,
    route::{ExternalAuth, Header},
};

use super::{AuthzResponse, check_result::CheckMutations};
use crate::{
    FilterRequest, StreamInfo,
    format::{EXPANDED_BYTES_MAX, Format},
    protobuf::XdsError,
};

/// The names of the headers, with the formats of their values.
#[derive(Debug, Default)]
pub(super) struct DerivedHeaders {
    request: Vec<(String, Format)>,
    response: Vec<(String, Format)>,
}

impl DerivedHeaders {
    pub(super) fn compile(wire: &ExternalAuth) -> Result<Self, XdsError> {
        let compile = |header: &Header| Ok((header.name.clone(), Format::compile(&header.format)?));
        Ok(Self {
            request: wire.derived_request_headers.iter().map(compile).collect::<Result<_, XdsError>>()?,
            response: wire.derived_response_headers.iter().map(compile).collect::<Result<_, XdsError>>()?,
        })
    }

    /// What the formats read: the client's request, and the service's response. `None` if there is no format.
    pub(super) fn input(&self, request: &FilterRequest<'_>, response: &AuthzResponse) -> Option<StreamInfo> {
        if self.request.is_empty() && self.response.is_empty() {
            return None;
        }
        let mut input = request.stream_info();
        input.http.as_mut()?.response_headers = Headers::from(&response.headers);
        Some(input)
    }

    /// Adds the headers to the mutations of an allowed request.
    pub(super) fn add_to(&self, mutations: &mut CheckMutations, input: &StreamInfo) -> Result<(), XdsError> {
        let mut budget = EXPANDED_BYTES_MAX;
        for (name, format) in &self.request {
            match format.text_within(input, "", &mut budget).as_bytes() {
                [] => mutations.remove(name)?,
                value => mutations.replace(name, value)?,
            }
        }
        for (name, format) in &self.response {
            let value = format.text_within(input, "", &mut budget);
            if !value.is_empty() {
                mutations.response.add(name, value.as_bytes(), AppendIfExistsOrAdd)?;
            }
        }
        Ok(())
    }
}
