//! Runs the program `kubectl-holdfast` against servers on loopback.

mod commands;
mod connection;
mod http;
mod node;

use std::process::{Command, Stdio};

/// Runs the plugin with only these variables. Returns its exit code and all that it has printed.
fn plugin(line: &str, variables: &[(&str, &str)]) -> (Option<i32>, String) {
    let program = std::env::var("CARGO_BIN_EXE_kubectl-holdfast");
    let mut command = Command::new(program.as_deref().unwrap_or(env!("CARGO_BIN_EXE_kubectl-holdfast")));
    command.args(line.split(' ')).env_clear().envs(variables.iter().copied()).stdin(Stdio::null());
    let output = command.output().expect("the plugin starts");
    (output.status.code(), String::from_utf8_lossy(&[output.stdout, output.stderr].concat()).into_owned())
}
