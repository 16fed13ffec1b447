//! Mutates fields of encoded messages without knowing their types. The result is a valid message again.

use prost::encoding::{WireType, decode_key, decode_varint, encode_key, encode_varint};
use proto::envoy::service::discovery::v3::Resource;

/// Bytes of one mutation: one for the resource, two for the field, one for the kind of change, one for its argument.
pub(super) const MUTATION_BYTES: usize = 5;

/// Magic numbers and boundary values.
const NUMBERS: [u64; 12] = [0, 1, 2, 3, 80, 100, 65_535, 65_536, u32::MAX as u64, i64::MAX as u64, 1 << 63, u64::MAX];

/// Magic strings.
const STRINGS: [&str; 20] = [
    "",
    "*",
    "/",
    "*.x",
    "x.*",
    "host",
    ":authority",
    "%REQ(a)%",
    "100%%",
    "(a|b",
    "/a/(.*)",
    "\\1\\9",
    "127.0.0.1",
    "::1",
    "a.example",
    "spiffe://cluster.local/ns/a/sa/b",
    "spiffe://other/ns/a",
    "5xx,reset,503",
    "\n",
    "h2",
];

/// The value of an encoded field.
#[derive(Clone, Debug, PartialEq)]
enum Value {
    Number(u64),
    Fixed(WireType, Vec<u8>),
    Bytes(Vec<u8>),
    /// Bytes that can be decoded as a message.
    Message(Vec<Field>),
}

#[derive(Clone, Debug, PartialEq)]
struct Field {
    number: u32,
    value: Value,
}

/// Mutates resources as `mutations` say.
pub(super) fn apply(resources: &mut [Resource], mutations: &[u8]) {
    for mutation in mutations.as_chunks::<MUTATION_BYTES>().0 {
        let index = usize::from(mutation[0]) % resources.len().max(1);
        let Some(any) = resources.get_mut(index).and_then(|resource| resource.resource.as_mut()) else { continue };
        let Some(mut message) = decode(&any.value) else { continue };
        let mut field = usize::from(u16::from_be_bytes([mutation[1], mutation[2]])) % count(&message).max(1);
        mutate(&mut message, &mut field, (mutation[3], mutation[4]));
        any.value = encode(&message);
    }
}

fn count(message: &[Field]) -> usize {
    let inner = |field: &Field| if let Value::Message(fields) = &field.value { count(fields) } else { 0 };
    message.iter().map(|field| 1 + inner(field)).sum()
}

/// Mutates field number `at`, counted depth first.
fn mutate(message: &mut Vec<Field>, at: &mut usize, (mutation_kind, number): (u8, u8)) {
    for index in 0..message.len() {
        if *at == 0 {
            return mutate_field(message, index, mutation_kind, number.into());
        }
        *at -= 1;
        if let Value::Message(fields) = &mut message[index].value {
            let inside = count(fields);
            if *at < inside {
                return mutate(fields, at, (mutation_kind, number));
            }
            *at -= inside;
        }
    }
}

fn mutate_field(message: &mut Vec<Field>, index: usize, mutation_kind: u8, number: usize) {
    let text = || STRINGS[number % STRINGS.len()].as_bytes().to_vec();
    match mutation_kind % 7 {
        0 => drop(message.remove(index)),
        1 => message.insert(index, message[index].clone()),
        2 => message[index].value = Value::Number(NUMBERS[number % NUMBERS.len()]),
        3 => message[index].number = u32::try_from(number).unwrap_or_default().max(1),
        4 => message[index].value = Value::Bytes(text()),
        5 => message[index].value = message[number % message.len()].value.clone(),
        _ => message
            .push(Field { number: u32::try_from(number).unwrap_or_default().max(1), value: Value::Bytes(text()) }),
    }
}

/// Decodes a message. `None` if the bytes are not one.
fn decode(mut from: &[u8]) -> Option<Vec<Field>> {
    let mut message = Vec::new();
    while !from.is_empty() {
        let (number, wire_type) = decode_key(&mut from).ok()?;
        let value = match wire_type {
            WireType::Varint => Value::Number(decode_varint(&mut from).ok()?),
            WireType::SixtyFourBit => Value::Fixed(wire_type, take(&mut from, 8)?),
            WireType::ThirtyTwoBit => Value::Fixed(wire_type, take(&mut from, 4)?),
            WireType::LengthDelimited => {
                let length = usize::try_from(decode_varint(&mut from).ok()?).ok()?;
                let bytes = take(&mut from, length)?;
                match decode(&bytes) {
                    Some(fields) if encode(&fields) == bytes => Value::Message(fields),
                    _ => Value::Bytes(bytes),
                }
            }
            WireType::StartGroup | WireType::EndGroup => return None,
        };
        message.push(Field { number, value });
    }
    Some(message)
}

fn take(from: &mut &[u8], length: usize) -> Option<Vec<u8>> {
    let (taken, rest) = from.split_at_checked(length)?;
    *from = rest;
    Some(taken.to_vec())
}

fn encode(message: &[Field]) -> Vec<u8> {
    let mut out = Vec::new();
    let delimited = |number: u32, bytes: &[u8], out: &mut Vec<u8>| {
        encode_key(number, WireType::LengthDelimited, out);
        encode_varint(bytes.len() as u64, out);
        out.extend_from_slice(bytes);
    };
    for Field { number, value } in message {
        match value {
            Value::Number(value) => {
                encode_key(*number, WireType::Varint, &mut out);
                encode_varint(*value, &mut out);
            }
            Value::Fixed(wire_type, bytes) => {
                encode_key(*number, *wire_type, &mut out);
                out.extend_from_slice(bytes);
            }
            Value::Bytes(bytes) => delimited(*number, bytes, &mut out),
            Value::Message(fields) => delimited(*number, &encode(fields), &mut out),
        }
    }
    out
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_mutated_message_is_a_valid_message() {
        let bytes = [&[8, 1, 18, 4, 10, 2][..], b"ab", &[26, 1, 255]].concat();
        let message = decode(&bytes).expect("a message");
        assert_eq!((encode(&message), count(&message)), (bytes, 4));
        for field in 0..4 {
            for mutation_kind in 0..7 {
                let mut message = message.clone();
                let mut field = field;
                mutate(&mut message, &mut field, (mutation_kind, 4));
                assert_eq!(decode(&encode(&message)), Some(message), "{field} {mutation_kind}");
            }
        }
    }
}
