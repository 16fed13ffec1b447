//! Prepares help texts for the terminal.

use clap::{
    Command,
    builder::{Resettable, StyledStr},
};

/// The top-level help. clap cannot group commands; a test compares this text with them.
pub(crate) const OVERVIEW: &str = "\
A service mesh in one binary, on a replicated etcd v3 store
Usage: meshstore <COMMAND>      'meshstore COMMAND --help' has examples
Get started:
  demo                 Runs a demo mesh on this machine
  server               Runs the control plane and its store
  run, exec            Run an application in the mesh; run a command beside it
  install, uninstall   Install the mesh in a Kubernetes cluster; remove it
  dashboard, login     Open the dashboard; log in by single sign-on
  doctor               Checks this host and its mesh, and suggests fixes
  version, completion  Print the version; print a script for shell completion
Mesh:
  mesh                 Applies configuration; shows traffic, proxies and SLOs
  proxy                Runs a sidecar or a gateway
  api                  Manages API keys and products; reports their usage
  identity             Lists and revokes certificates; rotates the CA
Clusters and hosts:
  cluster, host        Create a cluster of servers; add hosts to its mesh
  context              Chooses the mesh that commands use
  backup, restore      Save a cluster in an encrypted file; restore it
  federation           Joins clusters into one mesh, and shares services
Key-value store (etcd v3):
  get, put, del        Read, write and delete keys
  watch, txn           Watch keys; run a transaction
  store                All of etcdctl: leases, locks, snapshots, users, …
";

/// Removes Markdown from all help texts, which are doc comments.
pub(crate) fn without_markup(command: Command) -> Command {
    let plain = |help: &StyledStr| help.to_string().replace('`', "").replace(": <http", ": http").replace(">]", "]");
    let command = command.mut_args(|argument| {
        let short = argument.get_help().map(plain);
        let long = argument.get_long_help().map(plain);
        let styled = |help: Option<String>| help.map_or(Resettable::Reset, |help| Resettable::Value(help.into()));
        argument.help(styled(short)).long_help(styled(long))
    });
    command.mut_subcommands(without_markup)
}

#[cfg(test)]
mod tests {
    use clap::Arg;

    use super::*;

    #[test]
    fn help_has_no_markdown() {
        let help = "Where [env: `A_B`] [default: <http://localhost:1>]";
        let command = without_markup(Command::new("a").subcommand(Command::new("b").arg(Arg::new("c").help(help))));
        let subcommand = command.find_subcommand("b").expect("it is there");
        let help = subcommand.get_arguments().next().and_then(Arg::get_help).map(ToString::to_string);
        assert_eq!(help.as_deref(), Some("Where [env: A_B] [default: http://localhost:1]"));
    }
}
