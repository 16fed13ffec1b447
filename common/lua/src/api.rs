//! The state of one run, and the functions by which `prelude.luau` reads and changes that state without waiting.

use std::{sync::Arc, time::SystemTime};

use base64::{Engine, engine::general_purpose::STANDARD};
use bytes::Bytes;
use mlua::{AppDataRefMut, BString, Error, FromLuaMulti, IntoLua, Lua, LuaString, MultiValue, Result, Table, Value};

use crate::{
    head::{Head, HeadCopy, Write},
    host::{Limits, LogLevel, Stream},
    metadata::{Data, Metadata},
    script::{Script, ScriptError, limit_exceeded, printable},
};

/// Further log entries of a run, or of one of its chunks, are dropped.
const LOG_ENTRIES_MAX: usize = 100;
const LOG_ENTRY_BYTES_MAX: usize = 8 << 10;

/// The state of one run of a script. It is stored as the VM's application data while the run lasts.
pub(crate) struct RunState {
    pub(crate) script: Arc<Script>,
    pub(crate) limits: Limits,
    pub(crate) stream: Arc<dyn Stream>,
    pub(crate) head: HeadCopy,
    /// What `setBytes` has put in place of the body, or of the current chunk.
    pub(crate) body: Option<Bytes>,
    chunk_bytes: usize,
    metadata: Metadata,
    log_entries: usize,
    pub(crate) calls: usize,
}

impl RunState {
    pub(crate) fn new(
        script: Arc<Script>,
        limits: Limits,
        head: Head<'_>,
        stream: Arc<dyn Stream>,
        metadata: Metadata,
    ) -> Self {
        Self {
            script,
            limits,
            stream,
            head: HeadCopy::new(head),
            body: None,
            chunk_bytes: 0,
            metadata,
            log_entries: 0,
            calls: 0,
        }
    }

    pub(crate) fn bytes(&self) -> usize {
        self.head.bytes() + self.body.as_ref().map_or(0, Bytes::len) + self.metadata.bytes()
    }

    /// Each chunk has limits of its own, so that no stream fails because it is long.
    pub(crate) fn begin_chunk(&mut self, bytes: usize) {
        self.chunk_bytes = bytes;
        self.log_entries = 0;
        self.calls = 0;
    }

    /// Copies a body out of the VM.
    pub(crate) fn copy_body(&self, body: Option<&LuaString>) -> Result<Bytes> {
        let Some(body) = body.map(LuaString::as_bytes) else { return Ok(Bytes::new()) };
        let bytes_max = self.limits.written_bytes();
        if body.len() > bytes_max {
            return Err(limit_exceeded(&format!("the body has {} bytes, and the limit is {bytes_max}", body.len())));
        }
        Ok(Bytes::copy_from_slice(&body))
    }
}

pub(crate) fn run_state(lua: &Lua) -> Result<AppDataRefMut<'_, RunState>> {
    lua.app_data_mut().ok_or_else(no_run)
}

pub(crate) fn no_run() -> Error {
    Error::runtime("the script has no request")
}

/// The table `host` that the prelude calls. A function with one of Envoy's names is offered to scripts unchanged.
pub(crate) fn functions(lua: &Lua) -> Result<Table> {
    let host = Functions { lua, table: lua.create_table()? };
    add_message(&host)?;
    add_stream_info(&host)?;
    add_time(&host)?;
    add_logging(&host)?;
    host.add("base64Escape", |_, _, text: LuaString| Ok(STANDARD.encode(text.as_bytes())))?;
    Ok(host.table)
}

