//! A company's CA, made by OpenSSL in the directory of a mesh.

use harness::Mesh;
use tokio::process::Command;

async fn shell(mesh: &Mesh, script: &str) {
    harness::outcome(Command::new("sh").args(["-ec", script]).current_dir(mesh.path(""))).await.unwrap();
}

/// Writes the files of `cacerts` to the directory `name`, as `tools/certs` of Istio does, but with shorter keys. All
/// have the same subject and root.
pub(super) async fn cacerts(mesh: &Mesh, name: &str) -> String {
    let script = format!(
        "[ -e root.pem ] || openssl req -x509 -newkey rsa:2048 -nodes -keyout root.key -subj '/O=Istio/CN=Root CA' -out root.pem
        mkdir {name} && cd {name}
        openssl req -new -newkey rsa:2048 -nodes -keyout ca-key.pem -subj '/O=Istio/CN=Intermediate CA' \
            -addext basicConstraints=critical,CA:true,pathlen:0 -addext subjectAltName=DNS:istiod.istio-system.svc \
            -addext keyUsage=critical,digitalSignature,nonRepudiation,keyEncipherment,keyCertSign |
            openssl x509 -req -CA ../root.pem -CAkey ../root.key -copy_extensions copy -out ca-cert.pem
        cp ../root.pem root-cert.pem
        cat ca-cert.pem root-cert.pem > cert-chain.pem"
    );
    shell(mesh, &script).await;
    mesh.path(name)
}

/// Issues `FILE.crt` and `FILE.key` by the intermediate `ca`, as istiod does.
pub(super) async fn issue(mesh: &Mesh, ca: &str, principal: &str, file: &str) {
    let script = format!(
        "openssl req -new -newkey rsa:2048 -nodes -keyout {file}.key -subj / -addext basicConstraints=critical,CA:false \
            -addext keyUsage=critical,digitalSignature,keyEncipherment -addext extendedKeyUsage=serverAuth,clientAuth \
            -addext subjectAltName=critical,URI:spiffe://{principal} |
            openssl x509 -req -CA {ca}/ca-cert.pem -CAkey {ca}/ca-key.pem -copy_extensions copy -days 1 -out {file}.crt
        cat {ca}/cert-chain.pem >> {file}.crt"
    );
    shell(mesh, &script).await;
}
