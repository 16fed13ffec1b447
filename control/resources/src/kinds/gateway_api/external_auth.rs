//! The `ExternalAuth` filter. Source: GEP-1494, in the experimental channel.

use types::names::is_control_header;

use super::{
    items,
    reference::{check_backend_ref, reference},
};
use crate::{
    document::field::{enumeration, message},
    kinds::check::ResourceCheck,
};

message! {
    /// Asks a service whether to allow each request. The client gets the service's denial, which may redirect to a
    /// login. If the service fails, the client gets status 403.
    ExternalAuth {
        /// The protocol of the service.
        protocol: AuthProtocol,
        /// Required. The service. One in another namespace needs a `ReferenceGrant`.
        backend_ref: AuthBackendRef,
        /// The settings for the protocol `GRPC`.
        grpc: GrpcAuth,
        /// The settings for the protocol `HTTP`.
        http: HttpAuth,
        /// Sends the request's body to the service.
        forward_body: ForwardBody,
    }
}

enumeration! {
    /// The protocol of an authorization service.
    AuthProtocol {
        /// The service gets the request's method and path, and allows it with status 200.
        Http = "HTTP",
        /// Envoy's `ext_authz` service.
        Grpc = "GRPC",
    }
}

reference! {
    /// An authorization service.
    AuthBackendRef to Service, "the core group", "Service" {
        /// The port of the service. Required for a Service.
        port: Option<u32>,
    }
}

message! {
    /// The settings of a gRPC authorization service.
    GrpcAuth {
        /// The request headers that the service gets. Default: all.
        allowed_headers: Vec<String>,
    }
}

message! {
    /// The settings of an HTTP authorization service.
    HttpAuth {
        /// Precedes the request's path in the check.
        path: String,
        /// The request headers that the service gets, besides `Host` and `Authorization`.
        allowed_headers: Vec<String>,
        /// The headers of the service's response that an allowed request gets. A client cannot send a listed one.
        /// `Host`, `Content-Length` and hop-by-hop headers cannot be listed. Default: all others, where Gateway
        /// API 1.7.1 has none.
        allowed_response_headers: Vec<String>,
    }
}

message! {
    /// How much of a body an authorization service gets.
    ForwardBody {
        /// A request with a longer body gets status 413. At most 65,535 bytes. Default: 0, which sends no body.
        max_size: u32,
    }
}

impl ExternalAuth {
    pub(crate) fn validate(&self, check: &mut ResourceCheck, field: &str) {
        check_backend_ref(check, &format!("{field}.backendRef"), self.backend_ref.target(""), self.backend_ref.port);
        let HttpAuth { path, allowed_headers, allowed_response_headers } = &self.http;
        for (name, list) in [
            ("grpc.allowedHeaders", &self.grpc.allowed_headers),
            ("http.allowedHeaders", allowed_headers),
            ("http.allowedResponseHeaders", allowed_response_headers),
        ] {
            for (field, header) in items(check, format_args!("{field}.{name}"), list, 0..=64) {
                // The compiler would take `*` for a wildcard.
                check.header_name(field, &header.replace('*', " "));
            }
        }
        for header in allowed_response_headers.iter().filter(|header| is_control_header(header)) {
            let message = format!("{header} controls the forwarding of a request, so the service cannot set it");
            check.error(format_args!("{field}.http.allowedResponseHeaders"), message, "remove it");
        }
        if matches!(self.protocol, AuthProtocol::Http) && allowed_response_headers.is_empty() {
            let message =
                "without this list, the gateway cannot keep a client from forging the headers that the service sets";
            check.warn(
                format_args!("{field}.http.allowedResponseHeaders"),
                message,
                "list each header that the application trusts",
            );
        }
        if !(path.is_empty() || path.starts_with('/') && path.parse::<http::uri::PathAndQuery>().is_ok()) {
            check.error(format_args!("{field}.http.path"), "this is not a path that begins with a slash", "");
        }
        if self.forward_body.max_size > u16::MAX.into() {
            check.error(format_args!("{field}.forwardBody.maxSize"), "the limit is 65535 bytes", "");
        }
    }
}

#[cfg(test)]
mod tests {
    use crate::testing::error_fields;

    #[test]
    fn a_service_cannot_set_a_control_header() {
        for (header, errors) in [("x-user", 0), ("Host", 1), ("content-length", 1), ("Transfer-Encoding", 1)] {
            let auth = format!("{{backendRef: {{name: a, port: 80}}, http: {{allowedResponseHeaders: [{header}]}}}}");
            let spec = format!("{{rules: [{{filters: [{{type: ExternalAuth, externalAuth: {auth}}}]}}]}}");
            assert_eq!(error_fields("HTTPRoute", &spec).len(), errors, "{header}");
        }
    }
}
