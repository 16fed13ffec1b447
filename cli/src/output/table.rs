//! Format table, and plain columns for meshstore's own commands.
//!
//! - Cells may have untrusted text. It is escaped, so that it cannot forge a row or control a terminal.

use super::{EndpointHealth, GetOutput, Response, quote, simple};
use client::KeyValue;
use std::io::{Result, Write};

pub(crate) fn print(response: &Response<'_>, hex: bool, out: &mut dyn Write) -> Result<()> {
    match response {
        Response::Get(response, GetOutput::KeyAndValue) => {
            let text = |bytes: &[u8]| if hex { quote::hex(bytes) } else { String::from_utf8_lossy(bytes).into_owned() };
            let row = |kv: &KeyValue| vec![text(&kv.key), kv.mod_revision.to_string(), text(&kv.value)];
            columns(&["KEY", "REVISION", "VALUE"], &response.kvs.iter().map(row).collect::<Vec<_>>(), out)
        }
        Response::Members(response) => {
            let header = ["ID", "STATUS", "NAME", "PEER ADDRS", "CLIENT ADDRS", "IS LEARNER"];
            bordered(
                &header,
                &response.members.iter().map(|one| simple::member_columns(one).to_vec()).collect::<Vec<_>>(),
                out,
            )
        }
        Response::Status(all) => {
            let header = [
                "ENDPOINT",
                "ID",
                "VERSION",
                "DB SIZE",
                "IS LEADER",
                "IS LEARNER",
                "RAFT TERM",
                "RAFT INDEX",
                "RAFT APPLIED INDEX",
                "ERRORS",
            ];
            bordered(&header, &all.iter().map(|one| simple::endpoint_status(one).to_vec()).collect::<Vec<_>>(), out)
        }
        Response::Health(all) => {
            let header = ["ENDPOINT", "HEALTH", "TOOK", "ERROR"];
            bordered(&header, &all.iter().map(health).collect::<Vec<_>>(), out)
        }
        Response::Hash(all) => {
            let rows: Vec<_> = all.iter().map(|one| vec![one.endpoint.clone(), one.hash.hash.to_string()]).collect();
            bordered(&["ENDPOINT", "HASH"], &rows, out)
        }
        other => simple::print(other, hex, out),
    }
}

fn health(health: &EndpointHealth) -> Vec<String> {
    let EndpointHealth { endpoint, took, error } = health;
    vec![endpoint.clone(), error.is_none().to_string(), format!("{took:?}"), error.clone().unwrap_or_default()]
}

fn escaped(rows: &[Vec<String>]) -> Vec<Vec<String>> {
    rows.iter().map(|row| row.iter().map(|cell| types::printable(cell).into_owned()).collect()).collect()
}

fn widths(header: &[&str], rows: &[Vec<String>]) -> Vec<usize> {
    let width = |text: &str| text.chars().count();
    let column =
        |(index, title): (usize, &&str)| rows.iter().map(|row| width(&row[index])).fold(width(title), usize::max);
    header.iter().enumerate().map(column).collect()
}

/// Prints a table with borders like etcdctl: titles are centred, cells are right-aligned.
pub(crate) fn bordered(header: &[&str], rows: &[Vec<String>], out: &mut dyn Write) -> Result<()> {
    let rows = &escaped(rows);
    let widths = widths(header, rows);
    let dashes: Vec<_> = widths.iter().map(|width| "-".repeat(width + 2)).collect();
    let rule = format!("+{}+", dashes.join("+"));
    writeln!(out, "{rule}")?;
    for (title, &width) in header.iter().zip(&widths) {
        write!(out, "| {title:^width$} ")?;
    }
    writeln!(out, "|\n{rule}")?;
    for row in rows {
        for (cell, &width) in row.iter().zip(&widths) {
            write!(out, "| {cell:>width$} ")?;
        }
        writeln!(out, "|")?;
    }
    writeln!(out, "{rule}")
}

/// Prints columns without borders, for `-o table`.
pub(crate) fn columns(header: &[&str], rows: &[Vec<String>], out: &mut dyn Write) -> Result<()> {
    GrowingTable::new(header).print(rows, out)
}

/// A table as [`columns`] prints it, whose rows arrive over time. A column widens when a later row needs it.
pub(crate) struct GrowingTable<'a> {
    header: &'a [&'a str],
    /// The width of each column. Empty until the header is printed.
    widths: Vec<usize>,
}

impl<'a> GrowingTable<'a> {
    pub(crate) fn new(header: &'a [&'a str]) -> Self {
        Self { header, widths: Vec::new() }
    }

    /// Prints more rows. The first call prints the header before them.
    pub(crate) fn print(&mut self, rows: &[Vec<String>], out: &mut dyn Write) -> Result<()> {
        let rows = &escaped(rows);
        let earlier = std::mem::replace(&mut self.widths, widths(self.header, rows));
        for (width, earlier) in self.widths.iter_mut().zip(&earlier) {
            *width = usize::max(*width, *earlier);
        }
        let mut line = |cells: &mut dyn Iterator<Item = &str>| {
            let padded: Vec<_> = cells.zip(&self.widths).map(|(cell, &width)| format!("{cell:<width$}")).collect();
            writeln!(out, "{}", padded.join("   ").trim_end())
        };
        if earlier.is_empty() {
            line(&mut self.header.iter().copied())?;
        }
        rows.iter().try_for_each(|row| line(&mut row.iter().map(String::as_str)))
    }
}
