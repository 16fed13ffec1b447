//! Estimates the memory of a JSON document before it is decoded.
//!
//! Two bytes of JSON can be an object, which takes hundreds of bytes in memory. So a limit of the document's size
//! bounds nothing.

/// What a decoded object takes: the first node of its map.
const OBJECT_BYTES: usize = 640;
/// What any other value takes, with its key and without its text.
const VALUE_BYTES: usize = 64;

/// About how many bytes `json` takes when it is decoded. Of malformed JSON, a decoder reads only the valid start, which
/// is counted correctly.
pub fn decoded_json_bytes(json: &[u8]) -> usize {
    let mut total = json.len();
    let mut is_in_string = false;
    let mut bytes = json.iter();
    while let Some(byte) = bytes.next() {
        match (is_in_string, byte) {
            (_, b'"') => is_in_string = !is_in_string,
            (true, b'\\') => _ = bytes.next(),
            (false, b'{') => total += OBJECT_BYTES,
            (false, b'[') => total += 2 * VALUE_BYTES,
            (false, b',') => total += VALUE_BYTES,
            _ => {}
        }
    }
    total
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn structure_counts_only_outside_strings() {
        for (json, expected) in [
            ("[{},{}]", 3 * VALUE_BYTES + 2 * OBJECT_BYTES),
            (r#""{[,\"{""#, 0),
            (r#""\\",{"#, VALUE_BYTES + OBJECT_BYTES),
        ] {
            assert_eq!(decoded_json_bytes(json.as_bytes()), json.len() + expected, "{json}");
        }
    }
}
