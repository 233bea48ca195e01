//! Uses `holdfast doctor` and `holdfast support-bundle` as an administrator does: in a shell, pasting what they suggest.

use std::collections::BTreeMap;
use std::ffi::OsString;
use std::fs;
use std::os::unix::fs::{PermissionsExt, symlink};
use std::path::{Path, PathBuf};
use std::process::Command;
use std::time::{Duration, Instant};

use anyhow::{Context, ensure};
use serde::Deserialize;
use tooling::{shell, tree};

use crate::harness::wait;

/// A fault shows, or clears, within this.
const SHOWN_MAX: Duration = Duration::from_secs(150);

/// A finding, as `doctor --json` prints it.
#[derive(Clone, Debug, Deserialize)]
pub struct Finding {
    check: String,
    severity: String,
    summary: String,
    cause: String,
    claims: Vec<String>,
    /// The suggested command.
    pub command: String,
}

#[derive(Deserialize)]
struct Printed {
    findings: Vec<Finding>,
}

/// An administrator's shell for one installation.
pub struct Doctor {
    dir: PathBuf,
    path: OsString,
    kubeconfig: PathBuf,
    flags: String,
}

impl Doctor {
    /// For a data directory. The shell works in `dir`.
    pub fn of_data(dir: &Path, data: &Path) -> anyhow::Result<Doctor> {
        Ok(Doctor {
            flags: format!("--data '{}'", data.display()),
            ..Doctor::of_kubeconfig(dir, &dir.join("none"))?
        })
    }

