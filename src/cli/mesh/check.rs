//! `mesh check`: whether a request would be allowed, and by which rule.

use std::{
    fs,
    io::{self, Write},
    net::IpAddr,
    path::PathBuf,
};

use client::mesh::{CheckRequest, CheckVerdict as Verdict};
use serde_json::json;
use types::{Namespace, ServiceAccount, SpiffeId, TrustDomain};

use super::{AdminFlags, failed, overview, print_warnings};
use crate::cli::{
    document::Output,
    failure::{Exit, Failure, unreadable},
    output::table,
};

/// Says whether the stored policies allow a request or a TCP connection, and which rule decides; sends nothing
#[derive(Debug, clap::Args)]
#[command(after_help = "Examples:
  meshstore mesh check --from default/reviews --to default/ratings 'GET /ratings/1'
  meshstore mesh check --to ratings 'POST /ratings/1' -H 'x-team: red'
  meshstore mesh check --from orders --to postgres --port 5432")]
pub(crate) struct CheckArgs {
    /// Method and path [default: a TCP connection]
    #[arg(value_parser = request_line)]
    request: Option<(String, String)>,
    /// Service account of the caller, as NAMESPACE/NAME or NAME [default: a caller without a certificate]
    #[arg(long, value_name = "ACCOUNT")]
    from: Option<String>,
    /// Service that is called, as NAMESPACE/NAME, NAME.NAMESPACE or NAME
    #[arg(long, value_name = "SERVICE")]
    to: String,
    /// Port of the service [default: its only port]
    #[arg(long)]
    port: Option<u16>,
    /// Header of the request, repeatable
    #[arg(short = 'H', long = "header", value_name = "NAME: VALUE")]
    headers: Vec<String>,
    /// File with a JWT, sent as `Authorization: Bearer`
    #[arg(long, value_name = "FILE")]
    token: Option<PathBuf>,
    /// Address of the caller, for policies with ipBlocks
    #[arg(long, value_name = "IP", default_value = "0.0.0.0")]
    ip: IpAddr,
    /// Output format
    #[arg(short, long, value_enum, default_value_t = Output::Table)]
    output: Output,
    #[command(flatten)]
    admin: AdminFlags,
}

const DEFAULT_NAMESPACE: &str = "default";

impl CheckArgs {
    pub(super) async fn run(self) -> Result<(), Failure> {
        let (namespace, service) = service(&self.to);
        let mut headers = self.headers.clone();
        if let Some(path) = &self.token {
            let token = fs::read_to_string(path).map_err(|error| unreadable("--token", path, &error))?;
            headers.push(format!("authorization: Bearer {}", token.trim()));
        }
        let (method, path) = self.request.unwrap_or_default();
        let client = self.admin.reader().await?;
        let trust_domain = self.admin.trust_domain()?;
        let caller = self.from.as_deref().map(|account| identity(account, &trust_domain)).transpose()?;
        let request = CheckRequest {
            namespace: namespace.to_owned(),
            service: service.to_owned(),
            caller: caller.as_ref().map(ToString::to_string).unwrap_or_default(),
            address: self.ip.to_string(),
            method,
            path,
            headers,
            port: self.port.unwrap_or_default().into(),
        };
        let mut verdicts = client.mesh_check(request).await.map_err(failed)?.verdicts;
        // A rule may be the fallback for an unreadable resource, which no file has.
        print_warnings(&overview(&client).await?.unreadable)?;
        for verdict in verdicts.iter_mut().filter(|verdict| verdict.workload.is_empty()) {
            "(none yet)".clone_into(&mut verdict.workload);
        }
        let all_allowed = verdicts.iter().all(|verdict| verdict_name(verdict) == ALLOWED);
        print(&verdicts, self.output, &mut io::stdout().lock())?;
        if all_allowed { Ok(()) } else { Err(Failure::already_printed(Exit::Error)) }
    }
}

/// Parses `METHOD /PATH`. Policies match methods case-sensitively, so `get` would match none of them.
fn request_line(text: &str) -> Result<(String, String), &'static str> {
    match text.split_once(' ') {
        Some((method, path)) if !method.is_empty() && method == method.to_uppercase() && path.starts_with('/') => {
            Ok((method.to_owned(), path.to_owned()))
        }
        _ => Err("write an uppercase method and an absolute path, such as 'GET /ratings/1'"),
    }
}

/// The namespace and the name of a Service, which may be given by its DNS name.
fn service(text: &str) -> (&str, &str) {
    let mut labels = text.split('.');
    let name = labels.next().unwrap_or(text);
    text.split_once('/').unwrap_or((labels.next().unwrap_or(DEFAULT_NAMESPACE), name))
}

