//! Stage `arm64`: an arm64 build reads and writes the same bytes as an amd64 one.
//!
//! It cross-compiles the binary and the tests that pin stored and sent bytes, and runs them under qemu-user. That emulates
//! only the processor: system calls, the page size and the order of memory accesses are those of this machine.

use std::fs;
use std::path::{Path, PathBuf};
use std::process::Command;

use anyhow::{Context, ensure};
use test_support::settings;
use tooling::image::{Architecture, cross};
use tooling::suite::{Suite, Tier};
use tooling::tally::Tally;
use tooling::{pin, shell, tree};

use super::{Run, Selected, unit};
use crate::dev_build::{self, TestProgram};

const ARM64: Architecture = Architecture::Arm64;

/// Runs a program with Debian's libraries for cross-compiling, on the processor of Graviton 2 and Ampere Altra.
const EMULATOR: [&str; 5] = ["qemu-aarch64", "-L", "/usr/aarch64-linux-gnu", "-cpu", "neoverse-n1"];

/// The packages, each with what the names of its selected tests start with.
const TESTS: [(&str, &[&str]); 12] = [
    ("arena", &["tests::fixture::"]),
    ("backup-format", &["tests::parsers::", "tests::sample::"]),
    ("checksum", &[""]),
    ("codec", &[""]),
    ("erasure", &[""]),
    ("extent-cache", &["format::"]),
    ("journal", &["tests::fixture::"]),
    ("meta-raft", &["members::", "message::", "record::"]),
    ("namespace", &["encoding::"]),
    ("rpc", &["frame::"]),
    ("store", &["checkpoint::", "header::", "record::", "superblock::"]),
    ("types", &[""]),
];

/// The other erasure tests would also pass with the portable kernel.
const NEON_TEST: &str =
    "kernel::neon::tests::the_neon_kernel_is_chosen_and_multiplies_every_byte_by_every_factor";

/// The cases of a property test. Emulated code without optimization is slow.
const CASES: &str = "10";

/// The only suite of the stage. The emulated tests use all cores.
pub fn suite() -> Suite {
    Suite { exclusive: true, ..Suite::new("arm64", Tier::Full) }
}

/// The packages whose tests it runs.
pub fn packages() -> impl Iterator<Item = &'static str> {
    TESTS.into_iter().map(|(package, _)| package)
}

/// Builds the binary and returns the test programs, or none if a tool is missing.
pub fn build() -> anyhow::Result<Vec<TestProgram>> {
    if check_tools().is_err() {
        return Ok(Vec::new());
    }
    let mut build = cross_build(&["holdfast"]);
    let _turn = shell::turn_for(&build)?;
    shell::read(build.args(["--bins", "--examples"]))?;
    pinned_binary()?;
    dev_build::build_tests(cross_build(&TESTS.map(|(package, _)| package)))
}

fn pinned_binary() -> anyhow::Result<PathBuf> {
    pin::program(&tree::target().join(ARM64.target()).join("debug/holdfast"))
}

/// Runs the suite, or skips it if a tool is missing.
pub fn run(run: &Run<'_>, one: &Selected<'_>, tally: &mut Tally, output: &mut String) -> anyhow::Result<()> {
    ensure!(one.tests.is_empty(), "this suite runs only as a whole");
    if let Err(reason) = check_tools() {
        tally.skip("arm64", reason.to_string());
        return Ok(());
    }
    for (package, prefixes) in TESTS {
        let program = run.arm64_programs.iter().find(|program| program.name() == package.replace('-', "_"));
        let program = program.with_context(|| format!("{package} has no unit tests"))?;
        let mut command = program.command_under(&EMULATOR);
        command.env(settings::SEED_VARIABLE, run.args.seed.to_string()).env(settings::CASES_VARIABLE, CASES);
        command.args(["--show-output", "--exact"]).args(select(program, prefixes)?);
        unit::run_program(&mut command, None, tally, output)?;
    }
    if !tally.names.contains(NEON_TEST) {
        tally.fail("the NEON kernel", format!("{NEON_TEST} did not pass"));
    }
    check_fixtures(tally)
}

fn check_tools() -> anyhow::Result<()> {
    ensure!(!ARM64.is_native(), "this machine is arm64, so the other stages test that");
    cross::check_toolchain(ARM64)?;
    ensure!(
        shell::output(Command::new(EMULATOR[0]).arg("--version")).is_ok(),
        "cannot run arm64 programs without an emulator: run `apt-get install qemu-user`"
    );
    Ok(())
}

/// A dev build for arm64. It runs only briefly, so it is optimized only where the profile names a package.
fn cross_build(packages: &[&str]) -> Command {
    let mut command = dev_build::cargo("build", packages);
    cross::for_target(&mut command, ARM64)
        .env("CARGO_PROFILE_DEV_OPT_LEVEL", "0")
        .env("CARGO_INCREMENTAL", "0");
    command
}

/// The tests whose names start with one of `prefixes`. Each prefix must select a test, so that a renamed module is noticed.
fn select(program: &TestProgram, prefixes: &[&str]) -> anyhow::Result<Vec<String>> {
    let mut tests = program.tests_under(&EMULATOR)?;
    tests.retain(|test| prefixes.iter().any(|prefix| test.starts_with(prefix)));
    for prefix in prefixes {
        let is_used = tests.iter().any(|test| test.starts_with(prefix));
        ensure!(is_used, "{} has no test {prefix}*; correct the list in {}", program.name(), file!());
    }
    Ok(tests)
}

/// Runs `fsck` on the data directories that the amd64 binaries of all releases wrote.
fn check_fixtures(tally: &mut Tally) -> anyhow::Result<()> {
    let is_archive = |file: &PathBuf| {
        file.starts_with("e2e/fixtures") && file.extension().is_some_and(|ending| ending == "xz")
    };
    let archives: Vec<PathBuf> = tree::files()?.into_iter().filter(is_archive).collect();
    ensure!(!archives.is_empty(), "e2e/fixtures has no archives");
    for archive in archives {
        let name = format!("fsck of {}", archive.display());
        match check_archive(&archive) {
            Ok(()) => tally.pass(name),
            Err(error) => tally.fail(name, format!("{error:#}")),
        }
    }
    Ok(())
}

fn check_archive(archive: &Path) -> anyhow::Result<()> {
    let scratch = tempfile::tempdir_in(tree::scratch()?).context("create a scratch directory")?;
    shell::read(shell::program("tar").arg("-xJf").arg(archive).arg("-C").arg(scratch.path()))?;
    let directories = data_directories(scratch.path()).context("list the unpacked files")?;
    ensure!(!directories.is_empty(), "the archive has no data directory");
    let binary = pinned_binary()?;
    for directory in directories {
        let mut fsck = Command::new(EMULATOR[0]);
        shell::read(fsck.args(&EMULATOR[1..]).arg(&binary).args(["fsck", "--data"]).arg(directory))?;
    }
    Ok(())
}

/// The directories at or below `directory` that have metadata or disks.
fn data_directories(directory: &Path) -> std::io::Result<Vec<PathBuf>> {
    if ["meta", "disks"].iter().any(|part| directory.join(part).is_dir()) {
        return Ok(vec![directory.to_owned()]);
    }
    let mut found = Vec::new();
    for entry in fs::read_dir(directory)? {
        let entry = entry?;
        if entry.file_type()?.is_dir() {
            found.extend(data_directories(&entry.path())?);
        }
    }
    Ok(found)
}
