//! Password files in the format of Apache's `htpasswd`: a line `USER:HASH` for each user.

use std::{collections::HashMap, sync::OnceLock};

use base64::{Engine, engine::general_purpose::STANDARD};
use md5::Md5;
use sha_crypt::{PasswordVerifier, ShaCrypt};
use sha1::Sha1;
use sha2::{Digest, Sha256};

/// The largest password file. The limit is low, because each route has a copy of its file.
const FILE_BYTES_MAX: usize = 64 << 10;
/// Any client can make a proxy compute a hash. These bounds keep that below about a second.
const BCRYPT_COST_MAX: u32 = 14;
const SHA_CRYPT_ROUNDS_MAX: u32 = 1_000_000;
const PASSWORD_BYTES_MAX: usize = 256;

/// The users of one file.
#[derive(derive_more::Debug)]
#[debug("{} users", _0.len())]
pub struct Htpasswd(HashMap<String, User>);

struct User {
    scheme: Scheme,
    hash: String,
    /// A fast digest of the password, once that has been verified. A browser sends its password with every request.
    verified: OnceLock<[u8; 32]>,
}

#[derive(Clone, Copy)]
enum Scheme {
    Bcrypt,
    ShaCrypt,
    Md5Crypt,
    Sha1,
}

/// Why a file cannot be used. The message never has a part of the file.
#[derive(Debug, PartialEq, Eq, thiserror::Error)]
pub enum HtpasswdError {
    /// The file exceeds its limit.
    #[error("it has more than {FILE_BYTES_MAX} bytes")]
    TooLarge,
    /// This line, counted from 1, has no supported hash.
    #[error(
        "line {0} is not USER:HASH with bcrypt up to cost {BCRYPT_COST_MAX}, SHA-crypt, APR1 or SHA-1: write it with 'htpasswd -B'"
    )]
    Line(usize),
}

impl Htpasswd {
    /// Parses a file. Empty lines and comments are skipped. If a user has several lines, the first counts.
    ///
    /// # Errors
    /// The file is too large, or a line has no hash of a supported scheme and cost.
    pub fn parse(file: &str) -> Result<Self, HtpasswdError> {
        if file.len() > FILE_BYTES_MAX {
            return Err(HtpasswdError::TooLarge);
        }
        let mut users = HashMap::new();
        let lines = file.lines().map(str::trim).zip(1..);
        for (line, number) in lines.filter(|(line, _)| !line.is_empty() && !line.starts_with('#')) {
            let mut fields = line.split(':');
            let (name, hash) = fields.next().zip(fields.next()).ok_or(HtpasswdError::Line(number))?;
            let scheme = Scheme::of(hash).ok_or(HtpasswdError::Line(number))?;
            users.entry(name.to_owned()).or_insert(User { scheme, hash: hash.to_owned(), verified: OnceLock::new() });
        }
        Ok(Self(users))
    }

    /// Whether [`Self::verify`] has accepted this password before. This is fast.
    pub(crate) fn is_verified(&self, name: &str, password: &[u8]) -> bool {
        self.0.get(name).is_some_and(|user| user.verified.get() == Some(&user.digest(password)))
    }

    /// Whether this is the user's password. This may take a second.
    pub(crate) fn verify(&self, name: &str, password: &[u8]) -> bool {
        let Some(user) = self.0.get(name).filter(|_| password.len() <= PASSWORD_BYTES_MAX) else { return false };
        let is_right = self.is_verified(name, password) || user.scheme.verify(password, &user.hash);
        if is_right {
            user.verified.get_or_init(|| user.digest(password));
        }
        is_right
    }
}

impl User {
    fn digest(&self, password: &[u8]) -> [u8; 32] {
        Sha256::new().chain_update(&self.hash).chain_update(password).finalize().into()
    }
}

impl Scheme {
    fn of(hash: &str) -> Option<Self> {
        let at_most = |number: &str, max: u32| number.parse().is_ok_and(|number: u32| number <= max);
        match hash.split('$').collect::<Vec<_>>()[..] {
            ["", "2a" | "2b" | "2y", cost, _] if at_most(cost, BCRYPT_COST_MAX) => Some(Self::Bcrypt),
            ["", "5" | "6", first, _, ..] => first
                .strip_prefix("rounds=")
                .is_none_or(|rounds| at_most(rounds, SHA_CRYPT_ROUNDS_MAX))
                .then_some(Self::ShaCrypt),
            ["", "apr1" | "1", salt, _] if salt.len() <= 8 => Some(Self::Md5Crypt),
            [whole] if whole.starts_with("{SHA}") => Some(Self::Sha1),
            _ => None,
        }
    }

