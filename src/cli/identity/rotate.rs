//! `identity rotate`: rotates the CA, and shows the progress.

use std::{
    collections::BTreeMap,
    io::{self, Write},
    time::Duration,
};

use client::{
    Client,
    ca::{CaPhase, RotationStep, TrustedCa},
};
use serde_json::{Value, json};
use tokio::time::{Instant, sleep};

use super::text::timestamp;
use crate::cli::{
    document::Output,
    failure::Failure,
    mesh::{AdminFlags, failed},
    output::table::columns,
};

/// How often the progress is read.
const POLL_INTERVAL: Duration = Duration::from_millis(500);
/// Characters of a key that identify a CA.
const KEY_SHOWN: usize = 12;
/// Names that are printed of those that are waited for.
const NAMES_SHOWN: usize = 5;

/// Rotates the CA: its root, its issuing key, and all certificates
///
/// The new CA issues once all connected proxies know its root, and then all workloads get new certificates. The earlier
/// CA is removed when none of its certificates is in use. The mesh does all this by itself, also without this command, once
/// a year. No request fails.
#[derive(Debug, clap::Args)]
#[command(after_help = "Examples: the last two do not wait for proxies that lag, or for certificates in use
  meshstore identity rotate
  meshstore identity rotate --status
  meshstore identity rotate --activate-now
  meshstore identity rotate --remove-now")]
pub(crate) struct RotateArgs {
    /// Show the CAs, and what each waits for, without changing anything
    #[arg(long, conflicts_with_all = ["activate_now", "remove_now"])]
    status: bool,
    /// Let the new CA issue although some proxies do not trust its root: these cannot call renewed workloads until they
    /// are connected again
    #[arg(long)]
    activate_now: bool,
    /// Remove earlier CAs although their certificates are in use: their holders need new ones
    #[arg(long, conflicts_with = "activate_now")]
    remove_now: bool,
    /// For how many seconds to follow the rotation, which continues without this command
    #[arg(long, value_name = "SECONDS", default_value_t = 30)]
    follow: u64,
    /// Output format of --status
    #[arg(short, long, value_enum, default_value_t = Output::Table, requires = "status")]
    output: Output,
    #[command(flatten)]
    admin: AdminFlags,
}

impl RotateArgs {
    pub(super) async fn run(self) -> Result<(), Failure> {
        let mut client = self.admin.client().await?;
        if self.status {
            return print(&client.trusted_cas().await.map_err(failed)?, self.output, &mut io::stdout().lock());
        }
        let step = match (self.activate_now, self.remove_now) {
            (true, _) => RotationStep::Activate,
            (_, true) => RotationStep::Remove,
            _ => RotationStep::Prepare,
        };
        if self.remove_now {
            // Afterwards no server would accept a certificate of the removed CA.
            client = renew(&client, &self.admin).await?;
        }
        client.rotate_ca(step).await.map_err(failed)?;
        follow(client, &self.admin, Duration::from_secs(self.follow)).await
    }
}

/// Moves the caller's own credentials to the active CA. Returns a client with them.
async fn renew(client: &Client, admin: &AdminFlags) -> Result<Client, Failure> {
    let renewed = admin.renewed_client(client).await?;
    writeln!(io::stdout(), "your own certificate and ca.crt are renewed")?;
    Ok(renewed)
}

/// Prints each step, until there is a single CA.
async fn follow(mut client: Client, admin: &AdminFlags, timeout: Duration) -> Result<(), Failure> {
    let deadline = Instant::now() + timeout;
    let (mut known, mut waited) = (BTreeMap::new(), BTreeMap::new());
    let mut out = io::stdout();
    loop {
        let all = client.trusted_cas().await.map_err(failed)?;
        let removed: Vec<String> = known.keys().filter(|key| all.iter().all(|one| one.key != **key)).cloned().collect();
        for key in removed {
            known.remove(&key);
            writeln!(out, "{} is removed: it is no longer trusted", short(&key))?;
        }
        let mut is_superseded = false;
        for one in &all {
            let before = known.insert(one.key.clone(), one.phase());
            if before != Some(one.phase()) {
                writeln!(out, "{} {}", short(&one.key), describe_phase(one.phase()))?;
                is_superseded |= one.phase() == CaPhase::Old;
            }
        }
        if is_superseded {
            client = renew(&client, admin).await?;
        }
        if all.len() == 1 {
            return Ok(());
        }
        for one in all.iter().filter(|one| one.waits_for_total > 0) {
            if waited.insert(one.key.clone(), one.waits_for_total) != Some(one.waits_for_total) {
                writeln!(out, "{} waits for {}", short(&one.key), names(one, NAMES_SHOWN))?;
            }
        }
        if Instant::now() >= deadline {
            writeln!(out, "The rotation continues automatically. See it with 'meshstore identity rotate --status'")?;
            return Ok(());
        }
        sleep(POLL_INTERVAL).await;
    }
}

fn print(all: &[TrustedCa], output: Output, out: &mut dyn Write) -> Result<(), Failure> {
    output.print(&all.iter().map(document).collect(), out, |out| {
        let shown = if output == Output::Wide { usize::MAX } else { NAMES_SHOWN };
        let rows = all.iter().map(|one| {
            let waits = if one.waits_for_total > 0 { names(one, shown) } else { "-".to_owned() };
            vec![
                short(&one.key).to_owned(),
                phase(one.phase()).to_owned(),
                timestamp(one.since),
                timestamp(one.not_after),
                waits,
            ]
        });
        let header = ["CA", "PHASE", "SINCE", "EXPIRES", "WAITS FOR"];
        columns(&header, &rows.collect::<Vec<_>>(), out)
    })
}

fn document(one: &TrustedCa) -> Value {
    json!({
        "key": one.key,
        "phase": phase(one.phase()),
        "since": timestamp(one.since),
        "notAfter": timestamp(one.not_after),
        "waitsFor": one.waits_for,
        "waitsForTotal": one.waits_for_total,
    })
}

fn phase(phase: CaPhase) -> &'static str {
    match phase {
        CaPhase::Prepared => "prepared",
        CaPhase::Active => "active",
        CaPhase::Old => "old",
    }
}

fn describe_phase(phase: CaPhase) -> &'static str {
    match phase {
        CaPhase::Prepared => "is prepared: its root is distributed to all proxies",
        CaPhase::Active => "is active: it issues the certificates",
        CaPhase::Old => "is old: its certificates are valid until they are rotated",
    }
}

fn names(one: &TrustedCa, shown: usize) -> String {
    let named = one.waits_for.iter().take(shown).cloned().collect::<Vec<_>>();
    let more = usize::try_from(one.waits_for_total).unwrap_or_default().saturating_sub(named.len());
    if more > 0 { format!("{} and {more} more", named.join(", ")) } else { named.join(", ") }
}

fn short(key: &str) -> &str {
    key.get(..KEY_SHOWN).unwrap_or(key)
}
