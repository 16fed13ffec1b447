//! Error messages for a port that cannot be bound.

use std::io::{Error, ErrorKind};

/// Why a port cannot be bound: `in use by another process`.
pub fn listen_error(error: &Error) -> String {
    match error.kind() {
        ErrorKind::AddrInUse => "in use by another process".to_owned(),
        ErrorKind::AddrNotAvailable => "not an address of this host".to_owned(),
        ErrorKind::PermissionDenied => "needs root or CAP_NET_BIND_SERVICE".to_owned(),
        _ => {
            let text = error.to_string();
            text.split(" (os error").next().unwrap_or_default().to_lowercase()
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn errors_have_readable_messages() {
        assert_eq!(listen_error(&ErrorKind::AddrInUse.into()), "in use by another process");
        let other = Error::from_raw_os_error(24);
        assert_eq!(listen_error(&other), "too many open files");
    }
}
