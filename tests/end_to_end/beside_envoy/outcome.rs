//! What came of a request, and what should have.

use std::{
    collections::{BTreeMap, BTreeSet},
    fmt,
};

use http::HeaderMap;

use super::{
    backends::Asked,
    exchange::{Answer, CLOSED},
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
    // Envoy marks copies for mirrors as internal, whoever sent the request. Ours does not: applications trust the header.
    "x-envoy-internal",
    // For a client on the same host, Envoy names the host's own address.
    "x-forwarded-for",
];
/// Of these headers, only the presence counts. Their value is written as `*`.
const PRESENT: &[&str] = &["x-envoy-upstream-service-time", "x-request-id"];

/// What came of all requests of a case.
#[derive(Debug, Default, PartialEq, Eq)]
pub(super) struct Outcome {
    answers: BTreeSet<Result<Answer, String>>,
    /// What the backends were asked by each request.
    asked: BTreeSet<Vec<Asked>>,
}

/// What is expected of a case. Fields that are empty do not matter.
#[derive(Debug, Default)]
pub(super) struct Expected {
    /// `None`: the connection is closed without a response.
    status: Option<u16>,
    text: String,
    backends: BTreeSet<String>,
    asked: Option<Vec<String>>,
    response: Vec<(String, Option<String>)>,
    seen: Vec<(String, Option<String>)>,
}

/// The headers that count.
pub(super) fn headers(all: &HeaderMap) -> BTreeMap<String, String> {
    let mut headers = BTreeMap::<String, String>::new();
    for (name, value) in all.iter().filter(|(name, _)| !IGNORED.contains(&name.as_str())) {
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
                (None, Some(("asked", "none"))) => expected.asked = Some(Vec::new()),
                (None, Some(("asked", backends))) => {
                    expected.asked.insert(backends.split(',').map(str::to_owned).collect()).sort();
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
    pub(super) fn is_complete(&self, asked: &[Asked]) -> bool {
        asked.len() >= self.asked.as_ref().map_or(0, Vec::len)
    }
}

impl Outcome {
    /// Adds one request's. It was sent to `port`, which is another one for each proxy. Headers get `PORT` in its place.
    pub(super) fn add(&mut self, mut answer: Result<Answer, String>, mut asked: Vec<Asked>, port: u16) {
        let seen = asked.iter_mut().map(|asked| &mut asked.headers);
        for (name, value) in answer.iter_mut().map(|answer| &mut answer.headers).chain(seen).flatten() {
            if matches!(&**name, "location" | "x-forwarded-port") {
                *value = value.replace(&port.to_string(), "PORT");
            }
        }
        // The text of a proxy's own answer is for people: each proxy has its own.
        let answer = answer.map(|answer| {
            let is_own = !answer.headers.contains_key("backend") && answer.status >= 400;
            if is_own {
                Answer { body: String::new(), headers: without_text(answer.headers), ..answer }
            } else {
                answer
            }
        });
        self.answers.insert(answer);
        self.asked.insert(asked);
    }

    /// What is not as expected.
    pub(super) fn unlike(&self, expected: &Expected) -> Option<String> {
        let mut backends = BTreeSet::new();
        for answer in &self.answers {
            let answer = match answer {
                Ok(answer) => answer,
                Err(problem) if problem == CLOSED && expected.status.is_none() => continue,
                Err(problem) => return Some(problem.clone()),
            };
            if !answer.body.contains(&expected.text) {
                return Some(format!("the body lacks {:?}", expected.text));
            }
            if Some(answer.status) != expected.status {
                return Some(format!("status {} instead of {:?}", answer.status, expected.status));
            }
            for (name, value) in &expected.response {
                let found = answer.headers.get(name);
                if found != value.as_ref() {
                    return Some(format!("the response's {name} is {found:?} instead of {value:?}"));
                }
            }
            backends.extend(answer.headers.get("backend").cloned());
        }
        if !expected.backends.is_empty() && backends != expected.backends {
            return Some(format!("answers of {backends:?} instead of {:?}", expected.backends));
        }
        self.asked.iter().find_map(|asked| unlike(asked, expected))
    }
}

fn unlike(asked: &[Asked], expected: &Expected) -> Option<String> {
    let backends: Vec<_> = asked.iter().map(|asked| asked.backend).collect();
    if expected.asked.as_ref().is_some_and(|asked| backends != *asked) {
        return Some(format!("the backends {backends:?} were asked instead of {:?}", expected.asked));
    }
    let first = asked.first();
    expected.seen.iter().find_map(|(name, value)| {
        let found = match &**name {
            "path" => first.map(|asked| &asked.path),
            name => first.and_then(|asked| asked.headers.get(name)),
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
        for answer in &self.answers {
            match answer {
                Ok(answer) => write!(f, "{} {:?} {:?}", answer.status, answer.body, answer.headers)?,
                Err(problem) => write!(f, "{problem}")?,
            }
        }
        for asked in self.asked.iter().flatten() {
            write!(f, "\n         asked {}: {} {} {:?}", asked.backend, asked.method, asked.path, asked.headers)?;
        }
        Ok(())
    }
}
