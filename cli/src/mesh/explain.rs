//! `mesh explain`: what the mesh does with one call, step by step.

use std::{
    fs,
    io::{self, Write},
    net::IpAddr,
    path::PathBuf,
};

use client::explain::{ExplainRequest, ExplainStep, Outcome};
use serde::Serialize;
use types::printable;

use super::{AdminFlags, failed, overview, print_warnings};
use crate::{
    document::Output,
    failure::{Exit, Failure, unreadable},
    output::table,
};

/// The caller without a proxy and without an identity.
const OUTSIDE: &str = "outside";

/// Follows a call through name, route, endpoints, TLS, policies and limits, and says what fails; sends nothing
#[derive(Debug, clap::Args)]
#[command(after_help = "The exit status is 0 if the call succeeds, and 1 if it fails or is indeterminate.

Examples:
  meshstore mesh explain productpage reviews 'GET /reviews/1' -H 'end-user: jason'
  meshstore mesh explain shop/orders postgres:5432
  meshstore mesh explain job api.example.com:443
  meshstore mesh explain outside shop.example.com 'POST /cart'")]
pub(crate) struct ExplainArgs {
    /// Workload, Service, gateway or service account, as NAME or NAMESPACE/NAME; or 'outside' for a caller without a
    /// proxy
    from: String,
    /// Host as the caller writes it, with an optional port; or a Service or gateway as NAMESPACE/NAME
    to: String,
    /// Method and path, or TCP [default: 'GET /', unless the port is for TCP]
    #[arg(value_parser = request_line)]
    request: Option<(String, String)>,
    /// Header of the request, repeatable
    #[arg(short = 'H', long = "header", value_name = "NAME: VALUE")]
    headers: Vec<String>,
    /// File with a JWT, sent as `Authorization: Bearer`
    #[arg(long, value_name = "FILE")]
    token: Option<PathBuf>,
    /// Address of the caller, for policies with ipBlocks [default: that of its workload]
    #[arg(long, value_name = "IP")]
    ip: Option<IpAddr>,
    #[command(flatten)]
    output: Output,
    #[command(flatten)]
    admin: AdminFlags,
}

impl ExplainArgs {
    pub(super) async fn run(self) -> Result<(), Failure> {
        let mut headers = self.headers;
        if let Some(path) = &self.token {
            let token = fs::read_to_string(path).map_err(|error| unreadable("--token", path, &error))?;
            headers.push(format!("authorization: Bearer {}", token.trim()));
        }
        let (method, path) = self.request.unwrap_or_default();
        let from = if self.from == OUTSIDE { String::new() } else { self.from };
        let address = self.ip.map_or_default(|ip| ip.to_string());
        let client = self.admin.reader().await?;
        let request = ExplainRequest { from, to: self.to, method, path, headers, address };
        let steps = client.mesh_explain(request).await.map_err(failed)?;
        // Unreadable resources are named, because a rule in the explanation may be the fallback for one of them, and
        // appear in no file.
        print_warnings(&overview(&client).await?.unreadable)?;
        self.output.print(&document(&steps), &mut io::stdout().lock(), |out| print(&steps, out))?;
        if verdict(&steps) == Verdict::Succeeds { Ok(()) } else { Err(Failure::already_printed(Exit::Error)) }
    }
}

/// Parses `METHOD /PATH`. Policies match methods case-sensitively, so `get` would match none of them.
pub(super) fn request_line(text: &str) -> Result<(String, String), &'static str> {
    match text.split_once(' ') {
        None if text == "TCP" => Ok((text.to_owned(), String::new())),
        Some((method, path)) if !method.is_empty() && method == method.to_uppercase() && path.starts_with('/') => {
            Ok((method.to_owned(), path.to_owned()))
        }
        _ => Err("write an uppercase method and an absolute path, such as 'GET /ratings/1'; or TCP"),
    }
}

#[derive(Clone, Copy, PartialEq, Eq, Serialize)]
#[serde(rename_all = "lowercase")]
enum Verdict {
    Succeeds,
    Indeterminate,
    Fails,
}

fn verdict(steps: &[ExplainStep]) -> Verdict {
    match steps.iter().map(ExplainStep::outcome).max() {
        Some(Outcome::Failed) => Verdict::Fails,
        Some(Outcome::Indeterminate) => Verdict::Indeterminate,
        _ => Verdict::Succeeds,
    }
}

fn first_failure(steps: &[ExplainStep]) -> Option<&ExplainStep> {
    steps.iter().find(|step| step.outcome() == Outcome::Failed)
}

fn cells(step: &ExplainStep) -> [String; 4] {
    let [stage, outcome] = [step.stage().as_str_name(), step.outcome().as_str_name()].map(str::to_lowercase);
    [stage, outcome, step.text.clone(), step.resource.clone()]
}

#[derive(Serialize)]
struct Explanation {
    verdict: Verdict,
    failure: Option<StepDocument>,
    steps: Vec<StepDocument>,
}

#[derive(Serialize)]
struct StepDocument {
    step: String,
    outcome: String,
    text: String,
    resource: String,
    fix: String,
}

fn document(steps: &[ExplainStep]) -> Explanation {
    let step = |step: &ExplainStep| {
        let [stage, outcome, text, resource] = cells(step);
        StepDocument { step: stage, outcome, text, resource, fix: step.fix.clone() }
    };
    Explanation {
        verdict: verdict(steps),
        failure: first_failure(steps).map(step),
        steps: steps.iter().map(step).collect(),
    }
}

fn print(steps: &[ExplainStep], out: &mut dyn Write) -> io::Result<()> {
    let rows: Vec<_> = steps.iter().map(|step| cells(step).into()).collect();
    table::columns(&["STEP", "RESULT", "DETAILS", "DECIDED BY"], &rows, out)?;
    match first_failure(steps) {
        Some(step) if step.fix.is_empty() => writeln!(out, "\nThe call fails: {}", printable(&step.text)),
        Some(step) => writeln!(out, "\nThe call fails: {}\nFix: {}", printable(&step.text), printable(&step.fix)),
        None if verdict(steps) == Verdict::Succeeds => writeln!(out, "\nThe call succeeds."),
        None => writeln!(out, "\nThe call succeeds if it passes the indeterminate steps."),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_request_has_one_form() {
        let is_valid = ["GET /a", "get /a", "GET a", " /a"].map(|text| request_line(text).is_ok());
        assert_eq!(is_valid, [true, false, false, false]);
    }
}
