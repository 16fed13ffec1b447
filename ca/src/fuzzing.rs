//! Entry points for the fuzz targets in `tests/fuzz/`, also used by unit tests.
//!
//! - No input may cause a panic: a panic is a bug in the decoder.

use std::collections::BTreeSet;

use base64::{Engine as _, engine::general_purpose::STANDARD};
use bytes::{Buf, Bytes};
use engine::{Batch, Durability, Engine, Read};
use sha2::{Digest, Sha256};
use types::{SpiffeId, TrustDomain};
use x509_parser::{certificate::TbsCertificate, prelude::FromDer};

use crate::{
    AdvanceRotation, AttestedWorkload, CaInit, CaLog, CaLogCommand, CaLogResponse, CaLogView, Caller,
    CreateMemberToken, CreateToken, DeleteToken, Issue, Labels, LeafIndex, PrepareCa, RevocationTarget, Revoke,
    RotationStep, Time, TokenId, UseMemberToken, csr, der,
};

/// When the CA log is created; its issuing certificate expires 30 days later.
const START: u64 = 1_800_000_000;
const KEY: [u8; 20] = [7; 20];
/// Seconds of a step of a command's clock.
const STEP: u64 = 1_800;
/// The bit of a command that belongs to the batch of the one before it.
const SAME_BATCH: u8 = 0x80;

/// Decodes `bytes` as a CA log command, and checks that it round-trips.
///
/// # Panics
/// If the command does not round-trip.
pub fn command(bytes: &[u8]) {
    if let Ok(command) = CaLogCommand::decode(bytes) {
        assert_eq!(command.encode(), bytes);
    }
}

/// Parses `bytes` as the certificate request of an unauthenticated client, both as PEM and as DER.
pub fn request(bytes: &[u8]) {
    // A parse error is a valid result. The fuzzer looks only for panics here.
    let _key = std::str::from_utf8(bytes).map(csr::public_key);
    let pem =
        format!("-----BEGIN CERTIFICATE REQUEST-----\n{}\n-----END CERTIFICATE REQUEST-----\n", STANDARD.encode(bytes));
    let _key = csr::public_key(&pem);
}

/// Decodes `bytes` as batches of commands. Applies them to one CA log in batches and to another one by one: both must
/// end in the same state. Each certificate has the requested identity and its own log entry, and is well formed. Tokens
/// are single-use.
///
/// # Panics
/// If not.
pub fn ca_log(bytes: &[u8]) {
    let commands = commands(bytes);
    let mut batched = TestCaLog::new();
    let mut unbatched = TestCaLog::new();
    let mut group = Vec::new();
    for (index, (same_batch, command)) in commands.iter().enumerate() {
        group.push(command.clone());
        if commands.get(index + 1).is_none_or(|(same_batch, _)| !same_batch) {
            batched.apply(&group);
            group.clear();
        }
        unbatched.apply(std::slice::from_ref(command));
        if !same_batch && index % 5 == 4 {
            unbatched.reopen();
        }
    }
    assert_eq!(batched.rows(), unbatched.rows());
    assert_eq!(batched.view.tree_head().expect("memory"), unbatched.view.tree_head().expect("memory"));
    batched.view.list_issued(&crate::IssuedQuery::newest(100)).expect("the CA log decodes its own rows");
    batched.view.pending_member_tokens().expect("the CA log decodes its own rows");
}

/// The commands, each with whether it belongs to the batch of the one before it.
fn commands(mut bytes: &[u8]) -> Vec<(bool, CaLogCommand)> {
    let mut commands = Vec::new();
    let mut at = START;
    while let Ok(kind) = bytes.try_get_u8() {
        let mut next = || bytes.try_get_u8().unwrap_or_default();
        at += u64::from(next() % 16) * STEP;
        if let Some(command) = parse_command(kind & !SAME_BATCH, at, &mut next) {
            commands.push((kind & SAME_BATCH != 0, command));
        }
    }
    commands
}

