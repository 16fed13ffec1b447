//! Secrets: the tenant's own gateway and sidecar get no byte of the bank's Secrets without a grant for those. They do
//! not learn the name of a host that the bank does not export, either.

use compiler::{CompiledMesh, Pod, Proxy, ResourceType, Snapshot, testing};
use proptest::prop_assert;
use prost::Message;
use resources::kinds::{gateway_api::GATEWAY_LABEL, ingress::CLASS_LABEL};
use xds::StandbyEntries;

use crate::{
    search::search,
    world::{Case, Entry},
};

/// The values of the bank's Secret `keys` in `data/secrets.txt`. xDS has each as it is, and the password as its hash.
const SECRETS: [&str; 3] = ["client-secret-of-the-bank", "cookie-secret-of-the-bank", "$apr1$5N/fa0CG$bank"];
/// The hosts that the bank exports only to itself.
const HIDDEN_HOSTS: [&str; 2] = ["merger.test", "ledger.test"];
/// The end of the name of the only grant for the Secret.
const GRANT: &str = "name: keys-for-evil";

const OWN: Entry = Entry { api: "own", port: 80 };

const GETS_GRANTED: &str = "the tenant's gateway gets a granted Secret";
const GETS_DELEGATE: &str = "the tenant's gateway serves a granted delegate without its Secret";
const HAS_STANDBY: &str = "the tenant's sidecar has a standby entry of the bank";

#[test]
fn a_tenants_proxies_get_no_secret_and_no_hidden_host_of_another_namespace() {
    let cases = Case::strategy(vec![OWN], "bank", 3);
    search(&cases, &[GETS_GRANTED, GETS_DELEGATE, HAS_STANDBY], |case, witnesses| {
        let snapshot = case.with_tenant(case.entry.mesh(&case.bank));
        let private_key = private_key(&snapshot);
        let compiled = CompiledMesh::new(snapshot, &testing::trust_domain(), None);
        let (gateway, sidecar) = proxies("evil");
        let [gateway, standby, sidecar] =
            [xds(&compiled, &gateway), standby(&compiled, &sidecar), xds(&compiled, &sidecar)];
        let is_granted = case.bank.contains(GRANT);
        witnesses.note(GETS_GRANTED, gateway.contains(SECRETS[0]));
        witnesses.note(GETS_DELEGATE, !is_granted && gateway.contains("/offered"));
        witnesses.note(HAS_STANDBY, standby.contains("web.bank.svc"));
        for (proxy, bytes) in [("gateway", gateway), ("sidecar", sidecar), ("standby configuration", standby)] {
            let secrets = SECRETS.into_iter().filter(|_| !is_granted || proxy != "gateway");
            for text in secrets.chain(HIDDEN_HOSTS).chain([private_key.as_str()]) {
                prop_assert!(!bytes.contains(text), "the tenant's {} has {}", proxy, text);
            }
        }
        Ok(())
    });
}

/// The property searches for texts, so it would miss a value that the compiler sends in another encoding.
#[test]
fn the_banks_own_proxies_have_each_text_that_the_property_searches_for() {
    let snapshot = OWN.mesh(&crate::grammar::expand("own.bank", &[0]));
    let private_key = private_key(&snapshot);
    let compiled = CompiledMesh::new(snapshot, &testing::trust_domain(), None);
    let (gateway, sidecar) = proxies("bank");
    let of_gateway = xds(&compiled, &gateway);
    for text in SECRETS.into_iter().chain([private_key.as_str()]) {
        assert!(of_gateway.contains(text), "{text}");
    }
    for bytes in [xds(&compiled, &sidecar), standby(&compiled, &sidecar)] {
        assert!(HIDDEN_HOSTS.iter().all(|host| bytes.contains(host)));
    }
}

/// The pods of a namespace. Any user chooses their labels, so the gateway has those of all shared gateways.
fn proxies(namespace: &str) -> (Proxy, Proxy) {
    let [mut gateway, sidecar] = [testing::gateway(), testing::sidecar("web")].map(|mut proxy| {
        namespace.clone_into(&mut proxy.namespace);
        proxy.pod = Some(Pod::default());
        proxy
    });
    let labels = [("istio", "edge"), (GATEWAY_LABEL, "edge"), (CLASS_LABEL, "public")];
    gateway.labels = labels.map(|(key, value)| (key.to_owned(), value.to_owned())).into();
    (gateway, sidecar)
}

/// The second line of Base64 in the key of the bank's certificate. The first line has the same header in all keys.
fn private_key(snapshot: &Snapshot) -> String {
    let id = resources::Id::new(resources::Kind::Secret, "bank", "tls");
    let secret = snapshot.get(&id).and_then(|stored| stored.spec::<resources::kinds::secret::Secret>());
    let key = secret.and_then(resources::kinds::secret::Secret::certificate).expect("the bank has a certificate").key;
    String::from_utf8_lossy(key.as_ref()).lines().nth(2).expect("a key has several lines").to_owned()
}

/// The names and the bytes of all xDS resources of a proxy.
fn xds(compiled: &CompiledMesh, proxy: &Proxy) -> String {
    let config = compiled.for_proxy(proxy, None);
    let all = ResourceType::all().flat_map(|kind| config.resources(kind).iter());
    all.flat_map(|one| [one.name.to_string(), String::from_utf8_lossy(&one.body.value).into_owned()]).collect()
}

/// The names, the aliases and the decompressed bytes of all entries of a sidecar's standby configuration.
fn standby(compiled: &CompiledMesh, sidecar: &Proxy) -> String {
    let response = compiled.standby(sidecar).response(None);
    let mut entries = StandbyEntries::default();
    entries.apply(response.clone());
    let texts = response.entries.into_iter().flat_map(|entry| {
        let content = entries.open(&entry.name).expect("a valid entry").encode_to_vec();
        [entry.name, entry.aliases, String::from_utf8_lossy(&content).into_owned()]
    });
    texts.collect()
}
