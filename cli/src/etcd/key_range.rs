//! Parses the arguments and flags that select keys.

use crate::{failure::Failure, kubectl};
use bytes::Bytes;
use clap::builder::{OsStringValueParser, TypedValueParser};
use types::KeyRange;

/// The arguments that select keys.
#[derive(Debug, clap::Args)]
pub(crate) struct KeyRangeArgs {
    /// The key, or the first key of a range
    #[arg(value_parser = bytes())]
    key: Bytes,
    /// End of the range, exclusive
    #[arg(value_parser = bytes())]
    pub range_end: Option<Bytes>,
    /// All keys with prefix KEY
    #[arg(long)]
    prefix: bool,
    /// KEY and all greater keys
    #[arg(long)]
    from_key: bool,
}

impl KeyRangeArgs {
    pub(crate) fn range(&self) -> Result<KeyRange, Failure> {
        parse(&self.key, self.range_end.as_ref(), self.prefix, self.from_key)
    }

    /// If the arguments look like kubectl's kind and name: a hint at `meshstore mesh VERB`.
    pub(crate) fn kubectl_hint(&self, verb: &str) -> Option<String> {
        let words = [&self.key].into_iter().chain(&self.range_end).map(|word| &word[..]);
        let may_be_name = verb == "delete"
            && self.range_end.as_ref().is_some_and(|end| !kubectl::is_unambiguous_range(&self.key, end));
        (!self.prefix && !self.from_key && (may_be_name || kubectl::names_kind(&self.key)))
            .then(|| kubectl::hint(verb, words))
    }
}

/// Parses a key or a value, which need not be UTF-8.
pub(crate) fn bytes() -> impl TypedValueParser<Value = Bytes> {
    OsStringValueParser::new().map(|argument| Bytes::from(argument.into_encoded_bytes()))
}

/// Parses `KEY [RANGE_END] [--prefix | --from-key]`.
pub(crate) fn parse(key: &Bytes, end: Option<&Bytes>, prefix: bool, from_key: bool) -> Result<KeyRange, Failure> {
    match (end, prefix, from_key) {
        (_, true, true) => {
            Err(Failure::bad_args("`--prefix` and `--from-key` cannot be set at the same time, choose one"))
        }
        (Some(_), true, _) | (Some(_), _, true) => {
            Err(Failure::bad_args("a range end cannot be used with `--prefix` or `--from-key`"))
        }
        (None, true, false) => Ok(KeyRange::prefix(key.clone())),
        (None, false, true) => Ok(KeyRange::FromKey(key.clone())),
        (Some(end), false, false) => Ok(KeyRange::from_wire(key.clone(), end.clone())),
        (None, false, false) if key.is_empty() => {
            // This is the error that the server would return, so no request is sent.
            let failure = Failure::error("etcdserver: key is not provided");
            Err(failure.hint("use `\"\" --prefix` for all keys"))
        }
        (None, false, false) => Ok(KeyRange::One(key.clone())),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn ranges_are_parsed() {
        let cases = [
            (("a", None, false, false), Some(KeyRange::One("a".into()))),
            (("a", Some("c"), false, false), Some(KeyRange::Between("a".into(), "c".into()))),
            (("a", Some("\0"), false, false), Some(KeyRange::FromKey("a".into()))),
            (("a", None, true, false), Some(KeyRange::Between("a".into(), "b".into()))),
            (("a", None, false, true), Some(KeyRange::FromKey("a".into()))),
            (("", None, true, false), Some(KeyRange::all())),
            (("", None, false, false), None),
            (("a", None, true, true), None),
            (("a", Some("c"), true, false), None),
            (("a", Some("c"), false, true), None),
        ];
        for (arguments, expected) in cases {
            let (key, end, prefix, from_key) = arguments;
            let (key, end): (Bytes, Option<Bytes>) = (key.into(), end.map(Bytes::from));
            assert_eq!(parse(&key, end.as_ref(), prefix, from_key).ok(), expected, "{arguments:?}");
        }
    }
}
