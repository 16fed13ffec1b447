//! Opens the data directory, the snapshot and the backup of each release in `tests/releases/`.
//!
//! The members run without a control plane port. Nothing then advances the CA log's time, so no record expires, however
//! old the files are.

use std::{fs::File, time::Duration};

use base64::{Engine, engine::general_purpose::STANDARD};
use ca::{CaSigner, IssuedQuery, TreeHead, proof::verify_consistency};
use client::{Client, ClientError, Get, KeyRange, KeyValue, LeaseId, Permission, PermissionKind, Revision};
use control::{Cipher, CipherError, Control};
use harness::ReleaseFiles;
use member::{Member, RestoreOptions};
use resources::Id;
use serde_json::{Value, json};

use crate::backup;

#[tokio::test]
async fn the_data_directory_of_each_release_has_its_content() {
    for files in ReleaseFiles::all() {
        let config = member::Config { data_dir: files.path("data"), ..member::Config::default() };
        let opened = Opened::start(&files, config).await;
        let late = opened.client.get(Get::prefix("late/")).await.unwrap().kvs;
        let late: Value = late.iter().map(|kv| str::from_utf8(&kv.key).unwrap()).collect();
        assert_eq!(late, files.expected["lateKeys"]);
        opened.assert_history().await;
        opened.assert_store().await;
        opened.assert_ca_log();
        opened.assert_mesh().await;
        opened.shutdown().await;
    }
}

/// A snapshot lacks the CA's keys, so it has no mesh.
#[tokio::test]
async fn the_snapshot_of_each_release_is_restored() {
    for files in ReleaseFiles::all() {
        let config = member::Config { data_dir: files.path("restored"), ..member::Config::default() };
        let options = RestoreOptions {
            snapshot: files.path("snapshot.db"),
            config: config.clone(),
            skip_hash_check: false,
            bump_revision: None,
            ca_keys: None,
        };
        member::restore_snapshot(options, |_| ()).await.unwrap();
        let opened = Opened::start(&files, config).await;
        opened.assert_history().await;
        opened.assert_store().await;
        opened.assert_ca_log();
        opened.shutdown().await;
    }
}

/// The restore of a backup compacts the history.
#[tokio::test]
async fn the_backup_of_each_release_is_restored() {
    for files in ReleaseFiles::all() {
        let config = member::Config { data_dir: files.path("restored"), ..member::Config::default() };
        let passphrase = backup::read_passphrase(&files.path("passphrase"), 1).unwrap();
        let file = File::open(files.path("mesh.backup")).unwrap();
        let extracted = backup::extract(&file, "mesh.backup", &passphrase, &files.path("")).unwrap();
        extracted.restore(config.clone()).await.unwrap();
        let opened = Opened::start(&files, config).await;
        opened.assert_store().await;
        opened.assert_ca_log();
        opened.assert_mesh().await;
        opened.shutdown().await;
    }
}

/// A member on the files of a release, and what that release has reported.
pub(crate) struct Opened<'a> {
    member: Member,
    config: member::Config,
    client: Client,
    expected: &'a Value,
}

impl<'a> Opened<'a> {
    pub(crate) async fn start(files: &'a ReleaseFiles, config: member::Config) -> Self {
        let member = Box::pin(Member::start(config.clone())).await.unwrap();
        let client = Client::in_process(member.control_plane_routes());
        // A linearizable read waits until the member has applied its log.
        client.get(Get::key("any")).await.unwrap();
        Self { member, config, client, expected: &files.expected }
    }

    pub(crate) async fn shutdown(self) {
        self.member.shutdown().await.unwrap();
    }

    /// Each change since the compaction, and the hash of all keys, which includes those of the mesh.
    async fn assert_history(&self) {
        let store = &self.expected["store"];
        let compacted = store["compacted"].as_i64().unwrap();
        for expected in list(&store["history"]) {
            let revision = expected["revision"].as_i64().unwrap();
            assert_eq!(self.keys(Revision::new(revision)).await.unwrap(), expected["kvs"], "revision {revision}");
        }
        let earlier = self.keys(Revision::new(compacted - 1)).await;
        assert!(matches!(earlier, Err(ClientError::Compacted { .. })), "{earlier:?}");
        let hashed = self.client.hash_kv(Revision::new(store["revision"].as_i64().unwrap())).await.unwrap();
        assert_eq!(hashed.hash, store["hash"]);
    }

    /// The latest keys, the lease, the users and their role.
    async fn assert_store(&self) {
        let Self { client, expected, .. } = self;
        let store = &expected["store"];
        assert_eq!(self.keys(None).await.unwrap(), list(&store["history"]).last().unwrap()["kvs"]);

        let id = LeaseId::new(store["lease"]["id"].as_i64().unwrap()).unwrap();
        let lease = client.lease_time_to_live(id, true).await.unwrap();
        assert_eq!(lease.granted, Duration::from_secs(store["lease"]["ttl"].as_u64().unwrap()));
        assert_eq!(lease.keys, ["app/leased"]);

        assert!(client.auth_status().await.unwrap().enabled);
        let mut users = json!({});
        for user in client.user_list().await.unwrap().names {
            users[&user] = json!(client.user_get(&user).await.unwrap().names);
        }
        assert_eq!(users, store["users"]);
        let read = Permission { kind: PermissionKind::Read, range: KeyRange::prefix("app/") };
        assert_eq!(client.role_get("reader").await.unwrap().permissions, [read]);
    }

