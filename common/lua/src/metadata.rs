//! Envoy's dynamic metadata: the values that scripts keep for one request, and the claims of its JWT.
//!
//! - A script sees only the entries of its own namespace. So a tenant can neither read nor forge the entries of a
//!   mesh-wide script.
//! - No policy or route reads these entries, and no script can write the claims.

use std::{collections::BTreeMap, sync::Arc};

use mlua::{Error, IntoLua, Lua, Result, Table, Value};
use parking_lot::Mutex;

use crate::script::limit_exceeded;

/// The filter name and the key of the claims. Source: Istio's `payload_in_metadata`.
const CLAIMS_FILTER: &str = "envoy.filters.http.jwt_authn";
const CLAIMS_KEY: &str = "payload";
/// The deepest nesting of a metadata value. This limit also ends the copy of a table that contains itself.
const DEPTH_MAX: usize = 32;
/// What each value counts besides its text.
const VALUE_BYTES: usize = 128;

/// What the scripts of one request have stored. It lasts from the request to its response.
///
/// Its clones share the entries, because a run that reads chunks continues while later scripts run.
#[derive(Clone, Debug, Default)]
pub struct Metadata(Arc<Mutex<Entries>>);

#[derive(Debug, Default)]
struct Entries {
    /// Each value with its size, by namespace, filter name and key.
    values: BTreeMap<(String, String, String), (Data, usize)>,
    bytes: usize,
}

/// A value outside any VM.
#[derive(Debug)]
pub(crate) enum Data {
    Nil,
    Boolean(bool),
    Integer(mlua::Integer),
    Number(f64),
    String(Vec<u8>),
    Table(Vec<(Self, Self)>),
}

impl Metadata {
    /// An upper bound of its size.
    pub fn bytes(&self) -> usize {
        self.0.lock().bytes
    }

    pub(crate) fn set(
        &self,
        namespace: &str,
        filter: String,
        key: String,
        value: &Value,
        bytes_max: usize,
    ) -> Result<()> {
        if filter == CLAIMS_FILTER {
            return Err(Error::runtime(format!("the metadata of {CLAIMS_FILTER} is read-only")));
        }
        let entries = &mut *self.0.lock();
        let mut bytes = entries.bytes + VALUE_BYTES + namespace.len() + filter.len() + key.len();
        let data = Data::copy(value, DEPTH_MAX, &mut bytes, bytes_max)?;
        let replaced = entries.values.insert((namespace.to_owned(), filter, key), (data, bytes - entries.bytes));
        entries.bytes = bytes - replaced.map_or(0, |(_, bytes)| bytes);
        Ok(())
    }

    /// A table by filter name and key. With `only`, it has no other filter name.
    pub(crate) fn to_lua(
        &self,
        lua: &Lua,
        namespace: &str,
        only: Option<&str>,
        claims: Option<&serde_json::Value>,
    ) -> Result<Table> {
        let is_wanted = |filter: &str| only.is_none_or(|only| only == filter);
        let all = lua.create_table()?;
        let insert = |filter: &str, key: &str, data: &Data| {
            let of_filter = all.raw_get::<Option<Table>>(filter)?.map_or_else(|| lua.create_table(), Ok)?;
            of_filter.raw_set(key, data)?;
            all.raw_set(filter, of_filter)
        };
        for ((owner, filter, key), (data, _)) in &self.0.lock().values {
            if owner == namespace && is_wanted(filter) {
                insert(filter, key, data)?;
            }
        }
        if let Some(claims) = claims.filter(|_| is_wanted(CLAIMS_FILTER)) {
            insert(CLAIMS_FILTER, CLAIMS_KEY, &Data::from(claims))?;
        }
        Ok(all)
    }
}

impl Data {
    /// Adds the size of the copy to `bytes`. A small table can have a huge copy, if it refers to another table many
    /// times.
    fn copy(value: &Value, depth_left: usize, bytes: &mut usize, bytes_max: usize) -> Result<Self> {
        *bytes += VALUE_BYTES + value.as_string().map_or(0, |text| text.as_bytes().len());
        if *bytes > bytes_max || depth_left == 0 {
            return Err(limit_exceeded(&format!(
                "the metadata of a request may have {bytes_max} bytes, in {DEPTH_MAX} levels"
            )));
        }
        Ok(match value {
            Value::Nil => Self::Nil,
            Value::Boolean(value) => Self::Boolean(*value),
            Value::Integer(value) => Self::Integer(*value),
            Value::Number(value) => Self::Number(*value),
            Value::String(text) => Self::String(text.as_bytes().to_vec()),
            Value::Table(table) => {
                let mut copy = |value: Value| Self::copy(&value, depth_left - 1, bytes, bytes_max);
                let pairs = table.pairs().map(|pair| pair.and_then(|(key, value)| Ok((copy(key)?, copy(value)?))));
                Self::Table(pairs.collect::<Result<_>>()?)
            }
            other => return Err(Error::runtime(format!("metadata cannot have a {}", other.type_name()))),
        })
    }
}

impl From<&serde_json::Value> for Data {
    fn from(json: &serde_json::Value) -> Self {
        use serde_json::Value as Json;
        let text = |text: &String| Self::String(text.clone().into_bytes());
        match json {
            Json::Null => Self::Nil,
            Json::Bool(value) => Self::Boolean(*value),
            Json::Number(number) => number.as_f64().map_or(Self::Nil, Self::Number),
            Json::String(value) => text(value),
            Json::Array(list) => Self::Table((1..).map(Self::Integer).zip(list.iter().map(Self::from)).collect()),
            Json::Object(fields) => {
                Self::Table(fields.iter().map(|(name, value)| (text(name), value.into())).collect())
            }
        }
    }
}

impl IntoLua for &Data {
    fn into_lua(self, lua: &Lua) -> Result<Value> {
        Ok(match self {
            Data::Nil => Value::Nil,
            Data::Boolean(value) => Value::Boolean(*value),
            Data::Integer(value) => Value::Integer(*value),
            Data::Number(value) => Value::Number(*value),
            Data::String(text) => Value::String(lua.create_string(text)?),
            Data::Table(pairs) => {
                // A table that grows by itself keeps a list in its array part, which `pairs` visits in order.
                let table = lua.create_table()?;
                pairs.iter().try_for_each(|(key, value)| table.raw_set(key, value))?;
                Value::Table(table)
            }
        })
    }
}
