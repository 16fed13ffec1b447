//! Opens the state directory that a sidecar of each release in `tests/releases/` has left.
//!
//! No proxy runs, because it would ignore the saved configuration once the saved certificate has expired.

use std::time::{Duration, Instant, UNIX_EPOCH};

use agent::{CRL_FILE, Config, HotRestart, IDENTITY_FILE, Identity, ROOTS_FILE, StateDir};
use harness::ReleaseFiles;
use tls::{Revocations, Svid};
use types::ServiceAccount;

use super::{Resources, disk};
use crate::fuzzing::builder;

#[tokio::test]
async fn the_saved_configuration_of_each_release_is_accepted() {
    for files in ReleaseFiles::all() {
        let dir = StateDir::open(&files.path("proxy"), &HotRestart::default()).unwrap();
        let mut builder = builder();
        let resources = Resources::default();
        for resource in disk::load(&dir).unwrap() {
            if !resource.is_roots() {
                builder.accept(resource.resource_type, &resource.name, &resource.any, Instant::now()).unwrap();
            }
            resources.insert(resource);
        }
        // A later release may know more types, which are then empty.
        let loaded = resources.summary();
        for (type_url, versions) in files.expected["proxy"]["accepted"].as_object().unwrap() {
            assert_eq!(&loaded[type_url], versions, "{type_url}");
        }
        let built = builder.build(Instant::now());
        assert!(!built.listeners.is_empty());
        assert!(built.snapshot.clusters.contains_key("outbound|80|v1|orders.default.svc.cluster.local"));
    }
}

#[test]
fn the_saved_identity_of_each_release_is_loaded() {
    for files in ReleaseFiles::all() {
        let dir = StateDir::open(&files.path("proxy"), &HotRestart::default()).unwrap();
        let read = |name| dir.read(name).unwrap().unwrap();
        let service_account = ServiceAccount::parse("shop").unwrap();
        let config = Config { trust_bundle: read(ROOTS_FILE), service_account, ..Config::default() };
        let credentials = Identity::load(&config, dir.clone()).unwrap().credentials();
        let expected = &files.expected["proxy"]["certs"];
        assert_eq!(credentials.trust_domain().as_str(), expected["trust_domain"]);
        assert_eq!(credentials.bundle().roots().len(), expected["roots"]);

        let svid = Svid::from_pem(&read(IDENTITY_FILE), &read(IDENTITY_FILE)).unwrap();
        assert_eq!(svid.id().to_string(), expected["certificate"]["spiffe_id"]);
        let not_after = Duration::from_secs(expected["certificate"]["not_after"].as_u64().unwrap());
        assert_eq!(svid.validity().not_after, UNIX_EPOCH + not_after);

        let revocations = Revocations::from_pem(&read(CRL_FILE)).unwrap();
        for certificate in files.expected["certificates"].as_array().unwrap() {
            let serial = const_hex::decode_to_array(certificate["serial"].as_str().unwrap()).unwrap();
            assert_eq!(revocations.contains(&serial), !certificate["revoked"].is_null(), "{certificate}");
        }
    }
}
