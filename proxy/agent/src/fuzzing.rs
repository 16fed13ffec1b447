//! Entry points for the fuzz targets in `tests/fuzz/`, which tests call as well.
//!
//! - No input may cause a panic.

use crate::AuthorityRewriter;

const PREFACE: &[u8] = b"PRI * HTTP/2.0\r\n\r\nSM\r\n\r\n";

/// Authorities as a client sends them, and after the rewrite.
const AUTHORITIES: [[&str; 2]; 4] =
    [["a-b.c:80", "a-b.c:80"], ["[::1]:80", "[::1]:80"], ["/tmp/a.sock", "-tmp-a.sock"], ["a:1,b:2", "a:1-b-2"]];

/// Rewrites `bytes` as frames, and then a valid connection that `bytes` describe. The first byte is the size of the
/// reads.
///
/// # Panics
/// If the result depends on the size of the reads, or the rewriter changes anything but an invalid authority.
pub fn authority_rewriter(bytes: &[u8]) {
    // A type that needs no drop owns no heap memory, so its memory is bounded.
    const { assert!(!std::mem::needs_drop::<AuthorityRewriter>()) };
    let Some((size, bytes)) = bytes.split_first() else { return };
    let size = usize::from(*size) + 1;
    let arbitrary = [PREFACE, bytes].concat();
    assert_eq!(rewrite(arbitrary.clone(), size), rewrite(arbitrary, usize::MAX), "the size of the reads matters");
    assert_eq!(rewrite(connection(bytes, false), size), connection(bytes, true));
}

fn rewrite(mut bytes: Vec<u8>, size: usize) -> Vec<u8> {
    let mut rewriter = AuthorityRewriter::default();
    bytes.chunks_mut(size).for_each(|read| rewriter.rewrite(read));
    bytes
}

/// Each eight bytes of `script` describe a field block of three fields, in a HEADERS and a CONTINUATION frame. A DATA
/// frame with a field as its payload follows.
fn connection(script: &[u8], is_rewritten: bool) -> Vec<u8> {
    const PADDED: u8 = 0x8;
    const PRIORITY: u8 = 0x20;
    // This field would be rewritten if the rewriter mistook other bytes for fields.
    const DECOY: &[u8] = b"\x41\x03///";
    let mut bytes = PREFACE.to_vec();
    for &[flags, cut, ref fields @ ..] in script.as_chunks::<8>().0 {
        let block: Vec<u8> =
            fields.as_chunks().0.iter().flat_map(|&[kind, value]| field(kind, value, is_rewritten)).collect();
        let (first, second) = block.split_at(usize::from(cut) % block.len());
        let (pad_length, padding): (&[u8], &[u8]) = if flags & PADDED == 0 { (&[], &[]) } else { (&[5], DECOY) };
        let priority = if flags & PRIORITY == 0 { &[] } else { DECOY };
        bytes.extend(frame(1, flags & (PADDED | PRIORITY), &[pad_length, priority, first, padding].concat()));
        bytes.extend(frame(9, 4, second));
        bytes.extend(frame(0, 0, DECOY));
    }
    bytes
}

fn frame(kind: u8, flags: u8, payload: &[u8]) -> Vec<u8> {
    let [high, low] = u16::try_from(payload.len()).expect("three fields are short").to_be_bytes();
    [&[0, high, low, kind, flags, 0, 0, 0, 1], payload].concat()
}

/// One field in one of the representations of RFC 7541, section 6.
fn field(kind: u8, value: u8, is_rewritten: bool) -> Vec<u8> {
    const HUFFMAN: u8 = 0x80;
    let string = |flag, text: &[u8]| [&integer(flag, 0x7f, text.len()), text].concat();
    let (indexing, mask) = [(0x40, 0x3f), (0x00, 0x0f), (0x10, 0x0f)][usize::from(kind / 8 % 3)];
    let name = |index| integer(indexing, mask, index);
    let value = usize::from(value);
    let authority = string(0, AUTHORITIES[value % AUTHORITIES.len()][usize::from(is_rewritten)].as_bytes());
    let slashes = vec![b'/'; value];
    match kind % 8 {
        0 => integer(0x80, 0x7f, value + 1),
        1 => integer(0x20, 0x1f, value * value),
        2 => [name(1), authority].concat(),
        3 => [name(0), string(0, b":authority"), authority].concat(),
        4 => [name(1), string(HUFFMAN, &slashes)].concat(),
        5 => [name(0), string(HUFFMAN, b":authority"), string(0, &slashes)].concat(),
        6 => [name(0), string(0, &b":authority2"[..[0, 9, 11][value % 3]]), string(0, &slashes)].concat(),
        _ => [name(value + 2), string(0, &slashes)].concat(),
    }
}

/// An integer with the prefix `mask`, after the bits of `flags` (RFC 7541, section 5.1).
fn integer(flags: u8, mask: u8, value: usize) -> Vec<u8> {
    let low_byte = |value: usize| value.to_le_bytes()[0];
    let Some(mut rest) = value.checked_sub(mask.into()) else { return vec![flags | low_byte(value)] };
    let mut bytes = vec![flags | mask];
    while rest >= 0x80 {
        bytes.push(0x80 | low_byte(rest));
        rest >>= 7;
    }
    bytes.push(low_byte(rest));
    bytes
}

#[cfg(test)]
mod tests {
    use proptest::{collection::vec, prelude::*};

    proptest! {
        #[test]
        fn only_invalid_authorities_change(bytes in vec(any::<u8>(), 0..60)) {
            super::authority_rewriter(&bytes);
        }
    }
}
