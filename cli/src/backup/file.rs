//! The format of a backup: one line of JSON and then a snapshot, encrypted with a passphrase. Source: <https://c2sp.org/age>.

use std::{
    fs::File,
    io::{self, BufRead, BufReader, Read, Write},
    iter,
    path::Path,
    time::SystemTime,
};

use age::{DecryptError, Decryptor, Encryptor, scrypt, secrecy::SecretString, stream::StreamWriter};
use base64::{Engine, prelude::BASE64_STANDARD};
use ca::CaKeys;
use client::membership::IssuingCa;
use prost::Message;
use serde::{Deserialize, Serialize};
use types::TrustDomain;
use zeroize::Zeroizing;

use crate::failure::{Failure, unreadable};

const FORMAT: &str = "meshstore-backup/v1";
const HEADER_BYTES_MAX: u64 = 1 << 20;
/// The logarithm of scrypt's cost, as in the `age` command; it takes 256 MiB. The library would choose it by the speed of this
/// machine, and a slower one would then reject the file.
const WORK_FACTOR: u8 = 18;
/// The highest cost that is accepted, which takes 1 GiB.
const WORK_FACTOR_MAX: u8 = 20;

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
pub(super) fn encrypt<W: Write>(out: W, header: &Header, passphrase: &SecretString) -> io::Result<StreamWriter<W>> {
    let mut recipient = scrypt::Recipient::new(passphrase.clone());
    recipient.set_work_factor(WORK_FACTOR);
    let mut writer =
        Encryptor::with_recipients(iter::once(&recipient as _)).map_err(io::Error::other)?.wrap_output(out)?;
    serde_json::to_writer(&mut writer, header)?;
    writeln!(writer)?;
    Ok(writer)
}

/// Decrypts the whole file, and copies its snapshot to `snapshot`.
pub(super) fn decrypt(
    path: &Path,
    passphrase: &SecretString,
    snapshot: &mut impl Write,
) -> Result<(Header, CaKeys), Failure> {
    let name = path.display();
    let file = File::open(path).map_err(|error| unreadable("backup", path, &error))?;
    let decryptor = Decryptor::new_buffered(BufReader::new(file)).map_err(|_| {
        Failure::error(format!("{name} is not a file of 'meshstore backup'"))
            .hint("for a snapshot, use 'meshstore store snapshot restore'")
    })?;
    let mut identity = scrypt::Identity::new(passphrase.clone());
    identity.set_max_work_factor(WORK_FACTOR_MAX);
    let plaintext = decryptor.decrypt(iter::once(&identity as _)).map_err(|error| match error {
        DecryptError::DecryptionFailed => Failure::error(format!("cannot decrypt {name}: the passphrase is wrong")),
        other => Failure::error(format!("cannot decrypt {name}: {other}")),
    })?;
    let failed = |error: io::Error| match error.kind() {
        io::ErrorKind::InvalidData | io::ErrorKind::UnexpectedEof => {
            Failure::error(format!("{name} is corrupt or incomplete")).hint("use another copy, or an earlier backup")
        }
        _ => Failure::error(format!("cannot extract the snapshot of {name}: {error}")),
    };
    let mut plaintext = BufReader::new(plaintext);
    let mut line = Zeroizing::new(Vec::new());
    plaintext.by_ref().take(HEADER_BYTES_MAX).read_until(b'\n', &mut line).map_err(failed)?;
    let parsed = Header::parse(&line).ok_or_else(|| {
        Failure::error(format!("{name} does not have the format {FORMAT}"))
            .hint("restore it with the release that saved it")
    })?;
    io::copy(&mut plaintext, snapshot).map_err(failed)?;
    Ok(parsed)
}
