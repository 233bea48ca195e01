//! Builds in the dev profile. They all enable the same dependency features, so that they share their artifacts.

use std::collections::BTreeSet;
use std::path::PathBuf;
use std::process::Command;

use anyhow::{Context, ensure};
use cargo_metadata::{DependencyKind, Message, Metadata, MetadataCommand, Package};
use tooling::{pin, shell, tree};

/// Selecting this package enables the dependency features of the whole workspace.
pub const FEATURE_SET: &str = "feature-set";

/// Seconds after which a test program hangs: well above what the slowest one takes on a busy machine.
const TIME_MAX: u64 = 600;

/// A crate of the workspace.
pub struct Crate {
    /// The name of its package.
    pub package: String,
    /// The name of its directory, which differs from `package` only for `cli`.
    pub directory: String,
    /// Whether it has a target with tests.
    pub has_tests: bool,
    /// Its directory, relative to the root.
    pub path: PathBuf,
    /// The packages that it is built from.
    pub dependencies: BTreeSet<String>,
    /// The packages that its tests add.
    pub test_dependencies: BTreeSet<String>,
}

impl Crate {
    /// Whether `name` is its package or directory, written with hyphens or underscores.
    pub fn is_named(&self, name: &str) -> bool {
        [&self.package, &self.directory].contains(&&name.replace('_', "-"))
    }
}

fn workspace() -> anyhow::Result<Metadata> {
    MetadataCommand::new().current_dir(tree::root()).no_deps().exec().context("list the crates")
}

/// The crates of the workspace.
pub fn crates() -> anyhow::Result<Vec<Crate>> {
    let metadata = workspace()?;
    let dependencies = |package: &Package, of_tests: bool| {
        let all = package.dependencies.iter();
        all.filter(|one| (one.kind == DependencyKind::Development) == of_tests)
            .map(|one| one.name.clone())
            .collect()
    };
    let crates = metadata.packages.iter().filter_map(|package| {
        let path = package.manifest_path.parent()?.strip_prefix(&metadata.workspace_root).ok()?;
        Some(Crate {
            package: package.name.to_string(),
            directory: path.file_name()?.to_owned(),
            has_tests: package.targets.iter().any(|target| target.test),
            path: path.into(),
            dependencies: dependencies(package, false),
            test_dependencies: dependencies(package, true),
        })
    });
    Ok(crates.collect())
}

/// A cargo command for these packages, or for the whole workspace if there are none.
pub fn cargo(subcommand: &str, packages: &[&str]) -> Command {
    let mut command = shell::cargo();
    command.args([subcommand, "--quiet"]);
    if packages.is_empty() {
        command.arg("--workspace");
    } else {
        // A dependency may have the same name, as `object` has. If the manifests are broken, the command says so itself.
        let members = workspace().map(|workspace| workspace.packages).unwrap_or_default();
        for name in packages.iter().chain(&[FEATURE_SET]) {
            let member = members.iter().find(|member| member.name.as_str() == *name);
            let version = member.map(|member| format!("@{}", member.version)).unwrap_or_default();
            command.arg("--package").arg(format!("{name}{version}"));
        }
    }
    command
}

/// The command that lints these packages, or the whole workspace, including tests.
pub fn clippy(packages: &[&str]) -> Command {
    let mut command = cargo("clippy", packages);
    command.args(["--all-targets", "--", "--deny", "warnings"]);
    command
}

/// The command that runs the documentation tests of the workspace, if it has any.
///
/// Looking for them takes rustdoc about a minute, even if there are none.
pub fn doc_tests() -> anyhow::Result<Option<Command>> {
    for file in tree::files()?.iter().filter(|file| file.extension().is_some_and(|ending| ending == "rs")) {
        if tree::text(file)?.is_some_and(|source| has_example(&source)) {
            let mut command = cargo("test", &[]);
            command.arg("--doc");
            return Ok(Some(command));
        }
    }
    Ok(None)
}

/// Whether a doc comment in `source` has a fenced code block that is not marked as `text`.
fn has_example(source: &str) -> bool {
    let comments = source
        .lines()
        .map(str::trim)
        .filter_map(|line| line.strip_prefix("///").or(line.strip_prefix("//!")));
    let fences = comments.filter_map(|comment| comment.trim().strip_prefix("```"));
    fences.step_by(2).any(|language| language != "text")
}

/// The binary with this name, as this process first built it.
pub fn path(binary: &str) -> anyhow::Result<PathBuf> {
    pin::program(&tree::target().join("debug").join(binary))
}

