//! `mesh alerts`: the problems of the mesh, their alerts, and silences.

use std::{
    collections::BTreeMap,
    io::{self, Write},
    time::Duration,
};

use ca::Time;
use client::{
    ClientError,
    mesh::{AlertsResponse, CreateSilenceRequest, Problem, Silence},
};
use types::printable;

use super::{
    AdminFlags, failed,
    labels::{self, Label},
};
use crate::{document::Output, duration, expiry, failure::Failure, output::table};

/// Lists what is wrong in the mesh, with the next step and the state of each alert; also silences alerts
#[derive(Debug, clap::Args)]
#[command(
    args_conflicts_with_subcommands = true,
    after_help = "Examples:
  meshstore mesh alerts
  meshstore mesh alerts -o json

An alert is 'pending' until its problem has lasted for some time. Then it is 'firing', unless it is 'silenced'."
)]
pub(crate) struct AlertsArgs {
    #[command(subcommand)]
    change: Option<SilenceCommand>,
    /// Output format
    #[arg(short, long, value_enum, default_value_t = Output::Table)]
    output: Output,
    #[command(flatten)]
    admin: AdminFlags,
}

#[derive(Debug, clap::Subcommand)]
enum SilenceCommand {
    /// Keeps matching alerts from firing for some time, and prints the ID of the silence
    #[command(after_help = "Examples:
  meshstore mesh alerts silence alertname=MeshMemberDown member=server-2 -m 'new disk'
  meshstore mesh alerts silence namespace=staging --duration 48h")]
    Silence {
        /// Labels that an alert must all have
        #[arg(value_name = "NAME=VALUE", required = true, value_parser = labels::parse)]
        matchers: Vec<Label>,
        /// How long the silence lasts, up to 720h (30 days)
        #[arg(long, value_name = "TIME", default_value = "1h", value_parser = duration::parse)]
        duration: Duration,
        /// The reason
        #[arg(short, long)]
        message: Option<String>,
        #[command(flatten)]
        output: Output,
        #[command(flatten)]
        admin: AdminFlags,
    },
    /// Ends a silence early
    #[command(after_help = "Examples:
  meshstore mesh alerts unsilence 5f0c91ab")]
    Unsilence {
        /// The ID that 'meshstore mesh alerts' shows
        id: String,
        #[command(flatten)]
        output: Output,
        #[command(flatten)]
        admin: AdminFlags,
    },
}

impl AlertsArgs {
    pub(super) async fn run(self) -> Result<(), Failure> {
        match self.change {
            None => {
                let alerts = self.admin.observer().await?.mesh_alerts().await.map_err(failed)?;
                self.output.print(&alerts, &mut io::stdout(), |out| print(&alerts, out))
            }
            Some(SilenceCommand::Silence { matchers: given, duration, message, output, admin }) => {
                let matchers: BTreeMap<_, _> = given.iter().cloned().collect();
                if matchers.len() < given.len() {
                    return Err(Failure::bad_args("a label is given twice: create one silence for each of its values"));
                }
                let request = CreateSilenceRequest {
                    matchers,
                    seconds: duration.as_secs(),
                    comment: message.unwrap_or_default(),
                };
                let silence = admin.client().await?.create_silence(request).await.map_err(failed)?;
                output.print_line(&serde_json::json!({"id": silence.id}), &silence.id)
            }
            Some(SilenceCommand::Unsilence { id, output, admin }) => {
                admin.client().await?.delete_silence(id.clone()).await.map_err(failed)?;
                output.print_line(&serde_json::json!({"id": id}), format!("The silence {id} has ended."))
            }
        }
    }
}

/// Points to `mesh alerts` if the mesh has problems. The calling command is also useful if the query has failed.
pub(super) fn print_count(alerts: &Result<AlertsResponse, ClientError>, out: &mut dyn Write) -> io::Result<()> {
    match alerts.as_ref().map(|alerts| alerts.problems.len()) {
        Ok(0) => Ok(()),
        Ok(1) => writeln!(out, "The mesh has 1 problem. 'meshstore mesh alerts' shows it."),
        Ok(count) => writeln!(out, "The mesh has {count} problems. 'meshstore mesh alerts' lists them."),
        Err(error) => writeln!(io::stderr(), "warning: cannot count the problems: {}", printable(&error.to_string())),
    }
}

/// The cause of a problem, followed by its details.
pub(crate) fn message(problem: &Problem) -> String {
    printable(format!("{} {}", problem.summary, problem.description).trim_end()).into_owned()
}

fn format_labels(labels: &BTreeMap<String, String>) -> String {
    let pairs: Vec<_> = labels.iter().map(|(name, value)| format!("{name}={value}")).collect();
    printable(&pairs.join(" ")).into_owned()
}

fn print(alerts: &AlertsResponse, out: &mut dyn Write) -> io::Result<()> {
    for problem @ Problem { severity, name, subject, alert, since, next_step, .. } in &alerts.problems {
        writeln!(out, "{severity:<9} {}", message(problem))?;
        writeln!(out, "  since:  {}", Time::new(*since).map_or_default(Time::rfc3339))?;
        writeln!(out, "  alert:  {alert} ({})", format!("alertname={name} {}", format_labels(subject)).trim_end())?;
        writeln!(out, "  next:   {next_step}\n")?;
    }
    if alerts.problems.is_empty() {
        writeln!(out, "Nothing is wrong.")?;
    }
    if alerts.receivers.is_empty() {
        writeln!(out, "No receiver gets alerts. docs/tasks/alerts.md shows how to add one.")?;
    } else {
        writeln!(out, "Alerts go to {}.", alerts.receivers.join(", "))?;
    }
    if alerts.silences.is_empty() {
        return Ok(());
    }
    let row = |Silence { id, matchers, ends_at, author, comment }: &Silence| {
        let author = author.rsplit('/').next().unwrap_or_default().to_owned();
        vec![id.clone(), format_labels(matchers), expiry::display(ends_at.cast_signed()), author, comment.clone()]
    };
    writeln!(out)?;
    let rows: Vec<_> = alerts.silences.iter().map(row).collect();
    table::columns(&["SILENCE", "MATCHERS", "UNTIL", "AUTHOR", "COMMENT"], &rows, out)
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    #[test]
    fn scripts_get_times_as_rfc_3339() {
        let problems = vec![Problem { since: 60, ..Problem::default() }];
        let silences = vec![Silence { ends_at: 3600, ..Silence::default() }];
        let document = json!(AlertsResponse { problems, silences, receivers: Vec::new() });
        assert_eq!(document["problems"][0]["since"], "1970-01-01T00:01:00Z");
        assert_eq!(document["silences"][0]["endsAt"], "1970-01-01T01:00:00Z");
    }
}
