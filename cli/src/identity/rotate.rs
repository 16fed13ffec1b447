//! `identity rotate`: rotates the CA, and shows the progress. `identity renew` moves a user to the new CA.

use std::{
    collections::BTreeMap,
    io::{self, Write},
    time::Duration,
};

use client::{
    Client,
    ca::{CaPhase, RotationStep, TrustedCa},
};
use serde::Serialize;
use serde_json::json;
use tokio::time::{Instant, sleep};

use super::plugged_in::CaFiles;
use crate::{
    document::{Output, Timestamp, named_list},
    failure::Failure,
    mesh::{AdminFlags, failed},
    output::{cell::timestamp, table::columns},
};

/// How often the progress is read.
const POLL_INTERVAL: Duration = Duration::from_millis(500);
/// Characters of a key that identify a CA.
const KEY_SHOWN: usize = 12;
/// Names that are printed of those that are waited for.
const NAMES_SHOWN: usize = 3;
/// How hosts and users move to the active CA.
const RENEW_HINT: &str = "run 'meshstore host renew' on each host, and 'meshstore identity renew' as each user";

/// Rotates the CA: its root, its issuing key, and all certificates
///
/// The new CA issues once all connected proxies know its root, and then all workloads get new certificates. The earlier
/// CA is removed when none of its certificates is in use. The mesh does all this by itself, also without this command,
/// once a year, unless its CA is plugged in. No request fails.
#[derive(Debug, clap::Args)]
#[command(after_help = "Examples: the last two do not wait for proxies that lag, or for certificates in use
  meshstore identity rotate
  meshstore identity rotate --cert-chain mesh.pem --root-cert root.pem
  meshstore identity rotate --cacerts cacerts/
  meshstore identity rotate --status
  meshstore identity rotate --activate-now
  meshstore identity rotate --remove-now")]
#[expect(clippy::struct_excessive_bools, reason = "command-line flags")]
pub(crate) struct RotateArgs {
    /// Show the CAs, and what each waits for, without changing anything
    #[arg(long, group = "action")]
    status: bool,
    #[command(flatten)]
    files: CaFiles,
    /// Replace a plugged-in CA with a self-signed root of the mesh
    #[arg(long, group = "action")]
    self_signed: bool,
    /// Let the new CA issue although some proxies or clients of the SPIFFE bundle endpoint may lack its root: these
    /// reject renewed workloads until they have it
    #[arg(long, group = "action")]
    activate_now: bool,
    /// Remove earlier CAs although their certificates are in use: their holders need new ones
    #[arg(long, group = "action")]
    remove_now: bool,
    /// Let --remove-now lock out hosts and users
    #[arg(long, requires = "remove_now")]
    force: bool,
    /// For how many seconds to follow the rotation, which continues without this command
    #[arg(long, value_name = "SECONDS", default_value_t = 30)]
    follow: u64,
    #[command(flatten)]
    output: Output,
    #[command(flatten)]
    admin: AdminFlags,
}

/// Renews your own certificate and trust bundle, as each user has to during a CA rotation
#[derive(Debug, clap::Args)]
#[command(after_help = "Example:
  meshstore identity renew")]
pub(crate) struct RenewArgs {
    #[command(flatten)]
    output: Output,
    #[command(flatten)]
    admin: AdminFlags,
}

impl RenewArgs {
    pub(super) async fn run(self) -> Result<(), Failure> {
        renew(&self.admin.client().await?, &self.admin, self.output).await?;
        let expires = self.admin.credentials()?.svid().map_or(0, |svid| types::unix_seconds(svid.validity().not_after));
        self.output.print(&json!({"expires": Timestamp::from_seconds(expires)}), &mut io::stdout(), |_| Ok(()))
    }
}

impl RotateArgs {
    pub(super) async fn run(self) -> Result<(), Failure> {
        let plugged_in = self.files.read()?;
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
            // The caller's own certificate is renewed first, because no server accepts a certificate of the removed CA
            // afterwards.
            client = renew(&client, &self.admin, self.output).await?;
            if let Some(holders) = locked_out(&client.trusted_cas().await.map_err(failed)?) {
                if !self.force {
                    let failure = Failure::error(format!("removing the old CA would lock out: {holders}"));
                    return Err(failure.hint(format!("{RENEW_HINT}; or add --force")));
                }
                writeln!(
                    self.output.progress(),
                    "These are locked out, and need a new join token or credential: {holders}"
                )?;
            }
        }
        let started = match plugged_in {
            Some(request) => client.plug_in_ca(request).await,
            None => client.rotate_ca(step, self.self_signed).await,
        };
        started.map_err(failed)?;
        let all = follow(client, &self.admin, Duration::from_secs(self.follow), self.output).await?;
        self.output.print(&named_list("cas", all.iter().map(document)), &mut io::stdout(), |_| Ok(()))
    }
}

/// Moves the caller's own credentials to the active CA. Returns a client with them.
async fn renew(client: &Client, admin: &AdminFlags, output: Output) -> Result<Client, Failure> {
    let renewed = admin.renewed_client(client).await?;
    writeln!(output.progress(), "your own certificate and ca.crt are renewed")?;
    Ok(renewed)
}

