//! One Luau VM, with one script loaded. Each run is a coroutine, which yields when it has to wait.

use std::{
    collections::HashSet,
    sync::{Arc, LazyLock},
};

use bytes::Bytes;
use mlua::{
    AppDataRefMut, FromLuaMulti, Function, Lua, LuaOptions, MultiValue, StdLib, Table, Thread, Value, VmState,
    chunk::{ChunkMode, Compiler},
};

use crate::{
    api::{self, RunState, run_state},
    call,
    clock::Clock,
    host::{HttpCall, Limits, Reply},
    script::{Script, ScriptError},
};

/// The garbage that the chunks of a stream may leave in a VM.
const GARBAGE_BYTES_MAX: usize = 1 << 20;

/// The prelude has no line numbers, so that each error is attributed to a line of the script.
static PRELUDE: LazyLock<mlua::Result<Vec<u8>>> =
    LazyLock::new(|| Compiler::new().set_debug_level(0).compile(include_str!("prelude.luau")));

#[derive(Debug)]
pub(crate) struct Vm {
    pub(crate) script: Arc<Script>,
    /// The functions `run` and `current_line` of the prelude.
    run: Function,
    current_line: Function,
    method_names: Table,
    /// The heap after the last full garbage collection.
    live_bytes: usize,
    lua: Lua,
}

/// In a VM's application data: a run has ended, so the top level of the script has defined its functions.
struct Initialized;

/// Why a run has stopped.
pub(crate) enum Step {
    /// The entry point has returned, or has called `respond`.
    Done(Option<Reply>),
    /// The run continues with this input, after the other tasks of the thread.
    Pause(Input),
    ReadBody,
    ReadChunk,
    Call(Box<HttpCall>),
}

/// What a run begins or continues with.
pub(crate) enum Input {
    EntryPoint(&'static str),
    Nothing,
    Body(Option<Bytes>),
    /// The next chunk of the body, and whether it is the last one. Only the last chunk can be empty.
    Chunk(Bytes, bool),
    Reply(Option<Reply>),
    /// The method that has yielded raises this error.
    Error(String),
}

impl Vm {
    /// Loads the script. Its top level is a part of the first run, so that the limits of that run apply to it.
    pub(crate) fn new(script: Arc<Script>, limits: Limits) -> Result<Self, ScriptError> {
        // Luau's `os` has only clocks. The prelude removes `coroutine` and `debug`, which it needs itself.
        let public = StdLib::STRING | StdLib::TABLE | StdLib::MATH | StdLib::UTF8 | StdLib::BIT | StdLib::OS;
        let lua = Lua::new_with(public | StdLib::COROUTINE | StdLib::DEBUG, LuaOptions::new())?;
        // Luau trusts its bytecode. All bytecode here is the output of its own compiler.
        let load =
            |name: &str, bytecode: &[u8]| lua.load(bytecode).set_name(name).set_mode(ChunkMode::Binary).into_function();
        let prelude = load("=prelude", PRELUDE.as_ref().map_err(Clone::clone)?)?;
        let (run, current_line, method_names) =
            prelude.call((api::functions(&lua)?, load("=script", script.bytecode()?)?))?;
        // For mlua, a limit of 0 means no limit.
        lua.set_memory_limit(limits.memory_bytes.clamp(1, isize::MAX.cast_unsigned()))?;
        lua.set_interrupt(|lua| {
            lua.app_data_mut::<Clock>().map_or(Ok(VmState::Continue), |mut clock| clock.interrupt())
        });
        Ok(Self { script, run, current_line, method_names, live_bytes: 0, lua })
    }

    /// All that a script can use: each global, each function of a library as `os.time`, and each method as `:get`.
    pub(crate) fn names(&self) -> mlua::Result<HashSet<String>> {
        let mut names = HashSet::new();
        for method in self.method_names.sequence_values::<String>() {
            names.insert(format!(":{}", method?));
        }
        self.lua.globals().for_each(|name: String, value: Value| {
            for member in value.as_table().into_iter().flat_map(Table::pairs::<String, Value>) {
                names.insert(format!("{name}.{}", member?.0));
            }
            names.insert(name);
            Ok(())
        })?;
        Ok(names)
    }

    /// Whether the script is known to have no such entry point.
    pub(crate) fn lacks(&self, entry_point: &str) -> bool {
        self.lua.app_data_ref::<Initialized>().is_some()
            && matches!(self.lua.globals().raw_get(entry_point), Ok(Value::Nil))
    }

