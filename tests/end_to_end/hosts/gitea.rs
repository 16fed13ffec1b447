//! A real application: the mesh reports nothing while Gitea is well, and names the cause of each fault.
//!
//! ```text
//! users → edge (login, rate limit) → gitea → postgres, redis, minio
//! ```

use std::net::Ipv4Addr;

use harness::{Requirement, commands::or_skip, repository};
use serde_json::{Value, json};

use super::testbed::{Testbed, until};

const SERVER: Ipv4Addr = Ipv4Addr::new(10, 0, 0, 1);
const EDGE: Ipv4Addr = Ipv4Addr::new(10, 0, 0, 4);
const APP: Ipv4Addr = Ipv4Addr::new(10, 0, 0, 5);
const DATA: Ipv4Addr = Ipv4Addr::new(10, 0, 0, 6);
/// The host outside the mesh, with the users and the OIDC provider.
const OUTSIDE: Ipv4Addr = Ipv4Addr::new(10, 0, 0, 9);

/// The directory of the programs of Postgres.
const POSTGRES: &str = "$(dirname $(ls /usr/lib/postgresql/*/bin/initdb /usr/bin/initdb 2>/dev/null | tail -n 1))";
/// Creates a CA, and one certificate for the gateway and the provider.
const CERTIFICATES: &str = "new='openssl req -x509 -newkey ec -pkeyopt ec_paramgen_curve:P-256 -nodes'
    $new -keyout ca.key -out ca.pem -subj /CN=ca -addext keyUsage=keyCertSign
    $new -keyout web.key -out web.pem -subj /CN=web -CA ca.pem -CAkey ca.key \
        -addext basicConstraints=CA:false -addext subjectAltName=IP:10.0.0.4,IP:10.0.0.9";

const STRICT: &str = "{apiVersion: security.istio.io/v1, kind: PeerAuthentication,
    metadata: {name: default, namespace: istio-system}, spec: {mtls: {mode: STRICT}}}";
/// A new instance is slow at first, and more so on a busy machine.
const ROLLOUT: &str = "{apiVersion: meshstore.io/v1, kind: Rollout, metadata: {name: gitea}, spec: {stable: v1,
    canary: v2, steps: [{weight: 50, duration: 5s}], analysis: {minRequests: 10, maxLatencyIncrease: 1000}}}";
const LOCKDOWN: &str = "{apiVersion: security.istio.io/v1, kind: AuthorizationPolicy, metadata: {name: lockdown},
    spec: {selector: {matchLabels: {app: postgres}}, action: DENY, rules: [{}]}}";
/// The login without the CA of its provider.
const UNTRUSTED: &str = "{apiVersion: meshstore.io/v1, kind: RouteSettings, metadata: {name: login}, spec: {
    targetRefs: [{kind: VirtualService, name: gitea, sectionName: pages}],
    oidc: {issuer: 'https://10.0.0.9:9443', clientId: gitea, secretName: login}}}";

#[tokio::test(flavor = "multi_thread")]
async fn ordinary_use_is_no_problem_and_each_fault_is_named() {
    let Some(mut site) = Site::open().await else { return };
    site.stays_green(3).await;
    site.testbed.run(OUTSIDE, "curl -sS --max-time 5 http://10.0.0.5:3000/").await.expect_err("mTLS is STRICT");
    site.apply(ROLLOUT).await;
    site.start_gitea(2).await;
    site.stays_green(3).await;
    let rollout = site.mesh("rollout status gitea --wait").await;
    assert!(rollout.contains("promoted"), "{rollout}");
    site.testbed.terminate("gitea-1");
    site.stays_green(6).await;
    site.has_only_mutual_tls().await;
    assert!(site.testbed.log("users").contains("limited"));

    let revision = site.apply(UNTRUSTED).await;
    site.first_problem(&["RouteSettings default/login is", "certificate", &format!("revision {revision}.")]).await;
    site.mesh(&format!("rollback --to {} --only routesettings/login", revision - 1)).await;
    site.serves(2).await;

    let revision = site.apply(LOCKDOWN).await;
    site.first_problem(&["postgres denies calls", &format!("revision {revision}.")]).await;
    site.mesh("delete authorizationpolicy lockdown").await;
    site.serves(2).await;

    site.testbed.terminate("postgres-1");
    let outage = site.first_problem(&["postgres is down"]).await;
    assert!(!outage.contains("revision"), "{outage}");

    // Without Gitea, the restarted server sees no further call to MinIO.
    site.testbed.kill("gitea-2");
    site.testbed.terminate("10.0.0.1");
    site.testbed.restart("10.0.0.1");
    let policy = site.testbed.prints(SERVER, "meshstore mesh policy suggest minio", "").await;
    assert!(["sa/gitea", "9000", "last used"].iter().all(|word| policy.contains(word)), "{policy}");
    let refusal = site.testbed.run(SERVER, "meshstore mesh policy suggest --since 24h").await.unwrap_err();
    assert!(refusal.contains("--allow-gaps"), "{refusal}");
    assert!(site.mesh("policy suggest --since 24h --allow-gaps").await.contains("minio-observed"));
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "rewrites Gitea's recordings in control/observe/testdata"]
async fn record() {
    let Some(site) = Site::open().await else { return };
    site.testbed.record_traffic(SERVER, "gitea").await;
}

