//! The script of a `TrafficExtension`. Source: Envoy's `envoy.filters.http.lua`.
//!
//! The filter only holds the script. The proxy runs it, because a script may wait for a body or for a call.

use std::{mem, sync::Arc};

use http::HeaderName;
use lua::{CODE_BYTES_MAX, Edits, Script};
use message::RequestHead;
use proto::{envoy::extensions::filters::http::lua::v3::Lua, google::protobuf::Any};
use types::names::{CALLED_PORTS_KEY, SKIPS_ERRORS_KEY};

use super::{Decision, FilterRequest, HttpFilter};
use crate::protobuf::{XdsError, inline, reject_unread_fields, struct_strings, unpack};

const CODE_FIELD: &str = "default_source_code";

#[derive(Debug)]
struct ScriptFilter {
    script: Arc<Script>,
    called_ports: Vec<u16>,
}

pub(super) fn compile(config: &Any) -> Result<Arc<dyn HttpFilter>, XdsError> {
    let mut wire: Lua = unpack(config)?;
    let code = inline(CODE_FIELD, wire.default_source_code.take())?;
    let name = mem::take(&mut wire.stat_prefix);
    let context = struct_strings(&wire.filter_context.take().unwrap_or_default());
    let ports = context.get(CALLED_PORTS_KEY).into_iter().flat_map(|list| list.split(',')).map(str::parse::<u16>);
    let called_ports = ports.collect::<Result<_, _>>().map_err(|error| XdsError::invalid("filter_context", error))?;
    reject_unread_fields(&wire)?;
    if name.is_empty() {
        return Err(XdsError::Missing("stat_prefix"));
    }
    if code.len() > CODE_BYTES_MAX {
        return Err(XdsError::invalid(CODE_FIELD, format!("is longer than {CODE_BYTES_MAX} bytes")));
    }
    let code = String::from_utf8(code.into()).map_err(|error| XdsError::invalid(CODE_FIELD, error))?;
    let mut script = Script::new(name, code);
    script.skips_errors = context.contains_key(SKIPS_ERRORS_KEY);
    Ok(Arc::new(ScriptFilter { script: Arc::new(script), called_ports }))
}

impl HttpFilter for ScriptFilter {
    fn request(&self, _request: &mut FilterRequest<'_>) -> Decision {
        Decision::Script(self.script.clone())
    }

    fn script(&self) -> Option<&Arc<Script>> {
        Some(&self.script)
    }

    fn called_ports(&self) -> &[u16] {
        &self.called_ports
    }

    fn reads_path(&self) -> bool {
        true
    }
}

/// Stored in a request's extensions: the values that headers had before the first script changed them.
///
/// A route may take the client's address from any header. It uses these values, so that no script chooses that address.
#[derive(Clone, Default)]
pub struct ValuesBeforeScripts(Vec<(HeaderName, Vec<Vec<u8>>)>);

impl ValuesBeforeScripts {
    /// Keeps the values that `edits` are about to replace.
    pub fn keep(head: &mut RequestHead, edits: &Edits) {
        for (name, _) in &edits.headers {
            let Self(kept) = head.extensions.get_or_insert_default::<Self>();
            if kept.iter().all(|(other, _)| other != name) {
                kept.push((name.clone(), head.headers.get_all(name).map(<[u8]>::to_vec).collect()));
            }
        }
    }

    /// The values of a header, without the changes of scripts.
    pub(super) fn of<'a>(head: &'a RequestHead, name: &'a HeaderName) -> impl DoubleEndedIterator<Item = &'a [u8]> {
        let kept = head.extensions.get::<Self>().and_then(|all| all.0.iter().find(|(other, _)| other == name));
        let current = head.headers.get_all(name).filter(move |_| kept.is_none());
        kept.into_iter().flat_map(|(_, values)| values).map(Vec::as_slice).chain(current)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_values_from_before_the_first_script_are_kept() {
        let name = HeaderName::from_static("x-real-ip");
        let mut head = RequestHead::default();
        head.headers.insert(&name, "sent");
        for value in ["first", "second"] {
            let edits = Edits { headers: vec![(name.clone(), vec![value.into()])], ..Edits::default() };
            ValuesBeforeScripts::keep(&mut head, &edits);
            edits.apply_to_request(&mut head);
            assert!(ValuesBeforeScripts::of(&head, &name).eq([b"sent"]));
        }
    }
}
