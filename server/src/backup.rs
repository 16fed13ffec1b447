//! Backups: the store and the CA's keys in one encrypted file. The command line and the schedule of a server share this
//! module.
//!
//! - A backup counts only after it was decrypted again. Only then are older ones deleted.
//! - No plaintext is written while a backup is taken. A restore decrypts into an unlinked temporary file, which no
//!   crash leaves behind.

mod bucket;
mod encryption;
mod file;
mod schedule;
mod transport;

use std::{fs, io, path::Path, time::SystemTime};

use aws_lc_rs::hmac;
use chrono::{NaiveDateTime, Utc};
use client::{Password, membership::IssuingCa};
use types::TrustDomain;
use zeroize::Zeroizing;

pub(crate) use self::schedule::Backups;
pub use self::{
    bucket::{Bucket, BucketUrl},
    encryption::LOG_N,
    file::{Extracted, Header, extract, save},
    schedule::Schedule,
};

/// The end of the name of each backup.
const EXTENSION: &str = ".backup";
/// What follows the trust domain and the mesh ID in the name of a backup. Such names sort by age.
const TIME_FORMAT: &str = "%Y%m%dT%H%M%SZ";

/// The name of a backup that is taken now: `TRUST_DOMAIN-MESH_ID-TIME.backup`.
pub fn new_name(trust_domain: &TrustDomain, keys: &IssuingCa) -> String {
    format!("{trust_domain}-{:012x}-{}{EXTENSION}", mesh_id(keys), Utc::now().format(TIME_FORMAT))
}

/// 48 bits that distinguish meshes with the same trust domain. They are derived from the members' shared secret,
/// because a bootstrap generates that secret, and neither a restore nor a CA rotation changes it.
fn mesh_id(keys: &IssuingCa) -> u64 {
    let tag = hmac::sign(&hmac::Key::new(hmac::HMAC_SHA256, &keys.shared_secret), b"meshstore mesh ID");
    tag.as_ref().iter().take(6).fold(0, |id, &byte| id << 8 | u64::from(byte))
}

/// The mesh, as `TRUST_DOMAIN-MESH_ID`, and the time in a name of [`new_name`]. `None` for any other name.
pub fn parse_name(name: &str) -> Option<(&str, SystemTime)> {
    let (mesh, time) = name.strip_suffix(EXTENSION)?.rsplit_once('-')?;
    Some((mesh, NaiveDateTime::parse_from_str(time, TIME_FORMAT).ok()?.and_utc().into()))
}

/// Selects the `names` that are backups of the same mesh as `newest`, and older. The newest of them is first.
pub fn older_than(newest: &str, mut names: Vec<String>) -> Vec<String> {
    let mesh_of = |name: &str| parse_name(name).map(|(mesh, _)| mesh.to_owned());
    names.retain(|name| mesh_of(name).is_some() && mesh_of(name) == mesh_of(newest) && name.as_str() < newest);
    names.sort_by(|one, other| other.cmp(one));
    names
}

/// Reads a passphrase of at least `length_min` bytes, without the line break that a file ends with.
pub fn read_passphrase(file: &Path, length_min: usize) -> io::Result<Password> {
    let text = Zeroizing::new(fs::read_to_string(file)?);
    match text.trim_end_matches(['\r', '\n']) {
        "" => Err(io::Error::other("it is empty")),
        short if short.len() < length_min => {
            Err(io::Error::other(format!("it needs at least {length_min} random characters")))
        }
        passphrase => Ok(Password::new(passphrase.to_owned())),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_older_backups_of_the_same_mesh_can_be_deleted() {
        let names = [
            "prod-20260102T000000Z.backup",
            "prod-20250101T000000Z.backup",
            "prod-20260103T000000Z.backup",
            "prod-20270101T000000Z.backup",
            "prod-2-20250101T000000Z.backup",
            "prod-20250101T000000Z.backup.keep",
            "prod-before-upgrade.backup",
        ];
        assert_eq!(older_than(names[2], names.map(str::to_owned).into()), names[..2]);
    }

    #[test]
    fn a_mesh_keeps_its_backups_over_a_rotation_and_shares_none_with_its_namesake() {
        let name = |secret: &'static str, root: &'static str| {
            let keys = IssuingCa { shared_secret: secret.into(), root: root.into(), ..IssuingCa::default() };
            new_name(&TrustDomain::parse("prod.example").unwrap(), &keys)
        };
        let old = vec![format!("{}-20000101T000000Z.backup", parse_name(&name("lost", "first")).unwrap().0)];
        assert_eq!(older_than(&name("lost", "rotated"), old.clone()), old);
        assert!(older_than(&name("new", "first"), old).is_empty());
    }
}