fn add_message(host: &Functions<'_>) -> Result<()> {
    host.add("get", |_, run, name: LuaString| {
        let values = run.head.values(&name.as_bytes());
        Ok((!values.is_empty()).then(|| BString::from(values.join(&b','))))
    })?;
    host.add("getAtIndex", |_, run, (name, index): (LuaString, i64)| {
        let values = run.head.values(&name.as_bytes());
        Ok(usize::try_from(index).ok().and_then(|index| values.get(index).copied()).map(BString::from))
    })?;
    host.add("getNumValues", |_, run, name: LuaString| Ok(run.head.values(&name.as_bytes()).len()))?;
    for (method, write) in [("add", Write::Add), ("replace", Write::Replace)] {
        host.add(method, move |_, run, (name, value): (LuaString, LuaString)| {
            run.head.write(write, &name.as_bytes(), &value.as_bytes(), &*run.stream).map(|()| Value::Nil)
        })?;
    }
    host.add("remove", |_, run, name: LuaString| run.head.remove(&name.as_bytes()).map(|()| Value::Nil))?;
    host.add("all_headers", |_, run, ()| Ok(run.head.names_and_values()))?;
    host.add("set_body", |_, run, text: LuaString| {
        let body = run.copy_body(Some(&text))?;
        if !run.head.is_forwarded {
            run.head.set_content_length(body.len())?;
        } else if run.head.keeps_length() && body.len() != run.chunk_bytes {
            return Err(Error::runtime("to change the size of a chunk, remove content-length before bodyChunks()"));
        }
        run.body = Some(body);
        Ok(text)
    })
}

fn add_stream_info(host: &Functions<'_>) -> Result<()> {
    host.add("metadata", |lua, run, filter: Option<String>| {
        run.metadata.to_lua(lua, run.script.namespace(), filter.as_deref(), run.stream.claims())
    })?;
    host.add("set", |_, run, (filter, key, value): (String, String, Value)| {
        run.metadata.set(run.script.namespace(), filter, key, &value, run.limits.written_bytes()).map(|()| Value::Nil)
    })?;
    host.add("property", |lua, run, method: String| Data::from(&run.stream.property(&method)).into_lua(lua))
}

/// The argument of both methods is a value of `EnvoyTimestampResolution`.
fn add_time(host: &Functions<'_>) -> Result<()> {
    let now = || SystemTime::UNIX_EPOCH.elapsed().unwrap_or_default();
    host.add("timestamp", move |_, _, resolution: Option<u8>| match resolution {
        None | Some(0) => Ok(now().as_millis()),
        Some(_) => Err(Error::runtime("the resolution of timestamp() must be MILLISECOND")),
    })?;
    host.add("timestampString", move |_, _, resolution: Option<u8>| match resolution {
        None | Some(0) => Ok(now().as_millis().to_string()),
        Some(1) => Ok(now().as_micros().to_string()),
        Some(_) => Err(Error::runtime("the resolution of timestampString() must be MILLISECOND or MICROSECOND")),
    })
}

fn add_logging(host: &Functions<'_>) -> Result<()> {
    for (method, level) in [
        ("logTrace", LogLevel::Trace),
        ("logDebug", LogLevel::Debug),
        ("logInfo", LogLevel::Info),
        ("logWarn", LogLevel::Warn),
        ("logErr", LogLevel::Error),
        ("logCritical", LogLevel::Error),
    ] {
        host.add(method, move |_, run, message: LuaString| {
            if run.log_entries < LOG_ENTRIES_MAX {
                run.log_entries += 1;
                run.stream.log(level, &printable(&message.as_bytes(), LOG_ENTRY_BYTES_MAX));
            }
            Ok(Value::Nil)
        })?;
    }
    Ok(())
}

struct Functions<'a> {
    lua: &'a Lua,
    table: Table,
}

impl Functions<'_> {
    /// Adds a function that returns `true` and its result, or `false` and a message. It raises no error itself, because
    /// mlua's errors are userdata, whose memory does not count in the VM's limit.
    ///
    /// `function` must not run any code of the script, such as a metamethod, because it has borrowed the run's state.
    fn add<A: FromLuaMulti, R: IntoLua>(
        &self,
        name: &str,
        function: impl Fn(&Lua, &mut RunState, A) -> Result<R> + Send + 'static,
    ) -> Result<()> {
        let checked = self.lua.create_function(move |lua, arguments: MultiValue| {
            let result = A::from_lua_multi(arguments, lua)
                .and_then(|arguments| function(lua, &mut *run_state(lua)?, arguments)?.into_lua(lua));
            match result {
                Ok(value) => Ok((true, value)),
                Err(error) => Ok((false, ScriptError::from(error).message.into_lua(lua)?)),
            }
        })?;
        self.table.raw_set(name, checked)
    }
}
