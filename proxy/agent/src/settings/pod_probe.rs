//! A probe of a container, which the sidecar of its pod runs for the kubelet.

use std::{
    net::{IpAddr, SocketAddr},
    str::FromStr,
    time::Duration,
};

use http::{
    HeaderMap, HeaderName, HeaderValue,
    header::ACCEPT,
    uri::{Authority, PathAndQuery},
};
use serde_json::Value;
use url::{Position, Url};
use xds::{CheckMethod, HttpCheck};

/// `NAME=JSON`, with a `Probe` of Kubernetes whose port is a number.
#[derive(Clone, Debug)]
pub struct PodProbe {
    /// The name by which the kubelet calls it.
    pub name: String,
    /// The host that the probe names. `None` for the pod's address.
    pub host: Option<String>,
    /// The port of the application.
    pub port: u16,
    /// Whether it uses TLS, without verifying the server.
    pub is_https: bool,
    /// The probe fails after this time.
    pub timeout: Duration,
    action: Action,
}

#[derive(Clone, Debug)]
enum Action {
    Http(PathAndQuery, HeaderMap),
    Grpc(String),
    Tcp,
}

/// Why a string is not a [`PodProbe`].
#[derive(Debug, thiserror::Error)]
#[error("{0}: use NAME=JSON, such as app/readiness={{\"httpGet\":{{\"path\":\"/\",\"port\":8080}}}}")]
pub struct InvalidPodProbe(&'static str);

impl PodProbe {
    /// Whether the first bytes of its connection do not show what it requests, as with TLS and gRPC.
    pub fn is_opaque(&self) -> bool {
        self.is_https || matches!(self.action, Action::Grpc(_))
    }

    /// Whether it passes as soon as its connection is accepted.
    pub fn is_tcp(&self) -> bool {
        matches!(self.action, Action::Tcp)
    }

    /// If `head` is the kubelet's request for this probe: the length of its method and its path.
    pub fn match_request(&self, head: &[u8]) -> Option<usize> {
        let Action::Http(path, headers) = &self.action else { return None };
        let start = format!("GET {path} ");
        // Any other client of this path expects the application's response, and not only the result of the probe.
        let user_agent = headers.get(http::header::USER_AGENT).map_or(&b"kube-probe/"[..], HeaderValue::as_bytes);
        (head.starts_with(start.as_bytes()) && memchr::memmem::find(head, user_agent).is_some()).then_some(start.len())
    }

    /// The probe that follows a redirect. `None` if `location` leads to another host than the `pod`.
    pub fn redirected(&self, location: &HeaderValue, pod: IpAddr) -> Option<Self> {
        let Action::Http(path, headers) = &self.action else { return None };
        let scheme = if self.is_https { "https" } else { "http" };
        let current = Url::parse(&format!("{scheme}://{}{path}", SocketAddr::new(pod, self.port))).ok()?;
        let next = current.join(location.to_str().ok()?).ok().filter(|next| next.host() == current.host())?;
        let action = Action::Http(next[Position::BeforePath..Position::AfterQuery].parse().ok()?, headers.clone());
        Some(Self { action, port: next.port_or_known_default()?, is_https: next.scheme() == "https", ..self.clone() })
    }

    /// The check that the probe makes on its connection to `authority`. `defaults` has the headers to send unless the
    /// probe sets its own.
    pub fn method(&self, authority: Authority, mut defaults: HeaderMap) -> CheckMethod {
        match self.action.clone() {
            Action::Http(path, headers) => {
                defaults.insert(ACCEPT, HeaderValue::from_static("*/*"));
                defaults.extend(headers);
                CheckMethod::Http(HttpCheck::readiness(authority, path, defaults))
            }
            Action::Grpc(service) => CheckMethod::Grpc { authority, service },
            Action::Tcp => CheckMethod::CONNECT,
        }
    }
}

impl FromStr for PodProbe {
    type Err = InvalidPodProbe;

    fn from_str(text: &str) -> Result<Self, InvalidPodProbe> {
        let (name, json) = text.split_once('=').ok_or(InvalidPodProbe("the name is missing"))?;
        let probe: Value = serde_json::from_str(json).map_err(|_| InvalidPodProbe("the probe is not JSON"))?;
        let (handler, action) = match (&probe["httpGet"], &probe["grpc"], &probe["tcpSocket"]) {
            (get, Value::Null, Value::Null) if get.is_object() => (get, http_get(get)?),
            (Value::Null, grpc, Value::Null) if grpc.is_object() => {
                (grpc, Action::Grpc(field(grpc, "service").to_owned()))
            }
            (Value::Null, Value::Null, tcp) if tcp.is_object() => (tcp, Action::Tcp),
            _ => return Err(InvalidPodProbe("the probe needs exactly one of httpGet, tcpSocket and grpc")),
        };
        let port = handler["port"].as_u64().and_then(|port| u16::try_from(port).ok());
        Ok(Self {
            name: name.to_owned(),
            host: Some(field(handler, "host").to_owned()).filter(|host| !host.is_empty()),
            port: port.ok_or(InvalidPodProbe("the port is not a number"))?,
            is_https: field(handler, "scheme") == "HTTPS",
            timeout: Duration::from_secs(probe["timeoutSeconds"].as_u64().unwrap_or_default().max(1)),
            action,
        })
    }
}

fn http_get(get: &Value) -> Result<Action, InvalidPodProbe> {
    let path = field(get, "path");
    let path = format!("/{}", path.strip_prefix('/').unwrap_or(path)).replace(' ', "%20");
    let header = |header: &Value| {
        Some((field(header, "name").parse::<HeaderName>().ok()?, field(header, "value").parse::<HeaderValue>().ok()?))
    };
    let headers: Option<HeaderMap> = get["httpHeaders"].as_array().into_iter().flatten().map(header).collect();
    Ok(Action::Http(
        path.parse().map_err(|_| InvalidPodProbe("the path is invalid"))?,
        headers.ok_or(InvalidPodProbe("a header is invalid"))?,
    ))
}

fn field<'a>(object: &'a Value, name: &str) -> &'a str {
    object[name].as_str().unwrap_or_default()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_redirect_is_followed_within_the_pod() {
        let probe: PodProbe = r#"a={"httpGet":{"path":"/app/up","port":80}}"#.parse().unwrap();
        for (location, expected) in [
            ("login?a=1", Some("80 /app/login?a=1")),
            ("../x", Some("80 /x")),
            ("https://[fd00::1]/x", Some("443 /x")),
            ("//other.test/x", None),
        ] {
            let next = probe.redirected(&HeaderValue::from_static(location), "fd00::1".parse().unwrap());
            let target = |next: PodProbe| {
                if let Action::Http(path, _) = next.action { Some(format!("{} {path}", next.port)) } else { None }
            };
            assert_eq!(next.and_then(target).as_deref(), expected, "{location}");
        }
    }

    #[test]
    fn probes_have_the_defaults_of_kubernetes() {
        let text =
            r#"a/liveness={"httpGet":{"path":"up?a=b","port":80,"httpHeaders":[{"name":"Accept","value":"x"}]}}"#;
        let probe: PodProbe = text.parse().expect("valid");
        assert_eq!((&*probe.name, probe.port, probe.timeout.as_secs()), ("a/liveness", 80, 1));
        let CheckMethod::Http(check) = probe.method(Authority::from_static("a"), HeaderMap::new()) else {
            panic!("not HTTP")
        };
        assert_eq!((check.path.as_str(), check.headers[ACCEPT].as_bytes()), ("/up?a=b", &b"x"[..]));
        for invalid in
            ["{}", "a={}", r#"a={"tcpSocket":{"port":"http"}}"#, r#"a={"tcpSocket":{"port":1},"grpc":{"port":1}}"#]
        {
            assert!(invalid.parse::<PodProbe>().is_err(), "{invalid}");
        }
    }
}
