//! The protocol of a listener.

/// The protocols that listeners can serve.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum ListenerProtocol {
    /// `HTTP`.
    Http,
    /// `HTTPS`.
    Https,
    /// `TLS`.
    Tls,
    /// `TCP`.
    Tcp,
    /// `UDP`.
    Udp,
}

impl ListenerProtocol {
    /// Whether clients begin with a TLS handshake.
    pub fn has_tls(self) -> bool {
        matches!(self, Self::Https | Self::Tls)
    }
}
