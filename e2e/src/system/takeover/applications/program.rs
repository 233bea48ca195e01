//! Child processes that work on the mount for an application, and never outlive it.

use std::collections::BTreeMap;
use std::io::{BufRead, BufReader, PipeReader, Read, Write};
use std::os::fd::OwnedFd;
use std::path::{Path, PathBuf};
use std::process::{Child, ChildStdin, Command, Stdio};
use std::sync::Arc;

use anyhow::{Context, bail};
use parking_lot::Mutex;
use rustix::process::{Pid, PidfdFlags, Signal, pidfd_open, pidfd_send_signal};
use tooling::shell;

use super::world::World;
use super::{Application, End, same_file};

/// All that run, by their process ids.
#[derive(Clone, Default)]
pub struct Programs(Arc<Mutex<BTreeMap<u32, OwnedFd>>>);

impl Programs {
    /// Kills all, also those whose application hangs.
    pub fn kill(&self) {
        for handle in self.0.lock().values() {
            // One that has ended meanwhile needs no signal.
            let _ = pidfd_send_signal(handle, Signal::KILL);
        }
    }
}

/// A program that runs. It is killed when this is dropped, and when we die.
pub struct Program {
    programs: Programs,
    shown: String,
    child: Child,
    orders: Option<ChildStdin>,
    said: BufReader<PipeReader>,
}

impl Program {
    /// Starts `command`, of which only arguments and folder count. The program dies with the thread that calls this.
    pub fn start(world: &World, command: &Command) -> anyhow::Result<Program> {
        let shown = shell::shown(command);
        let (reader, writer) = std::io::pipe().context("make a pipe")?;
        let mut bound = Command::new("setpriv");
        bound.args(["--pdeathsig", "KILL", "--"]).arg(command.get_program()).args(command.get_args());
        if let Some(folder) = command.get_current_dir() {
            bound.current_dir(folder);
        }
        bound.stdin(Stdio::piped()).stdout(writer.try_clone().context("share the pipe")?).stderr(writer);
        let mut child = bound.spawn().with_context(|| format!("start `{shown}`"))?;
        let orders = child.stdin.take();
        let programs = world.programs.clone();
        let program = Program { programs, shown, child, orders, said: BufReader::new(reader) };
        let handle = pidfd_open(Pid::from_child(&program.child), PidfdFlags::empty()).context("watch it")?;
        program.programs.0.lock().insert(program.child.id(), handle);
        Ok(program)
    }

    /// Gives it a line.
    pub fn order(&mut self, line: &str) -> anyhow::Result<()> {
        let orders = self.orders.as_mut().context("it takes no more orders")?;
        writeln!(orders, "{line}").with_context(|| format!("tell `{}` what to do", self.shown))
    }

    /// Waits for the next line, which has to be this one. Otherwise the program is stopped, and what it says is the
    /// error.
    pub fn expect(&mut self, right: &str) -> anyhow::Result<()> {
        let mut said = String::new();
        self.said.read_line(&mut said).context("hear the program")?;
        if said.trim_end() == right {
            return Ok(());
        }
        self.orders = None;
        self.said.read_to_string(&mut said).context("hear the program")?;
        let status = self.child.wait().context("wait for the program")?;
        bail!("`{}` ended too early: {status}\n{}", self.shown, said.trim_end());
    }

    /// Closes its standard input, which ends it, and returns what it still printed. A bad end is an error.
    pub fn end(mut self) -> anyhow::Result<String> {
        self.orders = None;
        let mut said = String::new();
        self.said.read_to_string(&mut said).context("hear the program")?;
        let status = self.child.wait().context("wait for the program")?;
        if !status.success() {
            bail!("`{}` failed: {status}\n{}", self.shown, said.trim_end());
        }
        Ok(said)
    }
}

impl Drop for Program {
    fn drop(&mut self) {
        // Both fail only if it has ended and was waited for.
        let _ = self.child.kill();
        let _ = self.child.wait();
        self.programs.0.lock().remove(&self.child.id());
    }
}

/// Runs a program to its end and returns what it printed.
pub fn run(world: &World, command: &Command) -> anyhow::Result<String> {
    Program::start(world, command)?.end()
}

/// Compiles a program in C, outside of the mount.
pub fn compile(world: &World, name: &str, text: &str) -> anyhow::Result<PathBuf> {
    let program = world.outside.join(name);
    let source = program.with_extension("c");
    std::fs::write(&source, text).context("write the program")?;
    shell::read(Command::new("cc").arg("-pthread").arg("-o").arg(&program).arg(&source))?;
    Ok(program)
}

/// A program as an application: it prints a line "round" for each, and checks all a last time when its standard input
/// is closed.
pub struct Rounds {
    command: Command,
    program: Option<Program>,
    file: PathBuf,
}

impl Rounds {
    /// For a program that gets the path of its `file` after `args`.
    pub fn new(program: &Path, args: &[&str], file: PathBuf) -> Rounds {
        let mut command = Command::new(program);
        command.args(args).arg(&file);
        Rounds { command, program: None, file }
    }

    /// The program, which lives as long as the thread that asks for it first.
    fn program(&mut self, world: &World) -> anyhow::Result<&mut Program> {
        match &mut self.program {
            Some(program) => Ok(program),
            none => Ok(none.insert(Program::start(world, &self.command)?)),
        }
    }
}

impl Application for Rounds {
    fn round(&mut self, world: &World) -> anyhow::Result<()> {
        self.program(world)?.expect("round")
    }

    fn end(mut self: Box<Self>, world: &World) -> anyhow::Result<End> {
        // It makes its file even if there was no time for a round.
        self.program(world)?;
        self.program.take().context("it runs")?.end()?;
        let file = self.file;
        let bytes = std::fs::read(&file).context("read its file")?;
        let did = format!("{} bytes right", bytes.len());
        Ok(End { did, again: Box::new(move || same_file(&file, &bytes)) })
    }
}

#[cfg(test)]
mod tests {
    use std::process::Command;

    use super::{Program, World};

    #[test]
    fn programs_are_killed_together() {
        let world = World::new("".as_ref(), "".as_ref(), 1, 0);
        let program = Program::start(&world, Command::new("sleep").arg("1000")).expect("it starts");
        world.programs.kill();
        let error = program.end().expect_err("it was killed");
        assert!(error.to_string().contains("signal: 9"), "{error}");
    }
}
