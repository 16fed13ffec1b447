//! The actual and the expected outcome of a request.

use std::{
    collections::{BTreeMap, BTreeSet},
    fmt,
};

use http::HeaderMap;

use super::{
    backends::SeenRequest,
    exchange::{CLOSED, ObservedResponse},
};

/// Headers that differ from one request to the next.
const IGNORED: &[&str] = &[
    "date",
    "traceparent",
    "tracestate",
    "x-b3-parentspanid",
    "x-b3-sampled",
    "x-b3-spanid",
    "x-b3-traceid",
    "x-case",
    "x-envoy-decorator-operation",
    // Envoy marks mirrored requests as internal, regardless of the client. Ours does not: applications trust the
    // header.
    "x-envoy-internal",
    // For a client on the same host, Envoy names the host's own address.
    "x-forwarded-for",
    // Envoy does not detect routing loops.
    "x-meshstore-hops",
];
/// Of these headers, only the presence is compared. Their value is written as `*`.
const PRESENT: &[&str] = &["x-envoy-upstream-service-time", "x-request-id"];

/// The outcomes of all requests of a case.
#[derive(Debug, Default, PartialEq, Eq)]
pub(super) struct Outcome {
    responses: BTreeSet<Result<ObservedResponse, String>>,
    /// What the backends received for each request.
    seen_requests: BTreeSet<Vec<SeenRequest>>,
}

/// What is expected of a case. Fields that are empty do not matter.
#[derive(Debug, Default)]
pub(super) struct Expected {
    /// `None`: the connection is closed without a response.
    status: Option<u16>,
    text: String,
    backends: BTreeSet<String>,
    seen_requests: Option<Vec<String>>,
    response: Vec<(String, Option<String>)>,
    seen: Vec<(String, Option<String>)>,
}

/// The headers that are compared.
pub(super) fn headers(all: &HeaderMap) -> BTreeMap<String, String> {
    let mut headers = BTreeMap::<String, String>::new();
    for (name, value) in all.iter().filter(|(name, _)| !IGNORED.contains(&name.as_str())) {
        // `Vary: Origin` is not compared, because our CORS filter adds it and Envoy's does not.
        if name == "vary" && value == "Origin" {
            continue;
        }
        let value =
            if PRESENT.contains(&name.as_str()) { "*".into() } else { String::from_utf8_lossy(value.as_bytes()) };
        let entry = headers.entry(name.to_string()).or_default();
        *entry = if entry.is_empty() { value.into_owned() } else { format!("{entry}, {value}") };
    }
    headers
}

impl Expected {
    pub(super) fn parse(text: &str) -> Result<Self, String> {
        let words = shlex::split(text).ok_or("a quote is not closed")?;
        let mut words = words.into_iter();
        let status = match words.next().unwrap_or_default().as_str() {
            CLOSED => None,
            status => Some(status.parse().map_err(|_| "no status after `=>`")?),
        };
        let mut expected = Self { status, ..Self::default() };
        for word in words {
            match (word.strip_prefix('>'), word.split_once(':')) {
                (Some(seen), _) => expected.seen.push(match seen.split_once(':') {
                    Some((name, value)) => (name.to_owned(), Some(value.to_owned())),
                    None => (seen.to_owned(), None),
                }),
                (None, Some(("upstreams", "none"))) => expected.seen_requests = Some(Vec::new()),
                (None, Some(("upstreams", backends))) => {
                    expected.seen_requests.insert(backends.split(',').map(str::to_owned).collect()).sort();
                }
                (None, Some(("text", part))) => part.clone_into(&mut expected.text),
                (None, Some((name, value))) => expected.response.push((name.to_owned(), Some(value.to_owned()))),
                (None, None) if word.starts_with('<') => expected.response.push((word[1..].to_owned(), None)),
                (None, None) => expected.backends = word.split('|').map(str::to_owned).collect(),
            }
        }
        Ok(expected)
    }

