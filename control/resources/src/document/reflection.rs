//! Describes the API types with their doc comments, for the tests that generate the reference and `schema.txt`.
//!
//! `message!` and `enumeration!` implement [`Reflect`] only in test builds, so the binary contains none of these texts.

use std::collections::BTreeMap;

use super::{GoDuration, node::camel_case};

/// A type that can appear in a resource.
pub(crate) trait Reflect {
    fn reflect() -> Type;
}

/// The type of an API field.
pub(crate) enum Type {
    Scalar(Scalar),
    Enum(Enum),
    Message(Message),
    /// Unset differs from the default value of the inner type.
    Optional(Box<Type>),
    List(Box<Type>),
    /// The types of the keys and of the values.
    Map(Box<Type>, Box<Type>),
}

#[derive(Clone, Copy, PartialEq, Eq)]
pub(crate) enum Scalar {
    Boolean,
    Integer,
    Number,
    String,
    IntegerOrString,
    Duration,
}

/// A type that `enumeration!` declares.
pub(crate) struct Enum {
    pub(crate) name: &'static str,
    pub(crate) doc: String,
    /// The serialized name and the doc comment of each value. The first is the default.
    pub(crate) values: Vec<(&'static str, String)>,
}

/// A type that `message!` declares.
pub(crate) struct Message {
    pub(crate) name: &'static str,
    pub(crate) doc: String,
    pub(crate) fields: Vec<Field>,
}

pub(crate) struct Field {
    /// The name in YAML.
    pub(crate) name: String,
    pub(crate) doc: String,
    pub(crate) of: Type,
}

impl Type {
    pub(crate) fn message(name: &'static str, doc: &[&str], fields: Vec<Field>) -> Self {
        Self::Message(Message { name, doc: unwrap_lines(doc), fields })
    }

    pub(crate) fn enumeration(name: &'static str, doc: &[&str], values: &[(&'static str, &[&str])]) -> Self {
        let values = values.iter().map(|(value, doc)| (*value, unwrap_lines(doc))).collect();
        Self::Enum(Enum { name, doc: unwrap_lines(doc), values })
    }
}

impl Field {
    /// `rename` holds the name from `#[serde(rename)]`, if the field has that attribute.
    pub(crate) fn new<T: Reflect>(identifier: &str, rename: &[&str], doc: &[&str]) -> Self {
        let name = rename
            .first()
            .map_or_else(|| camel_case(identifier.trim_start_matches("r#")).into_owned(), |name| (*name).to_owned());
        Self { name, doc: unwrap_lines(doc), of: T::reflect() }
    }
}

/// Joins the lines of a doc comment, so that each paragraph is one line.
fn unwrap_lines(lines: &[&str]) -> String {
    let lines: Vec<_> = lines.iter().map(|line| line.trim()).collect();
    let paragraphs: Vec<_> = lines.split(|line| line.is_empty()).map(|paragraph| paragraph.join(" ")).collect();
    paragraphs.join("\n\n")
}

/// Implements [`Reflect`] for types without fields.
macro_rules! scalars {
    ($($type:ty => $scalar:ident,)*) => {$(
        impl $crate::document::reflection::Reflect for $type {
            fn reflect() -> $crate::document::reflection::Type {
                $crate::document::reflection::Type::Scalar($crate::document::reflection::Scalar::$scalar)
            }
        }
    )*};
}
pub(crate) use scalars;

scalars! {
    bool => Boolean,
    u32 => Integer,
    u64 => Integer,
    i64 => Integer,
    f64 => Number,
    String => String,
    GoDuration => Duration,
}

impl<T: Reflect> Reflect for Option<T> {
    fn reflect() -> Type {
        Type::Optional(Box::new(T::reflect()))
    }
}

impl<T: Reflect> Reflect for Box<T> {
    fn reflect() -> Type {
        T::reflect()
    }
}

impl<T: Reflect> Reflect for Vec<T> {
    fn reflect() -> Type {
        Type::List(Box::new(T::reflect()))
    }
}

impl<K: Reflect, V: Reflect> Reflect for BTreeMap<K, V> {
    fn reflect() -> Type {
        Type::Map(Box::new(K::reflect()), Box::new(V::reflect()))
    }
}
