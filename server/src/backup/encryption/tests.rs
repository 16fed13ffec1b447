use super::*;

const LOW_LOG_N: u8 = 2;
/// The header at that cost, and the nonce of the payload.
const HEADER_BYTES: usize = 149 + 16;

fn passphrase() -> Password {
    Password::new("correct horse".to_owned())
}

fn plaintext(length: usize) -> Vec<u8> {
    (0..251).cycle().take(length).collect()
}

fn encrypt(plaintext: &[u8]) -> Vec<u8> {
    let mut encryptor = Encryptor::new(Vec::new(), &passphrase(), LOW_LOG_N).unwrap();
    for piece in plaintext.chunks(50_000) {
        encryptor.write_all(piece).unwrap();
        encryptor.flush().unwrap();
    }
    encryptor.finish().unwrap()
}

fn decrypt(file: &[u8]) -> Result<Vec<u8>, HeaderError> {
    let mut plaintext = Vec::new();
    Decryptor::new(file, &passphrase())?.read_to_end(&mut plaintext)?;
    Ok(plaintext)
}

fn flipped(file: &[u8], offset: usize) -> Vec<u8> {
    let mut file = file.to_vec();
    file[offset] ^= 1;
    file
}

/// A file whose header names another cost.
fn with_cost(log_n: &str) -> Vec<u8> {
    let file = encrypt(b"data");
    let at = file.windows(3).position(|bytes| bytes == b" 2\n").unwrap();
    [&file[..=at], log_n.as_bytes(), &file[at + 2..]].concat()
}

#[test]
fn plaintext_of_any_length_survives_a_round_trip() {
    for length in [0, 1, CHUNK_BYTES - 1, CHUNK_BYTES, CHUNK_BYTES + 1, 3 * CHUNK_BYTES, 3 * CHUNK_BYTES + 7] {
        let plaintext = plaintext(length);
        let file = encrypt(&plaintext);
        assert_eq!(
            file.len(),
            HEADER_BYTES + length + length.div_ceil(CHUNK_BYTES).max(1) * TAG_BYTES,
            "length={length}"
        );
        assert!(decrypt(&file).unwrap() == plaintext, "length={length}");
    }
}

/// The reference implementation, filippo.io/age 1.2.1, made this file.
#[test]
fn a_file_of_another_implementation_is_decrypted() {
    let file = const_hex::decode(concat!(
        "6167652d656e6372797074696f6e2e6f72672f76310a2d3e20736372797074206e6f48456c386e392b336b6a70724b672f6b",
        "334c666720320a436a4a6e6763377849325677502b2b4e3566446e46476a7862457542645953666151532b4c547976726363",
        "0a2d2d2d206e76706d364f42627830596439464a386c43312b30695954562f59686b744576685853667744346e6e524d0acb",
        "a983256b0012ca06c417a521dfb6c038a0f3bd35e0f4fa8756c8c9517cb7ad1902a2fa",
    ));
    assert_eq!(decrypt(&file.unwrap()).unwrap(), b"data");
}

#[test]
fn each_file_has_its_own_key() {
    assert_ne!(encrypt(b"data")[HEADER_BYTES..], encrypt(b"data")[HEADER_BYTES..]);
}

#[test]
fn a_wrong_passphrase_is_reported() {
    let file = encrypt(b"data");
    let result = Decryptor::new(file.as_slice(), &Password::new("wrong".to_owned()));
    assert!(matches!(result, Err(HeaderError::WrongPassphrase)));
}

#[test]
fn each_bad_header_has_its_own_error() {
    let cases = [
        (Vec::new(), HeaderError::ForeignFile),
        (plaintext(1000), HeaderError::ForeignFile),
        (b"age-encryption.org/v1\n-> X25519 abc\n".to_vec(), HeaderError::ForeignFile),
        (with_cost("0"), HeaderError::Corrupt),
        (with_cost("02"), HeaderError::Corrupt),
        (with_cost("256"), HeaderError::Corrupt),
        (with_cost("21"), HeaderError::CostTooHigh(21)),
        (with_cost("3"), HeaderError::WrongPassphrase),
    ];
    for (file, expected) in cases {
        assert_eq!(decrypt(&file).unwrap_err().to_string(), expected.to_string());
    }
}

#[test]
fn any_change_of_the_header_is_detected() {
    let file = encrypt(b"data");
    for offset in 0..HEADER_BYTES {
        assert!(decrypt(&flipped(&file, offset)).is_err(), "flipped at {offset}");
        assert!(decrypt(&file[..offset]).is_err(), "truncated at {offset}");
    }
}

#[test]
fn any_change_of_the_chunks_is_detected() {
    let plaintext = plaintext(2 * CHUNK_BYTES + 7);
    let file = encrypt(&plaintext);
    let (header, chunks) = file.split_at(HEADER_BYTES);
    let (first, rest) = chunks.split_at(SEALED_CHUNK_BYTES);
    let (second, last) = rest.split_at(SEALED_CHUNK_BYTES);
    let cases = [
        ("changed ciphertext", flipped(&file, HEADER_BYTES)),
        ("changed tag", flipped(&file, file.len() - 1)),
        ("no chunk", header.to_vec()),
        ("truncated between chunks", [header, first, second].concat()),
        ("truncated within a chunk", file[..file.len() - 1].to_vec()),
        ("extended by a byte", [&file[..], &[0]].concat()),
        ("extended by a chunk", [&file[..], second].concat()),
        ("reordered", [header, second, first, last].concat()),
        ("removed chunk", [header, first, last].concat()),
        ("repeated chunk", [header, first, first, last].concat()),
        ("chunks of another file", [header, &encrypt(&plaintext)[HEADER_BYTES..]].concat()),
    ];
    for (name, file) in cases {
        let is_detected =
            matches!(decrypt(&file), Err(HeaderError::Io(error)) if error.kind() == io::ErrorKind::InvalidData);
        assert!(is_detected, "{name}");
    }
}
