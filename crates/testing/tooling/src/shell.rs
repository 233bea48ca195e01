//! Runs other programs: what they print is shown, or kept and shown only when they fail. A build waits for its turn.

use std::ffi::OsStr;
use std::path::Path;
use std::process::{Child, Command, Output, Stdio};

use anyhow::{Context, bail};

use crate::tree;
use crate::turn::{self, Need, Turn};

/// A command that starts in the root of the workspace.
pub fn program(name: impl AsRef<OsStr>) -> Command {
    let mut command = Command::new(name);
    command.current_dir(tree::root());
    command
}

/// The cargo that runs us, without the variables in which it describes our package.
///
/// The build script of `ring` watches those, so half the workspace would be rebuilt after each direct call of cargo.
pub fn cargo() -> Command {
    let mut cargo = program(std::env::var_os("CARGO").unwrap_or_else(|| "cargo".into()));
    for (name, _) in std::env::vars_os() {
        if name.to_str().is_some_and(|it| it.starts_with("CARGO_PKG_") || it.starts_with("CARGO_MANIFEST_")) {
            cargo.env_remove(name);
        }
    }
    cargo
}

/// The command as a person would type it.
pub fn shown(command: &Command) -> String {
    let program = Path::new(command.get_program()).file_name().unwrap_or_default();
    std::iter::once(program)
        .chain(command.get_args())
        .map(|word| word.to_string_lossy().into_owned())
        .collect::<Vec<_>>()
        .join(" ")
}

/// Waits for a turn if the command compiles.
pub fn turn_for(command: &Command) -> anyhow::Result<Option<Turn>> {
    let line = shown(command);
    match line.split(' ').collect::<Vec<_>>()[..] {
        [tool @ ("cargo" | "go"), verb @ ("build" | "check" | "clippy" | "install" | "test"), ..] => {
            turn::take(Need::Build, &format!("{tool} {verb}")).map(Some)
        }
        _ => Ok(None),
    }
}

/// Runs with our own output; an exit other than 0 is an error.
pub fn run(command: &mut Command) -> anyhow::Result<()> {
    let _turn = turn_for(command)?;
    let status = turn::spawn(command).and_then(|mut child| child.wait());
    let status = status.with_context(|| format!("start `{}`", shown(command)))?;
    if !status.success() {
        bail!("`{}` failed: {status}", shown(command));
    }
    Ok(())
}

/// Runs and keeps the output, whatever the exit.
pub fn output(command: &mut Command) -> anyhow::Result<Output> {
    let build_turn = turn_for(command)?;
    command.stdin(Stdio::null());
    let output = if build_turn.is_some() {
        turn::spawn(command.stdout(Stdio::piped()).stderr(Stdio::piped())).and_then(Child::wait_with_output)
    } else {
        turn::share(command).output()
    };
    output.with_context(|| format!("start `{}`", shown(command)))
}

/// Runs and returns standard output; an exit other than 0 is an error that carries all that was printed.
pub fn read(command: &mut Command) -> anyhow::Result<String> {
    let output = output(command)?;
    if !output.status.success() {
        bail!("`{}` failed: {}\n{}", shown(command), output.status, printed(&output));
    }
    String::from_utf8(output.stdout).with_context(|| format!("read what `{}` printed", shown(command)))
}

/// Standard output and error, one after the other.
pub fn printed(output: &Output) -> String {
    let mut text = String::from_utf8_lossy(&output.stdout).into_owned();
    text.push_str(&String::from_utf8_lossy(&output.stderr));
    text
}
