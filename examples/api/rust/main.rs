//! Applies a Service, sees it in a watch, and gets `web.csr` signed. The argument is the control plane's `HOST:PORT`.

use std::{
    env,
    error::Error,
    fs,
    io::{Write, stdout},
};

use meshstore_client::{
    Client, Config,
    identity::IssueCertificateRequest,
    mesh::{ApplyRequest, Source, WatchRequest},
};

const SERVICE: &str = "{apiVersion: v1, kind: Service, metadata: {name: web}, spec: {ports: [{port: 80}]}}";

#[tokio::main]
async fn main() -> Result<(), Box<dyn Error>> {
    let config = Config::new(env::args().nth(1));
    let config = config.with_mtls("credentials/ca.crt", "credentials/admin.crt", "credentials/admin.key")?;
    let client = Client::connect(&config)?;

    let sources = vec![Source { name: "web.yaml".into(), text: SERVICE.into() }];
    client.mesh_apply(ApplyRequest { sources, ..Default::default() }).await?;

    // The first response has the current Services. Each later one has changes.
    let mut watch = client.mesh_watch(WatchRequest { kind: "Service".into(), ..Default::default() }).await?;
    for resource in watch.next().await?.changes.into_iter().filter_map(|change| change.resource) {
        writeln!(stdout(), "watching {}", resource.name)?;
    }

    let csr = fs::read_to_string("web.csr")?;
    let request =
        IssueCertificateRequest { namespace: "default".into(), service_account: "web".into(), csr, ttl_seconds: 3600 };
    let issued = client.issue_certificate(request).await?;
    fs::write("web.crt", issued.cert_chain.concat())?;
    writeln!(stdout(), "signed {}", issued.spiffe_id)?;
    Ok(())
}
