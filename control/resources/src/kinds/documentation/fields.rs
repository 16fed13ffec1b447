//! Lists the fields of a type by deserializing it from nothing: serde asks for every field by its published name.

use std::{collections::BTreeMap, fmt};

use serde::{
    de::{DeserializeOwned, DeserializeSeed, Deserializer, IntoDeserializer, MapAccess, SeqAccess, Visitor, value},
    forward_to_deserialize_any,
};

use crate::document::Unsupported;

/// The longest line of an outline, in characters.
const WIDTH: usize = 110;

/// The type of a published field.
#[derive(Clone, Debug)]
pub(in crate::kinds) enum Type {
    /// `TEXT`, `NUMBER` and the like.
    Plain(&'static str),
    Enum(&'static str, &'static [&'static str]),
    List(Box<Type>),
    /// A map with this word for its keys.
    Map(&'static str, Box<Type>),
    Struct(&'static str, Vec<(&'static str, Type)>),
}

pub(in crate::kinds) fn type_of<T: DeserializeOwned>() -> Type {
    let mut found = Type::Plain("");
    T::deserialize(Recorder(&mut found)).expect("every published type accepts the text \"0\" and the number 0");
    found
}

/// An outline of the fields in the form of YAML, and a table of the unsupported ones.
pub(super) fn describe(fields: &[(&str, Type)], unsupported: &[Unsupported]) -> String {
    let (mut outline, mut places) = (Outline::default(), BTreeMap::new());
    for (name, of) in fields {
        outline.field(name, name, of, 0);
        of.places(name, &mut places);
    }
    let mut text = format!("\n```text\n{}```\n", outline.text);
    if !unsupported.is_empty() {
        text.push_str("\n| in | field or value | outcome | reason |\n|---|---|---|---|\n");
    }
    for one in unsupported {
        text.push_str(&row(&places.get(one.of).map_or("the document".to_owned(), |path| format!("`{path}`")), one));
    }
    text
}

/// A line of a table of unsupported names.
pub(super) fn row(place: &str, Unsupported { names, reason, is_ignored, .. }: &Unsupported) -> String {
    let outcome = if *is_ignored { "warning" } else { "refused" };
    format!("| {place} | `{}` | {outcome} | {reason} |\n", names.join("`, `"))
}

impl Type {
    /// Collects the path at which each struct and enum comes first.
    fn places(&self, path: &str, found: &mut BTreeMap<&'static str, String>) {
        if let Self::Enum(name, _) | Self::Struct(name, _) = self {
            found.entry(*name).or_insert_with(|| path.to_owned());
        }
        match self {
            Self::Plain(_) | Self::Enum(..) => {}
            Self::List(item) => item.places(&format!("{path}[]"), found),
            Self::Map(key, value) => value.places(&format!("{path}.{key}"), found),
            Self::Struct(_, fields) => {
                for (field, of) in fields {
                    of.places(&format!("{path}.{field}"), found);
                }
            }
        }
    }
}

/// The type on one line.
impl fmt::Display for Type {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Plain(word) => f.write_str(word),
            Self::Enum(_, values) => {
                let values: Vec<_> = values.iter().copied().filter(|value| !value.is_empty()).collect();
                f.write_str(&values.join(" | "))
            }
            Self::List(item) => write!(f, "[{item}]"),
            Self::Map(key, value) => write!(f, "{{{key}: {value}}}"),
            Self::Struct(_, fields) => {
                let fields: Vec<_> = fields.iter().map(|(name, of)| format!("{name}: {of}")).collect();
                write!(f, "{{{}}}", fields.join(", "))
            }
        }
    }
}

#[derive(Default)]
struct Outline {
    text: String,
    /// The first place of each struct that takes several lines.
    places: BTreeMap<&'static str, String>,
}

impl Outline {
    /// Writes `name: TYPE`, on several lines if it is too long for one. `path` is the whole path of the field.
    fn field(&mut self, name: &str, path: &str, of: &Type, indent: usize) {
        let margin = " ".repeat(indent);
        let (inner, inner_path) = match of {
            Type::List(item) => (&**item, format!("{path}[]")),
            Type::Map(key, value) => (&**value, format!("{path}.{key}")),
            other => (other, path.to_owned()),
        };
        let line = format!("{margin}{name}: {of}");
        let Type::Struct(struct_name, fields) = inner else { return self.line(&line) };
        if let Some(place) = self.places.get(struct_name) {
            let line = format!("{margin}{name}: as {place}");
            return self.line(&line);
        }
        if line.len() <= WIDTH && indent > 0 {
            return self.line(&line);
        }
        self.places.insert(struct_name, inner_path.clone());
        self.line(&format!("{margin}{name}:"));
        let indent = match of {
            Type::Map(key, _) => {
                self.line(&format!("{margin}  {key}:"));
                indent + 4
            }
            _ => indent + 2,
        };
        let start = self.text.len();
        for (field, of) in fields {
            self.field(field, &format!("{inner_path}.{field}"), of, indent);
        }
        if matches!(of, Type::List(_)) {
            self.text.replace_range(start + indent - 2..start + indent - 1, "-");
        }
    }

