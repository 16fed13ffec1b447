//! A small store under puts: 64 clients overwrite 10,000 keys with values of 256 bytes. Each server gets the same
//! number of puts, because the history grows with that number.

use futures_util::{StreamExt, TryStreamExt, stream};

use super::server::{Program, Server};

const KEYS: usize = 10_000;
const VALUE_BYTES: usize = 256;
const CLIENTS: usize = 64;
const PUTS: usize = 200_000;

pub(crate) async fn measure(program: &Program) -> anyhow::Result<()> {
    let server = Server::start(program).await?;
    let empty = server.resident_mib()?;
    let client = &server.client().await?;
    let puts = (0..PUTS).map(|number| {
        let key = format!("key/{:09}", number % KEYS);
        async move { client.put(&key, VALUE_BYTES).await.map(drop) }
    });
    stream::iter(puts).buffer_unordered(CLIENTS).try_collect::<()>().await?;
    let peak = server.peak_mib()?;
    println!("{:10} {PUTS} puts of {KEYS} keys: memory {empty} MiB empty, {peak} MiB at its peak", program.name());
    Ok(())
}
