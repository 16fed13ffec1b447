//! Prints what `mesh apply`, `delete` and `rollback` have changed, or why they have changed nothing.

use std::io::{self, Write};

use client::{
    Client, ClientError,
    mesh::{ApplyResponse, Change, Diagnostic, Rejection, ResourceDiff},
};
use serde::Serialize;

use super::{
    diff, rejections, render,
    wait::{WaitFlags, WaitResult},
};
use crate::{
    document::Output,
    failure::{Exit, Failure},
};

/// The result of a change of the configuration.
pub(super) struct ChangeResult {
    /// The verb and its past participle: `apply`, `applied`.
    pub(super) verb: [&'static str; 2],
    pub(super) changes: Vec<Change>,
    /// The differences of the resources. If there are any, they are printed instead of the changes.
    pub(super) diffs: Vec<ResourceDiff>,
    pub(super) errors: Vec<Diagnostic>,
    /// The number of further errors, which the server has not sent.
    pub(super) omitted_errors: u32,
    pub(super) warnings: Vec<Diagnostic>,
    pub(super) revision: i64,
    pub(super) dry_run: bool,
    /// Whether nothing to change is a success.
    pub(super) may_be_empty: bool,
}

#[derive(Serialize)]
#[serde(rename_all = "camelCase")]
struct ResultDocument {
    revision: i64,
    dry_run: bool,
    changes: Vec<diff::ChangeDocument>,
    problems: Vec<DiagnosticDocument>,
    warnings: Vec<DiagnosticDocument>,
}

#[derive(Serialize)]
struct DiagnosticDocument {
    file: String,
    line: u32,
    field: String,
    message: String,
    suggestion: String,
    resource: String,
}

/// The document with `--wait`. `proxies` is null if no member has responded.
#[derive(Serialize)]
struct AwaitedResult<'a> {
    #[serde(flatten)]
    result: ResultDocument,
    proxies: Option<&'a WaitResult>,
}

impl ChangeResult {
    /// The result of an accepted or a rejected change. Any other error of the call is a failure.
    pub(super) fn of_apply(result: Result<ApplyResponse, ClientError>, dry_run: bool) -> Result<Self, Failure> {
        let (ApplyResponse { changes, errors, warnings, revision }, omitted_errors) = match result {
            Ok(response) => (response, 0),
            Err(ClientError::InvalidChange { rejection, .. }) => {
                let Rejection { errors, mut warnings, omitted_errors, omitted_warnings } = *rejection;
                if omitted_errors > 0 || omitted_warnings > 0 {
                    warnings.push(Diagnostic {
                        message: format!(
                            "{omitted_errors} more problems and {omitted_warnings} more warnings are not shown"
                        ),
                        suggestion: "fix the listed problems, and run the command again".to_owned(),
                        ..Diagnostic::default()
                    });
                }
                (ApplyResponse { errors, warnings, ..ApplyResponse::default() }, omitted_errors)
            }
            Err(error) => return Err(super::failed(error)),
        };
        Ok(Self {
            verb: ["apply", "applied"],
            changes,
            diffs: Vec::new(),
            errors,
            omitted_errors,
            warnings,
            revision,
            dry_run,
            may_be_empty: false,
        })
    }

    /// Prints the result together with the proxies' response to it. Fails also if `--wait` does.
    pub(super) async fn await_and_print(
        mut self,
        client: &Client,
        wait: &WaitFlags,
        output: Output,
    ) -> Result<(), Failure> {
        if !wait.is_set() || self.dry_run || !self.errors.is_empty() || (self.changes.is_empty() && !self.may_be_empty)
        {
            self.warnings.extend(rejections::of(client, &self.changes, self.revision).await);
            return self.print(output);
        }
        // An unchanged resource is live when its last change is, so a retried command waits too.
        let resources = self.changes.iter().filter_map(|change| change.resource.as_ref());
        let opens_ports = resources
            .clone()
            .any(|resource| ["Gateway", "Ingress", "ListenerSet", "Sidecar"].contains(&&*resource.kind));
        let revisions = resources.map(|resource| resource.mod_revision).collect();
        if matches!(output, Output::Table | Output::Wide) {
            self.print_lines(&mut io::stdout())?;
        }
        let waited = wait.wait_for(client, revisions, opens_ports).await;
        let document = AwaitedResult { result: self.document(), proxies: waited.as_ref().ok() };
        output
            .print(&document, &mut io::stdout().lock(), |out| waited.iter().try_for_each(|waited| waited.print(out)))?;
        waited?.check()
    }

    /// Fails if there are errors, or nothing to change.
    pub(super) fn print(self, output: Output) -> Result<(), Failure> {
        let [verb, done] = self.verb;
        output.print(&self.document(), &mut io::stdout().lock(), |out| self.print_lines(out))?;
        match self.errors.len() + self.omitted_errors as usize {
            0 if self.changes.is_empty() && self.warnings.is_empty() && !self.may_be_empty => {
                // Empty input is an error: probably the command that should have written it failed.
                Err(Failure::new(Exit::InvalidInput, format!("-f: the files have no resources to {verb}")))
            }
            0 => Ok(()),
            1 => Err(Failure::error(format!("1 problem, nothing was {done}"))),
            count => Err(Failure::error(format!("{count} problems, nothing was {done}"))),
        }
    }

    /// One line for each error or change.
    fn print_lines(&self, stdout: &mut dyn Write) -> io::Result<()> {
        for diagnostic in &self.errors {
            writeln!(io::stderr(), "{}", render::diagnostic(diagnostic))?;
        }
        super::print_warnings(&self.warnings)?;
        let note = if self.dry_run { " (dry run)" } else { "" };
        if self.diffs.is_empty() {
            for change in &self.changes {
                writeln!(stdout, "{}{note}", render::change(change))?;
            }
        } else if self.errors.is_empty() {
            write!(stdout, "{}", diff::render(&self.diffs))?;
            if self.dry_run {
                writeln!(stdout, "nothing was changed{note}")?;
            }
        }
        if self.revision > 0 {
            writeln!(stdout, "revision {}", self.revision)?;
        }
        Ok(())
    }

    fn document(&self) -> ResultDocument {
        let diagnostic = |diagnostic: &Diagnostic| {
            let Diagnostic { source, line, field, message, suggestion, resource } = diagnostic.clone();
            DiagnosticDocument { file: source, line, field, message, suggestion, resource }
        };
        let changes = if self.diffs.is_empty() || !self.errors.is_empty() {
            self.changes.iter().map(Into::into).collect()
        } else {
            diff::document(&self.diffs)
        };
        ResultDocument {
            revision: self.revision,
            dry_run: self.dry_run,
            changes,
            problems: self.errors.iter().map(diagnostic).collect(),
            warnings: self.warnings.iter().map(diagnostic).collect(),
        }
    }
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    #[test]
    fn scripts_get_errors_and_changes() {
        let diagnostic = Diagnostic { source: "a.yaml".into(), line: 3, message: "no".into(), ..Diagnostic::default() };
        let outcome = ChangeResult {
            verb: ["apply", "applied"],
            changes: vec![Change::default()],
            diffs: Vec::new(),
            errors: vec![diagnostic.clone()],
            warnings: vec![diagnostic],
            omitted_errors: 0,
            revision: 0,
            dry_run: true,
            may_be_empty: false,
        };
        let document = json!(outcome.document());
        assert_eq!((&document["problems"][0]["line"], &document["dryRun"]), (&json!(3), &json!(true)));
        assert_eq!(document["warnings"], document["problems"]);
        assert_eq!(document["changes"][0]["action"], "unchanged");
    }
}
