use super::*;

const LOW_LOG_N: u8 = 2;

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

/// Changes a byte of the header and corrects the checksum, as an attacker would.
fn forged(offset: usize, change: impl Fn(u8) -> u8) -> Vec<u8> {
    let mut file = encrypt(b"data");
    file[offset] = change(file[offset]);
    let checksum = digest(&SHA256, &file[..CHECKSUM_OFFSET]);
    file[CHECKSUM_OFFSET..HEADER_BYTES].copy_from_slice(checksum.as_ref());
    file
}

#[test]
fn plaintext_of_any_length_survives_a_round_trip() {
    for length in [0, 1, CHUNK_BYTES - 1, CHUNK_BYTES, CHUNK_BYTES + 1, 3 * CHUNK_BYTES, 3 * CHUNK_BYTES + 7] {
        let plaintext = plaintext(length);
        let file = encrypt(&plaintext);
        assert_eq!(file.len(), HEADER_BYTES + length + (length / CHUNK_BYTES + 1) * TAG_BYTES, "length={length}");
        assert!(decrypt(&file).unwrap() == plaintext, "length={length}");
    }
}

/// Python's `cryptography` made this file from the specification in the book.
#[test]
fn a_file_of_another_implementation_is_decrypted() {
    let file = const_hex::decode(concat!(
        "6d65736873746f7265206261636b75700102000102030405060708090a0b0c0d0e0fec75fb6dc104",
        "6875ae30d5214aa28a55b328e8ba2df12e19fff111b66deee0bf04b503511e09eca8ba124fba72a5",
        "281026e421a69a193f1ec4b2421427c749f8a8f87fac3fd5b95598f061ded3e118ea3ab1b42a",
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
        (b"age-encryption.org/v1\n-> scrypt".to_vec(), HeaderError::AgeFile),
        (forged(VERSION_OFFSET, |_| 2), HeaderError::UnknownVersion(2)),
        (forged(LOG_N_OFFSET, |_| 0), HeaderError::Corrupt),
        (forged(LOG_N_OFFSET, |_| LOG_N_MAX + 1), HeaderError::CostTooHigh(LOG_N_MAX + 1)),
        (forged(LOG_N_OFFSET, |log_n| log_n - 1), HeaderError::WrongPassphrase),
        (forged(SALT_OFFSET, |byte| !byte), HeaderError::WrongPassphrase),
        (forged(MAC_OFFSET, |byte| !byte), HeaderError::WrongPassphrase),
    ];
    for (file, expected) in cases {
        assert_eq!(decrypt(&file).unwrap_err().to_string(), expected.to_string());
    }
}

#[test]
fn a_corrupt_header_is_not_reported_as_a_wrong_passphrase() {
    let file = encrypt(b"data");
    for offset in LOG_N_OFFSET..HEADER_BYTES {
        assert!(matches!(decrypt(&flipped(&file, offset)), Err(HeaderError::Corrupt)), "flipped at {offset}");
        assert!(matches!(decrypt(&file[..offset]), Err(HeaderError::Corrupt)), "truncated at {offset}");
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
