//! The `no_std` crates and their dependencies build without the standard library.
//!
//! This needs no bare-metal target. A probe crate links them and defines a panic handler, which the compiler refuses if
//! any crate below it links `std`. The probe is a workspace of its own, so no other crate enables features for it.

use std::fs;
use std::path::{Path, PathBuf};

use anyhow::Context;
use tooling::{shell, tree};

use super::{Findings, complaints, layers};

const PANIC_HANDLER: &str = "#[panic_handler]\nfn panic(_: &core::panic::PanicInfo) -> ! { loop {} }\n";

/// The compiler's error for a second panic handler.
const DUPLICATE_HANDLER: &str = "E0152";

/// Builds the probe. Then adds a dependency that links `std`, to prove that this compiler refuses it.
pub fn check() -> anyhow::Result<Findings> {
    let mut crates = Vec::new();
    for package in layers::metadata()?.workspace_packages() {
        let dir = tree::root().join(layers::folder(package));
        let root = fs::read_to_string(dir.join("src/lib.rs")).unwrap_or_default();
        if root.lines().any(|line| line == "#![no_std]") {
            crates.push((package.name.to_string(), dir));
        }
    }
    let dir = std::path::absolute(tree::target().join("no-std"))?;
    let mut findings = probe(&dir, &crates)?;
    if !findings.is_empty() {
        findings
            .push("a no_std crate does not build without std; check the features of its dependencies".into());
        return Ok(findings);
    }
    let control = dir.join("control");
    write_crate(&control, "control", "", "")?;
    if !probe(&dir, &[("control".into(), control)])?.iter().any(|line| line.contains(DUPLICATE_HANDLER)) {
        findings.push("the probe does not notice a dependency that links std".into());
    }
    Ok(findings)
}

/// The errors of a probe in `dir` that links the crates with these names and directories.
fn probe(dir: &Path, crates: &[(String, PathBuf)]) -> anyhow::Result<Findings> {
    let mut tables = String::from("[workspace]\n[profile.dev]\ndebug = false\n[dependencies]\n");
    let mut source = format!("#![no_std]\n{PANIC_HANDLER}");
    for (name, path) in crates {
        tables += &format!("{name}.path = {}\n", serde_json::to_string(path)?);
        source += &format!("extern crate {};\n", name.replace('-', "_"));
    }
    write_crate(dir, "no-std-probe", &tables, &source)?;
    fs::copy(tree::root().join("Cargo.lock"), dir.join("Cargo.lock")).context("copy Cargo.lock")?;
    complaints(
        shell::cargo().args(["check", "--quiet", "--offline", "--manifest-path"]).arg(dir.join("Cargo.toml")),
    )
}

fn write_crate(dir: &Path, name: &str, tables: &str, source: &str) -> anyhow::Result<()> {
    let manifest = format!("[package]\nname = \"{name}\"\nedition = \"2024\"\n{tables}");
    fs::create_dir_all(dir.join("src"))
        .and_then(|()| fs::write(dir.join("Cargo.toml"), manifest))
        .and_then(|()| fs::write(dir.join("src/lib.rs"), source))
        .with_context(|| format!("write a crate to {}", dir.display()))
}
