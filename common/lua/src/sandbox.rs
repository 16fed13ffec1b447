//! Lends a VM to each run, and drives the run through its waits.

use std::{collections::VecDeque, sync::Arc};

use parking_lot::Mutex;

use crate::{
    api::{Outcome, RunState},
    head::Head,
    host::{Host, Limits, Stream},
    metadata::Metadata,
    script::{Script, ScriptError},
    vm::{Input, Step, Vm},
};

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
        metadata: &mut Metadata,
        host: &mut H,
    ) -> Result<Outcome, H::Error> {
        let vm = self.take(script)?;
        if vm.lacks(head.entry_point()) {
            self.keep(vm);
            return Ok(Outcome::default());
        }
        let state = RunState::new(script.clone(), self.limits, head, stream, metadata.clone());
        let thread = vm.begin(state)?;
        let mut input = Input::EntryPoint(head.entry_point());
        let reply = loop {
            let step = vm.resume(&thread, input)?;
            if !matches!(step, Step::Done(_)) {
                host.reserve(vm.bytes());
            }
            input = match step {
                Step::Done(reply) => break reply,
                Step::Pause(input) => {
                    host.pause().await;
                    input
                }
                Step::ReadBody => Input::Body(host.read_body().await?),
                Step::Call(call) => host.call(*call).await.map_or_else(Input::Error, Input::Reply),
            };
        };
        drop(thread);
        let outcome = vm.end()?.finish(head, reply, metadata)?;
        self.keep(vm);
        Ok(outcome)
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
