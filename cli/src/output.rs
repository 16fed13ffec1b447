//! Prints responses in etcdctl's formats, byte for byte.

pub(crate) mod cell;
mod json;
mod quote;
mod simple;
pub(crate) mod table;

use bytes::Bytes;
use client::{
    AlarmKind, AlarmsResponse, AuthStatusResponse, DeleteResponse, GetResponse, HashKvResponse, Header, LeaseResponse,
    LeasesResponse, MemberAddResponse, MemberListResponse, NamesResponse, PutResponse, RoleGetResponse, StatusResponse,
    TimeToLiveResponse, TxnResponse, WatchBatch,
};
use std::{io, time::Duration};
use types::Revision;

/// A format of `--write-out`.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, clap::ValueEnum)]
pub(crate) enum Format {
    /// Plain lines
    #[default]
    Simple,
    /// One JSON object per response
    Json,
    /// Columns, where a command has several values
    Table,
    /// More columns, where there are more
    Wide,
    /// The same as json, in YAML
    Yaml,
}

impl Format {
    /// Parses the name of a format.
    pub(crate) fn named(name: &str) -> Result<Self, String> {
        <Self as clap::ValueEnum>::from_str(name, false).map_err(|_| format!("unknown output format {name:?}"))
    }
}

/// Format and options of the output.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) struct Printer {
    pub(crate) format: Format,
    /// Hexadecimal keys and values in format simple, and hexadecimal member IDs in format json.
    pub(crate) hex: bool,
}

/// The status of an endpoint.
#[derive(Debug)]
pub(crate) struct EndpointStatus {
    pub(crate) endpoint: String,
    pub(crate) status: StatusResponse,
}

/// The health of an endpoint.
#[derive(Debug)]
pub(crate) struct EndpointHealth {
    pub(crate) endpoint: String,
    pub(crate) took: Duration,
    /// Why the endpoint is unhealthy.
    pub(crate) error: Option<String>,
}

/// The hash of an endpoint's keys.
#[derive(Debug)]
pub(crate) struct EndpointHash {
    pub(crate) endpoint: String,
    pub(crate) hash: HashKvResponse,
}

/// The part of a key to print.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum GetOutput {
    KeyAndValue,
    Value,
    Count,
}

/// Everything that can be printed.
#[derive(Debug)]
pub(crate) enum Response<'a> {
    Get(&'a GetResponse, GetOutput),
    Put(&'a PutResponse),
    Delete(&'a DeleteResponse),
    Txn(&'a TxnResponse),
    Watch(&'a WatchBatch),
    Grant(&'a LeaseResponse),
    KeepAlive(&'a LeaseResponse),
    TimeToLive(&'a TimeToLiveResponse, bool),
    Leases(&'a LeasesResponse),
    Members(&'a MemberListResponse),
    MemberAdded(&'a MemberAddResponse),
    /// The members after a change, and a line for format simple.
    MembersChanged(&'a MemberListResponse, String),
    Status(&'a [EndpointStatus]),
    Health(&'a [EndpointHealth]),
    Hash(&'a [EndpointHash]),
    Alarms(&'a AlarmsResponse),
    AuthStatus(&'a AuthStatusResponse),
    /// The roles of a user, and the user's name.
    User(&'a NamesResponse, &'a str),
    Users(&'a NamesResponse),
    /// The permissions of a role, and its name.
    Role(&'a RoleGetResponse, &'a str),
    Roles(&'a NamesResponse),
    /// Any other successful response: its header, and a line for format simple.
    Done(Option<(Header, Revision)>, String),
}

impl Printer {
    pub(crate) fn print(self, response: &Response<'_>, out: &mut dyn io::Write) -> io::Result<()> {
        match self.format {
            Format::Simple => simple::print(response, self.hex, out),
            Format::Json => json::print(response, self.hex, out),
            Format::Table | Format::Wide => table::print(response, self.hex, out),
            Format::Yaml => json::print_yaml(response, self.hex, out),
        }
    }
}

pub(crate) use quote::quoted;

/// etcd's name of an alarm.
pub(crate) fn alarm(kind: AlarmKind) -> String {
    match kind {
        AlarmKind::NoSpace => "NOSPACE".to_owned(),
        AlarmKind::Corrupt => "CORRUPT".to_owned(),
        AlarmKind::Unknown(number) => number.to_string(),
    }
}

/// A key or value: as it is, or in hexadecimal as `\x66\x6f`.
fn text(bytes: &Bytes, hex: bool) -> Vec<u8> {
    if hex { quote::hex(bytes).into_bytes() } else { bytes.to_vec() }
}

/// Formats a size with a decimal unit, rounded like etcdctl.
pub(crate) fn size(bytes: i64) -> String {
    const UNITS: [&str; 7] = ["B", "kB", "MB", "GB", "TB", "PB", "EB"];
    let bytes = u64::try_from(bytes).unwrap_or(0);
    let mut scaled = u128::from(bytes) * 10;
    let mut unit = 0;
    while scaled >= 10_000 && unit + 1 < UNITS.len() {
        scaled = (scaled + 500) / 1000;
        unit += 1;
    }
    let whole = scaled / 10;
    let tenth = scaled % 10;
    if unit == 0 || scaled >= 100 {
        // Go rounds half to even.
        let up = tenth > 5 || (tenth == 5 && whole % 2 == 1);
        format!("{} {}", whole + u128::from(up), UNITS[unit])
    } else {
        format!("{whole}.{tenth} {}", UNITS[unit])
    }
}

#[cfg(test)]
mod tests;
