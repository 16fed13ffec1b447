//! Reads the whole store, in every way that the API offers. Values have 16 KiB. Measures the growth of resident memory.
//! `RangeStream` needs etcd 3.7.

use std::time::{Duration, Instant};

use anyhow::ensure;

use super::{
    client::Client,
    server::{Program, Server},
};

const VALUE_BYTES: usize = 16 << 10;
/// Time for the server's background work.
const SETTLE_TIME: Duration = Duration::from_secs(5);

#[derive(Clone, Copy, Debug)]
enum ReadMethod {
    Streamed,
    Pages,
    PagesWithWrites,
    Snapshot,
    Whole,
    Sorted,
}

impl ReadMethod {
    async fn read(self, client: &Client) -> anyhow::Result<usize> {
        match self {
            Self::Streamed => client.streamed().await,
            Self::Pages => client.pages(false).await,
            Self::PagesWithWrites => client.pages(true).await,
            Self::Snapshot => client.snapshot().await,
            Self::Whole => client.whole(false).await,
            Self::Sorted => client.whole(true).await,
        }
    }

    fn name(self) -> &'static str {
        match self {
            Self::Streamed => "RangeStream",
            Self::Pages => "Range in pages of 1,000",
            Self::PagesWithWrites => "the same, and writes",
            Self::Snapshot => "Snapshot",
            Self::Whole => "one Range",
            Self::Sorted => "one Range, newest first",
        }
    }
}

pub(crate) async fn measure(program: &Program, mib: usize) -> anyhow::Result<()> {
    let server = Server::start(program).await?;
    let keys = (mib << 20) / VALUE_BYTES;
    server.client().await?.load("key/", keys, VALUE_BYTES, 0).await?;
    for method in [
        ReadMethod::Streamed,
        ReadMethod::Pages,
        ReadMethod::PagesWithWrites,
        ReadMethod::Snapshot,
        ReadMethod::Whole,
        ReadMethod::Sorted,
    ] {
        tokio::time::sleep(SETTLE_TIME).await;
        let client = server.client().await?;
        let before = server.resident_mib()?;
        server.reset_peak()?;
        let begun = Instant::now();
        let bytes = method.read(&client).await?;
        ensure!(bytes >= keys * VALUE_BYTES, "{} of {} bytes arrived", bytes, keys * VALUE_BYTES);
        println!(
            "{:10} {:24} {mib} MiB in {:5.2} s: memory {before} MiB before, {} MiB more at its peak",
            program.name(),
            method.name(),
            begun.elapsed().as_secs_f64(),
            server.peak_mib()?.saturating_sub(before),
        );
    }
    Ok(())
}
