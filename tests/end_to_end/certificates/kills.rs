//! Leaders are killed while thousands of certificates are issued: no client holds one that a member's CA log does not
//! have.

use std::{
    collections::BTreeSet,
    path::Path,
    sync::{
        Arc,
        atomic::{AtomicUsize, Ordering},
    },
    time::Duration,
};

use base64::{Engine as _, engine::general_purpose::STANDARD};
use client::{
    Client, Config,
    identity::{IssueCertificateRequest, ListIssuedRequest, ProveRequest},
};
use harness::{Cluster, eventually};
use rcgen::{CertificateParams, KeyPair};
use tls::{Credentials, ExpectedPeer, H2};
use tokio::task::JoinSet;

/// More than one page of the list of certificates.
const CERTIFICATES: usize = 1100;
/// Issued certificates before each kill.
const KILLS: [usize; 2] = [300, 700];
const CLIENTS: usize = 32;

/// An admin client for the control plane ports of these members.
fn administrator(cluster: &Cluster, members: impl IntoIterator<Item = usize>) -> Client {
    let file = |name: &str| cluster.path(&format!("credentials/{name}"));
    let [certificate, key, roots] = ["admin.crt", "admin.key", "ca.crt"].map(file);
    let credentials = Credentials::from_files(Path::new(&certificate), Path::new(&key), Path::new(&roots)).unwrap();
    let tls = tls::client_config(&credentials, ExpectedPeer::OwnTrustDomain, H2);
    let endpoints = members.into_iter().map(|at| cluster.member(at).mesh.to_string());
    Client::connect(&Config { tls: Some(tls), ..Config::new(endpoints) }).unwrap()
}

/// The serial number of a certificate in PEM.
fn serial(pem: &str) -> String {
    let base64: String = pem.lines().filter(|line| !line.starts_with('-')).collect();
    ca::proof::serial(&STANDARD.decode(base64).unwrap()).unwrap()
}

/// Gets certificates until there are enough. Returns their serial numbers.
async fn collect(client: Client, csr: Arc<str>, next: Arc<AtomicUsize>, issued: Arc<AtomicUsize>) -> Vec<String> {
    let mut held = Vec::new();
    loop {
        let number = next.fetch_add(1, Ordering::Relaxed);
        if number >= CERTIFICATES {
            return held;
        }
        let request = IssueCertificateRequest {
            namespace: "default".into(),
            service_account: format!("service-account-{number}"),
            csr: csr.to_string(),
            ttl_seconds: 0,
        };
        let response = loop {
            match client.issue_certificate(request.clone()).await {
                Ok(response) => break response,
                Err(_) => tokio::time::sleep(Duration::from_millis(20)).await,
            }
        };
        held.push(serial(&response.cert_chain[0]));
        issued.fetch_add(1, Ordering::Relaxed);
    }
}

/// The serial numbers in the CA log of one member.
async fn recorded(member: &Client) -> BTreeSet<String> {
    let mut request = ListIssuedRequest { limit: 1000, namespace: "default".into(), ..ListIssuedRequest::default() };
    let mut found = BTreeSet::new();
    loop {
        let page = || async { member.list_issued(request.clone()).await.ok() };
        let page = eventually("a page of certificates", page).await;
        found.extend(page.certificates.into_iter().map(|one| one.serial));
        request.page_token = page.next_page_token;
        if page.next_page_token == 0 {
            return found;
        }
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn every_certificate_that_a_client_holds_is_in_every_ca_log() {
    let mut cluster = Cluster::of_three().await;
    let csr = CertificateParams::default().serialize_request(&KeyPair::generate().unwrap()).unwrap().pem().unwrap();
    let (csr, next, issued): (Arc<str>, _, _) = (csr.into(), Arc::default(), Arc::<AtomicUsize>::default());
    let mut clients = JoinSet::new();
    for number in 0..CLIENTS {
        let client = administrator(&cluster, (0..3).map(|at| (at + number) % 3));
        clients.spawn(collect(client, Arc::clone(&csr), Arc::clone(&next), Arc::clone(&issued)));
    }
    for count in KILLS {
        let enough = || async { (issued.load(Ordering::Relaxed) >= count).then_some(()) };
        eventually(&format!("{count} certificates"), enough).await;
        let leader = cluster.leader().await;
        cluster.kill(leader);
        cluster.start(leader).await;
    }
    let held: BTreeSet<String> = clients.join_all().await.into_iter().flatten().collect();
    assert_eq!(held.len(), CERTIFICATES);
    let members: Vec<_> = (0..3).map(|at| administrator(&cluster, [at])).collect();
    for member in &members {
        let recorded = recorded(member).await;
        assert_eq!(held.difference(&recorded).collect::<Vec<_>>(), Vec::<&String>::new());
    }
    // Restarted members get certificates of their own, and then the CA logs are equal.
    eventually("equal tree heads", || async {
        let mut heads = BTreeSet::new();
        for member in &members {
            let proven = member.prove(ProveRequest::default()).await.ok()?;
            heads.insert((proven.tree_size, proven.sha256_root_hash));
        }
        (heads.len() == 1).then_some(())
    })
    .await;
}