/// Builds the binary of a package and returns its [`path`].
pub fn program(package: &str) -> anyhow::Result<PathBuf> {
    let mut build = cargo("build", &[package]);
    let _turn = shell::turn_for(&build)?;
    // There are no examples, but asking for them makes cargo resolve the dev-dependencies of the feature set.
    shell::read(build.args(["--bins", "--examples"]))?;
    path(package)
}

/// A test program that has been built.
pub struct TestProgram {
    /// The directory name of its crate, with underscores.
    pub of_crate: String,
    /// What the names of its tests start with inside the crate: `it::` for `tests/it.rs`, nothing for unit tests.
    pub prefix: String,
    /// The seconds after which it is ended.
    pub time_max: u64,
    /// Whether its manifest has `tests-need-vault` in `[package.metadata.holdfast]`.
    pub needs_vault: bool,
    path: PathBuf,
    directory: PathBuf,
    /// The variables `CARGO_BIN_EXE_*`, with the binaries of the same build.
    binaries: Vec<(String, PathBuf)>,
}

impl TestProgram {
    /// `vfs` for unit tests, `fuse::it` for an integration test.
    pub fn name(&self) -> String {
        format!("{}::{}", self.of_crate, self.prefix).trim_end_matches(':').to_owned()
    }

    /// A command that starts the program in the directory of its crate, and ends it if it hangs.
    pub fn command(&self) -> Command {
        self.command_under(&[])
    }

    /// Like [`TestProgram::command`], with the command line of an emulator before the program.
    pub fn command_under(&self, emulator: &[&str]) -> Command {
        let mut command = Command::new("timeout");
        command
            .args(["--foreground", "--kill-after=10", &self.time_max.to_string()])
            .args(emulator)
            .arg(&self.path);
        command.current_dir(&self.directory).env("CARGO_MANIFEST_DIR", &self.directory);
        command.envs(self.binaries.clone());
        command
    }

    /// The names of its tests, without [`TestProgram::prefix`].
    pub fn tests(&self) -> anyhow::Result<Vec<String>> {
        self.tests_under(&[])
    }

    /// Like [`TestProgram::tests`], for a program that needs an emulator.
    pub fn tests_under(&self, emulator: &[&str]) -> anyhow::Result<Vec<String>> {
        let list = shell::read(self.command_under(emulator).args(["--list", "--format", "terse"]))?;
        Ok(list.lines().filter_map(|line| line.strip_suffix(": test")).map(str::to_owned).collect())
    }
}

/// Builds the binaries and test programs of these packages, or of the whole workspace, and returns the test programs.
pub fn tests(packages: &[&str]) -> anyhow::Result<Vec<TestProgram>> {
    build_tests(cargo("build", packages))
}

/// Like [`tests`], for the packages that a `cargo build` command selects.
pub fn build_tests(mut build: Command) -> anyhow::Result<Vec<TestProgram>> {
    let _turn = shell::turn_for(&build)?;
    let output =
        shell::output(build.args(["--bins", "--tests", "--message-format=json-render-diagnostics"]))?;
    ensure!(output.status.success(), "the build failed:\n{}", String::from_utf8_lossy(&output.stderr));
    let (mut programs, mut binaries) = (Vec::new(), Vec::new());
    let mut with_vault = workspace()?.packages;
    with_vault.retain(|package| package.metadata["holdfast"]["tests-need-vault"] == true);
    for message in Message::parse_stream(&output.stdout[..]) {
        let Message::CompilerArtifact(artifact) = message.context("parse cargo's output")? else { continue };
        let Some(path) = artifact.executable else { continue };
        let path = pin::program(path.as_std_path())?;
        if !artifact.profile.test {
            binaries.push((format!("CARGO_BIN_EXE_{}", artifact.target.name), path));
            continue;
        }
        let directory = artifact.manifest_path.parent().context("a manifest has no directory")?;
        let target = artifact.target.name.replace('-', "_");
        programs.push(TestProgram {
            of_crate: directory.file_name().unwrap_or_default().replace('-', "_"),
            prefix: if artifact.target.is_test() { format!("{target}::") } else { String::new() },
            path,
            directory: directory.into(),
            binaries: Vec::new(),
            time_max: TIME_MAX,
            needs_vault: with_vault.iter().any(|package| package.id == artifact.package_id),
        });
    }
    programs.iter_mut().for_each(|program| program.binaries.clone_from(&binaries));
    programs.sort_by_key(TestProgram::name);
    Ok(programs)
}

#[cfg(test)]
mod tests {
    use super::has_example;

    #[test]
    fn only_code_blocks_count_as_examples() {
        assert!(!has_example("/// No block.\nfn a() {}\n"));
        assert!(!has_example("//! ```text\n//! a -> b\n//! ```\n"));
        assert!(has_example("//! ```text\n//! ```\n    /// ```\n    /// a();\n    /// ```\n"));
    }
}
