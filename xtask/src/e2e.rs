//! Runs the program of the crate `e2e`, which contains the system tests and benchmarks.

use std::ffi::OsString;
use std::os::unix::process::CommandExt;
use std::path::PathBuf;
use std::process::Command;

use anyhow::Context;
use tooling::suite::Suite;
use tooling::{pin, shell, tree};

use crate::dev_build;

/// Arguments that the `e2e` program parses, including `--help`.
#[derive(clap::Args, Clone, Debug)]
#[command(disable_help_flag = true)]
pub struct Forwarded {
    /// Run this command with --help to see its arguments.
    #[arg(trailing_var_arg = true, allow_hyphen_values = true)]
    args: Vec<OsString>,
}

/// Builds the program. Some of its tests expect `xtask` beside it.
fn build() -> anyhow::Result<PathBuf> {
    pin::this_program(&tree::target().join("debug/xtask"))?;
    dev_build::program("e2e")
}

/// Builds the program and replaces this process with it.
pub fn forward(subcommand: &str, args: &Forwarded) -> anyhow::Result<()> {
    let program = build()?;
    Err(Command::new(&program).arg(subcommand).args(&args.args).exec())
        .with_context(|| format!("start {}", program.display()))
}

/// Builds the program and asks it for the system test suites.
pub fn suites() -> anyhow::Result<Vec<Suite>> {
    let list = shell::read(Command::new(build()?).arg("suites"))?;
    serde_json::from_str(&list).context("parse the list of suites")
}