    /// Whether nothing is missing in the backends' record of one request.
    pub(super) fn is_complete(&self, seen_requests: &[SeenRequest]) -> bool {
        seen_requests.len() >= self.seen_requests.as_ref().map_or(0, Vec::len)
    }
}

impl Outcome {
    /// Records the outcome of one request. Its `port` differs for each proxy, so headers get `PORT` in its place.
    pub(super) fn add(
        &mut self,
        mut response: Result<ObservedResponse, String>,
        mut seen_requests: Vec<SeenRequest>,
        port: u16,
    ) {
        let seen = seen_requests.iter_mut().map(|seen_requests| &mut seen_requests.headers);
        for (name, value) in response.iter_mut().map(|response| &mut response.headers).chain(seen).flatten() {
            if matches!(&**name, "location" | "x-forwarded-port") {
                *value = value.replace(&port.to_string(), "PORT");
            }
        }
        // The body of a local reply is human-readable, and differs between the proxies.
        let response = response.map(|response| {
            let is_local_reply = !response.headers.contains_key("backend") && response.status >= 400;
            if is_local_reply {
                ObservedResponse { body: String::new(), headers: without_text(response.headers), ..response }
            } else {
                response
            }
        });
        self.responses.insert(response);
        self.seen_requests.insert(seen_requests);
    }

    /// What is not as expected.
    pub(super) fn mismatch(&self, expected: &Expected) -> Option<String> {
        let mut backends = BTreeSet::new();
        for response in &self.responses {
            let response = match response {
                Ok(response) => response,
                Err(problem) if problem == CLOSED && expected.status.is_none() => continue,
                Err(problem) => return Some(problem.clone()),
            };
            if !response.body.contains(&expected.text) {
                return Some(format!("the body lacks {:?}", expected.text));
            }
            if Some(response.status) != expected.status {
                return Some(format!("status {} instead of {:?}", response.status, expected.status));
            }
            for (name, value) in &expected.response {
                let found = response.headers.get(name);
                if found != value.as_ref() {
                    return Some(format!("the response's {name} is {found:?} instead of {value:?}"));
                }
            }
            backends.extend(response.headers.get("backend").cloned());
        }
        if !expected.backends.is_empty() && backends != expected.backends {
            return Some(format!("responses of {backends:?} instead of {:?}", expected.backends));
        }
        self.seen_requests.iter().find_map(|seen_requests| mismatch(seen_requests, expected))
    }
}

fn mismatch(seen_requests: &[SeenRequest], expected: &Expected) -> Option<String> {
    let backends: Vec<_> = seen_requests.iter().map(|seen_requests| seen_requests.backend).collect();
    if expected.seen_requests.as_ref().is_some_and(|seen_requests| backends != *seen_requests) {
        return Some(format!("the backends {backends:?} received requests instead of {:?}", expected.seen_requests));
    }
    let first = seen_requests.first();
    expected.seen.iter().find_map(|(name, value)| {
        let found = match &**name {
            "path" => first.map(|seen_requests| &seen_requests.path),
            name => first.and_then(|seen_requests| seen_requests.headers.get(name)),
        };
        (found != value.as_ref()).then(|| format!("the backend saw {name} as {found:?} instead of {value:?}"))
    })
}

fn without_text(mut headers: BTreeMap<String, String>) -> BTreeMap<String, String> {
    headers.retain(|name, _| !matches!(&**name, "content-length" | "content-type"));
    headers
}

impl fmt::Display for Outcome {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        for response in &self.responses {
            match response {
                Ok(response) => write!(f, "{} {:?} {:?}", response.status, response.body, response.headers)?,
                Err(problem) => write!(f, "{problem}")?,
            }
        }
        for seen_requests in self.seen_requests.iter().flatten() {
            write!(
                f,
                "\n         upstream {}: {} {} {:?}",
                seen_requests.backend, seen_requests.method, seen_requests.path, seen_requests.headers
            )?;
        }
        Ok(())
    }
}
