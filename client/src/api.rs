//! The usage of API products. The messages are documented in `meshstore/internal/ratelimit.proto`.

use proto::ratelimit::rate_limits_client::RateLimitsClient;
pub use proto::ratelimit::{GetUsageRequest, Usage};

use crate::{
    Client, ClientError,
    transport::{Retry, rpc},
};

impl Client {
    /// The requests of API clients, summed over all gateways.
    ///
    /// # Errors
    /// [`ClientError::Rejected`] if the request is malformed, or the response would have too many rows.
    pub async fn api_usage(&self, request: GetUsageRequest) -> Result<Vec<Usage>, ClientError> {
        Ok(rpc!(self, Retry::Always, RateLimitsClient::get_usage(request))?.usage)
    }
}

/// Usage as text, with only the columns that were requested.
#[derive(Debug)]
pub struct UsageTable {
    /// The names of fields of [`Usage`].
    pub columns: Vec<&'static str>,
    /// One cell for each column.
    pub rows: Vec<Vec<String>>,
}

impl UsageTable {
    /// Builds the table of `usage`. `by` has the fields by which the request has grouped the usage.
    pub fn new(by: &[String], usage: &[Usage]) -> Self {
        let has = |field: &str| by.iter().any(|name| name == field);
        let cells = |row: &Usage| {
            let all = [
                ("day", row.day.clone()),
                ("namespace", row.namespace.clone()),
                ("client", row.client.clone()),
                ("product", row.product.clone()),
                ("operation", row.operation.clone()),
                ("status", row.status.to_string()),
                ("requests", row.requests.to_string()),
            ];
            all.into_iter().filter(|(column, _)| match *column {
                "namespace" => has("client") || has("product"),
                "requests" => true,
                field => has(field),
            })
        };
        Self {
            columns: cells(&Usage::default()).map(|(column, _)| column).collect(),
            rows: usage.iter().map(|row| cells(row).map(|(_, cell)| cell).collect()).collect(),
        }
    }

    /// CSV with a header line, quoted as in RFC 4180.
    pub fn csv(&self) -> String {
        let line = |row: &Vec<String>| row.iter().map(|cell| csv_field(cell)).collect::<Vec<_>>().join(",");
        let lines: Vec<_> = [self.columns.join(",")].into_iter().chain(self.rows.iter().map(line)).collect();
        format!("{}\n", lines.join("\n"))
    }
}

fn csv_field(cell: &str) -> String {
    // Cells that look like formulas are escaped, because an editor chooses the names of operations, and a spreadsheet
    // would run them. Some spreadsheets split a cell at `;`, even in quotes.
    let escape_formula = |part: &str| {
        let is_formula = part.trim_start_matches([' ', '\t', '\r', '\n', '"']).starts_with(['=', '+', '-', '@']);
        if is_formula { format!("'{part}") } else { part.to_owned() }
    };
    let text = cell.split(';').map(escape_formula).collect::<Vec<_>>().join(";");
    if text.contains([',', '"', '\r', '\n']) { format!("\"{}\"", text.replace('"', "\"\"")) } else { text }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_report_has_the_requested_columns() {
        let row =
            Usage { namespace: "shop".into(), client: "acme".into(), status: 429, requests: 7, ..Usage::default() };
        let csv = |by: [&str; 2]| UsageTable::new(&by.map(str::to_owned), std::slice::from_ref(&row)).csv();
        assert_eq!(csv(["status", "client"]), "namespace,client,status,requests\nshop,acme,429,7\n");
        assert_eq!(csv(["status", "status"]), "status,requests\n429,7\n");
    }

    #[test]
    fn no_field_is_a_formula() {
        for (cell, expected) in [
            ("GET /a", "GET /a"),
            ("GET,PUT /a", "\"GET,PUT /a\""),
            ("=A1&\"b\"", "\"'=A1&\"\"b\"\"\""),
            (" @SUM(A1)", "' @SUM(A1)"),
            ("a;-1+1", "a;'-1+1"),
        ] {
            assert_eq!(csv_field(cell), expected);
        }
    }
}
