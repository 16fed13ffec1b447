//! Recognizes a `ClientHello` for a name below `.peer`, which a sidecar must never pass on to its application.
//!
//! An east-west gateway forwards any client's connection with such a name, because it expects the sidecar to terminate
//! mutual TLS. Either of them may be an Envoy, which accepts other hellos than rustls does. So a gateway routes only a
//! hello that every parser reads alike, and a sidecar looks for the name as leniently as it can.
//!
//! Source: RFC 8446, sections 4.1.2 and 5.1; RFC 6066, section 3.

use std::task::Poll;

use types::names::PEER_SNI_SUFFIX;

const ALERT: u8 = 21;
const HANDSHAKE: u8 = 22;
const CLIENT_HELLO: u8 = 1;
const SERVER_NAME: [u8; 2] = [0, 0];
const HOST_NAME: u8 = 0;
/// The type and the length of a handshake message, and the version and the random bytes of a `ClientHello`.
const FIXED_BYTES: usize = 4 + 2 + 32;

/// Whether a connection that begins with these bytes asks for such a name. `Pending` while they may be an incomplete
/// `ClientHello`.
pub(super) fn has_peer_name(mut start: &[u8]) -> Poll<bool> {
    let mut message = Vec::new();
    loop {
        let (kind, length, rest) = match *start {
            [kind @ HANDSHAKE, _, _, high, low, ref rest @ ..]
            | [kind @ ALERT, _, _, high @ 0, low @ 2, ref rest @ ..] => {
                (kind, usize::from(u16::from_be_bytes([high, low])), rest)
            }
            [] => return Poll::Pending,
            [ALERT | HANDSHAKE, ..] if start.len() < 5 => return Poll::Pending,
            _ => return Poll::Ready(false),
        };
        let (record, rest) = rest.split_at(length.min(rest.len()));
        start = rest;
        // BoringSSL skips warnings, also between the fragments of a `ClientHello`.
        message.extend_from_slice(if kind == HANDSHAKE { record } else { &[] });
        match message[..] {
            [kind, ..] if kind != CLIENT_HELLO => return Poll::Ready(false),
            [_, ref rest @ ..] if vector(rest, 3).is_some() => {
                // The length of the list and the type of its first name come first.
                let name = server_names(&message).and_then(|list| vector(list.get(3..)?, 2));
                let name = name.unwrap_or_default().0.to_ascii_lowercase();
                return Poll::Ready(name.strip_suffix(b".").unwrap_or(&name).ends_with(PEER_SNI_SUFFIX.as_bytes()));
            }
            _ => {}
        }
    }
}

/// Whether the first record is a `ClientHello` as proxies send it: whole, alone, with the usual versions, and with
/// exactly one host name. rustls ignores what follows that name, but Envoy then takes the connection for plaintext.
pub(crate) fn is_regular_hello(start: &[u8]) -> bool {
    let [HANDSHAKE, 3, 1..=3, rest @ ..] = start else { return false };
    let Some((hello @ [CLIENT_HELLO, message @ ..], _)) = vector(rest, 2) else { return false };
    let Some(([HOST_NAME, name @ ..], [])) = server_names(hello).and_then(|list| vector(list, 2)) else { return false };
    matches!(vector(message, 3), Some(([3, 3, ..], []))) && matches!(vector(name, 2), Some((_, [])))
}

/// Whether these bytes begin with a record of TLS. Its client sends a whole hello before it waits for a response.
pub(super) fn is_tls(start: &[u8]) -> bool {
    matches!(start, [ALERT | HANDSHAKE, 3, 1..=4, ..])
}

/// The content of the extension with the SNI.
fn server_names(hello: &[u8]) -> Option<&[u8]> {
    let (_session_id, rest) = vector(hello.get(FIXED_BYTES..)?, 1)?;
    let (_cipher_suites, rest) = vector(rest, 2)?;
    let (_compression_methods, rest) = vector(rest, 1)?;
    let (mut extensions, _) = vector(rest, 2)?;
    loop {
        let (kind, rest) = extensions.split_first_chunk()?;
        let (content, rest) = vector(rest, 2)?;
        if *kind == SERVER_NAME {
            return Some(content);
        }
        extensions = rest;
    }
}

/// Splits off a vector whose length has this many bytes.
fn vector(bytes: &[u8], length_bytes: usize) -> Option<(&[u8], &[u8])> {
    let (length, rest) = bytes.split_at_checked(length_bytes)?;
    rest.split_at_checked(length.iter().fold(0, |sum, byte| sum << 8 | usize::from(*byte)))
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    fn with_length(length_bytes: usize, content: &[u8]) -> Vec<u8> {
        [&content.len().to_be_bytes()[size_of::<usize>() - length_bytes..], content].concat()
    }

    /// A `ClientHello` with this SNI. It lacks the signature algorithms, so rustls would not parse it.
    fn hello(name: &str) -> Vec<u8> {
        hello_with(name, &[], &[])
    }

    /// A `ClientHello` with extra bytes in its list of server names, and after that list.
    fn hello_with(name: &str, in_list: &[u8], after_list: &[u8]) -> Vec<u8> {
        let list = [&[HOST_NAME], &with_length(2, name.as_bytes())[..], in_list].concat();
        let names = [&with_length(2, &list), after_list].concat();
        let extensions = [&[0, 21, 0, 1, 0, 0, 0], &with_length(2, &names)[..]].concat();
        let body = [&[3; 34][..], &[0, 0, 2, 0, 47, 1, 0], &with_length(2, &extensions)].concat();
        [&[CLIENT_HELLO], &with_length(3, &body)[..]].concat()
    }

    proptest! {
        #[test]
        fn the_name_is_found_however_the_hello_is_fragmented(fragment_bytes in 1..100_usize, has_alerts: bool, version in prop::array::uniform2(prop::sample::select(&[1_u8, 3, 0xfe][..]))) {
            for (name, expected) in [("80.a.b.west.peer", true), ("A.PEER.", true), ("a.peer.example", false)] {
                let alert: &[u8] = if has_alerts { &[ALERT, 3, 1, 0, 2, 1, 90] } else { &[] };
                let record = |fragment| [alert, &[HANDSHAKE], &version, &with_length(2, fragment)].concat();
                let start: Vec<_> = hello(name).chunks(fragment_bytes).flat_map(record).collect();
                prop_assert_eq!(has_peer_name(&start), Poll::Ready(expected));
                let is_regular = fragment_bytes >= hello(name).len() && !has_alerts && matches!(version, [3, 1..=3]);
                prop_assert_eq!(is_regular_hello(&start), is_regular);
                prop_assert!((0..start.len()).all(|length| has_peer_name(&start[..length]).is_pending()));
            }
        }
    }

    #[test]
    fn a_regular_hello_has_nothing_after_its_name() {
        for (in_list, after_list, expected) in [(&[][..], &[][..], true), (&[1], &[], false), (&[], &[1], false)] {
            let start = [&[HANDSHAKE, 3, 1], &with_length(2, &hello_with("a.peer", in_list, after_list))[..]].concat();
            assert_eq!((is_regular_hello(&start), has_peer_name(&start)), (expected, Poll::Ready(true)));
        }
    }

    #[test]
    fn other_protocols_do_not_wait() {
        // The last two are messages of MongoDB whose lengths look like the header of a record.
        for start in [&b"PING\r\n"[..], b"\0", b"\x16\x03\0\0\x07\0\0\0", b"\x15\x03\0\0\x07\0\0\0"] {
            assert_eq!(has_peer_name(start), Poll::Ready(false), "{start:?}");
        }
    }
}
