//! `-o`, the output format of the commands for mesh, identity, cluster and federation. etcdctl's `-w` is in `output`.

use std::{
    collections::BTreeMap,
    io::{self, Write},
};

use chrono::{DateTime, SecondsFormat};
use clap::{Arg, ArgMatches, Command, builder::{PossibleValuesParser, TypedValueParser}};
use serde::Serialize;
use serde_json::Value;

use super::failure::Failure;

/// A format of `--output`.
#[derive(Clone, Copy, Debug, PartialEq, Eq, clap::ValueEnum)]
pub(crate) enum Output {
    /// Columns
    Table,
    /// More columns, where there are more
    Wide,
    /// YAML
    Yaml,
    /// JSON
    Json,
    /// A graph for Graphviz. A command offers it by [`Output::one_of`].
    #[value(skip)]
    Dot,
    /// Comma-separated values, offered in the same way.
    #[value(skip)]
    Csv,
    /// `KIND/NAME` on each line, offered in the same way.
    #[value(skip)]
    Name,
}

impl Output {
    /// The parser of a command with formats of its own, or other names for them.
    pub(crate) fn one_of(formats: &'static [(&'static str, Self)]) -> impl TypedValueParser<Value = Self> {
        let format =
            |given: String| formats.iter().find(|(name, _)| *name == given).map_or(Self::Table, |(_, format)| *format);
        PossibleValuesParser::new(formats.iter().map(|(name, _)| *name)).map(format)
    }

    /// Prints `document` as JSON or YAML. In any other format, prints what `text` writes.
    pub(crate) fn print(
        self,
        document: &impl Serialize,
        out: &mut dyn Write,
        text: impl FnOnce(&mut dyn Write) -> io::Result<()>,
    ) -> Result<(), Failure> {
        match self {
            Self::Json => pretty(document, out),
            Self::Yaml => yaml(std::slice::from_ref(document), out),
            Self::Table | Self::Wide | Self::Dot | Self::Csv | Self::Name => Ok(text(out)?),
        }
    }
}

/// Defines the flag once. A command with the usual formats has `#[command(flatten)] output: Output`.
impl clap::Args for Output {
    fn augment_args(command: Command) -> Command {
        let flag = Arg::new("output").short('o').long("output").value_name("OUTPUT").help("Output format");
        command.arg(flag.value_parser(clap::value_parser!(Self)).default_value("table"))
    }

    fn augment_args_for_update(command: Command) -> Command {
        Self::augment_args(command)
    }
}

impl clap::FromArgMatches for Output {
    fn from_arg_matches(matches: &ArgMatches) -> Result<Self, clap::Error> {
        Ok(matches.get_one("output").copied().unwrap_or(Self::Table))
    }

    fn update_from_arg_matches(&mut self, matches: &ArgMatches) -> Result<(), clap::Error> {
        Self::from_arg_matches(matches).map(|output| *self = output)
    }
}

/// A time in a document: RFC 3339 in UTC, such as `2026-11-24T14:12:00Z`. The APIs send 0 for a time that is not set,
/// which is printed as `null`.
#[derive(Clone, Debug, PartialEq, Eq, Serialize)]
pub(crate) struct Timestamp(Option<String>);

impl Timestamp {
    /// `seconds`: Unix time.
    pub(crate) fn from_seconds(seconds: impl TryInto<i64>) -> Self {
        Self::from_micros(seconds.try_into().unwrap_or_default().saturating_mul(1_000_000))
    }

    /// `micros`: Unix time. The fraction of a second is printed unless it is zero.
    pub(crate) fn from_micros(micros: impl TryInto<i64>) -> Self {
        let time = micros.try_into().ok().filter(|micros| *micros > 0).and_then(DateTime::from_timestamp_micros);
        Self(time.map(|time| time.to_rfc3339_opts(SecondsFormat::AutoSi, true)))
    }
}

/// An object whose only field is a list, such as `{"hosts": […]}`.
pub(crate) fn named_list<T>(name: &str, items: impl IntoIterator<Item = T>) -> BTreeMap<&str, Vec<T>> {
    BTreeMap::from([(name, Vec::from_iter(items))])
}

/// Resources as a `List` of Kubernetes.
#[derive(Serialize)]
#[serde(rename_all = "camelCase")]
pub(crate) struct ResourceList<'a> {
    api_version: &'static str,
    kind: &'static str,
    items: &'a [Value],
}

impl<'a> ResourceList<'a> {
    pub(crate) fn new(items: &'a [Value]) -> Self {
        Self { api_version: "v1", kind: "List", items }
    }
}

/// The document of a resource that a command has made.
pub(crate) fn manifest(resource: &resources::Resource) -> Value {
    serde_json::from_str(&resource.to_json()).unwrap_or_default()
}

/// Prints a stream of YAML documents.
pub(crate) fn yaml(documents: &[impl Serialize], out: &mut dyn Write) -> Result<(), Failure> {
    // The conversion gives YAML the same structure as JSON, also for enums.
    yaml_of_json(&mut documents.iter().map(serde_json::to_value), out)
}

fn yaml_of_json(
    documents: &mut dyn Iterator<Item = serde_json::Result<Value>>,
    out: &mut dyn Write,
) -> Result<(), Failure> {
    for (index, document) in documents.enumerate() {
        if index > 0 {
            writeln!(out, "---")?;
        }
        let document = document.map_err(io::Error::from)?;
        let text = serde_saphyr::to_string(&document).map_err(io::Error::other)?;
        writeln!(out, "{}", text.trim_end())?;
    }
    Ok(())
}

/// Prints indented JSON.
pub(crate) fn pretty(value: &impl Serialize, out: &mut dyn Write) -> Result<(), Failure> {
    serde_json::to_writer_pretty(&mut *out, value).map_err(io::Error::from)?;
    Ok(writeln!(out)?)
}

/// Prints one document of a stream as a line of JSON, as jq reads streams.
pub(crate) fn json_line(value: &impl Serialize, out: &mut dyn Write) -> io::Result<()> {
    serde_json::to_writer(&mut *out, value)?;
    writeln!(out)
}
