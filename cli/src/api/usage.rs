//! `api usage`: the requests of API clients in a period.

use std::io::{self, Write};

use chrono::{Datelike, Months, NaiveDate, Utc};
use client::api::{GetUsageRequest, UsageTable};
use serde_json::Value;

use crate::{
    document::{Output, named_list},
    failure::Failure,
    mesh::{AdminFlags, failed},
    output::table,
};

const FORMATS: &[(&str, Output)] =
    &[("table", Output::Table), ("json", Output::Json), ("yaml", Output::Yaml), ("csv", Output::Csv)];

/// Prints the requests of API clients, summed over all gateways
#[derive(Debug, clap::Args)]
#[command(after_help = "Examples:
  meshstore api usage
  meshstore api usage --by operation,status --from 2030-01-07 --to 2030-01-13
  meshstore api usage --by client,product,status --month 2030-01 -o csv > january.csv

Days are in UTC. Denied requests of a known client count, too: --by status distinguishes them.")]
pub(crate) struct UsageArgs {
    /// Fields to group by
    #[arg(long, value_name = "FIELD,…", value_delimiter = ',', default_value = "client,product",
        value_parser = ["client", "product", "operation", "status", "day"])]
    by: Vec<String>,
    /// First day [default: the first of the last day's month]
    #[arg(long, value_name = "YYYY-MM-DD", value_parser = day)]
    from: Option<NaiveDate>,
    /// Last day [default: today]
    #[arg(long, value_name = "YYYY-MM-DD", value_parser = day)]
    to: Option<NaiveDate>,
    /// A whole month
    #[arg(long, value_name = "YYYY-MM", value_parser = last_day_of_month, conflicts_with_all = ["from", "to"])]
    month: Option<NaiveDate>,
    /// Namespace [default: all]
    #[arg(short, long)]
    namespace: Option<String>,
    /// Output format
    #[arg(short, long, value_parser = Output::one_of(FORMATS), default_value = "table")]
    output: Output,
    #[command(flatten)]
    admin: AdminFlags,
}

impl UsageArgs {
    pub(super) async fn run(self) -> Result<(), Failure> {
        let to = self.month.or(self.to).unwrap_or_else(|| Utc::now().date_naive());
        let from = self.from.or(to.with_day(1)).unwrap_or(to);
        let namespace = self.namespace.unwrap_or_default();
        let request = GetUsageRequest { from: from.to_string(), to: to.to_string(), namespace, by: self.by.clone() };
        let usage = self.admin.reader().await?.api_usage(request).await.map_err(failed)?;
        if usage.is_empty() {
            writeln!(io::stderr(), "No API client has sent a request from {from} to {to}")?;
        }
        print(&UsageTable::new(&self.by, &usage), self.output, &mut io::stdout().lock())
    }
}

fn day(text: &str) -> Result<NaiveDate, &'static str> {
    text.parse().map_err(|_| "write a day as YYYY-MM-DD")
}

fn last_day_of_month(text: &str) -> Result<NaiveDate, &'static str> {
    let first = day(&format!("{text}-01")).ok();
    first.and_then(|first| first.checked_add_months(Months::new(1))?.pred_opt()).ok_or("write a month as YYYY-MM")
}

fn print(usage: &UsageTable, output: Output, out: &mut dyn Write) -> Result<(), Failure> {
    let field = |(column, cell): (&&'static str, &String)| match (*column, cell.parse::<u64>()) {
        ("status" | "requests", Ok(number)) => (*column, Value::from(number)),
        _ => (*column, Value::from(cell.as_str())),
    };
    let object = |row: &Vec<String>| usage.columns.iter().zip(row).map(field).collect::<Value>();
    output.print(&named_list("usage", usage.rows.iter().map(object)), out, |out| {
        if output == Output::Csv {
            return out.write_all(usage.csv().as_bytes());
        }
        let header = usage.columns.join(" ").to_uppercase();
        table::columns(&header.split(' ').collect::<Vec<_>>(), &usage.rows, out)
    })
}

#[cfg(test)]
mod tests {
    use client::api::Usage;
    use serde_json::json;

    use super::*;

    #[test]
    fn a_month_ends_with_its_last_day() {
        assert_eq!(last_day_of_month("2028-02"), day("2028-02-29"));
        assert_eq!(last_day_of_month("2029-12"), day("2029-12-31"));
        assert!(last_day_of_month("2028-13").is_err() && last_day_of_month("2028-02-01").is_err());
    }

    #[test]
    fn only_counts_and_statuses_are_numbers() {
        let row = Usage { operation: "7".into(), status: 200, requests: 3, ..Usage::default() };
        let mut out = Vec::new();
        print(&UsageTable::new(&["operation".into(), "status".into()], &[row]), Output::Json, &mut out).unwrap();
        let printed: Value = serde_json::from_slice(&out).unwrap();
        assert_eq!(printed, json!({"usage": [{"operation": "7", "status": 200, "requests": 3}]}));
    }
}
