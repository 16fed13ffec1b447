//! Trace context propagation: W3C's `traceparent`, and Zipkin's `b3` and `x-b3-…`.
//!
//! - The proxy injects both formats, because an application forwards those that it knows.

use message::Headers;

const TRACEPARENT: &str = "traceparent";
const TRACESTATE: &str = "tracestate";
const B3: &str = "b3";
const B3_TRACE: &str = "x-b3-traceid";
const B3_SPAN: &str = "x-b3-spanid";
const B3_PARENT: &str = "x-b3-parentspanid";
const B3_SAMPLED: &str = "x-b3-sampled";
const B3_FLAGS: &str = "x-b3-flags";

/// A span of a trace.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct SpanContext {
    pub(super) trace: u128,
    pub(super) span: u64,
}

/// The trace context extracted from a request's headers.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(super) struct ExtractedContext {
    /// The parent span of the request.
    pub(super) context: Option<SpanContext>,
    /// Whether the trace is sampled. `None`: no sampling decision was made.
    pub(super) sampled: Option<bool>,
}

impl ExtractedContext {
    pub(super) fn extract(headers: &Headers) -> Self {
        let text = |name| headers.get_str(name);
        let w3c = text(TRACEPARENT).and_then(w3c);
        w3c.or_else(|| text(B3).and_then(b3)).unwrap_or_else(|| {
            let context = text(B3_TRACE).zip(text(B3_SPAN)).and_then(|(trace, span)| SpanContext::parse(trace, span));
            let debug = text(B3_FLAGS) == Some("1");
            Self { context, sampled: if debug { Some(true) } else { text(B3_SAMPLED).and_then(decision) } }
        })
    }
}

impl SpanContext {
    fn parse(trace: &str, span: &str) -> Option<Self> {
        let is_hex = |text: &str| text.bytes().all(|byte| byte.is_ascii_hexdigit());
        // Zipkin's trace IDs may have 16 digits.
        if !matches!(trace.len(), 16 | 32) || span.len() != 16 || !is_hex(trace) || !is_hex(span) {
            return None;
        }
        let trace = u128::from_str_radix(trace, 16).ok()?;
        let span = u64::from_str_radix(span, 16).ok()?;
        (trace != 0 && span != 0).then_some(Self { trace, span })
    }

    /// Injects it as the parent of the upstream's spans.
    pub(super) fn inject(self, headers: &mut Headers) {
        let Self { trace, span } = self;
        headers.insert(TRACEPARENT, format!("00-{trace:032x}-{span:016x}-01"));
        headers.insert(B3, format!("{trace:032x}-{span:016x}-1"));
        headers.insert(B3_TRACE, format!("{trace:032x}"));
        headers.insert(B3_SPAN, format!("{span:016x}"));
        headers.insert(B3_SAMPLED, "1");
        headers.remove(B3_PARENT);
        headers.remove(B3_FLAGS);
    }
}

/// Propagates the decision that the trace is not sampled.
pub(super) fn inject_unsampled(headers: &mut Headers, context: Option<SpanContext>) {
    if !headers.contains(TRACEPARENT) {
        let SpanContext { trace, span } =
            context.unwrap_or_else(|| SpanContext { trace: rand::random(), span: new_id() });
        headers.insert(TRACEPARENT, format!("00-{trace:032x}-{span:016x}-00"));
    }
    for name in [B3, B3_SAMPLED] {
        if !headers.contains(name) {
            headers.insert(name, "0");
        }
    }
}

/// The vendor-specific `tracestate`.
pub(super) fn state(headers: &Headers) -> String {
    let values = headers.get_all(TRACESTATE).filter_map(|value| str::from_utf8(value).ok());
    values.collect::<Vec<_>>().join(",")
}

/// Removes the `tracestate` of another trace.
pub(super) fn remove_state(headers: &mut Headers) {
    headers.remove(TRACESTATE);
}

/// The ID of a span, which is not 0.
pub(super) fn new_id() -> u64 {
    rand::random::<u64>().max(1)
}

