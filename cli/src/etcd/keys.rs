//! `get`, `put`, `del` and `compaction`.

use super::{
    Context,
    key_range::{self, KeyRangeArgs},
    lease_id,
};
use crate::{
    failure::Failure,
    output::{Format, GetOutput, Response},
};
use bytes::Bytes;
use client::{Delete, Get, Put, SortBy, SortOrder};
use std::io::{Read, Write};
use types::{LeaseId, Revision};

/// Gets a key or a range of keys
#[derive(Debug, clap::Args)]
#[command(after_help = "Examples:
  meshstore get foo
  meshstore get --prefix /mesh/config/ --keys-only
  meshstore get a z --limit 10 --sort-by modify --order descend
  meshstore get foo --rev 42 -w json")]
pub(crate) struct GetArgs {
    #[command(flatten)]
    request: GetRequest,
    /// Print only values, in format simple
    #[arg(long)]
    print_value_only: bool,
}

/// Arguments of a get, also in a transaction.
#[derive(Debug, clap::Args)]
pub(crate) struct GetRequest {
    #[command(flatten)]
    keys: KeyRangeArgs,
    /// Maximum number of keys to get; 0 for all
    #[arg(long, value_name = "COUNT", default_value_t = 0, allow_negative_numbers = true)]
    limit: i64,
    /// Revision to read; 0 for the latest
    #[arg(long, value_name = "REVISION", default_value_t = 0, allow_negative_numbers = true)]
    rev: i64,
    /// Lowest create revision; 0 for all
    #[arg(long, value_name = "REVISION", default_value_t = 0, allow_negative_numbers = true)]
    min_create_rev: i64,
    /// Highest create revision; 0 for all
    #[arg(long, value_name = "REVISION", default_value_t = 0, allow_negative_numbers = true)]
    max_create_rev: i64,
    /// Lowest mod revision; 0 for all
    #[arg(long, value_name = "REVISION", default_value_t = 0, allow_negative_numbers = true)]
    min_mod_rev: i64,
    /// Highest mod revision; 0 for all
    #[arg(long, value_name = "REVISION", default_value_t = 0, allow_negative_numbers = true)]
    max_mod_rev: i64,
    /// Field to sort by
    #[arg(long, value_enum, ignore_case = true)]
    sort_by: Option<SortTarget>,
    /// Sort order
    #[arg(long, value_enum, ignore_case = true)]
    order: Option<Order>,
    /// Get only keys, no values
    #[arg(long)]
    keys_only: bool,
    /// Print only the number of keys
    #[arg(long)]
    count_only: bool,
    /// l: linearizable; s: serializable, which may be stale
    #[arg(long, value_enum, default_value_t = Consistency::Linearizable)]
    consistency: Consistency,
}

#[derive(Clone, Copy, Debug, clap::ValueEnum)]
enum SortTarget {
    Create,
    Key,
    Modify,
    Value,
    Version,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, clap::ValueEnum)]
enum Order {
    Ascend,
    Descend,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, clap::ValueEnum)]
enum Consistency {
    #[value(name = "l")]
    Linearizable,
    #[value(name = "s")]
    Serializable,
}

/// The value of a revision flag. 0 is none.
pub(crate) fn revision(value: i64) -> Result<Option<Revision>, Failure> {
    match value {
        0 => Ok(None),
        value => Revision::new(value).map(Some).ok_or_else(|| Failure::bad_args(format!("{value} is not a revision"))),
    }
}