/// Gitea with all that it needs, and its users.
struct Site {
    testbed: Testbed,
}

impl Site {
    /// Starts everything, and waits until it is healthy. `None` if the machine lacks a program; this is reported.
    async fn open() -> Option<Self> {
        let mut testbed = Testbed::build(&[SERVER, EDGE, APP, DATA, OUTSIDE])?;
        let initdb = format!("{POSTGRES}/initdb --version");
        for (requirement, command) in [
            (Requirement::GITEA, "gitea --version"),
            (Requirement::MINIO, "minio --version"),
            (Requirement::POSTGRESQL, initdb.as_str()),
            (Requirement::REDIS, "ln -s $(command -v redis-check-rdb) redis-server; ./redis-server --version"),
        ] {
            or_skip(requirement, testbed.run(DATA, command).await)?;
        }
        testbed.form_cluster("meshstore cluster bootstrap --advertise 10.0.0.1 --data-dir data", &[]).await;
        for (name, host, grant) in [
            ("edge-1", EDGE, "edge --labels istio=ingressgateway"),
            ("app-1", APP, "gitea"),
            ("data-1", DATA, "postgres,redis,minio"),
        ] {
            let join = testbed.succeeds(SERVER, &format!("meshstore host add {name} --service-accounts {grant}")).await;
            testbed.succeeds(host, &join).await;
        }
        let mut site = Self { testbed };
        site.apply(STRICT).await;
        site.start_storage().await;
        site.start_gitea(1).await;
        site.start_entrance().await;
        site.serves(2).await;
        until(async || {
            let problems = site.problems().await;
            problems.is_empty().then_some(()).ok_or_else(|| format!("{problems:#?}"))
        })
        .await;
        Some(site)
    }

    async fn start_storage(&mut self) {
        let initdb = format!(
            "chmod o+rx . ..; install -d -o nobody db
            setpriv --reuid nobody --regid nogroup --clear-groups {POSTGRES}/initdb --no-sync -E UTF8 -U postgres db
            echo host all all all trust > db/pg_hba.conf"
        );
        self.testbed.succeeds(DATA, &initdb).await;
        let postgres =
            format!("--port 5432 --user nobody --stop-signal INT -- {POSTGRES}/postgres -D db -F -k '' -h '*'");
        let services = [
            ("postgres", postgres.as_str()),
            ("redis", "--port 6379 -- ./redis-server --protected-mode no --save ''"),
            ("minio", "--port 9000 -- env MINIO_UPDATE=off MINIO_BROWSER=off minio --certs-dir certs server objects"),
        ];
        for (name, arguments) in services {
            let instance = format!("{name}-1");
            self.testbed.start(
                &instance,
                DATA,
                &format!("meshstore run --service {name} --name {instance} {arguments}"),
            );
        }
        for (name, _) in services {
            self.is_registered(&format!("{name}-1")).await;
        }
    }

    /// Starts the version with this number. Its health check includes the database and the cache.
    async fn start_gitea(&mut self, version: u8) {
        let name = format!("gitea-{version}");
        self.testbed.write(APP, &format!("{name}.ini"), include_str!("gitea/app.ini"));
        let run = format!(
            "meshstore run --service gitea --name {name} --version v{version} --port 3000 --health http:/api/healthz \
             -- gitea web --work-path $PWD/{name} --config $PWD/{name}.ini"
        );
        self.testbed.start(&name, APP, &run);
        let status = self.testbed.prints(SERVER, "meshstore mesh status", &name).await;
        assert!(!status.contains("no Service"), "the Service comes with the registration: {status}");
        self.is_registered(&name).await;
    }

