//! The gRPC status of a rejected change, in Google's richer error model.
//!
//! - Its details are a `google.rpc.BadRequest` for generic tools, and a [`Rejection`] with files and lines.
//! - A status travels in trailers, of which many clients accept only 8 KiB. The limits here keep it below that, after
//!   base64.

use prost::{Message, Name};
use prost_types::Any;
use tonic::{Code, Status};
use tonic_types::pb::{self, bad_request::FieldViolation};

use crate::mesh::{ApplyResponse, Diagnostic, Rejection};

/// The maximum size of all diagnostics of a [`Rejection`] together. Any single one fits, once its texts are cut.
const DIAGNOSTICS_BYTES_MAX: usize = 4000;
/// The maximum size of all field violations of the `BadRequest` together.
const VIOLATIONS_BYTES_MAX: usize = 800;
/// The maximum length of a diagnostic's message or suggestion.
const LONG_TEXT_BYTES_MAX: usize = 1400;
/// The maximum length of any other text in a diagnostic.
const TEXT_BYTES_MAX: usize = 256;

impl Rejection {
    /// Checks the diagnostics of a change.
    ///
    /// # Errors
    /// `InvalidArgument` with details, if there are `errors`.
    pub fn check(errors: &[Diagnostic], warnings: &[Diagnostic]) -> Result<(), Status> {
        let Some(first) = errors.first() else { return Ok(()) };
        let mut kept = first_within(DIAGNOSTICS_BYTES_MAX, errors.iter().chain(warnings).map(shortened));
        let kept_warnings = kept.split_off(kept.len().min(errors.len()));
        let rejection = Self {
            omitted_errors: u32::try_from(errors.len() - kept.len()).unwrap_or(u32::MAX),
            omitted_warnings: u32::try_from(warnings.len() - kept_warnings.len()).unwrap_or(u32::MAX),
            errors: kept,
            warnings: kept_warnings,
        };
        let violations = errors.iter().map(|error| FieldViolation {
            field: cut(&error.field, TEXT_BYTES_MAX),
            description: summary(error),
            ..FieldViolation::default()
        });
        let bad_request = pb::BadRequest { field_violations: first_within(VIOLATIONS_BYTES_MAX, violations) };
        let details = vec![
            Any { type_url: tonic_types::BadRequest::TYPE_URL.to_owned(), value: bad_request.encode_to_vec() },
            Any { type_url: Self::type_url(), value: rejection.encode_to_vec() },
        ];
        let message = format!("nothing was changed. Error 1 of {}: {}", errors.len(), summary(first));
        let status = pb::Status { code: Code::InvalidArgument.into(), message, details };
        Err(Status::with_details(Code::InvalidArgument, &status.message, status.encode_to_vec().into()))
    }

    /// The rejection in the details of a status, if there is one.
    pub fn from_status(status: &Status) -> Option<Self> {
        pb::Status::decode(status.details()).ok()?.details.iter().find_map(|detail| detail.to_msg().ok())
    }
}

impl ApplyResponse {
    /// [`Rejection::check`] for the diagnostics of this response.
    pub fn check(&self) -> Result<(), Status> {
        Rejection::check(&self.errors, &self.warnings)
    }
}

/// The first messages that fit into `bytes_max` as a repeated field.
fn first_within<M: Message>(bytes_max: usize, messages: impl Iterator<Item = M>) -> Vec<M> {
    const TAG_AND_LENGTH_BYTES: usize = 3;
    let mut bytes = 0;
    let fits = |message: &M| {
        bytes += TAG_AND_LENGTH_BYTES + message.encoded_len();
        bytes <= bytes_max
    };
    messages.take_while(fits).collect()
}

fn summary(Diagnostic { resource, field, message, .. }: &Diagnostic) -> String {
    let parts: Vec<_> =
        [resource, field, message].into_iter().map(String::as_str).filter(|part| !part.is_empty()).collect();
    cut(&parts.join(": "), TEXT_BYTES_MAX)
}

fn shortened(diagnostic: &Diagnostic) -> Diagnostic {
    Diagnostic {
        source: cut(&diagnostic.source, TEXT_BYTES_MAX),
        line: diagnostic.line,
        field: cut(&diagnostic.field, TEXT_BYTES_MAX),
        message: cut(&diagnostic.message, LONG_TEXT_BYTES_MAX),
        suggestion: cut(&diagnostic.suggestion, LONG_TEXT_BYTES_MAX),
        resource: cut(&diagnostic.resource, TEXT_BYTES_MAX),
    }
}

fn cut(text: &str, bytes_max: usize) -> String {
    if text.len() <= bytes_max {
        text.to_owned()
    } else {
        format!("{}…", &text[..text.floor_char_boundary(bytes_max)])
    }
}

#[cfg(test)]
mod tests {
    use tonic::codegen::http::HeaderMap;
    use tonic_types::StatusExt;

    use super::*;

    fn diagnostic(text: &str) -> Diagnostic {
        let [source, field, message, suggestion, resource] = [text; 5].map(str::to_owned);
        Diagnostic { source, line: 7, field, message, suggestion, resource }
    }

    #[test]
    fn errors_become_a_status_with_details() {
        let errors = vec![diagnostic("spec.port")];
        let warnings = vec![diagnostic("spec.hosts")];
        assert!(Rejection::check(&[], &warnings).is_ok());
        let status = Rejection::check(&errors, &warnings).unwrap_err();
        assert_eq!(status.get_details_bad_request().unwrap().field_violations[0].field, "spec.port");
        assert_eq!(Rejection::from_status(&status), Some(Rejection { errors, warnings, ..Rejection::default() }));
    }

    #[test]
    fn any_rejection_fits_into_the_trailers() {
        for length in [0, 1, 10, 28, 42, 85, 5000] {
            let many = vec![diagnostic(&"€".repeat(length)); 1000];
            let status = Rejection::check(&many, &many).unwrap_err();
            let mut trailers = HeaderMap::new();
            status.add_header(&mut trailers).unwrap();
            // HTTP/2 counts 32 bytes more for each field.
            let bytes: usize = trailers.iter().map(|(name, value)| name.as_str().len() + value.len() + 32).sum();
            assert!(bytes < 8000, "{length}: {bytes}");
            let rejection = Rejection::from_status(&status).unwrap();
            assert!(!rejection.errors.is_empty());
            assert_eq!(rejection.errors.len() + rejection.omitted_errors as usize, 1000);
            assert_eq!(rejection.omitted_warnings, 1000);
        }
    }
}