    fn line(&mut self, line: &str) {
        self.text.push_str(line);
        self.text.push('\n');
    }
}

/// A deserializer that notes the type it is asked for, and answers with a value that every type accepts.
struct Recorder<'a>(&'a mut Type);

macro_rules! plain {
    ($($method:ident $visit:ident $value:literal $word:literal)*) => {$(
        fn $method<V: Visitor<'de>>(self, visitor: V) -> Result<V::Value, value::Error> {
            *self.0 = Type::Plain($word);
            visitor.$visit($value)
        }
    )*};
}

impl<'de> Deserializer<'de> for Recorder<'_> {
    type Error = value::Error;

    plain! {
        deserialize_any visit_str "0" "NUMBER | TEXT"
        deserialize_bool visit_bool false "true | false"
        deserialize_i64 visit_i64 0 "NUMBER"
        deserialize_u32 visit_u32 0 "NUMBER"
        deserialize_f64 visit_f64 0.0 "NUMBER"
        deserialize_str visit_str "0" "TEXT"
        deserialize_string visit_str "0" "TEXT"
    }

    fn deserialize_option<V: Visitor<'de>>(self, visitor: V) -> Result<V::Value, value::Error> {
        visitor.visit_some(self)
    }

    /// Only durations are such a type.
    fn deserialize_newtype_struct<V: Visitor<'de>>(
        self,
        _: &'static str,
        visitor: V,
    ) -> Result<V::Value, value::Error> {
        *self.0 = Type::Plain("DURATION");
        visitor.visit_newtype_struct("0".into_deserializer())
    }

    fn deserialize_enum<V: Visitor<'de>>(
        self,
        name: &'static str,
        variants: &'static [&'static str],
        visitor: V,
    ) -> Result<V::Value, value::Error> {
        *self.0 = Type::Enum(name, variants);
        visitor.visit_enum(variants[0].into_deserializer())
    }

    fn deserialize_seq<V: Visitor<'de>>(self, visitor: V) -> Result<V::Value, value::Error> {
        let mut item = Type::Plain("");
        let list = visitor.visit_seq(One { key: &mut Type::Plain(""), value: Some(&mut item) })?;
        *self.0 = Type::List(Box::new(item));
        Ok(list)
    }

    fn deserialize_map<V: Visitor<'de>>(self, visitor: V) -> Result<V::Value, value::Error> {
        let (mut key, mut value) = (Type::Plain(""), Type::Plain(""));
        let map = visitor.visit_map(One { key: &mut key, value: Some(&mut value) })?;
        let key = if matches!(key, Type::Plain("NUMBER")) { "NUMBER" } else { "NAME" };
        *self.0 = Type::Map(key, Box::new(value));
        Ok(map)
    }

    fn deserialize_struct<V: Visitor<'de>>(
        self,
        name: &'static str,
        fields: &'static [&'static str],
        visitor: V,
    ) -> Result<V::Value, value::Error> {
        let mut types = Vec::new();
        let value = visitor.visit_map(Fields { rest: fields, types: &mut types })?;
        *self.0 = Type::Struct(name, types);
        Ok(value)
    }

    forward_to_deserialize_any! {
        i8 i16 i32 i128 u8 u16 u64 u128 f32 char bytes byte_buf unit unit_struct tuple tuple_struct identifier ignored_any
    }
}

/// A list or map with one element.
struct One<'a> {
    key: &'a mut Type,
    value: Option<&'a mut Type>,
}

impl<'de> SeqAccess<'de> for One<'_> {
    type Error = value::Error;

    fn next_element_seed<T: DeserializeSeed<'de>>(&mut self, seed: T) -> Result<Option<T::Value>, value::Error> {
        self.value.take().map(|of| seed.deserialize(Recorder(of))).transpose()
    }
}

impl<'de> MapAccess<'de> for One<'_> {
    type Error = value::Error;

    fn next_key_seed<K: DeserializeSeed<'de>>(&mut self, seed: K) -> Result<Option<K::Value>, value::Error> {
        self.value.is_some().then(|| seed.deserialize(Recorder(self.key))).transpose()
    }

    fn next_value_seed<V: DeserializeSeed<'de>>(&mut self, seed: V) -> Result<V::Value, value::Error> {
        seed.deserialize(Recorder(self.value.take().expect("serde asks for a value after its key")))
    }
}

/// All fields of a struct.
struct Fields<'a> {
    rest: &'static [&'static str],
    types: &'a mut Vec<(&'static str, Type)>,
}

impl<'de> MapAccess<'de> for Fields<'_> {
    type Error = value::Error;

    fn next_key_seed<K: DeserializeSeed<'de>>(&mut self, seed: K) -> Result<Option<K::Value>, value::Error> {
        let Some((name, rest)) = self.rest.split_first() else { return Ok(None) };
        self.rest = rest;
        self.types.push((name, Type::Plain("")));
        seed.deserialize((*name).into_deserializer()).map(Some)
    }

    fn next_value_seed<V: DeserializeSeed<'de>>(&mut self, seed: V) -> Result<V::Value, value::Error> {
        let (_, of) = self.types.last_mut().expect("serde asks for a value after its key");
        seed.deserialize(Recorder(of))
    }
}
