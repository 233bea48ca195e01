//! Cross-compiles the binary for another architecture.

use std::path::{Path, PathBuf};
use std::process::Command;

use anyhow::ensure;

use super::architecture::Architecture;
use crate::{shell, tree};

/// Checks that the cross compiler and Rust's standard library are installed.
pub fn check_toolchain(architecture: Architecture) -> anyhow::Result<()> {
    let (name, target) = (architecture.name(), architecture.target());
    ensure!(
        shell::output(Command::new(compiler(architecture)).arg("--version")).is_ok(),
        "cannot build for {name} without a cross compiler: run `apt-get install crossbuild-essential-{name}`"
    );
    let library = shell::read(shell::program("rustc").args(["--print=target-libdir", "--target", target]))?;
    ensure!(
        Path::new(library.trim_end()).is_dir(),
        "cannot build for {name} without its Rust standard library: run `rustup target add {target}`"
    );
    Ok(())
}

/// Cross-compiles the release binary and returns its path. The kubectl plugin is beside it.
pub fn build(architecture: Architecture) -> anyhow::Result<PathBuf> {
    let binary = tree::target().join(architecture.target()).join("release/holdfast");
    println!("== building {}", binary.display());
    let build = ["build", "--release", "--quiet", "--package", "holdfast", "--package", "plugin"];
    shell::run(for_target(shell::cargo().args(build), architecture))?;
    Ok(binary)
}

/// Makes a cargo command build for another architecture.
pub fn for_target(cargo: &mut Command, architecture: Architecture) -> &mut Command {
    let target = architecture.target();
    let linker = format!("CARGO_TARGET_{}_LINKER", target.to_uppercase().replace('-', "_"));
    cargo.args(["--target", target]).env(linker, compiler(architecture))
}

fn compiler(architecture: Architecture) -> String {
    format!("{}-gcc", architecture.triplet())
}