impl GetRequest {
    pub(crate) fn parse(&self) -> Result<Get, Failure> {
        let sort_by = self.sort_by.map(|target| match target {
            SortTarget::Create => SortBy::Create,
            SortTarget::Key => SortBy::Key,
            SortTarget::Modify => SortBy::Mod,
            SortTarget::Value => SortBy::Value,
            SortTarget::Version => SortBy::Version,
        });
        let order = self.order.map(|order| match order {
            Order::Ascend => SortOrder::Ascend,
            Order::Descend => SortOrder::Descend,
        });
        let sort = match (sort_by, order) {
            (None, None) => None,
            (sort_by, order) => Some((sort_by.unwrap_or(SortBy::Key), order.unwrap_or(SortOrder::Ascend))),
        };
        let range = self.keys.range()?;
        Ok(Get {
            limit: (self.limit > 0).then(|| u32::try_from(self.limit).unwrap_or(u32::MAX)),
            // As in etcd, a negative revision is the latest one.
            revision: Revision::new(self.rev),
            min_create_revision: revision(self.min_create_rev)?,
            max_create_revision: revision(self.max_create_rev)?,
            min_mod_revision: revision(self.min_mod_rev)?,
            max_mod_revision: revision(self.max_mod_rev)?,
            sort,
            serializable: self.consistency == Consistency::Serializable,
            keys_only: self.keys_only,
            count_only: self.count_only,
            ..Get::new(range)
        })
    }
}

impl GetArgs {
    fn shown(&self, format: Format) -> Result<GetOutput, Failure> {
        match (self.request.count_only, self.print_value_only, self.request.keys_only) {
            // The error message is etcdctl's.
            (_, true, _) if format != Format::Simple => {
                Err(Failure::bad_args("print-value-only is only for `--write-out=simple`"))
            }
            (_, true, true) => Err(Failure::bad_args("`--keys-only` and `--print-value-only` cannot be used together")),
            (true, true, _) => {
                Err(Failure::bad_args("`--count-only` and `--print-value-only` cannot be used together"))
            }
            (true, false, _) => Ok(GetOutput::Count),
            (false, true, false) => Ok(GetOutput::Value),
            (false, false, _) => Ok(GetOutput::KeyAndValue),
        }
    }

    pub(crate) async fn run(self, context: Context) -> Result<(), Failure> {
        let request = self.request.parse()?;
        let shown = self.shown(context.format())?;
        let keys = &self.request.keys;
        let hint = keys.kubectl_hint("get").filter(|_| context.is_top_level);
        let response = context.client()?.get(request).await;
        // The hint at `meshstore mesh get` is also printed after an error, because an administrator of the mesh may
        // have no access to the client port at all.
        if response.as_ref().map_or(true, |response| response.count == 0 || keys.range_end.is_some()) {
            print_hint(hint.as_deref())?;
        }
        context.print(&Response::Get(&response?, shown))
    }
}

/// Puts a key; reads the value from standard input if it is missing
#[derive(Debug, clap::Args)]
#[command(after_help = "Examples:
  meshstore put foo bar
  meshstore put config < config.yaml
  meshstore put foo bar --lease 32695410dcc0ca06
  meshstore put foo --ignore-value --lease 32695410dcc0ca06")]
pub(crate) struct PutArgs {
    /// The key
    #[arg(value_parser = key_range::bytes())]
    key: Bytes,
    /// The value [default: standard input]
    #[arg(allow_hyphen_values = true, value_parser = key_range::bytes())]
    value: Option<Bytes>,
    /// Lease to attach the key to, in hexadecimal; 0 for none
    #[arg(long, value_name = "ID", default_value = "0", hide_default_value = true, value_parser = lease_flag)]
    lease: LeaseFlag,
    /// Print the previous key and value
    #[arg(long)]
    prev_kv: bool,
    /// Keep the current value
    #[arg(long, conflicts_with = "value")]
    ignore_value: bool,
    /// Keep the current lease
    #[arg(long, conflicts_with = "lease")]
    ignore_lease: bool,
}

/// A parsed `--lease`.
#[derive(Clone, Copy, Debug)]
struct LeaseFlag(Option<LeaseId>);

fn lease_flag(text: &str) -> Result<LeaseFlag, String> {
    if text == "0" { Ok(LeaseFlag(None)) } else { lease_id(text).map(|id| LeaseFlag(Some(id))) }
}