    /// The keys below `app/`, in the JSON of `meshstore get`.
    async fn keys(&self, revision: Option<Revision>) -> Result<Value, ClientError> {
        let as_json = |kv: KeyValue| {
            let mut json = json!({
                "key": STANDARD.encode(kv.key),
                "create_revision": kv.create_revision.get(),
                "mod_revision": kv.mod_revision.get(),
                "version": kv.version,
                "value": STANDARD.encode(kv.value),
            });
            if let Some(lease) = kv.lease {
                json["lease"] = lease.get().into();
            }
            json
        };
        Ok(self.client.get(Get { revision, ..Get::prefix("app/") }).await?.kvs.into_iter().map(as_json).collect())
    }

    /// The Merkle tree, and all certificates.
    fn assert_ca_log(&self) {
        let ca_log = self.member.ca_log();
        let head = ca_log.tree_head().unwrap();
        let reported = &self.expected["treeHead"];
        let root = STANDARD.decode(text(&reported["sha256_root_hash"])).unwrap().try_into().unwrap();
        let reported = TreeHead { size: reported["tree_size"].as_u64().unwrap(), root };
        // The tree may have grown, because a restore adds an entry that revokes the unused tokens.
        let path = ca_log.consistency_proof(reported.size, head.size).unwrap().unwrap();
        verify_consistency(&reported, &head, &path).unwrap();
        let listed = ca_log.list_issued(&IssuedQuery::newest(100)).unwrap().certificates;
        assert_eq!(listed.len(), list(&self.expected["certificates"]).len());
        self.assert_certificates(|_| true);
    }

    /// The records and the revocations of the certificates whose SPIFFE ID is selected.
    pub(crate) fn assert_certificates(&self, is_selected: impl Fn(&str) -> bool) {
        let all = list(&self.expected["certificates"]);
        let selected: Vec<_> = all.iter().filter(|one| is_selected(text(&one["spiffeId"]))).collect();
        assert!(!selected.is_empty());
        for expected in selected {
            let serial = const_hex::decode_to_array(text(&expected["serial"])).unwrap();
            let spiffe_id = text(&expected["spiffeId"]);
            let found = self.member.ca_log().with_serial(&serial).unwrap().expect(spiffe_id);
            assert_eq!(found.record.spiffe_id.to_string(), spiffe_id);
            assert_eq!(const_hex::encode(found.record.spki_hash), expected["keyHash"]);
            let revoked = found.revocation.map(|revocation| format!("by admin: {}", revocation.reason));
            assert_eq!(revoked.as_deref(), expected["revoked"].as_str());
        }
    }

    /// The CA's keys, and the resources as the control plane loads them.
    pub(crate) async fn assert_mesh(&self) {
        let ca_log = self.member.ca_log();
        let trust_domain = ca_log.ca_init().unwrap().unwrap().trust_domain;
        let signer = CaSigner::open(&self.config.workload_ca_keys(), ca_log).unwrap();
        let cipher = Cipher::new(
            |_, _| Err(CipherError("this test writes no secret".to_owned())),
            move |key, value| Ok(signer.decrypt(key, value).unwrap().to_vec()),
        );
        let config = control::Config { cipher, ..control::Config::new(trust_domain) };
        let control = Control::start(self.client.clone(), config, self.member.supervisor());
        let compiled = control.connected.configuration().wait_for(Option::is_some).await.unwrap().clone().unwrap();
        control.shutdown().await;

        assert_eq!(compiled.snapshot.unreadable().len(), 0);
        let stored = |kind: &str, metadata: &Value| {
            let is_it = |id: &Id| {
                id.kind.name() == kind && id.namespace == metadata["namespace"] && id.name == metadata["name"]
            };
            let found = compiled.snapshot.iter().find(|one| is_it(one.id())).expect(kind);
            serde_json::from_str::<Value>(&found.resource.to_json()).unwrap()
        };
        for expected in list(&self.expected["resources"]) {
            assert_eq!(stored(text(&expected["kind"]), &expected["metadata"])["spec"], expected["spec"]);
        }
        // No release reports the value of a Secret.
        let secret = stored("Secret", &json!({"namespace": "default", "name": "orders"}));
        assert_eq!(secret["stringData"], json!({"password": "for tests only"}));
    }
}

fn list(value: &Value) -> &[Value] {
    value.as_array().unwrap()
}

fn text(value: &Value) -> &str {
    value.as_str().unwrap()
}
