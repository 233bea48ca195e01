//! Runs the commands of the manual's page on volume backups, with the test's directories and server in place of its examples.

use std::fs;
use std::path::{Path, PathBuf};
use std::process::Command;

use anyhow::{Context, ensure};
use random::content;
use tooling::{shell, tree};

use super::{Backups, Files, Machine, STAGE, fill};
use crate::harness::page;
use crate::harness::s3::{ACCESS_KEY, S3, SECRET_KEY};
use crate::harness::served::Up;
use crate::system::snapshots::has;
use crate::system::{Run, Tally, make_tree};

const PAGE: &str = "docs/operate/volume-backups.md";

/// A user who follows the page.
pub struct Reader {
    page: String,
    /// Stands for `/etc/holdfast`, and is the working directory.
    home: PathBuf,
    endpoint: String,
    /// The commands of the first five steps on one machine: key, target, plan, backup, restore.
    pub steps: [String; 5],
}

impl Reader {
    /// Reads the page, and creates the bucket of its examples. The user's files are in `dir`.
    pub fn new(dir: &Path, s3: &S3) -> anyhow::Result<Reader> {
        let (page, home) = (fs::read_to_string(tree::root().join(PAGE))?, dir.join("home"));
        s3.client("vault")?.create_with_object_lock()?;
        fs::create_dir_all(home.join("bin"))?;
        std::os::unix::fs::symlink(tree::holdfast().canonicalize()?, home.join("bin/holdfast"))?;
        let steps =
            page::commands(&page, "On one machine")?.try_into().ok().context("the page has other steps")?;
        Ok(Reader { page, home, endpoint: format!("--s3-endpoint http://{}", s3.address()), steps })
    }

    /// The command in the page's text that begins with these words.
    pub fn quoted(&self, start: &str) -> anyhow::Result<&str> {
        let found = self.page.split('`').find(|text| text.starts_with(start));
        found.with_context(|| format!("{PAGE} has no command `{start}`"))
    }

    /// Runs commands for the machine with this data directory.
    pub fn run(&self, script: &str, data: &Path) -> anyhow::Result<String> {
        let script = script.replace("--s3-endpoint https://s3.example.com", &self.endpoint);
        ensure!(
            script.matches("--bucket").count() == script.matches(&self.endpoint).count(),
            "a command would use another server than the test's: {script}"
        );
        let script = script
            .replace("/etc/holdfast", &self.home.to_string_lossy())
            .replace("--data DIR", "--data /var/lib/holdfast")
            .replace("/var/lib/holdfast", &data.to_string_lossy());
        let mut bash = Command::new("bash");
        bash.env_clear().env("PATH", format!("{}/bin:/usr/bin:/bin", self.home.display()));
        bash.envs([("ID", ACCESS_KEY), ("SECRET", SECRET_KEY)]).current_dir(&self.home);
        shell::read(bash.args(["-eu", "-o", "pipefail", "-c", &script]))
    }
}

/// Runs the tests.
pub fn run(run: &Run, tally: &mut Tally) -> anyhow::Result<()> {
    tally.test(STAGE, "the manual leads from nothing to a tested restore", || {
        let dir = run.scratch(STAGE)?;
        let (s3, machine) = (S3::on_minio(&dir.join("s3"))?, Machine::start(&dir.join("machine"), "256MiB")?);
        let (reader, report) = (Reader::new(&dir, &s3)?, content(run.seed, 300_000));
        fs::create_dir(machine.mount().join("reports"))?;
        fs::write(machine.mount().join("reports/2026.pdf"), &report)?;
        reader.run(&reader.steps.concat(), &machine.up.data)?;
        let (files, data) = (Files::of(machine.mount())?, machine.up.data.clone());
        machine.end_with(&[("drill", &files)])?;
        reader.run(&page::commands(&reader.page, "Get files back")?.concat(), &data)?;
        has(&reader.home.join("restored/2026.pdf"), &report)
    });
    tally.test(STAGE, "without a master key, an encrypted volume is restored only on request", || {
        unencrypted(run)
    });
    Ok(())
}

fn unencrypted(run: &Run) -> anyhow::Result<()> {
    let dir = run.scratch("unencrypted")?;
    let (s3, mut up) = (S3::on_minio(&dir.join("s3"))?, Up::in_folder(&dir, "256MiB"));
    let (vault, backups) = (Backups::vault(&s3)?, Backups::of(&up.data));
    fs::write(dir.join("keys"), format!("1:{}", "k".repeat(32)))?;
    up.args.push(format!("--key-file={}", dir.join("keys").display()));
    let served = up.start()?;
    up.ask("volume create secret --encryption aes-256-gcm")?;
    served.stop()?;
    let (mount, served) = (up.also_mount("secret")?, up.start()?);
    make_tree(&mount, 30, run.seed)?;
    let files = fill(&mount, "large", 2, run.seed)?;
    backups.plan("main", &vault, "secret")?;
    let id = backups.now("main")?;
    served.stop()?;

    let new = Machine::start(&dir.join("new"), "256MiB")?;
    new.backups.run(&format!("target add old --read-only {}", vault.0.join(" ")))?;
    new.backups.fails(&format!("restore {id}"), "--unencrypted")?;
    new.backups.run(&format!("restore {id} --unencrypted"))?;
    new.end_with(&[("secret", &files)])
}
