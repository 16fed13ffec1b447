//! Access logs that a proxy writes to a file of its host.

use model::{LogFormat, LogSink};
use resources::kinds::config_map::{FileLog, LogEncoding, MeshConfig, json_format};

const STDOUT: &str = "/dev/stdout";

/// The fields of a log in JSON without a format: those of Istio's default, except `upstream_local_address`.
const FIELDS: [(&str, &str); 23] = [
    ("start_time", "%START_TIME%"),
    ("method", "%REQ(:METHOD)%"),
    ("path", "%REQ(X-ENVOY-ORIGINAL-PATH?:PATH)%"),
    ("protocol", "%PROTOCOL%"),
    ("response_code", "%RESPONSE_CODE%"),
    ("response_flags", "%RESPONSE_FLAGS%"),
    ("response_code_details", "%RESPONSE_CODE_DETAILS%"),
    ("connection_termination_details", "%CONNECTION_TERMINATION_DETAILS%"),
    ("upstream_transport_failure_reason", "%UPSTREAM_TRANSPORT_FAILURE_REASON%"),
    ("bytes_received", "%BYTES_RECEIVED%"),
    ("bytes_sent", "%BYTES_SENT%"),
    ("duration", "%DURATION%"),
    ("upstream_service_time", "%RESP(X-ENVOY-UPSTREAM-SERVICE-TIME)%"),
    ("x_forwarded_for", "%REQ(X-FORWARDED-FOR)%"),
    ("user_agent", "%REQ(USER-AGENT)%"),
    ("request_id", "%REQ(X-REQUEST-ID)%"),
    ("authority", "%REQ(:AUTHORITY)%"),
    ("upstream_host", "%UPSTREAM_HOST%"),
    ("upstream_cluster", "%UPSTREAM_CLUSTER%"),
    ("downstream_local_address", "%DOWNSTREAM_LOCAL_ADDRESS%"),
    ("downstream_remote_address", "%DOWNSTREAM_REMOTE_ADDRESS%"),
    ("requested_server_name", "%REQUESTED_SERVER_NAME%"),
    ("route_name", "%ROUTE_NAME%"),
];

/// The default text format. Values that may contain spaces are quoted.
const TEXT: &str = "[%START_TIME%] \"%REQ(:METHOD)% %REQ(X-ENVOY-ORIGINAL-PATH?:PATH)% %PROTOCOL%\" %RESPONSE_CODE% \
    %RESPONSE_FLAGS% %RESPONSE_CODE_DETAILS% %CONNECTION_TERMINATION_DETAILS% \"%UPSTREAM_TRANSPORT_FAILURE_REASON%\" \
    %BYTES_RECEIVED% %BYTES_SENT% %DURATION% %RESP(X-ENVOY-UPSTREAM-SERVICE-TIME)% \"%REQ(X-FORWARDED-FOR)%\" \
    \"%REQ(USER-AGENT)%\" \"%REQ(X-REQUEST-ID)%\" \"%REQ(:AUTHORITY)%\" \"%UPSTREAM_HOST%\" %UPSTREAM_CLUSTER% \
    %UPSTREAM_LOCAL_ADDRESS% %DOWNSTREAM_LOCAL_ADDRESS% %DOWNSTREAM_REMOTE_ADDRESS% %REQUESTED_SERVER_NAME% %ROUTE_NAME%\n";

/// The log of a provider. Without a provider or its format, the `MeshConfig` applies.
pub(super) fn file(provider: Option<&FileLog>, settings: &MeshConfig) -> LogSink {
    let format = match provider.and_then(|file| file.log_format.as_ref()) {
        Some(format) if !format.labels.is_empty() => LogFormat::Json(format.labels.clone()),
        Some(format) if !format.text.is_empty() => LogFormat::Text(format.text.clone()),
        _ => of_mesh(settings),
    };
    let path = provider.map_or(&settings.access_log_file, |file| &file.path);
    LogSink::File {
        path: if path.is_empty() { STDOUT.to_owned() } else { path.clone() },
        format,
        omits_empty_values: provider.is_some_and(|file| file.omit_empty_values),
    }
}

fn of_mesh(settings: &MeshConfig) -> LogFormat {
    let given = &settings.access_log_format;
    let default_fields = || FIELDS.map(|(name, value)| (name.to_owned(), value.to_owned())).into();
    match settings.access_log_encoding {
        LogEncoding::Text => LogFormat::Text(if given.is_empty() { TEXT } else { given }.to_owned()),
        LogEncoding::Json => LogFormat::Json(json_format(given).unwrap_or_else(default_fields)),
    }
}