fn parse_command(kind: u8, at: u64, next: &mut impl FnMut() -> u8) -> Option<CaLogCommand> {
    let time = Time::new(at)?;
    let expires = |steps: u8| Time::new(at + u64::from(steps) * STEP).unwrap_or(time);
    Some(match kind % 11 {
        0 => CaLogCommand::Tick { time },
        1 => {
            let token_hash = hash(next());
            let spiffe_id = spiffe_id_of(next());
            let expires = expires(next());
            let labels = labels(next());
            CaLogCommand::CreateToken(CreateToken { time, token_hash, spiffe_id, expires, labels })
        }
        2 => CaLogCommand::Issue(issue_command(time, next)),
        3 => {
            let token_hash = hash(next());
            let name = "m".repeat(usize::from(next()));
            CaLogCommand::CreateMemberToken(CreateMemberToken {
                time,
                token_hash,
                name,
                learner: next() % 2 == 1,
                expires: expires(next()),
            })
        }
        4 => {
            let token_hash = hash(next());
            let nonce = [next() % 3; 32];
            CaLogCommand::UseMemberToken(UseMemberToken { time, token_hash, nonce, member: next().into() })
        }
        5 => CaLogCommand::PrepareCa(PrepareCa {
            time,
            root: Bytes::from_static(b"root"),
            issuing: Bytes::from_static(b"next"),
            issuer_key_id: issuer(next()),
            issuer_not_after: expires(next()),
            plugged_in: None,
            sealed_key: Bytes::from_static(b"sealed"),
            sealed_active_key: Bytes::from_static(b"sealed too"),
            requested: next() % 2 == 1,
            reason: String::new(),
        }),
        8 => {
            let step = if next() % 2 == 1 { RotationStep::Remove } else { RotationStep::Activate };
            CaLogCommand::AdvanceRotation(AdvanceRotation {
                time,
                issuer_key_id: issuer(next()),
                step,
                reason: String::new(),
            })
        }
        6 => CaLogCommand::DeleteToken(DeleteToken { time, token_hash: hash(next()) }),
        7 => CaLogCommand::RevokeTokens,
        9 => {
            let target = match next() % 4 {
                0 => RevocationTarget::Identity(spiffe_id_of(next())),
                1 => RevocationTarget::Serial([next(); 16]),
                2 => RevocationTarget::Key(Sha256::digest(spki(&key_bits(next()))).into()),
                _ => RevocationTarget::Token(TokenId::of(&hash(next()))),
            };
            let found = (0..next() % 4).map(u64::from).map(LeafIndex::new).collect();
            let searched = next() % 8;
            let reason = "stolen".to_owned();
            let administrator = "admin".to_owned();
            let searched = LeafIndex::new(searched.into());
            CaLogCommand::Revoke(Revoke { time, target, reason, administrator, found, searched })
        }
        _ => CaLogCommand::CaInit(ca_init()),
    })
}

fn issue_command(time: Time, next: &mut impl FnMut() -> u8) -> Issue {
    let caller = next();
    let requested = next();
    let names = next();
    let caller = match caller % 8 {
        6 if caller >= 128 => Caller::Jwt(types::AttestedJwt {
            entry: "a".to_owned(),
            issuer: "https://a".to_owned(),
            subject: caller.to_string(),
            claims: "{}".to_owned(),
        }),
        0 | 6 => Caller::Token(hash(caller / 4)),
        1 => Caller::Svid(spiffe_id_of(caller / 4)),
        2 => Caller::Certificate(spiffe_id_of(caller / 4), [1 + caller / 64; 16]),
        3 => Caller::AttestedWorkload(AttestedWorkload {
            proxy: spiffe_id_of(caller / 4),
            serial: [1; 16],
            entry: "default/a".to_owned(),
            selectors: vec!["unix:uid:1".to_owned(); usize::from(caller / 64)],
        }),
        4 => Caller::Administrator(spiffe_id_of(caller / 4)),
        7 => Caller::Pod(crate::AttestedPod { name: "a".to_owned(), uid: caller.to_string(), node: String::new() }),
        _ => Caller::Internal,
    };
    let mut serial = [next(); 16];
    serial[15] = next();
    if let Caller::Certificate(_, parent) = &caller {
        serial = crate::ca_log::in_lineage_of(parent, serial);
    }
    let dns = (0..names % 3).map(|number| format!("{}.example", char::from(b'a' + number))).collect();
    let key = key_bits(next());
    let spki = match names / 3 % 4 {
        0 => Bytes::copy_from_slice(&key),
        _ => spki(&key).into(),
    };
    Issue {
        time,
        issuer_key_id: issuer(names / 24),
        caller,
        spiffe_id: spiffe_id_of(requested),
        dns,
        ips: vec![[127, 0, 0, 1].into(); usize::from(names / 12 % 2)],
        spki,
        serial,
        ttl_seconds: u32::from(next()) * 900,
    }
}

fn key_bits(number: u8) -> Vec<u8> {
    [&[4][..], &[number; 64]].concat()
}

fn spki(key: &[u8]) -> Vec<u8> {
    der::sequence(&[der::sequence(&[der::oid(&[42])]), der::bit_string(0, key)])
}

/// The key identifier of the first issuing CA or of a later one.
fn issuer(number: u8) -> [u8; 20] {
    [KEY[0] + number % 3; 20]
}

/// One of four hashes, so that commands collide.
fn hash(number: u8) -> [u8; 32] {
    [number % 4; 32]
}

/// Up to two labels, chosen by `number`.
fn labels(number: u8) -> Labels {
    let label = |number: u8| (format!("{}", char::from(b'a' + number)), "x".repeat(number.into()));
    (1..number % 4).map(label).collect()
}

fn spiffe_id_of(number: u8) -> SpiffeId {
    let ids = [
        "spiffe://cluster.local/ns/default/sa/a",
        "spiffe://cluster.local/ns/default/sa/b",
        "spiffe://cluster.local/ns/meshstore-system/sa/admin",
        "spiffe://other/ns/default/sa/a",
    ];
    SpiffeId::parse(ids[usize::from(number) % ids.len()]).expect("valid")
}

