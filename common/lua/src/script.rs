//! The source of a script, its compilation to bytecode, and its errors.

use std::sync::OnceLock;

use mlua::chunk::Compiler;

/// The size limit of a script's source. Source: Istio's `LuaConfig`.
pub const CODE_BYTES_MAX: usize = 64 << 10;
/// How the message of an exceeded limit begins. An error passes through the script as a string, so only its text can
/// say that.
pub const LIMIT_EXCEEDED: &str = "limit exceeded: ";
/// The compiler recurses through up to 1,000 levels of nesting, which would take most of a thread's own stack.
const COMPILER_STACK_BYTES: usize = 16 << 20;
/// The longest error message. It is bounded because a script chooses the text, which is shown as a problem of the
/// proxy.
const MESSAGE_BYTES_MAX: usize = 300;

/// A script with the name of its resource. Two scripts are equal if their names and their sources are.
#[derive(Debug)]
pub struct Script {
    name: String,
    code: String,
    /// Whether an error only ends the run, as in Envoy. An exceeded limit fails the run in any case.
    pub skips_errors: bool,
    /// Each filter chain has a copy of the script, and only the copy that creates a VM needs the bytecode.
    bytecode: OnceLock<Result<Vec<u8>, ScriptError>>,
}

impl Script {
    /// `name` is `NAMESPACE/NAME`. The source is compiled on its first use, so a syntax error fails each run.
    pub fn new(name: String, code: String) -> Self {
        Self { name, code, skips_errors: false, bytecode: OnceLock::new() }
    }

    /// `NAMESPACE/NAME` of its resource.
    pub fn name(&self) -> &str {
        &self.name
    }

    /// The part of its name before the slash.
    pub fn namespace(&self) -> &str {
        self.name.split_once('/').map_or("", |(namespace, _)| namespace)
    }

    pub(crate) fn bytecode(&self) -> Result<&[u8], ScriptError> {
        self.bytecode.get_or_init(|| compile(&self.code)).as_deref().map_err(Clone::clone)
    }
}

impl PartialEq for Script {
    fn eq(&self, other: &Self) -> bool {
        std::ptr::eq(self, other) || (self.name == other.name && self.code == other.code)
    }
}

/// Compiles a script, and runs nothing of it.
///
/// # Errors
/// The first syntax error, or a source that exceeds [`CODE_BYTES_MAX`].
pub fn check_syntax(code: &str) -> Result<(), ScriptError> {
    compile(code).map(drop)
}

/// Compiles without optimization. Nothing can interrupt the compiler, so it must not inline functions or unroll loops
/// for a tenant.
///
/// A source could turn optimization on by the comment `--!optimize` before its first statement, or by the attribute
/// `@native`.
fn compile(code: &str) -> Result<Vec<u8>, ScriptError> {
    if code.len() > CODE_BYTES_MAX {
        let message = format!("the script has {} bytes, and the limit is {CODE_BYTES_MAX}", code.len());
        return Err(ScriptError { line: None, message });
    }
    let compile = |code: &str| {
        // With an empty block in front, no comment precedes the first statement.
        let code = format!("do end {code}");
        stacker::grow(COMPILER_STACK_BYTES, || Compiler::new().set_optimization_level(0).compile(code))
    };
    if code.contains('@') {
        // `$` is valid only in strings and comments. So the changed source compiles only if the script has no
        // attribute.
        compile(&code.replace('@', "$"))
            .map_err(ScriptError::from)
            .map_err(|error| ScriptError { message: error.message.replace("'$'", "'$' or '@'"), ..error })?;
    }
    Ok(compile(code)?)
}

/// Why a script cannot be compiled, or why a run has failed.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[error("{}{message}", line.map_or_default(|line| format!("line {line}: ")))]
pub struct ScriptError {
    /// The first line of the script is 1.
    pub line: Option<usize>,
    /// The error's text: one line of a few hundred bytes at most.
    pub message: String,
}

impl ScriptError {
    /// Whether the run has exceeded a limit. A client can cause that, so it must never make the proxy skip a script.
    pub(crate) fn is_of_limit(&self) -> bool {
        // Luau writes the other two messages.
        [LIMIT_EXCEEDED, "not enough memory", "stack overflow"].iter().any(|text| self.message.contains(text))
    }
}

/// The error for a limit that a run has exceeded. `rule` states that limit.
pub(crate) fn limit_exceeded(rule: &str) -> mlua::Error {
    mlua::Error::runtime(format!("{LIMIT_EXCEEDED}{rule}"))
}

impl From<mlua::Error> for ScriptError {
    fn from(error: mlua::Error) -> Self {
        let is_syntax = matches!(error, mlua::Error::SyntaxError { .. });
        let text = match error {
            mlua::Error::CallbackError { cause, .. } => return Self::from((*cause).clone()),
            mlua::Error::MemoryError(_) => format!("{LIMIT_EXCEEDED}the script has reached its memory limit"),
            mlua::Error::RuntimeError(message) | mlua::Error::SyntaxError { message, .. } => message,
            other => other.to_string(),
        };
        // The compiler writes `LINE: MESSAGE`. The VM writes `CHUNK:LINE: MESSAGE`, and a traceback in further lines.
        let text = text.lines().next().unwrap_or_default().trim_start_matches("prelude:0: ");
        let located = if is_syntax { Some(text) } else { text.strip_prefix("script:") };
        let (line, message) = located
            .and_then(|text| text.split_once(": "))
            .and_then(|(line, message)| Some((line.parse::<usize>().ok()?, message)))
            .unzip();
        Self { line, message: printable(message.unwrap_or(text).as_bytes(), MESSAGE_BYTES_MAX) }
    }
}

/// The first `bytes_max` bytes of a text, with its control characters escaped, so that a script cannot forge a line of
/// the log.
pub(crate) fn printable(text: &[u8], bytes_max: usize) -> String {
    let mut line = String::new();
    for char in String::from_utf8_lossy(&text[..text.len().min(bytes_max)]).chars() {
        if char.is_control() {
            line.extend(char.escape_default());
        } else {
            line.push(char);
        }
    }
    if text.len() > bytes_max {
        line.push('…');
    }
    line
}
