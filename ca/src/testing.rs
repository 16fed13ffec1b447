//! A complete CA for tests: keys on disk, a CA log in memory, and a single-member Raft log.

use std::sync::Arc;

use aws_lc_rs::{
    encoding::AsDer,
    signature::{ECDSA_P256_SHA256_ASN1_SIGNING, EcdsaKeyPair, KeyPair},
};
use bytes::Bytes;
use engine::{Batch, Durability, Engine, Read};
use parking_lot::Mutex;
use tempfile::TempDir;
use types::{SpiffeId, TrustDomain};

use crate::{
    CaLog, CaLogCommand, CaLogView, CaSigner, IssuedQuery, IssuedRecord, Issuer, KeyStore, Limits, Log, LogError,
    Outcome, Time, ca_log::CaInit,
};

/// A fake single-member Raft log. It applies commands immediately.
pub(crate) struct TestLog {
    pub(crate) engine: Engine,
    applied: Mutex<(CaLog, u64)>,
}

impl TestLog {
    pub(crate) fn new() -> (Self, CaLogView) {
        Self::open(Engine::in_memory(CaLog::KEYSPACES))
    }

    pub(crate) fn open(engine: Engine) -> (Self, CaLogView) {
        let (ca_log, view) = CaLog::open(engine.clone()).unwrap();
        (Self { engine, applied: Mutex::new((ca_log, 0)) }, view)
    }

    /// Applies the commands in one batch, and returns their outcomes.
    pub(crate) fn apply(&self, commands: Vec<CaLogCommand>) -> Vec<Outcome> {
        let mut applied = self.applied.lock();
        let (ca_log, index) = &mut *applied;
        let mut batch = Batch::new();
        let round_trip = |command: CaLogCommand| CaLogCommand::decode(&command.encode()).unwrap();
        let apply = |command| {
            *index += 1;
            ca_log.apply(&mut batch, *index, round_trip(command)).unwrap()
        };
        let outcomes = commands.into_iter().map(apply).collect();
        self.engine.write(batch, Durability::Buffered).unwrap();
        ca_log.publish();
        outcomes
    }

    pub(crate) fn apply_one(&self, command: CaLogCommand) -> Outcome {
        self.apply(vec![command]).pop().unwrap()
    }

    /// All rows, in order.
    pub(crate) fn rows(&self) -> Vec<(Vec<u8>, Vec<u8>)> {
        self.engine.rows(CaLog::KEYSPACES[0]).unwrap()
    }
}

#[tonic::async_trait]
impl Log for TestLog {
    async fn propose(&self, command: CaLogCommand) -> Result<Outcome, LogError> {
        Ok(self.apply_one(command))
    }

    async fn read_barrier(&self) -> Result<(), LogError> {
        Ok(())
    }
}

/// The newest certificates that have not expired.
pub(crate) fn latest(view: &CaLogView, limit: usize) -> Vec<IssuedRecord> {
    let page = view.list_issued(&IssuedQuery::newest(limit)).unwrap();
    page.certificates.into_iter().map(|one| one.record).collect()
}

/// A new CA.
pub(crate) struct TestCa {
    pub(crate) dir: TempDir,
    pub(crate) keys: KeyStore,
    pub(crate) log: Arc<TestLog>,
    pub(crate) ca_log: CaLogView,
    pub(crate) issuer: Arc<Issuer>,
}

impl TestCa {
    pub(crate) fn new() -> Self {
        Self::with(Limits::default())
    }

    pub(crate) fn with(config: Limits) -> Self {
        let (dir, keys) = empty_key_store();
        let ca_init = keys.create(&trust_domain(), Time::now()).unwrap();
        let (log, ca_log) = TestLog::new();
        log.apply_one(CaLogCommand::CaInit(ca_init)).unwrap();
        let log = Arc::new(log);
        let ca = Arc::new(CaSigner::open(&keys, ca_log.clone()).unwrap());
        let issuer = Arc::new(Issuer::new(log.clone(), ca_log.clone(), ca, config));
        Self { dir, keys, log, ca_log, issuer }
    }
}

pub(crate) fn empty_key_store() -> (TempDir, KeyStore) {
    let dir = tempfile::tempdir().unwrap();
    let keys = KeyStore::new(dir.path().join("ca"), dir.path().join("kek"));
    (dir, keys)
}

pub(crate) fn trust_domain() -> TrustDomain {
    TrustDomain::parse("cluster.local").unwrap()
}

pub(crate) fn id(namespace: &str, service_account: &str) -> SpiffeId {
    SpiffeId::parse(&format!("spiffe://cluster.local/ns/{namespace}/sa/{service_account}")).unwrap()
}

pub(crate) fn time(seconds: u64) -> Time {
    Time::new(seconds).unwrap()
}

/// The CA log's time at the start of its tests: 2027-01-15T08:00:00Z.
pub(crate) const START: u64 = 1_800_000_000;

/// A `CaInit` with placeholders for certificates. The issuing certificate expires 30 days after the start.
pub(crate) fn ca_init() -> CaInit {
    CaInit {
        time: time(START),
        trust_domain: trust_domain(),
        root: Bytes::from_static(b"root"),
        issuing: Bytes::from_static(b"issuing"),
        issuer_key_id: [7; 20],
        issuer_not_after: time(START + 30 * 86_400),
    }
}

/// A public key: the curve's generator, changed by `number`.
pub(crate) fn spki(number: u8) -> Bytes {
    const GENERATOR: &str = "3059301306072a8648ce3d020106082a8648ce3d03010703420004\
        6b17d1f2e12c4247f8bce6e563a440f277037d812deb33a0f4a13945d898c296\
        4fe342e2fe1a7f9b8ee7eb4a7c0f9e162bce33576b315ececbb6406837bf51f5";
    let digit = |at: usize| u8::from_str_radix(&GENERATOR[at..at + 2], 16).unwrap();
    let mut bytes: Vec<u8> = (0..GENERATOR.len()).step_by(2).map(digit).collect();
    *bytes.last_mut().unwrap() ^= number;
    bytes.into()
}

/// A CSR without SANs, signed by a new key.
pub(crate) fn csr() -> String {
    let key = rcgen::KeyPair::generate().unwrap();
    csr_of(&key, &rcgen::CertificateParams::default())
}

pub(crate) fn csr_of(key: &rcgen::KeyPair, params: &rcgen::CertificateParams) -> String {
    params.serialize_request(key).unwrap().pem().unwrap()
}

/// The private scalar of a PKCS#8 key in several encodings, to search for leaks.
pub(crate) fn encodings_of(pkcs8: &[u8]) -> Vec<Vec<u8>> {
    let key = EcdsaKeyPair::from_pkcs8(&ECDSA_P256_SHA256_ASN1_SIGNING, pkcs8).unwrap();
    let public = key.public_key().as_der().unwrap();
    let public = public.as_ref();
    let start = pkcs8.windows(2).position(|pair| pair == [0x04, 0x20]).unwrap() + 2;
    let scalar = &pkcs8[start..start + 32];
    assert!(!public.windows(32).any(|window| window == scalar));
    let hex = const_hex::encode(scalar);
    vec![scalar.to_vec(), hex.to_uppercase().into_bytes(), hex.into_bytes(), format!("{scalar:?}").into_bytes()]
}
