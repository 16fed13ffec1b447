use std::time::{Duration, SystemTime};

use message::Headers;
use proto::google::protobuf::{Struct, Value, value::Kind};

use super::*;
use crate::{ConnectionInfo, Direction, HttpInfo, ResponseFlags};

fn record() -> StreamInfo {
    let mut headers = Headers::default();
    headers.insert("x-request-id", "r-1");
    let connection = ConnectionInfo::plaintext(([10, 0, 0, 1], 4000).into(), ([10, 0, 0, 2], 80).into());
    let http = HttpInfo {
        method: "GET".to_owned(),
        path: "/a?user=jason&x".to_owned(),
        status: 503,
        headers,
        ..HttpInfo::default()
    };
    let started = SystemTime::UNIX_EPOCH + Duration::from_millis(1_700_000_000_123);
    let begun = StreamInfo::begin(Direction::Inbound, connection, Some(http));
    StreamInfo { started, duration: Duration::from_micros(12_900), flags: ResponseFlags::NO_HEALTHY_UPSTREAM, ..begun }
}

#[test]
fn operators_are_replaced_as_in_envoy() {
    for (format, expected) in [
        ("", ""),
        ("100 %%", "100 %"),
        ("[%START_TIME%] %RESPONSE_CODE% %RESPONSE_FLAGS%", "[2023-11-14T22:13:20.123Z] 503 UH"),
        ("%START_TIME(%Y/%m/%d %H:%M:%S.%3f)%", "2023/11/14 22:13:20.123"),
        ("%START_TIME(%s)% %EMIT_TIME(%E6S)%", "1700000000 20.135900"),
        ("%REQ(:METHOD)% %REQ(X-ENVOY-ORIGINAL-PATH?:PATH)% %PROTOCOL%", "GET /a?user=jason&x HTTP/1.1"),
        ("%REQ(X-Request-Id):2%|%REQ(absent)%|%RESP(x)%", "r-|-|-"),
        ("%QUERY_PARAM(user)% %QUERY_PARAM(x)%", "jason -"),
        ("%DURATION% %DOWNSTREAM_REMOTE_ADDRESS% %DOWNSTREAM_LOCAL_PORT%", "12 10.0.0.1:4000 80"),
    ] {
        assert_eq!(Format::compile(format).expect(format).text(&record(), "-"), expected, "{format}");
    }
}

#[test]
fn unsupported_operators_are_rejected_by_name() {
    for (format, expected) in [
        ("%FILTER_STATE(a)%", "%FILTER_STATE%"),
        ("%DURATION(a)%", "%DURATION(a)%"),
        ("%START_TIME(%Q)%", "%Q"),
        ("%START_TIME(%n)%", "%n"),
        ("%START_TIME(%%-n)%", "%%-n"),
        ("50 % off", "not a command operator"),
        ("%REQ(a%", "not a command operator"),
    ] {
        let reason = Format::compile(format).expect_err(format).to_string();
        assert!(reason.contains(expected), "{reason}");
    }
}

#[test]
fn the_default_format_of_istio_is_supported() {
    let istio = "[%START_TIME%] \"%REQ(:METHOD)% %REQ(X-ENVOY-ORIGINAL-PATH?:PATH)% %PROTOCOL%\" %RESPONSE_CODE% \
                 %RESPONSE_FLAGS% %RESPONSE_CODE_DETAILS% %CONNECTION_TERMINATION_DETAILS% \
                 \"%UPSTREAM_TRANSPORT_FAILURE_REASON%\" %BYTES_RECEIVED% %BYTES_SENT% %DURATION% \
                 %RESP(X-ENVOY-UPSTREAM-SERVICE-TIME)% \"%REQ(X-FORWARDED-FOR)%\" \"%REQ(USER-AGENT)%\" \
                 \"%REQ(X-REQUEST-ID)%\" \"%REQ(:AUTHORITY)%\" \"%UPSTREAM_HOST%\" %UPSTREAM_CLUSTER_RAW% \
                 %UPSTREAM_LOCAL_ADDRESS% %DOWNSTREAM_LOCAL_ADDRESS% %DOWNSTREAM_REMOTE_ADDRESS% \
                 %REQUESTED_SERVER_NAME% %ROUTE_NAME%\n";
    let line = LineFormat::text(istio).expect("valid").line(&record());
    let expected = "[2023-11-14T22:13:20.123Z] \"GET /a?user=jason&x HTTP/1.1\" 503 UH - - \"-\" 0 0 12 - \"-\" \"-\" \
                    \"r-1\" \"-\" \"-\" - - 10.0.0.2:80 10.0.0.1:4000 - -\n";
    assert_eq!(String::from_utf8_lossy(&line), expected);
}

#[test]
fn json_keeps_the_types_of_values() {
    let text = |text: &str| Value { kind: Some(Kind::StringValue(text.to_owned())) };
    let inner = Struct { fields: [("id".to_owned(), text("id=%REQ(x-request-id)%"))].into() };
    let fields = [
        ("status".to_owned(), text("%RESPONSE_CODE%")),
        ("route".to_owned(), text("%ROUTE_NAME%")),
        ("request".to_owned(), Value { kind: Some(Kind::StructValue(inner)) }),
    ];
    let mut format = LineFormat::json(Struct { fields: fields.into() }).expect("valid");
    let line = |format: &LineFormat| String::from_utf8(format.line(&record())).expect("a text");
    assert_eq!(line(&format), "{\"request\":{\"id\":\"id=r-1\"},\"route\":null,\"status\":503}\n");
    format.omit_empty = true;
    assert_eq!(line(&format), "{\"request\":{\"id\":\"id=r-1\"},\"status\":503}\n");
}

#[test]
fn header_mutations_share_one_budget() {
    use proto::envoy::config::core::v3::{HeaderValue, HeaderValueOption};
    // Each value copies two fifths of the budget.
    let value = "%REQ(x-request-id)%".repeat(EXPANDED_BYTES_MAX * 2 / 5 / "r-1".len());
    let add = ["a", "b", "c"].map(|key| HeaderValueOption {
        header: Some(HeaderValue { key: key.into(), value: value.clone(), ..HeaderValue::default() }),
        ..HeaderValueOption::default()
    });
    let mut headers = Headers::default();
    headers.insert("c", "sent");
    let record = record();
    let mut budget = EXPANDED_BYTES_MAX;
    let mut one_by_one = headers.clone();
    for option in add.iter().chain(&add[..1]) {
        let operation = crate::mutation::Mutations::compile(vec![option.clone()], Vec::new()).expect("valid");
        operation.apply_within(&mut one_by_one, &mut budget, |_| Some(&record));
    }
    assert_eq!(["a", "b", "c"].map(|name| one_by_one.contains(name)), [false, true, false]);
    crate::mutation::Mutations::compile(add.into(), Vec::new())
        .expect("valid")
        .apply_with(&mut headers, |_| Some(&record));
    assert_eq!(["a", "b", "c"].map(|name| headers.contains(name)), [true, true, false]);
}
