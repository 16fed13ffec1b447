//! Runs `nft`, and names the kernel modules that a rejected ruleset lacks.

use std::{
    io::{self, Write},
    process::{Command, Stdio},
};

use anyhow::{Context, bail};

use crate::subprocess::SYSTEM_PATH;

/// The optional parts of nftables that our rules use: the module, a text that rules contain if they need it, and a rule
/// that needs only it.
const MODULES: [(&str, &str, &str); 10] = [
    ("nft_chain_nat", "type nat ", "type nat hook output priority 0;"),
    ("nft_nat", "nat ip", "snat ip to 192.0.2.1;"),
    ("nft_redir", "redirect ", "redirect;"),
    ("nft_ct", " ct ", "ct state new;"),
    ("nft_fib_inet", "fib ", "fib daddr type local;"),
    ("nft_socket", "socket ", "socket transparent 0;"),
    ("nft_tproxy", "tproxy ", "meta l4proto tcp tproxy to :1;"),
    ("nft_limit", "limit rate ", "limit rate 1/second;"),
    ("nft_log", "log group ", "log group 1;"),
    ("nft_reject_inet", "reject", "reject;"),
];

/// Applies a script in one transaction.
pub(crate) fn apply(script: &str) -> anyhow::Result<()> {
    nft(&["-f", "-"], script).map(drop).map_err(|error| explain(error, script))
}

/// Succeeds if the kernel would accept a script.
pub(crate) fn check(script: &str) -> anyhow::Result<()> {
    dry_run(script).map_err(|error| explain(error, script))
}

fn dry_run(script: &str) -> anyhow::Result<()> {
    nft(&["--check", "-f", "-"], script).map(drop)
}

/// Runs `nft` with this input, and returns its output.
pub(crate) fn nft(arguments: &[&str], input: &str) -> anyhow::Result<String> {
    let mut command = Command::new("nft");
    command
        .args(arguments)
        .env("PATH", SYSTEM_PATH)
        .stdin(Stdio::piped())
        .stdout(Stdio::piped())
        .stderr(Stdio::piped());
    let mut child = match command.spawn() {
        Err(error) if error.kind() == io::ErrorKind::NotFound => {
            bail!("nft is not installed: install the package nftables")
        }
        spawned => spawned.context("cannot run nft")?,
    };
    // A failed write is ignored, because the error output of `nft` has the reason.
    let _written = child.stdin.take().map(|mut stdin| stdin.write_all(input.as_bytes()));
    let output = child.wait_with_output()?;
    if !output.status.success() {
        let text = String::from_utf8_lossy(&output.stderr);
        bail!("nft failed: {}", text.lines().next().unwrap_or_default());
    }
    Ok(String::from_utf8_lossy(&output.stdout).into_owned())
}

/// The kernel reports a missing module as a missing file, and does not say which module it is.
fn explain(error: anyhow::Error, script: &str) -> anyhow::Error {
    let missing = missing_modules(script, dry_run).join(", ");
    if missing.is_empty() {
        return error;
    }
    error.context(format!(
        "the kernel lacks these modules: {missing}. Load them with modprobe, or use a kernel that has them"
    ))
}

fn missing_modules(script: &str, dry_run: impl Fn(&str) -> anyhow::Result<()>) -> Vec<&'static str> {
    let is_unsupported = |rule: &str| {
        let tried = dry_run(&format!("table inet meshstore-check {{ chain module {{ {rule} }}; }}\n"));
        tried.is_err_and(|error| ["No such file", "not supported"].iter().any(|text| error.to_string().contains(text)))
    };
    if is_unsupported("") {
        return vec!["nf_tables"];
    }
    let missing = MODULES.into_iter().filter(|(_, usage, rule)| script.contains(usage) && is_unsupported(rule));
    missing.map(|(module, ..)| module).collect()
}

#[cfg(test)]
mod tests {
    use anyhow::ensure;

    use super::*;

    #[test]
    fn only_the_missing_modules_that_a_script_uses_are_named() {
        for (rejected, error, expected) in [
            ("fib", "No such file or directory", &["nft_fib_inet"][..]),
            ("socket", "No such file or directory", &[]),
            ("table", "Protocol not supported", &["nf_tables"]),
            ("table", "Operation not permitted", &[]),
        ] {
            let kernel = |script: &str| {
                ensure!(!script.contains(rejected), "nft failed: {error}");
                Ok(())
            };
            assert_eq!(missing_modules("fib daddr type local redirect to :1", kernel), expected);
        }
    }
}
