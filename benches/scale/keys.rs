//! Many small keys: values of 256 bytes, loaded in transactions of 128 puts. The restart time is the median of five
//! restarts by SIGTERM, from the start of the new process to its first response to a linearizable read.

use std::time::Duration;

use super::server::{Program, Server};

const VALUE_BYTES: usize = 256;
const RESTARTS: usize = 5;
/// Time for the server's background work.
const SETTLE_TIME: Duration = Duration::from_secs(10);

pub(crate) async fn measure(program: &Program, keys: usize) -> anyhow::Result<()> {
    let mut server = Server::start(program).await?;
    let empty = server.resident_mib()?;
    server.client().await?.load("key/", keys, VALUE_BYTES, 0).await?;
    tokio::time::sleep(SETTLE_TIME).await;
    let loaded = server.resident_mib()?;
    let disk = server.disk_mib();
    let mut restarts = Vec::new();
    for _ in 0..RESTARTS {
        restarts.push(server.restart().await?);
    }
    restarts.sort();
    tokio::time::sleep(SETTLE_TIME).await;
    println!(
        "{:10} {keys} keys: memory {empty} MiB empty, {loaded} MiB loaded, {} MiB restarted; disk {disk} MiB; restart {:.2} s",
        program.name(),
        server.resident_mib()?,
        restarts[RESTARTS / 2].as_secs_f64(),
    );
    Ok(())
}
