//! Reading and writing resources.
//!
//! Owns: the resource and its name, reading it from YAML or JSON, and the canonical JSON that the store keeps.
//!
//! - Canonical JSON of equal resources is equal, byte for byte.
//! - Text from outside never causes a panic. Each mistake becomes a [`Problem`] with source, line and field.

mod code;
mod decode;
mod embedded;
pub(crate) mod field;
mod node;
mod parse;
mod problem;
mod resource;

pub(crate) use code::Code;
pub(crate) use decode::{Finding, Ignored};
pub(crate) use embedded::decode_text;
pub(crate) use field::{GoDuration, Percent, StringMatch};
pub(crate) use node::Node;
pub(crate) use parse::{Documents, Origin, Parsed, SourceText, parse};
pub(crate) use problem::{Problem, closest};
pub(crate) use resource::{
    Content, Id, KEY_PREFIX, Metadata, Resource, UnreadableResource, decode_document, read_document, write_document,
};

#[cfg(test)]
pub(crate) use resource::UNSUPPORTED;

#[cfg(test)]
mod tests;
