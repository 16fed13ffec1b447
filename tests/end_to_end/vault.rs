//! Identity without a shared secret, with a real Vault: it unwraps the key-encryption key, issues the OIDC tokens by
//! which workloads join, and accepts JWT-SVIDs.

use harness::{
    Requirement,
    commands::{or_skip, run},
    eventually, tools,
};

use crate::run::host::{Host, User};

/// Prints each file below `data` that has a private key: in PEM, or as PKCS#8 for an elliptic curve.
const FIND_KEYS: &str = r"
import pathlib
for file in pathlib.Path('data').rglob('*'):
    try:
        content = file.read_bytes()
    except (IsADirectoryError, FileNotFoundError):
        continue
    if file.name == 'ca.kek' or b'PRIVATE KEY' in content or bytes.fromhex('020100301306072a8648ce3d0201') in content:
        print(file.name)
";

/// Hosts with Vault's CLI. The first one runs Vault.
async fn hosts_with_vault<const COUNT: usize>() -> Option<[Host; COUNT]> {
    let vault = tools().join("vault");
    or_skip(Requirement::VAULT, run(vault.to_str().unwrap(), &["version"]))?;
    let mut hosts = Host::several::<COUNT>(User::Root)?;
    for host in &mut hosts {
        host.run(&format!("ln -s {} vault", vault.display())).await.unwrap();
        host.set_variable("VAULT_ADDR", "http://10.0.0.1:8200");
        host.set_variable("VAULT_TOKEN", "root");
        host.set_variable("HOME", ".");
        host.set_variable("MESHSTORE_CONFIG", "contexts.yaml");
    }
    let flags = "-dev-root-token-id root -dev-no-store-token -dev-listen-address 0.0.0.0:8200";
    hosts[0].start("vault", &format!("vault server -dev {flags}"));
    hosts[0].printed("vault", "Development mode should NOT be used").await;
    Some(hosts)
}

async fn run_script(script: &str) {
    let Some([host]) = hosts_with_vault().await else { return };
    host.write("script.sh", &[include_str!("vault/lib.sh"), script].concat());
    host.write("tokens.py", include_str!("vault/tokens.py"));
    let python = tools().with_file_name("venv/spiffe/bin/python");
    let command = format!("PYTHON={} timeout 400 bash -ex script.sh > script.log 2>&1", python.display());
    let result = host.run(&format!("{command} || ! tail -n 25 *.log >&2")).await;
    result.unwrap_or_else(|logs| panic!("{logs}"));
}

#[tokio::test(flavor = "multi_thread")]
async fn twenty_workloads_join_by_oidc_tokens_until_their_entry_is_narrowed() {
    run_script(include_str!("vault/join.sh")).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn vault_and_an_oidc_library_accept_jwt_svids_across_a_ca_rotation() {
    run_script(include_str!("vault/jwt_svids.sh")).await;
}

async fn start_server(host: &mut Host, flags: &str) {
    host.start("server", &format!("meshstore server --data-dir data --initial-cluster-state existing {flags}"));
    host.printed("server", "control plane port is open").await;
}

async fn unprotected_keys(host: &Host) -> Vec<String> {
    host.write("find_keys.py", FIND_KEYS);
    let mut files: Vec<_> = host.run("python3 find_keys.py").await.unwrap().lines().map(str::to_owned).collect();
    files.sort();
    files
}

#[tokio::test(flavor = "multi_thread")]
async fn without_its_external_key_a_data_directory_gives_no_private_key() {
    let Some(mut hosts) = hosts_with_vault::<3>().await else { return };
    hosts[0].run("vault secrets enable transit && vault write -f transit/keys/mesh").await.unwrap();
    for name in ["old", "new"] {
        let wrapped = hosts[0].run("vault write -f -field=ciphertext transit/datakey/wrapped/mesh").await.unwrap();
        for host in &hosts {
            let unwrap = format!("vault write -field=plaintext transit/decrypt/mesh ciphertext={wrapped} > {name}.kek");
            host.run(&unwrap).await.unwrap();
        }
    }

    // The first member begins without the flag, and the others have it from their start.
    hosts[0].run("meshstore cluster bootstrap --advertise 10.0.0.1 --name a --data-dir data").await.unwrap();
    start_server(&mut hosts[0], "").await;
    for at in 1..3 {
        let add = format!("meshstore cluster add member-{at}");
        let added = eventually(&add, || async { hosts[0].run(&add).await.ok() }).await;
        let join = added.lines().find(|line| line.contains("cluster join")).unwrap();
        let join = join.replace("sudo ", "").replace(" --start", "");
        hosts[at].run(&format!("{join} --data-dir data --kek-file old.kek")).await.unwrap();
        start_server(&mut hosts[at], "--kek-file old.kek").await;
    }
    let secret = "openssl req -x509 -newkey ec -pkeyopt ec_paramgen_curve:P-256 -nodes -subj /CN=a -keyout a.key -out a.crt \
                  && meshstore mesh create secret tls site --cert a.crt --key a.key";
    hosts[0].run(secret).await.unwrap();
    hosts[0].expect("meshstore doctor | grep -c 'warning.*data directory of a gives'", "1").await;
    assert_eq!(unprotected_keys(&hosts[0]).await, ["ca.kek", "client-port.pem"]);

    for flags in ["--kek-file old.kek", "--kek-file new.kek --kek-file old.kek", "--kek-file new.kek"] {
        for host in &mut hosts {
            host.terminate("server").await;
            start_server(host, flags).await;
            assert_eq!(unprotected_keys(host).await, [""; 0], "{flags}");
        }
    }
    hosts[0].expect("meshstore doctor | grep -c 'ok.*key from outside'", "1").await;
    hosts[0].run("meshstore identity rotate --follow 0").await.unwrap();
    hosts[0].expect("meshstore identity rotate --status -o json | grep -c '\"old\"'", "1").await;

    let [first, second, _] = &mut hosts;
    second.terminate("server").await;
    let files = "find data -type f | sort | xargs sha256sum";
    let before = second.run(files).await.unwrap();
    for (flags, reason) in [
        ("", "is missing or wrong"),
        ("--kek-file old.kek", "is missing or wrong"),
        ("--kek-file none", "No such file"),
    ] {
        let error = second.run(&format!("meshstore server --data-dir data {flags}")).await.unwrap_err();
        assert!(error.contains(reason), "{flags}: {error}");
    }
    assert_eq!(second.run(files).await.unwrap(), before);
    second.run("meshstore store snapshot export etcd.db --data-dir data").await.unwrap();

    let recover = "meshstore cluster credential create rescue --data-dir data --server 10.0.0.1";
    assert!(first.run(recover).await.unwrap_err().contains("--kek-file"));
    first.run(&format!("{recover} --kek-file new.kek")).await.unwrap();

    // A backup needs only its passphrase, so the restored member can have another key.
    first.write("passphrase", "correct horse battery staple");
    first.set_variable("MESHSTORE_BACKUP_PASSPHRASE_FILE", "passphrase");
    first.run("meshstore backup mesh.backup").await.unwrap();
    for at in [0, 2] {
        hosts[at].terminate("server").await;
    }
    let first = &mut hosts[0];
    let restore = "meshstore restore mesh.backup --advertise 10.0.0.1 --data-dir data --kek-file old.kek";
    first.run(&format!("rm -r data && {restore}")).await.unwrap();
    start_server(first, "--kek-file old.kek").await;
    first.expect("meshstore mesh get secret site -o yaml | grep -c tls.crt", "1").await;
    assert_eq!(unprotected_keys(first).await, [""; 0]);
}
