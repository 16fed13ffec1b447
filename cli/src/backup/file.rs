//! The format of a backup: one line of JSON and then a snapshot, encrypted with a passphrase.

use std::{
    fs::File,
    io::{self, BufRead, BufReader, Read, Write},
    path::Path,
    time::SystemTime,
};

use base64::{Engine, prelude::BASE64_STANDARD};
use ca::CaKeys;
use client::{Password, membership::IssuingCa};
use prost::Message;
use serde::{Deserialize, Serialize};
use types::TrustDomain;
use zeroize::Zeroizing;

use super::encryption::{Decryptor, Encryptor, HeaderError, LOG_N};
use crate::failure::{Failure, unreadable};

const FORMAT: &str = "meshstore-backup/v1";
const HEADER_BYTES_MAX: u64 = 1 << 20;

/// The first line.
#[derive(Deserialize, Serialize)]
#[serde(rename_all = "camelCase")]
pub(super) struct Header {
    format: String,
    pub(super) trust_domain: String,
    /// RFC 3339.
    pub(super) created: String,
    /// Secret: the protobuf message `IssuingCa`, in base64.
    ca_keys: String,
}

impl Header {
    pub(super) fn new(trust_domain: &TrustDomain, keys: &IssuingCa) -> Self {
        Self {
            format: FORMAT.to_owned(),
            trust_domain: trust_domain.to_string(),
            created: types::rfc3339(SystemTime::now()),
            ca_keys: BASE64_STANDARD.encode(keys.encode_to_vec()),
        }
    }

    fn parse(line: &[u8]) -> Option<(Self, CaKeys)> {
        let header = serde_json::from_slice::<Self>(line).ok().filter(|header| header.format == FORMAT)?;
        let keys = IssuingCa::decode(BASE64_STANDARD.decode(&header.ca_keys).ok()?.as_slice()).ok()?;
        Some((header, member::ca_keys_from_wire(&keys)))
    }
}

/// Writes the header. The caller writes the snapshot, and finishes the writer.
pub(super) fn encrypt<W: Write>(out: W, header: &Header, passphrase: &Password) -> io::Result<Encryptor<W>> {
    let mut writer = Encryptor::new(out, passphrase, LOG_N)?;
    serde_json::to_writer(&mut writer, header)?;
    writeln!(writer)?;
    Ok(writer)
}

/// Decrypts the whole file, and copies its snapshot to `snapshot`.
pub(super) fn decrypt(
    path: &Path,
    passphrase: &Password,
    snapshot: &mut impl Write,
) -> Result<(Header, CaKeys), Failure> {
    let name = path.display();
    let file = File::open(path).map_err(|error| unreadable("backup", path, &error))?;
    let mut plaintext = Decryptor::new(BufReader::new(file), passphrase).map_err(|error| rejected(path, error))?;
    let failed = |error: io::Error| match error.kind() {
        io::ErrorKind::InvalidData => corrupt(path),
        _ => Failure::error(format!("cannot extract the snapshot of {name}: {error}")),
    };
    let mut line = Zeroizing::new(Vec::new());
    plaintext.by_ref().take(HEADER_BYTES_MAX).read_until(b'\n', &mut line).map_err(failed)?;
    let parsed = Header::parse(&line).ok_or_else(|| {
        Failure::error(format!("{name} does not have the format {FORMAT}"))
            .hint("restore it with the release that saved it")
    })?;
    io::copy(&mut plaintext, snapshot).map_err(failed)?;
    Ok(parsed)
}

fn rejected(path: &Path, error: HeaderError) -> Failure {
    let name = path.display();
    match error {
        HeaderError::ForeignFile => Failure::error(format!("{name} is not a file of 'meshstore backup'"))
            .hint("for a snapshot, use 'meshstore store snapshot restore'"),
        HeaderError::CostTooHigh(_) | HeaderError::WrongPassphrase => {
            Failure::error(format!("cannot decrypt {name}: {error}"))
        }
        HeaderError::Corrupt => corrupt(path),
        HeaderError::Io(error) => unreadable("backup", path, &error),
    }
}

fn corrupt(path: &Path) -> Failure {
    Failure::error(format!("{} is corrupt or incomplete", path.display()))
        .hint("use another copy, or an earlier backup")
}
