//! Overwrites and a compaction: a tenth as many keys as overwrites, with values of 1 KiB. Each key is written eleven
//! times, in transactions of 128 puts. Then all history is compacted, while small requests run for a minute.

use std::time::{Duration, Instant};

use super::{
    server::{Program, Server},
    small_requests::SmallRequests,
};

const VALUE_BYTES: usize = 1 << 10;
const ROUNDS: usize = 10;
const MEASURED: Duration = Duration::from_mins(1);
/// How long the small requests run before the compaction, as a baseline.
const BASELINE: Duration = Duration::from_secs(10);

pub(crate) async fn measure(program: &Program, overwrites: usize) -> anyhow::Result<()> {
    let server = Server::start(program).await?;
    let client = server.client().await?;
    let keys = overwrites / ROUNDS;
    let live_mib = (keys * VALUE_BYTES) as u64 >> 20;
    for _ in 0..=ROUNDS {
        client.load("key/", keys, VALUE_BYTES, 0).await?;
    }
    let baseline = SmallRequests::baseline(server.client().await?, BASELINE).await?;
    let before = server.disk_mib();
    let small_requests = SmallRequests::start(server.client().await?);
    let begun = Instant::now();
    client.compact(client.put("last", 0).await?).await?;
    let mut reclaimed = None;
    while begun.elapsed() < MEASURED {
        if reclaimed.is_none() && server.disk_mib() <= 2 * live_mib {
            reclaimed = Some(begun.elapsed());
        }
        tokio::time::sleep(Duration::from_millis(500)).await;
    }
    let name = program.name();
    let seen = small_requests.stop().await?;
    let reclaimed = reclaimed.map_or("never".to_owned(), |span| format!("after {:.1} s", span.as_secs_f64()));
    println!(
        "{name:10} {live_mib} MiB live: disk {before} MiB before the compaction, {} MiB after a minute; twice the live data {reclaimed}",
        server.disk_mib()
    );
    println!("{name:10} baseline:   {baseline}");
    println!("{name:10} compacting: {seen}");
    Ok(())
}
