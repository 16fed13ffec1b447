//! `-o`, the output format of meshstore's own commands. etcdctl's `-w` is in `output`.
//!
//! `docs/reference/scripting.md` promises these conventions to scripts:
//!
//! - The top level of a document is an object, so that a later release can add fields. [`Output::print`] enforces that.
//! - A time is a [`Timestamp`]. A duration is a number, and its field's name ends with its unit.

use std::{
    collections::BTreeMap,
    fmt::Display,
    io::{self, Write},
};

use chrono::{DateTime, SecondsFormat};
use clap::{
    Arg, ArgMatches, Command,
    builder::{PossibleValuesParser, TypedValueParser},
};
use serde::Serialize;
use serde_json::Value;

use super::failure::Failure;

/// The formats of a command that prints resources to apply, for [`Output::one_of`].
pub(crate) const MANIFEST_FORMATS: &[(&str, Output)] = &[("yaml", Output::Yaml), ("json", Output::Json)];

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

    /// Whether standard output is reserved for a document.
    pub(crate) fn is_document(self) -> bool {
        matches!(self, Self::Json | Self::Yaml)
    }

    /// Prints `document` as JSON or YAML. In any other format, prints what `text` writes.
    ///
    /// The document must be an object; [`named_list`] makes one of a list. Any other fails in every format, so that the
    /// first test of a new command finds the mistake.
    pub(crate) fn print(
        self,
        document: &impl Serialize,
        out: &mut dyn Write,
        text: impl FnOnce(&mut dyn Write) -> io::Result<()>,
    ) -> Result<(), Failure> {
        let document = serde_json::to_value(document).map_err(io::Error::from)?;
        if !document.is_object() {
            return Err(Failure::error("the result is not an object, which is a bug of meshstore"));
        }
        self.print_in_foreign_format(&document, out, text)
    }

    /// As [`Self::print`], for a document whose format another tool defines. It may be an array.
    pub(crate) fn print_in_foreign_format(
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

    /// Prints `document` to standard output, or else `line`.
    pub(crate) fn print_line(self, document: &impl Serialize, line: impl Display) -> Result<(), Failure> {
        self.print(document, &mut io::stdout().lock(), |out| writeln!(out, "{line}"))
    }

    /// Prints `document` to standard output, or else each of `lines`.
    pub(crate) fn print_lines(
        self,
        document: &impl Serialize,
        lines: impl IntoIterator<Item: Display>,
    ) -> Result<(), Failure> {
        self.print(document, &mut io::stdout().lock(), |out| {
            lines.into_iter().try_for_each(|line| writeln!(out, "{line}"))
        })
    }

    /// Where a command reports its steps: standard output, unless that is reserved for a document.
    pub(crate) fn progress(self) -> Box<dyn Write + Send> {
        if self.is_document() { Box::new(io::stderr()) } else { Box::new(io::stdout()) }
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
    /// Converts Unix time in seconds.
    pub(crate) fn from_seconds(seconds: impl TryInto<i64>) -> Self {
        Self::from_micros(seconds.try_into().unwrap_or_default().saturating_mul(1_000_000))
    }

    /// Converts Unix time in microseconds. The fraction of a second is printed unless it is zero.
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
