//! The health check of the workload, in its command-line syntax.

use std::str::FromStr;

use http::Uri;

/// How the proxy probes the workload's health. Connections go to 127.0.0.1.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum HealthCheck {
    /// The workload always counts as healthy.
    None,
    /// The workload has a listening socket on the ports of all inbound listeners. It gets no connection.
    Listening,
    /// The workload accepts TCP connections: on `port`, or on the ports of all inbound listeners.
    Tcp {
        /// The port to connect to.
        port: Option<u16>,
    },
    /// A GET request returns a status from 200 to 399.
    Http {
        /// The port to connect to. `None` means the port of the first inbound listener.
        port: Option<u16>,
        /// Path and query, which start with `/`.
        path: String,
    },
    /// The gRPC health checking protocol reports `SERVING`.
    Grpc {
        /// The port to connect to. `None` means the port of the first inbound listener.
        port: Option<u16>,
        /// The service to check; empty means the whole server.
        service: String,
    },
}

/// The string is not a [`HealthCheck`].
#[derive(Debug, PartialEq, Eq, thiserror::Error)]
#[error("{0:?} is not one of none, tcp, tcp:PORT, http:/PATH, http:PORT/PATH, grpc and grpc:PORT/SERVICE")]
pub struct InvalidHealthCheck(String);

/// Parses `none`, `tcp`, `tcp:PORT`, `http:/PATH`, `http:PORT/PATH`, `grpc`, `grpc:PORT` or `grpc:PORT/SERVICE`.
impl FromStr for HealthCheck {
    type Err = InvalidHealthCheck;

    fn from_str(text: &str) -> Result<Self, InvalidHealthCheck> {
        let invalid = || InvalidHealthCheck(text.to_owned());
        let port = |text: &str| text.parse::<u16>().ok().filter(|port| *port != 0).ok_or_else(invalid);
        match text.split_once(':') {
            None if text == "none" => Ok(Self::None),
            None if text == "tcp" => Ok(Self::Tcp { port: None }),
            Some(("tcp", number)) => Ok(Self::Tcp { port: Some(port(number)?) }),
            None if text == "grpc" => Ok(Self::Grpc { port: None, service: String::new() }),
            Some(("grpc", rest)) => {
                let (number, service) = rest.split_once('/').unwrap_or((rest, ""));
                Ok(Self::Grpc { port: Some(port(number)?), service: service.to_owned() })
            }
            Some(("http", rest)) => {
                let (number, path) = rest.split_at(rest.find('/').ok_or_else(invalid)?);
                if path.starts_with("//") || path.parse::<Uri>().is_err() {
                    return Err(invalid());
                }
                let port = if number.is_empty() { None } else { Some(port(number)?) };
                Ok(Self::Http { port, path: path.to_owned() })
            }
            _ => Err(invalid()),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn health_checks_are_parsed() {
        let http = |port, path: &str| Some(HealthCheck::Http { port, path: path.to_owned() });
        let cases = [
            ("none", Some(HealthCheck::None)),
            ("tcp", Some(HealthCheck::Tcp { port: None })),
            ("tcp:80", Some(HealthCheck::Tcp { port: Some(80) })),
            ("http:/healthz?full", http(None, "/healthz?full")),
            ("http:8080/", http(Some(8080), "/")),
            ("http", None),
            ("http:8080", None),
            ("http:0/", None),
            ("http://localhost/", None),
            ("tcp:", None),
            ("grpc", Some(HealthCheck::Grpc { port: None, service: String::new() })),
            (
                "grpc:50051/shop.Orders",
                Some(HealthCheck::Grpc { port: Some(50051), service: "shop.Orders".to_owned() }),
            ),
            ("grpc:/shop.Orders", None),
            ("", None),
        ];
        for (text, expected) in cases {
            assert_eq!(text.parse().ok(), expected, "{text}");
        }
    }
}
