//! Prints what `mesh apply` and `mesh delete` have changed, or why they have changed nothing.

use std::io::{self, Write};

use client::mesh::{ApplyResponse, Change, Diagnostic};
use serde_json::{Value, json};

use super::render;
use crate::cli::{
    document::Output,
    failure::{Exit, Failure},
};

/// The result of a change of the configuration.
pub(super) struct ChangeResult {
    /// The verb and its past participle: `apply`, `applied`.
    pub(super) verb: [&'static str; 2],
    pub(super) changes: Vec<Change>,
    pub(super) errors: Vec<Diagnostic>,
    pub(super) warnings: Vec<Diagnostic>,
    pub(super) revision: i64,
    pub(super) dry_run: bool,
    /// Whether nothing to change is a success.
    pub(super) may_be_empty: bool,
}

impl ChangeResult {
    pub(super) fn of_apply(response: ApplyResponse, dry_run: bool) -> Self {
        let ApplyResponse { changes, errors, warnings, revision } = response;
        Self { verb: ["apply", "applied"], changes, errors, warnings, revision, dry_run, may_be_empty: false }
    }

    /// Fails if there are errors, or nothing to change.
    pub(super) fn print(self, output: Output) -> Result<(), Failure> {
        let [verb, done] = self.verb;
        output.print(&self.document(), &mut io::stdout().lock(), |out| self.print_lines(out))?;
        match self.errors.len() {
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
        for change in &self.changes {
            writeln!(stdout, "{}{note}", render::change(change))?;
        }
        if self.revision > 0 {
            writeln!(stdout, "revision {}", self.revision)?;
        }
        Ok(())
    }

    fn document(&self) -> Value {
        let diagnostic = |diagnostic: &Diagnostic| {
            json!({
                "file": diagnostic.source,
                "line": diagnostic.line,
                "field": diagnostic.field,
                "message": diagnostic.message,
                "suggestion": diagnostic.suggestion,
                "resource": diagnostic.resource,
            })
        };
        json!({
            "revision": self.revision,
            "dryRun": self.dry_run,
            "changes": self.changes.iter().map(render::change_document).collect::<Vec<_>>(),
            "problems": self.errors.iter().map(diagnostic).collect::<Vec<_>>(),
            "warnings": self.warnings.iter().map(diagnostic).collect::<Vec<_>>(),
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn scripts_get_errors_and_changes() {
        let diagnostic = Diagnostic { source: "a.yaml".into(), line: 3, message: "no".into(), ..Diagnostic::default() };
        let outcome = ChangeResult {
            verb: ["apply", "applied"],
            changes: vec![Change::default()],
            errors: vec![diagnostic.clone()],
            warnings: vec![diagnostic],
            revision: 0,
            dry_run: true,
            may_be_empty: false,
        };
        let document = outcome.document();
        assert_eq!((&document["problems"][0]["line"], &document["dryRun"]), (&json!(3), &json!(true)));
        assert_eq!(document["warnings"], document["problems"]);
        assert_eq!(document["changes"][0]["action"], "unchanged");
    }
}