impl PutArgs {
    /// Builds the put. `read_value` is called if the value is missing.
    pub(crate) fn parse(self, read_value: impl FnOnce() -> Result<Vec<u8>, Failure>) -> Result<Put, Failure> {
        let value = match self.value {
            Some(value) => value,
            None if self.ignore_value => Bytes::new(),
            None => read_value()?.into(),
        };
        Ok(Put {
            lease: self.lease.0,
            prev_kv: self.prev_kv,
            ignore_value: self.ignore_value,
            ignore_lease: self.ignore_lease,
            ..Put::new(self.key, value)
        })
    }

    pub(crate) async fn run(self, context: Context) -> Result<(), Failure> {
        let put = self.parse(|| {
            let mut value = Vec::new();
            std::io::stdin().lock().read_to_end(&mut value)?;
            if value.is_empty() {
                // Empty input is an error, because the command that should have written the value has probably failed.
                let failure = Failure::bad_args("no value: neither an argument nor on standard input");
                return Err(failure.hint("for an empty value, use: put KEY ''"));
            }
            Ok(value)
        })?;
        let response = context.client()?.put(put).await?;
        context.print(&Response::Put(&response))
    }
}

/// Deletes a key or a range of keys
#[derive(Debug, clap::Args)]
#[command(after_help = "Examples:
  meshstore del foo --prev-kv
  meshstore del --prefix tmp/
  meshstore del a c
  meshstore del apple zebra --range

Two words may be kubectl's kind and name, so they need --range. 'meshstore store del' is exactly etcdctl's, and does not require it.")]
pub(crate) struct DelArgs {
    #[command(flatten)]
    request: DelRequest,
}

/// Arguments of a delete, also in a transaction.
#[derive(Debug, clap::Args)]
pub(crate) struct DelRequest {
    #[command(flatten)]
    keys: KeyRangeArgs,
    /// Confirm that the two arguments are a range; fails without a range end
    #[arg(long)]
    range: bool,
    /// Print the deleted keys and values
    #[arg(long)]
    prev_kv: bool,
}

impl DelRequest {
    pub(crate) fn parse(&self) -> Result<Delete, Failure> {
        if self.range && self.keys.range_end.is_none() {
            return Err(Failure::bad_args("`--range` needs a range end after the key"));
        }
        let range = self.keys.range()?;
        Ok(Delete { range, prev_kv: self.prev_kv })
    }
}

impl DelArgs {
    pub(crate) async fn run(self, context: Context) -> Result<(), Failure> {
        let DelRequest { keys, range, .. } = &self.request;
        let hint = keys.kubectl_hint("delete").filter(|_| context.is_top_level && !range);
        if let Some(hint) = hint.as_ref().filter(|_| keys.range_end.is_some()) {
            let text = "this may be a resource's kind and name, and would delete every key between the two words";
            return Err(Failure::bad_args(text).hint(format!("{hint}; to delete that range of keys, add --range")));
        }
        let response = context.client()?.delete(self.request.parse()?).await?;
        context.print(&Response::Delete(&response))?;
        print_hint(hint.filter(|_| response.deleted == 0).as_deref())
    }
}

fn print_hint(hint: Option<&str>) -> Result<(), Failure> {
    let Some(hint) = hint else { return Ok(()) };
    Ok(writeln!(std::io::stderr(), "This command is for keys of the store; {hint}")?)
}

/// Compacts the history before a revision
#[derive(Debug, clap::Args)]
#[command(after_help = "Examples:
  meshstore store compaction 1000
  meshstore store compaction --physical 1000")]
pub(crate) struct CompactionArgs {
    /// Oldest revision to keep
    revision: i64,
    /// Wait until the old revisions are removed from disk
    #[arg(long)]
    physical: bool,
}

impl CompactionArgs {
    pub(crate) async fn run(self, context: Context) -> Result<(), Failure> {
        let malformed = || Failure::bad_args(format!("{} is not a revision", self.revision));
        let revision = Revision::new(self.revision).ok_or_else(malformed)?;
        let header = context.client()?.compact(revision, self.physical).await?;
        context.print(&Response::Done(Some(header), format!("compacted revision {revision}")))
    }
}