/// Prints each step, until there is a single CA. Returns the CAs as they are then.
async fn follow(
    mut client: Client,
    admin: &AdminFlags,
    timeout: Duration,
    output: Output,
) -> Result<Vec<TrustedCa>, Failure> {
    let deadline = Instant::now() + timeout;
    let mut known = BTreeMap::new();
    let mut out = output.progress();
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
            let is_being_replaced = one.phase() == CaPhase::Active && all.last() != Some(one);
            if before != Some(one.phase()) && !is_being_replaced {
                writeln!(out, "{} {}", short(&one.key), describe_phase(one.phase()))?;
                is_superseded |= one.phase() == CaPhase::Old;
            }
        }
        if is_superseded {
            client = renew(&client, admin, output).await?;
        }
        if all.len() == 1 {
            if admin.renewed_client(&client).await.is_err() {
                writeln!(out, "Your ca.crt still has the removed root: run 'meshstore identity renew'")?;
            }
            return Ok(all);
        }
        let follow_until = ca::Time::now().saturating_add(deadline.saturating_duration_since(Instant::now())).to_wire();
        if Instant::now() >= deadline || all.iter().any(|one| one.bundle_refresh_until > follow_until) {
            // The CAs are read again, because the caller's own renewal may have changed what they wait for.
            let all = client.trusted_cas().await.map_err(failed)?;
            for one in all.iter().filter(|one| one.waits_for_total > 0) {
                writeln!(out, "{} waits for {}", short(&one.key), names(one, NAMES_SHOWN))?;
            }
            print_next_steps(&all, &mut out)?;
            writeln!(out, "The rotation continues automatically. See it with 'meshstore identity rotate --status'")?;
            return Ok(all);
        }
        sleep(POLL_INTERVAL).await;
    }
}

/// Prints how to proceed with a rotation that is waiting.
fn print_next_steps(all: &[TrustedCa], out: &mut dyn Write) -> io::Result<()> {
    if let Some(next) = all.iter().find(|one| one.bundle_refresh_until > 0) {
        let until = timestamp(next.bundle_refresh_until);
        writeln!(
            out,
            "Clients of the SPIFFE bundle endpoint have until {until} to fetch the new root. --activate-now does not wait."
        )?;
    }
    if let Some(holders) = locked_out(all) {
        writeln!(out, "Removing the previous CA now would lock out: {holders}\nTo prevent that, {RENEW_HINT}.")?;
    } else if all.iter().any(|one| one.phase() == CaPhase::Old && one.waits_for_total > 0) {
        writeln!(
            out,
            "If these workloads have exited, 'meshstore identity rotate --remove-now' completes the rotation."
        )?;
    }
    Ok(())
}

/// The hosts and users that depend on old CAs, if there are any.
fn locked_out(all: &[TrustedCa]) -> Option<String> {
    let holders: Vec<_> = all.iter().flat_map(|one| &one.locks_out).map(String::as_str).collect();
    (!holders.is_empty()).then(|| holders.join(", "))
}

fn print(all: &[TrustedCa], output: Output, out: &mut dyn Write) -> Result<(), Failure> {
    output.print(&named_list("cas", all.iter().map(document)), out, |out| {
        let shown = if output == Output::Wide { usize::MAX } else { NAMES_SHOWN };
        let rows = all.iter().map(|one| {
            let waits = if one.waits_for_total > 0 { names(one, shown) } else { "-".to_owned() };
            vec![
                short(&one.key).to_owned(),
                phase(one.phase()).to_owned(),
                timestamp(one.since),
                timestamp(one.not_after),
                if one.external_root.is_empty() { "self-signed".to_owned() } else { one.external_root.clone() },
                waits,
            ]
        });
        let header = ["CA", "PHASE", "SINCE", "EXPIRES", "ROOT", "WAITS FOR"];
        columns(&header, &rows.collect::<Vec<_>>(), out)?;
        print_next_steps(all, out)
    })
}

#[derive(Serialize)]
#[serde(rename_all = "camelCase")]
struct CaDocument<'a> {
    key: &'a str,
    phase: &'static str,
    since: Timestamp,
    not_after: Timestamp,
    waits_for: &'a [String],
    waits_for_total: i64,
    external_root: Option<&'a String>,
    locks_out: &'a [String],
    bundle_refresh_until: Timestamp,
}

fn document(one: &TrustedCa) -> CaDocument<'_> {
    CaDocument {
        key: &one.key,
        phase: phase(one.phase()),
        since: Timestamp::from_seconds(one.since),
        not_after: Timestamp::from_seconds(one.not_after),
        waits_for: &one.waits_for,
        waits_for_total: one.waits_for_total,
        external_root: Some(&one.external_root).filter(|subject| !subject.is_empty()),
        locks_out: &one.locks_out,
        bundle_refresh_until: Timestamp::from_seconds(one.bundle_refresh_until),
    }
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
