//! The commit from which a release is made.

use std::fs;
use std::path::{Path, PathBuf};
use std::process::Command;
use std::time::{Duration, SystemTime, UNIX_EPOCH};

use anyhow::{Context, anyhow, ensure};
use tooling::shell;

/// The state of a checkout.
pub struct Source {
    commit: String,
    /// The commit's time, since 1970.
    time: Duration,
    has_changes: bool,
    read_at: SystemTime,
}

impl Source {
    /// Reads the state of the checkout in `dir`.
    pub fn of(dir: &Path) -> anyhow::Result<Source> {
        let git = |args: &[&str]| {
            shell::read(Command::new("git").current_dir(dir).args(args))
                .context("a release needs a Git checkout")
        };
        let read_at = SystemTime::now();
        let head = git(&["log", "--max-count=1", "--no-show-signature", "--format=%H %ct"])?;
        let (commit, seconds) = head.trim().split_once(' ').context("unexpected output of `git log`")?;
        let (time, has_changes) =
            (Duration::from_secs(seconds.parse()?), !git(&["status", "--porcelain"])?.is_empty());
        Ok(Source { commit: commit.to_owned(), time, has_changes, read_at })
    }

    /// The commit, with `-dirty` if the checkout differs from it.
    pub fn revision(&self) -> String {
        format!("{}{}", self.commit, if self.has_changes { "-dirty" } else { "" })
    }

    /// Whether the checkout in `dir` has changed since this state was read, even if the change was undone.
    pub fn was_edited(&self, dir: &Path) -> anyhow::Result<bool> {
        let files = shell::read(Command::new("git").current_dir(dir).args(["ls-files", "-z"]))?;
        let is_newer = |file: &str| {
            fs::symlink_metadata(dir.join(file))
                .and_then(|file| file.modified())
                .is_ok_and(|at| at > self.read_at)
        };
        Ok(files.split_terminator('\0').any(is_newer) || Source::of(dir)?.revision() != self.revision())
    }

    /// Checks that a binary was built after the commit. It does not name its commit, so its age must tell.
    pub fn check_age(&self, binary: &Path) -> anyhow::Result<()> {
        let built = fs::metadata(binary).and_then(|file| file.modified());
        let built = built.with_context(|| format!("cannot read {}", binary.display()))?;
        ensure!(built >= UNIX_EPOCH + self.time, "{} is older than the last commit", binary.display());
        Ok(())
    }

    /// Checks that all files would come from the commit.
    pub fn check(&self, binaries: &[PathBuf]) -> anyhow::Result<()> {
        ensure!(
            !self.has_changes,
            "the checkout has uncommitted files: commit or remove them, or pass --trial"
        );
        let checked = binaries.iter().try_for_each(|binary| self.check_age(binary));
        checked.map_err(|error| anyhow!("{error:#}: build it again, or pass --trial"))
    }
}

#[cfg(test)]
mod tests {
    use super::{Command, Duration, Path, Source, SystemTime, UNIX_EPOCH, fs, shell};

    /// Makes `dir` a checkout with one commit of what it contains.
    fn commit(dir: &Path) -> anyhow::Result<()> {
        let commit = "-c user.name=test -c user.email= -c commit.gpgsign=false commit --allow-empty -m first";
        for args in ["init", "add .", commit] {
            let mut git = Command::new("git");
            git.env("GIT_COMMITTER_DATE", "2020-01-01T00:00:00Z").current_dir(dir);
            shell::read(git.args(args.split(' ')))?;
        }
        Ok(())
    }

    #[test]
    fn an_edit_is_noticed_even_if_it_was_undone() -> anyhow::Result<()> {
        let checkout = tempfile::tempdir()?;
        let (dir, file) = (checkout.path(), checkout.path().join("file"));
        fs::write(&file, "text")?;
        commit(dir)?;
        let source = Source::of(dir)?;
        assert!(!source.was_edited(dir)?);
        fs::write(dir.join("new"), "")?;
        assert!(source.was_edited(dir)?);
        fs::remove_file(dir.join("new"))?;
        fs::File::open(&file)?.set_modified(SystemTime::now() + Duration::from_secs(1))?;
        assert_eq!(Source::of(dir)?.revision(), source.revision());
        assert!(source.was_edited(dir)?);
        Ok(())
    }

    #[test]
    fn uncommitted_files_and_older_binaries_are_refused() -> anyhow::Result<()> {
        let (checkout, binary) = (tempfile::tempdir()?, tempfile::NamedTempFile::new()?);
        commit(checkout.path())?;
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