    /// The heap, and what the current run holds outside the heap.
    pub(crate) fn bytes(&self) -> usize {
        self.lua.used_memory() + self.lua.app_data_ref::<RunState>().map_or(0, |state| state.bytes())
    }

    pub(crate) fn begin(&self, state: RunState) -> Result<Thread, ScriptError> {
        self.lua.set_app_data(Clock::new(state.limits.cpu_time));
        self.lua.set_app_data(state);
        Ok(self.lua.create_thread(self.run.clone())?)
    }

    /// Renews the limits of the current run for a chunk of this size.
    pub(crate) fn begin_chunk(&mut self, bytes: usize) -> Result<(), ScriptError> {
        // The incremental collector takes a small step for each allocation, so it falls behind a few large ones.
        if self.lua.used_memory() > self.live_bytes + GARBAGE_BYTES_MAX {
            self.lua.gc_collect()?;
            self.live_bytes = self.lua.used_memory();
        }
        let cpu_time = self.state()?.limits.cpu_time;
        self.lua.set_app_data(Clock::new(cpu_time));
        self.state()?.begin_chunk(bytes);
        Ok(())
    }

    pub(crate) fn state(&self) -> Result<AppDataRefMut<'_, RunState>, ScriptError> {
        Ok(run_state(&self.lua)?)
    }

    pub(crate) fn end(&self) {
        self.lua.set_app_data(Initialized);
        self.lua.remove_app_data::<RunState>();
    }

    /// Runs one time slice. After an error, the VM has no limits any more, and must be dropped.
    pub(crate) fn resume(&self, thread: &Thread, input: Input) -> Result<Step, ScriptError> {
        self.run_slice(thread, input).map_err(|error| {
            let error = ScriptError::from(error);
            ScriptError { line: error.line.or_else(|| self.line_of(thread)), ..error }
        })
    }

    fn run_slice(&self, thread: &Thread, input: Input) -> mlua::Result<Step> {
        let lua = &self.lua;
        let clock = || lua.app_data_mut::<Clock>().ok_or_else(api::no_run);
        clock()?.begin_slice();
        let (wait, arguments): (Option<String>, MultiValue) = match input {
            Input::EntryPoint(name) => thread.resume(name),
            Input::Nothing => thread.resume(()),
            Input::Body(body) => thread.resume((true, body.map(|body| lua.create_string(body)).transpose()?)),
            Input::Chunk(chunk, is_last) => thread.resume((true, lua.create_string(chunk)?, is_last)),
            Input::Reply(None) => thread.resume(true),
            Input::Reply(Some(reply)) => thread.resume((true, call::reply_to_lua(lua, &reply)?)),
            Input::Error(message) => thread.resume((false, message)),
        }?;
        if !thread.is_resumable() {
            return Ok(Step::Done(None));
        }
        let step = self.parse_wait(wait.as_deref(), arguments);
        clock()?.count()?;
        Ok(step.unwrap_or_else(|error| Step::Pause(Input::Error(ScriptError::from(error).message))))
    }

    /// Parses what the prelude has yielded. The end of a time slice yields nothing.
    fn parse_wait(&self, wait: Option<&str>, arguments: MultiValue) -> mlua::Result<Step> {
        let lua = &self.lua;
        let state = &mut *run_state(lua)?;
        Ok(match wait {
            Some("body") if state.head.is_forwarded => {
                return Err(mlua::Error::runtime("body() cannot follow bodyChunks(), which has forwarded the body"));
            }
            Some("body") => Step::ReadBody,
            Some("chunk") => Step::ReadChunk,
            Some("respond") => Step::Done(Some(call::respond(state, FromLuaMulti::from_lua_multi(arguments, lua)?)?)),
            Some("call") => {
                Step::Call(Box::new(call::http_call(state, FromLuaMulti::from_lua_multi(arguments, lua)?)?))
            }
            _ => Step::Pause(Input::Nothing),
        })
    }

    /// The line at which a run has stopped. The limits are lifted first, because the run may have exceeded them.
    fn line_of(&self, thread: &Thread) -> Option<usize> {
        self.lua.remove_interrupt();
        self.lua.set_memory_limit(0).ok()?;
        self.current_line.call(thread).ok()?
    }
}