    fn verify(self, password: &[u8], hash: &str) -> bool {
        let computed = match (self, &hash.split('$').collect::<Vec<_>>()[..]) {
            (Self::Bcrypt, _) => return bcrypt::verify(password, hash).unwrap_or(false),
            (Self::ShaCrypt, _) => return ShaCrypt::default().verify_password(password, hash).is_ok(),
            (Self::Md5Crypt, [_, variant, salt, _]) => md5_crypt(password, variant, salt),
            (Self::Md5Crypt | Self::Sha1, _) => format!("{{SHA}}{}", STANDARD.encode(Sha1::digest(password))),
        };
        // The time that it takes to compare two digests says nothing about the hash.
        Sha256::digest(computed) == Sha256::digest(hash)
    }
}

/// The default hash of `htpasswd`, which no maintained crate has. Source: FreeBSD's crypt(3).
fn md5_crypt(password: &[u8], variant: &str, salt: &str) -> String {
    const ALPHABET: &[u8; 64] = b"./0123456789ABCDEFGHIJKLMNOPQRSTUVWXYZabcdefghijklmnopqrstuvwxyz";
    const OUTPUT_ORDER: [usize; 16] = [0, 6, 12, 1, 7, 13, 2, 8, 14, 3, 9, 15, 4, 10, 5, 11];
    let mut hash = format!("${variant}${salt}");
    let salt = salt.as_bytes();
    let mut input = [password, hash.as_bytes()].concat();
    input.extend(Md5::digest([password, salt, password].concat()).iter().cycle().take(password.len()));
    let shifted_lengths = (0..usize::BITS).map(|shift| password.len() >> shift).take_while(|rest| *rest > 0);
    input.extend(shifted_lengths.map(|rest| if rest % 2 == 1 { 0 } else { password[0] }));
    let mut digest = Md5::digest(input);
    for round in 0..1000 {
        let mut parts = [
            &digest[..],
            if round % 3 == 0 { b"" } else { salt },
            if round % 7 == 0 { b"" } else { password },
            password,
        ];
        if round % 2 == 1 {
            parts.swap(0, 3);
        }
        digest = Md5::digest(parts.concat());
    }
    hash.push('$');
    for group in OUTPUT_ORDER.chunks(3) {
        let bits = group.iter().fold(0, |bits, index| bits << 8 | usize::from(digest[*index]));
        hash.extend((0..=group.len()).map(|digit| char::from(ALPHABET[bits >> (6 * digit) & 63])));
    }
    hash
}

#[cfg(test)]
mod tests {
    use super::*;

    /// OpenSSL and glibc have made these hashes.
    #[test]
    fn each_scheme_accepts_only_the_right_password() {
        let password = b"a password of more than 16 bytes";
        for hash in [
            "$apr1$HvfnncXW$c8X63wA7kAy6DHCLb7ulI0",
            "$1$5I3pWk1w$g7d/PJeiYPaqOtqJTJAlV1",
            "$5$JZQg.9c5QYDL8/U1$/M3r6INDPbL6anD5EKV3.VDGUgJHM.6GD/e2NRqECj5",
            "$6$FZZT1bghyc5anEal$arUUOIREoAjcnZszw11KsrXevV1rcVAdGJqnDkAy7e0igVn1nfMxC7rzo6ghxkngavAy8GJU4Fxn.xpk.zl5./",
            "$2y$04$abcdefghijklmnopqrstuuenF1b4vya0nd.CKyTHkg5mjM.qO5U4S",
            "{SHA}Ue98MT/+Asm6keu1EDPXapRA9y4=",
        ] {
            let file = Htpasswd::parse(&format!("# users\n\nann:{hash}:comment\r\n")).unwrap();
            assert!(!file.is_verified("ann", password) && file.verify("ann", password), "{hash}");
            assert!(file.is_verified("ann", password) && !file.is_verified("ann", b""), "{hash}");
            assert!(!file.verify("ann", b"") && !file.verify("ann", hash.as_bytes()) && !file.verify("bob", password));
        }
    }

    #[test]
    fn a_line_without_a_supported_and_affordable_hash_is_an_error() {
        for line in ["ann", "ann:", "ann:plaintext", "ann:$2y$31$x", "ann:$6$rounds=999999999$salt$x"] {
            assert_eq!(Htpasswd::parse(&format!("\n{line}")).unwrap_err(), HtpasswdError::Line(2), "{line}");
        }
    }
}
