//! The commit from which a release is made.

use std::fs;
use std::path::{Path, PathBuf};
use std::process::Command;
use std::time::{Duration, UNIX_EPOCH};

use anyhow::{Context, ensure};
use tooling::shell;

/// The state of a checkout.
pub struct Source {
    commit: String,
    /// The commit's time, since 1970.
    time: Duration,
    has_changes: bool,
}

impl Source {
    /// Reads the state of the checkout in `dir`.
    pub fn of(dir: &Path) -> anyhow::Result<Source> {
        let git = |args: &[&str]| {
            shell::read(Command::new("git").current_dir(dir).args(args))
                .context("a release needs a Git checkout")
        };
        let head = git(&["log", "--max-count=1", "--no-show-signature", "--format=%H %ct"])?;
        let (commit, seconds) = head.trim().split_once(' ').context("unexpected output of `git log`")?;
        let (time, has_changes) =
            (Duration::from_secs(seconds.parse()?), !git(&["status", "--porcelain"])?.is_empty());
        Ok(Source { commit: commit.to_owned(), time, has_changes })
    }

    /// The commit, with `-dirty` if the checkout differs from it.
    pub fn revision(&self) -> String {
        format!("{}{}", self.commit, if self.has_changes { "-dirty" } else { "" })
    }

    /// Whether a binary was built before the commit. It does not name its commit, so its age must tell.
    pub fn is_newer_than(&self, binary: &Path) -> anyhow::Result<bool> {
        let built = fs::metadata(binary).and_then(|file| file.modified());
        Ok(built.with_context(|| format!("cannot read {}", binary.display()))? < UNIX_EPOCH + self.time)
    }

    /// Checks that all files would come from the commit.
    pub fn check(&self, binaries: &[PathBuf]) -> anyhow::Result<()> {
        ensure!(
            !self.has_changes,
            "the checkout has uncommitted files: commit or remove them, or pass --trial"
        );
        for binary in binaries {
            ensure!(
                !self.is_newer_than(binary)?,
                "{} is older than the last commit: build it again, or pass --trial",
                binary.display()
            );
        }
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::{Command, Source, UNIX_EPOCH, fs, shell};

    #[test]
    fn uncommitted_files_and_older_binaries_are_refused() -> anyhow::Result<()> {
        let (checkout, binary) = (tempfile::tempdir()?, tempfile::NamedTempFile::new()?);
        for args in
            ["init", "-c user.name=test -c user.email= -c commit.gpgsign=false commit --allow-empty -m first"]
        {
            let mut git = Command::new("git");
            git.env("GIT_COMMITTER_DATE", "2020-01-01T00:00:00Z").current_dir(&checkout);
            shell::read(git.args(args.split(' ')))?;
        }
        let (clean, binaries) = (Source::of(checkout.path())?, [binary.path().to_owned()]);
        clean.check(&binaries)?;
        binary.as_file().set_modified(UNIX_EPOCH)?;
        assert!(clean.check(&binaries).is_err());

        fs::write(checkout.path().join("new"), "")?;
        let dirty = Source::of(checkout.path())?;
        assert!(dirty.check(&[]).is_err());
        assert_eq!(dirty.revision(), format!("{}-dirty", clean.revision()));
        Ok(())
    }
}