    /// For whichever of these replicas leads at the time of a command, or else for the last.
    pub fn of_leader(dir: &Path, replicas: &[&Path]) -> anyhow::Result<Doctor> {
        let all: Vec<String> = replicas.iter().map(|data| format!("'{}'", data.display())).collect();
        let leads = r#"holdfast status --json --data "$d" 2>&1 | grep -q '"placement"'"#;
        let flags =
            format!(r#"--data "$(for d in {}; do {leads} && break; done; echo "$d")""#, all.join(" "));
        Ok(Doctor { flags, ..Doctor::of_data(dir, dir)? })
    }

    /// For a Kubernetes cluster, with the programs that a lab keeps beside its kubeconfig.
    pub fn of_kubeconfig(dir: &Path, kubeconfig: &Path) -> anyhow::Result<Doctor> {
        let bin = dir.join("bin");
        if !bin.exists() {
            fs::create_dir_all(&bin)?;
            ["holdfast", "kubectl-holdfast"]
                .iter()
                .try_for_each(|name| symlink(tree::holdfast(), bin.join(name)))?;
            symlink(tree::root().join("charts"), dir.join("charts"))?;
        }
        let inherited = std::env::var_os("PATH").unwrap_or_default();
        let dirs =
            [bin, kubeconfig.with_file_name("bin")].into_iter().chain(std::env::split_paths(&inherited));
        Ok(Doctor {
            dir: dir.into(),
            path: std::env::join_paths(dirs)?,
            kubeconfig: kubeconfig.into(),
            flags: String::new(),
        })
    }

    fn shell(&self, line: &str) -> Command {
        let mut command = Command::new("sh");
        command
            .args(["-ec", line])
            .current_dir(&self.dir)
            .env("PATH", &self.path)
            .env("KUBECONFIG", &self.kubeconfig);
        command
    }

    /// Runs a command line, and returns its output.
    pub fn run(&self, line: &str) -> anyhow::Result<String> {
        shell::read(&mut self.shell(line))
    }

    /// The command line of a subcommand for this installation.
    pub fn line(&self, words: &str) -> String {
        if self.flags.is_empty() {
            format!("kubectl holdfast {words}")
        } else {
            format!("holdfast {words} {}", self.flags)
        }
    }

    /// The findings. Fails unless the exit code matches them.
    fn findings(&self, flags: &str) -> anyhow::Result<Vec<Finding>> {
        let output = shell::output(&mut self.shell(&self.line(&format!("doctor --json {flags}"))))?;
        let Printed { findings } =
            serde_json::from_slice(&output.stdout).with_context(|| shell::printed(&output))?;
        let problems = findings.iter().filter(|finding| finding.severity != "hint");
        let code = problems.map(|finding| if finding.severity == "failure" { 2 } else { 1 }).max();
        ensure!(output.status.code() == code.or(Some(0)), "{} for {findings:#?}", output.status);
        Ok(findings)
    }

    fn until<T>(&self, what: &str, flags: &str, look: impl Fn(&[Finding]) -> Option<T>) -> anyhow::Result<T> {
        let mut last = Vec::new();
        let waited = wait::every(Duration::from_millis(500)).until_some(SHOWN_MAX, what, || {
            last = self.findings(flags)?;
            Ok(look(&last))
        });
        waited.with_context(|| format!("{last:#?}"))
    }

    /// Waits for a finding of a check that contains these words and names these claims.
    pub fn names(&self, check: &str, words: &str, claims: &[&str]) -> anyhow::Result<Finding> {
        let matches = |one: &&Finding| {
            one.check == check
                && format!("{one:?}").contains(words)
                && claims.iter().all(|claim| one.claims.iter().any(|own| own == claim))
        };
        let found = self.until(&format!("a finding of {check} with {words:?}"), "", |all| {
            all.iter().find(matches).cloned()
        })?;
        println!(
            "doctor: {check}: {} {:?}: {}: `{}`",
            found.summary, found.claims, found.cause, found.command
        );
        Ok(found)
    }

    /// Runs the command of a finding, and waits until its check passes.
    pub fn fix(&self, finding: &Finding) -> anyhow::Result<()> {
        ensure!(
            ["holdfast ", "kubectl ", "helm "].iter().any(|ours| finding.command.starts_with(ours)),
            "cannot run {finding:?}"
        );
        self.run(&finding.command)?;
        self.passes(&finding.check)
    }

    /// Waits until these checks, with commas between them, find nothing. No name stands for all checks.
    pub fn passes(&self, checks: &str) -> anyhow::Result<()> {
        let flags = if checks.is_empty() { String::new() } else { format!("--check {checks}") };
        self.until("no findings", &flags, |all| all.is_empty().then_some(()))
    }

    /// Writes a bundle and unpacks it with tar(1). Returns its files by path; fails if any contains one of the secrets.
    pub fn bundle(
        &self,
        flags: &str,
        secrets: &[impl AsRef<str>],
    ) -> anyhow::Result<BTreeMap<String, String>> {
        self.run("rm -rf bundle holdfast-support-*; mkdir bundle")?;
        let began = Instant::now();
        let printed = self.run(&self.line(&format!("support-bundle {flags}")))?;
        println!("doctor: in {:.1?}: {printed}", began.elapsed());
        let (name, _) = printed.split_once(':').context("the output names no file")?;
        ensure!(
            fs::metadata(self.dir.join(name))?.permissions().mode() & 0o077 == 0,
            "others may read {name}"
        );
        let mut files = BTreeMap::new();
        for path in self.run(&format!("tar -xvf {name} -C bundle"))?.lines() {
            let text = fs::read_to_string(self.dir.join("bundle").join(path))?;
            let leaked = secrets.iter().position(|secret| text.contains(secret.as_ref()));
            ensure!(leaked.is_none(), "{path} contains secret {leaked:?}");
            files.insert(path.split_once('/').context("a file is outside the directory")?.1.to_owned(), text);
        }
        println!("doctor: none of {} secrets is in the {} files", secrets.len(), files.len());
        Ok(files)
    }
}

/// Checks that for each pair, a file whose path starts with the first text contains the second.
pub fn contains(files: &BTreeMap<String, String>, expected: &[(&str, &str)]) -> anyhow::Result<()> {
    for (prefix, words) in expected {
        let is_there = files.iter().any(|(path, text)| path.starts_with(prefix) && text.contains(words));
        ensure!(is_there, "no {prefix}* contains {words:?}; there are {:?}", files.keys());
    }
    Ok(())
}