fn ca_init() -> CaInit {
    CaInit {
        time: Time::new(START).expect("before the year 10000"),
        trust_domain: TrustDomain::parse("cluster.local").expect("valid"),
        root: Bytes::from_static(b"root"),
        issuing: Bytes::from_static(b"issuing"),
        issuer_key_id: KEY,
        issuer_not_after: Time::new(START + 30 * 86_400).expect("before the year 10000"),
    }
}

/// A CA log in memory with an initialized CA.
struct TestCaLog {
    engine: Engine,
    ca_log: CaLog,
    view: CaLogView,
    index: u64,
    /// The entries that issued a certificate.
    leaf_indexes: BTreeSet<u64>,
    /// Tokens for which something was issued.
    used: BTreeSet<[u8; 32]>,
}

impl TestCaLog {
    fn new() -> Self {
        let engine = Engine::in_memory(CaLog::KEYSPACES);
        let (ca_log, view) = CaLog::open(engine.clone()).expect("memory does not fail");
        let mut test_ca_log =
            Self { engine, ca_log, view, index: 0, leaf_indexes: BTreeSet::new(), used: BTreeSet::new() };
        test_ca_log.apply(&[CaLogCommand::CaInit(ca_init())]);
        test_ca_log
    }

    fn apply(&mut self, commands: &[CaLogCommand]) {
        let mut batch = Batch::new();
        let mut issued = Vec::new();
        for command in commands {
            self.index += 1;
            let read = CaLogCommand::decode(&command.encode()).expect("it round-trips");
            assert_eq!(read, *command);
            match (self.ca_log.apply(&mut batch, self.index, read).expect("the CA log decodes its own rows"), command) {
                (Ok(CaLogResponse::Issued(leaf_index)), CaLogCommand::Issue(issue)) => {
                    // The same request may get the same response again.
                    let is_new = self.leaf_indexes.insert(leaf_index.get());
                    if let (true, Caller::Token(hash)) = (is_new, &issue.caller) {
                        assert!(self.used.insert(*hash), "a token is single-use");
                    }
                    issued.push((leaf_index, issue));
                }
                // A pruned token may be created again.
                (Ok(_), CaLogCommand::CreateToken(token)) => {
                    self.used.remove(&token.token_hash);
                }
                _ => {}
            }
        }
        self.engine.write(batch, Durability::Buffered).expect("memory does not fail");
        self.ca_log.publish();
        for (leaf_index, issue) in issued {
            self.check(leaf_index, issue);
        }
    }

    fn check(&self, leaf_index: LeafIndex, issue: &Issue) {
        // The record may be missing, because the certificate may have expired and been pruned within its batch.
        let Some(record) = self.view.issued(leaf_index).expect("the CA log decodes its own rows") else { return };
        assert_eq!((&record.spiffe_id, record.leaf_index), (&issue.spiffe_id, leaf_index));
        let (rest, _) = TbsCertificate::from_der(&record.tbs).expect("well formed");
        assert!(rest.is_empty() && record.not_before < record.not_after);
    }

    fn reopen(&mut self) {
        (self.ca_log, self.view) = CaLog::open(self.engine.clone()).expect("what it wrote");
    }

    fn rows(&self) -> Vec<(Vec<u8>, Vec<u8>)> {
        self.engine.rows(CaLog::KEYSPACES[0]).expect("readable")
    }
}

#[cfg(test)]
mod tests {
    use proptest::{collection::vec, prelude::*, sample::Index};

    use super::*;

    #[test]
    fn a_token_is_created_and_consumed() {
        // Creates token 1 of identity 0 for 4 steps, then uses it twice for key 9 and once for key 8.
        let (token, issue_command) = ([1, 0, 1, 0, 4, 2], |key, serial| [2, 0, 6, 0, 3, serial, serial, key, 96]);
        let bytes = [&token[..], &issue_command(9, 1), &issue_command(9, 2), &issue_command(8, 3)].concat();
        let commands: Vec<_> = commands(&bytes).into_iter().map(|(_, command)| command).collect();
        let mut test_ca_log = TestCaLog::new();
        for (command, size) in commands.iter().zip([2, 3, 3, 3]) {
            test_ca_log.apply(std::slice::from_ref(command));
            assert_eq!(test_ca_log.view.tree_head().expect("memory").size, size, "{command:?}");
        }
        ca_log(&bytes);
    }

    #[test]
    fn a_corrupt_request_is_parsed_or_rejected() {
        let pem = crate::testing::csr();
        assert!(csr::public_key(&pem).is_ok());
        request(pem.as_bytes());
        for at in 0..pem.len() {
            let mut corrupted = pem.clone().into_bytes();
            corrupted[at] ^= 1;
            request(&corrupted);
        }
    }

    proptest! {
        #[test]
        fn batching_does_not_change_the_result(bytes in vec(any::<u8>(), 0..400)) {
            ca_log(&bytes);
        }

        #[test]
        fn a_corrupt_command_decodes_or_is_an_error(bytes in vec(any::<u8>(), 1..60), at: Index, byte: u8) {
            for (_, whole) in commands(&bytes) {
                let mut corrupted = whole.encode().to_vec();
                let at = at.index(corrupted.len());
                corrupted[at] = byte;
                command(&corrupted);
            }
        }
    }
}
