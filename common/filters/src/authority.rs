//! Finds the host in the `:authority` of a request.

/// The part of an authority before its port.
#[inline]
pub fn without_port(authority: &str) -> &str {
    let digits = authority.bytes().rev().take_while(u8::is_ascii_digit).count();
    let host = authority[..authority.len() - digits].strip_suffix(':');
    host.filter(|host| !host.ends_with(':')).unwrap_or(authority)
}

/// An authority without its port and a trailing dot. Envoy routes by the host, whatever follows the colon.
pub fn bare_host(authority: &str) -> &str {
    let end = if authority.starts_with('[') { authority.find(']').map(|at| at + 1) } else { authority.find(':') };
    authority[..end.unwrap_or(authority.len())].trim_end_matches('.')
}