/// Parses `VERSION-TRACE-PARENT-FLAGS`. Later versions may have more fields.
fn w3c(text: &str) -> Option<ExtractedContext> {
    let mut fields = text.trim().split('-');
    let version = fields.next()?;
    let trace = fields.next()?;
    let span = fields.next()?;
    let flags = fields.next()?;
    let is_valid = version.len() == 2 && version != "ff" && trace.len() == 32 && flags.len() == 2;
    if !is_valid || (version == "00" && fields.next().is_some()) {
        return None;
    }
    let sampled = u8::from_str_radix(flags, 16).ok()? & 1 == 1;
    Some(ExtractedContext { context: Some(SpanContext::parse(trace, span)?), sampled: Some(sampled) })
}

/// Parses `TRACE-SPAN-SAMPLED-PARENT`, `TRACE-SPAN` or only `SAMPLED`.
fn b3(text: &str) -> Option<ExtractedContext> {
    let mut fields = text.trim().split('-');
    let first = fields.next()?;
    let Some(span) = fields.next() else {
        return Some(ExtractedContext { context: None, sampled: Some(decision(first)?) });
    };
    Some(ExtractedContext {
        context: Some(SpanContext::parse(first, span)?),
        sampled: fields.next().and_then(decision),
    })
}

fn decision(text: &str) -> Option<bool> {
    match text {
        "1" | "d" | "true" => Some(true),
        "0" | "false" => Some(false),
        _ => None,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const TRACE: &str = "4bf92f3577b34da6a3ce929d0e0e4736";

    fn headers(lines: &str) -> Headers {
        let lines = lines.lines().filter_map(|line| line.split_once(": "));
        Headers::from_lines(lines.map(|(name, value)| (name.as_bytes(), value.as_bytes())))
    }

    #[test]
    fn every_form_of_the_headers_is_parsed() {
        let trace = u128::from_str_radix(TRACE, 16).expect("a number");
        let parent = Some(SpanContext { trace, span: 7 });
        let short = Some(SpanContext { trace: 0xa, span: 7 });
        let span = "0000000000000007";
        for (lines, context, sampled) in [
            (String::new(), None, None),
            (format!("traceparent: 00-{TRACE}-{span}-01"), parent, Some(true)),
            (format!("traceparent: 00-{TRACE}-{span}-00\nb3: {TRACE}-{span}-1"), parent, Some(false)),
            (format!("traceparent: cc-{TRACE}-{span}-01-more"), parent, Some(true)),
            (format!("traceparent: 00-{TRACE}-{span}-01-more"), None, None),
            (format!("traceparent: ff-{TRACE}-{span}-01"), None, None),
            (format!("traceparent: 00-{TRACE}-0000000000000000-01"), None, None),
            (format!("traceparent: broken\nb3: {TRACE}-{span}-d"), parent, Some(true)),
            (format!("b3: {TRACE}-{span}"), parent, None),
            ("b3: 0".to_owned(), None, Some(false)),
            (format!("x-b3-traceid: 000000000000000a\nx-b3-spanid: {span}\nx-b3-sampled: 1"), short, Some(true)),
            (format!("x-b3-traceid: {TRACE}\nx-b3-spanid: {span}\nx-b3-flags: 1"), parent, Some(true)),
            ("x-b3-sampled: 0".to_owned(), None, Some(false)),
        ] {
            assert_eq!(ExtractedContext::extract(&headers(&lines)), ExtractedContext { context, sampled }, "{lines}");
        }
    }

    #[test]
    fn each_header_format_alone_propagates_the_trace() {
        let context = SpanContext { trace: 0xabc, span: 7 };
        let mut sampled_headers = headers("x-b3-parentspanid: 1\nx-b3-flags: 0");
        context.inject(&mut sampled_headers);
        let mut unsampled = Headers::default();
        inject_unsampled(&mut unsampled, None);
        for known in
            [&["traceparent"][..], &["b3"], &["x-b3-traceid", "x-b3-spanid", "x-b3-sampled", "x-b3-parentspanid"]]
        {
            let forwarded = |headers: &Headers| -> Headers {
                known.iter().filter_map(|name| Some((*name, headers.get(*name)?))).collect()
            };
            let read = ExtractedContext::extract(&forwarded(&sampled_headers));
            assert_eq!(read, ExtractedContext { context: Some(context), sampled: Some(true) }, "{known:?}");
            assert_eq!(ExtractedContext::extract(&forwarded(&unsampled)).sampled, Some(false), "{known:?}");
        }
    }
}
