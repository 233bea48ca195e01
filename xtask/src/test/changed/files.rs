//! The changed files, and the crates that contain or read them.

use std::collections::BTreeSet;
use std::path::Path;
use std::process::Command;

use anyhow::Context;
use tooling::{shell, tree};

use super::areas;
use crate::dev_build::Crate;

/// A file that was added, edited or deleted.
pub struct Change {
    /// Relative to the root.
    pub path: String,
    /// The package that is built from it.
    pub package: Option<String>,
    /// For a file outside the packages, those whose tests may read it.
    pub readers: BTreeSet<String>,
}

pub fn git(root: &Path, args: &[&str]) -> anyhow::Result<String> {
    shell::read(Command::new("git").current_dir(root).args(args))
}

/// The last commit that HEAD shares with `given`, or else with the main branch.
pub fn base(root: &Path, given: Option<&str>) -> anyhow::Result<String> {
    let shared = |commit: &str| git(root, &["merge-base", "--end-of-options", "HEAD", commit]);
    let base = given.map_or_else(|| shared("origin/main").or_else(|_| shared("main")), shared);
    Ok(base
        .context("cannot find the commit to compare with; name one with --changed=COMMIT")?
        .trim()
        .to_owned())
}

/// The files that differ from `base`, whether they are committed or not. A renamed file counts under both names.
pub fn since(root: &Path, base: &str) -> anyhow::Result<BTreeSet<String>> {
    let tracked = git(root, &["diff", "--name-only", "--no-renames", "-z", base, "--"])?;
    let untracked = git(root, &["ls-files", "-z", "--others", "--exclude-standard"])?;
    Ok((tracked + &untracked).split_terminator('\0').map(str::to_owned).collect())
}

/// Finds the package or the readers of each file.
pub fn describe(paths: BTreeSet<String>, crates: &[Crate]) -> anyhow::Result<Vec<Change>> {
    let owner =
        |path: &Path| crates.iter().find(|one| path.starts_with(&one.path)).map(|one| one.package.clone());
    let mut changes = Vec::new();
    for path in paths {
        let package = owner(Path::new(&path)).filter(|_| !areas::is_for_contributors(&path));
        changes.push(Change { path, package, readers: BTreeSet::new() });
    }
    let mut outside: Vec<&mut Change> =
        changes.iter_mut().filter(|change| change.package.is_none()).collect();
    if !outside.is_empty() {
        for file in tree::files()?.iter().filter(|file| file.extension().is_some_and(|ending| ending == "rs"))
        {
            let source = tree::text(file)?.unwrap_or_default();
            for change in outside.iter_mut().filter(|change| may_read(&source, &change.path)) {
                change.readers.extend(owner(file));
            }
        }
    }
    Ok(changes)
}

/// Whether a string in the source starts a path with the file's top folder. The rest of the path may be computed.
fn may_read(source: &str, path: &str) -> bool {
    let top = path.split('/').next().unwrap_or(path);
    source.contains(&format!("\"{top}")) || source.contains(&format!("../{top}"))
}
