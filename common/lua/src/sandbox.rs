//! Lends a VM to each run, and drives the run through its waits.

use std::{collections::VecDeque, sync::Arc};

use bytes::Bytes;
use mlua::Thread;
use parking_lot::Mutex;

use crate::{
    api::RunState,
    head::{Edits, Head},
    host::{Host, Limits, Reply, Stream},
    metadata::Metadata,
    script::{Script, ScriptError},
    vm::{Input, Step, Vm},
};

/// What a run wants to happen, once it has ended or waits for a chunk.
#[derive(Debug, Default)]
pub struct Outcome {
    /// The changes to the message's head.
    pub edits: Edits,
    /// The new body or chunk, if the script has called `setBytes`. The caller has to adapt the framing.
    pub body: Option<Bytes>,
    /// The response, if the script has called `respond`. Only a run for a request can do that.
    pub reply: Option<Reply>,
    /// Whether the script has read a pseudo-header, so that it may have allowed the request because of its target.
    pub has_read_target: bool,
    /// The error that has ended the run of a script which skips errors. The changes before that error apply.
    pub skipped_error: Option<ScriptError>,
    /// The run, if it waits for the next chunk of the body. See [`Sandbox::resume`].
    pub suspended: Option<Box<SuspendedRun>>,
}

/// A run that waits for a chunk. It holds its VM.
#[derive(Debug)]
pub struct SuspendedRun {
    /// Whether the message keeps its `content-length`. The script then cannot change the size of a chunk.
    pub keeps_length: bool,
    thread: Thread,
    vm: Vm,
}

impl SuspendedRun {
    /// The memory that it holds.
    pub fn bytes(&self) -> usize {
        self.vm.bytes()
    }
}

/// Runs scripts, and keeps their VMs for later runs. It allocates nothing before its first run.
pub struct Sandbox {
    limits: Limits,
    /// The least recently used VM comes first. Each has its size in bytes.
    idle: Mutex<VecDeque<(Vm, usize)>>,
}

impl Sandbox {
    /// A sandbox without any VM yet.
    pub fn new(limits: Limits) -> Self {
        Self { limits, idle: Mutex::default() }
    }

    /// The limits that it was created with.
    pub fn limits(&self) -> Limits {
        self.limits
    }

    /// Runs the script's entry point for this head. The outcome is empty if the script defines no such function.
    ///
    /// The VM of a run that fails or is cancelled is dropped, because the run may have left its globals in any state.
    ///
    /// # Errors
    /// The script has raised an error or exceeded a limit, or the host could not read the body.
    pub async fn run<H: Host>(
        &self,
        script: &Arc<Script>,
        head: Head<'_>,
        stream: Arc<dyn Stream>,
        metadata: &Metadata,
        host: &mut H,
    ) -> Result<Outcome, H::Error> {
        let vm = self.take(script)?;
        if vm.lacks(head.entry_point()) {
            self.keep(vm);
            return Ok(Outcome::default());
        }
        let state = RunState::new(script.clone(), self.limits, head, stream, metadata.clone());
        let thread = vm.begin(state)?;
        self.drive(vm, thread, Input::EntryPoint(head.entry_point()), Some(head), host).await
    }

    /// Continues a run with the next chunk of its body. An empty last chunk only announces the end of the body.
    ///
    /// # Errors
    /// The script has raised an error or exceeded a limit.
    pub async fn resume<H: Host>(
        &self,
        run: Box<SuspendedRun>,
        chunk: Bytes,
        is_last: bool,
        host: &mut H,
    ) -> Result<Outcome, H::Error> {
        // The script yields before each chunk. One read of a socket can have thousands of chunks, and each gets a new
        // time slice.
        host.pause().await;
        let SuspendedRun { thread, mut vm, .. } = *run;
        vm.begin_chunk(chunk.len())?;
        self.drive(vm, thread, Input::Chunk(chunk, is_last), None, host).await
    }

    /// Runs until the script ends or needs a chunk. `head` is the original head, unless that has been forwarded.
    async fn drive<H: Host>(
        &self,
        vm: Vm,
        thread: Thread,
        mut input: Input,
        head: Option<Head<'_>>,
        host: &mut H,
    ) -> Result<Outcome, H::Error> {
        loop {
            let step = match vm.resume(&thread, input) {
                // The VM may have been created for an equal script with another setting.
                Err(error) if !error.is_of_limit() && vm.state()?.script.skips_errors => {
                    return Ok(Outcome { skipped_error: Some(error), ..take_changes(&vm, head)? });
                }
                step => step?,
            };
            if !matches!(step, Step::Done(_)) {
                host.reserve(vm.bytes());
            }
            input = match step {
                Step::Done(reply) => {
                    let outcome = Outcome { reply, ..take_changes(&vm, head)? };
                    drop(thread);
                    vm.end();
                    self.keep(vm);
                    return Ok(outcome);
                }
                Step::Pause(input) => {
                    host.pause().await;
                    input
                }
                Step::ReadBody => Input::Body(host.read_body().await?),
                Step::ReadChunk if head.is_some() && !host.has_body() => Input::Chunk(Bytes::new(), true),
                Step::ReadChunk => return Ok(suspend(vm, thread, head)?),
                Step::Call(call) => host.call(*call).await.map_or_else(Input::Error, Input::Reply),
            };
        }
    }

    fn take(&self, script: &Arc<Script>) -> Result<Vm, ScriptError> {
        let mut idle = self.idle.lock();
        let found = idle.iter().rposition(|(vm, _)| vm.script == *script).and_then(|index| idle.remove(index));
        drop(idle);
        found.map_or_else(|| Vm::new(script.clone(), self.limits), |(vm, _)| Ok(vm))
    }

    /// A VM with a large heap is dropped. Otherwise its globals or its garbage could make a later request exceed the
    /// memory limit.
    fn keep(&self, vm: Vm) {
        let bytes = vm.bytes();
        if bytes > self.limits.idle_bytes.min(self.limits.memory_bytes / 4) {
            return;
        }
        let mut idle = self.idle.lock();
        idle.push_back((vm, bytes));
        while idle.iter().map(|(_, bytes)| bytes).sum::<usize>() > self.limits.idle_bytes {
            idle.pop_front();
        }
    }
}

/// What the current run has changed since it began or was resumed.
fn take_changes(vm: &Vm, head: Option<Head<'_>>) -> Result<Outcome, ScriptError> {
    let mut state = vm.state()?;
    let edits = head.map(|original| state.head.edits(original)).transpose()?.unwrap_or_default();
    Ok(Outcome { edits, body: state.body.take(), has_read_target: state.head.has_read_pseudo, ..Outcome::default() })
}

fn suspend(vm: Vm, thread: Thread, head: Option<Head<'_>>) -> Result<Outcome, ScriptError> {
    let changes = take_changes(&vm, head)?;
    vm.state()?.head.is_forwarded = true;
    let keeps_length = vm.state()?.head.keeps_length();
    let suspended = Some(Box::new(SuspendedRun { keeps_length, thread, vm }));
    Ok(Outcome { suspended, ..changes })
}