    /// Starts the gateway, the provider and the users.
    async fn start_entrance(&mut self) {
        self.testbed.succeeds(OUTSIDE, CERTIFICATES).await;
        let provider = repository().join("tests/end_to_end/hosts/gitea/provider.mjs");
        self.testbed.start("provider", OUTSIDE, &format!("node '{}'", provider.display()));
        let gateway = "--name edge --service-account edge --labels istio=ingressgateway --state-dir edge";
        self.testbed.start("edge", EDGE, &format!("meshstore proxy gateway {gateway}"));
        self.testbed.prints(SERVER, "meshstore mesh status", "gateway").await;
        self.testbed.prints(OUTSIDE, "curl -sSf --cacert ca.pem https://10.0.0.9:9443/jwks", "keys").await;
        let mut resources = include_str!("gitea/mesh.yaml").to_owned();
        for file in ["ca.pem", "web.pem", "web.key"] {
            let content = self.testbed.succeeds(OUTSIDE, &format!("cat {file}")).await;
            resources = resources.replace(&format!("${file}"), &json!(content).to_string());
        }
        self.apply(&resources).await;
        self.testbed.write(OUTSIDE, "users.py", include_str!("gitea/users.py"));
        self.testbed.start("users", OUTSIDE, "python3 users.py");
    }

    async fn is_registered(&self, name: &str) {
        until(async || {
            let entries = self.mesh("get workloadentries").await;
            entries.contains(name).then_some(()).ok_or_else(|| self.testbed.log(name))
        })
        .await;
    }

    async fn mesh(&self, command: &str) -> String {
        self.testbed.succeeds(SERVER, &format!("meshstore mesh {command}")).await
    }

    async fn json(&self, command: &str) -> Value {
        serde_json::from_str(&self.mesh(&format!("{command} -o json")).await).unwrap()
    }

    /// Returns the revision of the change.
    async fn apply(&self, resources: &str) -> i64 {
        self.testbed.write(SERVER, "applied.yaml", resources);
        self.json("apply -f applied.yaml --wait").await["revision"].as_i64().unwrap()
    }

    /// Waits until the users have completed this many more rounds.
    async fn serves(&self, more: usize) {
        let served = || self.testbed.log("users").matches("served").count();
        let wanted = served() + more;
        until(async || (served() >= wanted).then_some(()).ok_or_else(|| self.testbed.log("users"))).await;
    }

    /// The problems, except for slowness, which other tests on this machine can cause.
    async fn problems(&self) -> Vec<Value> {
        let mut problems = self.json("alerts").await["problems"].as_array().unwrap().clone();
        problems
            .retain(|problem| !["slow", "latency"].iter().any(|word| problem["summary"].to_string().contains(word)));
        problems
    }

    async fn stays_green(&self, rounds: usize) {
        for _ in 0..rounds {
            self.serves(1).await;
            let problems = self.problems().await;
            assert!(problems.is_empty(), "{problems:#?}");
        }
    }

    async fn has_only_mutual_tls(&self) {
        let graph = self.json("graph --since 15m").await;
        let edges = graph["edges"].as_array().unwrap();
        assert!(edges.iter().all(|edge| edge["tls"] != "none"), "{graph:#}");
        for callee in ["gitea v1", "gitea v2", "postgres", "redis", "minio"] {
            assert!(edges.iter().any(|edge| edge["to"] == callee && edge["tls"] == "mutual"), "{callee}: {graph:#}");
        }
        assert_eq!(self.json("status").await["plaintextCalls"], json!([]));
    }

    /// Waits until the summary of the first problem has all these texts. Returns it.
    async fn first_problem(&self, texts: &[&str]) -> String {
        until(async || {
            let problems = self.problems().await;
            let summary = problems.first().and_then(|first| first["summary"].as_str());
            let expected = summary.filter(|summary| texts.iter().all(|text| summary.contains(text)));
            expected.map(str::to_owned).ok_or_else(|| format!("no first problem with {texts:?}: {problems:#?}"))
        })
        .await
    }
}