fn identity(account: &str, trust_domain: &TrustDomain) -> Result<SpiffeId, Failure> {
    let (namespace, name) = account.split_once('/').unwrap_or((DEFAULT_NAMESPACE, account));
    let invalid = |error: types::IdentityError| Failure::bad_args(format!("--from {account}: {error}"));
    let namespace = Namespace::parse(namespace).map_err(invalid)?;
    Ok(SpiffeId::new(trust_domain.clone(), namespace, ServiceAccount::parse(name).map_err(invalid)?))
}

const ALLOWED: &str = "allowed";

/// `undecided` if an external authorizer decides.
fn verdict_name(verdict: &Verdict) -> &'static str {
    match verdict {
        Verdict { is_allowed: false, .. } => "denied",
        Verdict { ext_authz, .. } if !ext_authz.is_empty() => "undecided",
        _ => ALLOWED,
    }
}

/// The deciding rules, as text.
fn reasons(verdict: &Verdict) -> Vec<String> {
    let external = verdict.ext_authz.iter().map(|rule| match provider(rule) {
        Some((provider, rule)) => format!("the provider {provider} is consulted because of {rule}"),
        None => format!("{rule} is consulted"),
    });
    let auditing = verdict.auditing.iter().map(|rule| format!("audited by {rule}"));
    external.chain(verdict.rules.iter().map(|rule| rule_name(rule))).chain(auditing).collect()
}

/// A rule, from the text in access logs.
fn rule_name(text: &str) -> String {
    let rule = text.strip_prefix("rbac_access_denied_matched_policy[").and_then(|rest| rest.strip_suffix(']'));
    match (rule, rule.and_then(provider)) {
        (_, Some((provider, rule))) => format!("the provider {provider} of {rule} cannot be consulted"),
        (rule, None) => rule.unwrap_or(text).to_owned(),
    }
}

/// The provider and the rule in the name that Istio gives to a rule with the action `CUSTOM`.
fn provider(rule: &str) -> Option<(&str, &str)> {
    let rule = rule.strip_prefix("istio-ext-authz-")?;
    let (provider, rule) = rule.split_at_checked(rule.find("-ns[")?)?;
    Some((provider, rule[1..].trim_end_matches("-deny-due-to-bad-CUSTOM-action")))
}

fn print(verdicts: &[Verdict], output: Output, out: &mut dyn Write) -> Result<(), Failure> {
    let list = verdicts.iter().map(
        |verdict| json!({"workload": verdict.workload, "verdict": verdict_name(verdict), "rules": reasons(verdict)}),
    );
    output.print(&list.collect(), out, |out| {
        let rows = verdicts.iter().map(|verdict| {
            let reasons = reasons(verdict);
            let reasons = if reasons.is_empty() { "no policy denies it".to_owned() } else { reasons.join(", ") };
            vec![verdict.workload.clone(), verdict_name(verdict).to_owned(), reasons]
        });
        table::columns(&["WORKLOAD", "VERDICT", "DECIDED BY"], &rows.collect::<Vec<_>>(), out)
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_service_has_several_forms_and_a_request_one() {
        for text in ["shop/orders", "orders.shop", "orders.shop.svc.cluster.local"] {
            assert_eq!(service(text), ("shop", "orders"));
        }
        assert_eq!(service("orders"), ("default", "orders"));
        assert_eq!(
            ["GET /a", "get /a", "GET a", " /a"].map(|text| request_line(text).is_ok()),
            [true, false, false, false]
        );
    }

    #[test]
    fn a_rule_names_its_provider() {
        let custom = "istio-ext-authz-my-ns-opa-ns[default]-policy[a]-rule[0]";
        let allowed = Verdict { is_allowed: true, ..Verdict::default() };
        let verdict = Verdict { ext_authz: vec![custom.to_owned()], ..allowed.clone() };
        let expected = "the provider my-ns-opa is consulted because of ns[default]-policy[a]-rule[0]";
        assert_eq!(
            (verdict_name(&allowed), verdict_name(&verdict), reasons(&verdict)),
            ("allowed", "undecided", vec![expected.to_owned()])
        );
        let denied = format!("rbac_access_denied_matched_policy[{custom}-deny-due-to-bad-CUSTOM-action]");
        let verdict = Verdict { rules: vec![denied], ..Verdict::default() };
        let expected = "the provider my-ns-opa of ns[default]-policy[a]-rule[0] cannot be consulted";
        assert_eq!((verdict_name(&verdict), reasons(&verdict)), ("denied", vec![expected.to_owned()]));
    }
}
