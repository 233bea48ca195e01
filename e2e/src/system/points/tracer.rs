//! strace(1), attached to an engine.

use std::fs::{self, File};
use std::process::{Child, Command, Stdio};

use anyhow::{Context, ensure};
use rustix::process::{Pid, Signal, kill_process};

use crate::harness::served::Served;
use crate::harness::wait::until;
use crate::system::lives::WITHIN;

/// Injects faults into system calls of a process until it is dropped.
pub struct Tracer(Child);

impl Tracer {
    /// To all threads of an engine, or to those of one name. `calls` with commas between them; `what` as the option `--inject` of
    /// strace(1) has it.
    pub fn attach(served: &Served, thread: Option<&str>, calls: &str, what: &str) -> anyhow::Result<Tracer> {
        let engine = served.engine()?.pid;
        let threads = match thread {
            Some(name) => threads(engine, name)?,
            None => vec![engine.to_string()],
        };
        let path = served.data().with_file_name("strace.log");
        let said = File::create(&path).context("make a file for what strace says")?;
        let mut strace = Command::new("strace");
        strace.args(threads.iter().flat_map(|thread| ["--attach", thread])).args(["--trace", calls]);
        strace.args(thread.is_none().then_some("--follow-forks"));
        strace.arg(format!("--inject={calls}:{what}")).args(["--output", "/dev/null"]);
        let tracer = Tracer(strace.stdin(Stdio::null()).stderr(said).spawn().context("start strace")?);
        until(WITHIN, "attached", || {
            let said = fs::read_to_string(&path).context("read what strace says")?;
            ensure!(!said.contains("strace: attach"), "strace cannot attach: {said}");
            Ok(threads.iter().all(|thread| said.contains(&format!("strace: Process {thread} attached"))))
        })?;
        Ok(tracer)
    }
}

/// The ids of a process's threads that have a name.
fn threads(pid: u32, name: &str) -> anyhow::Result<Vec<String>> {
    let mut found = Vec::new();
    for thread in fs::read_dir(format!("/proc/{pid}/task")).context("list the engine's threads")? {
        let thread = thread.context("list the engine's threads")?;
        if fs::read_to_string(thread.path().join("comm")).is_ok_and(|comm| comm.trim() == name) {
            found.push(thread.file_name().to_string_lossy().into_owned());
        }
    }
    ensure!(!found.is_empty(), "no thread of the engine is called {name}");
    Ok(found)
}

impl Drop for Tracer {
    fn drop(&mut self) {
        // It detaches from the traced process, or has ended with it; or it waits for a thread that died while it was attached.
        let _ = kill_process(Pid::from_child(&self.0), Signal::TERM);
        if until(WITHIN, "ended", || Ok(self.0.try_wait()?.is_some())).is_err() {
            let _ = self.0.kill();
            let _ = self.0.wait();
        }
    }
}
