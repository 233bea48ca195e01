//! Downloads Debian's binary and source packages from this machine's apt sources. It installs nothing, and leaves apt's own
//! state alone.

use std::collections::BTreeSet;
use std::fs;
use std::path::{Path, PathBuf};
use std::process::Command;

use anyhow::{Context, ensure};

use super::architecture::Architecture;
use crate::shell;

/// A binary package.
#[derive(Clone, PartialEq, Eq, PartialOrd, Ord, Debug)]
pub struct Package {
    /// Its name.
    pub name: String,
    /// Its version.
    pub version: String,
    /// Debian's name of its architecture.
    pub architecture: String,
    /// The source packages from which it was built, as `NAME=VERSION`. The first is its own; others are linked statically.
    pub sources: Vec<String>,
    /// Its control file.
    pub control: String,
}

impl Package {
    /// Reads the description in a `.deb` file.
    pub fn read(file: &Path) -> anyhow::Result<Package> {
        let control = shell::read(Command::new("dpkg-deb").arg("--field").arg(file))?;
        Package::parse(&control).with_context(|| format!("{} has an incomplete control file", file.display()))
    }

    /// Parses a control file; see deb-control(5).
    pub fn parse(control: &str) -> Option<Package> {
        let field = |name: &str| control.lines().find_map(|line| line.strip_prefix(name)?.strip_prefix(": "));
        let (name, version) = (field("Package")?, field("Version")?);
        // `NAME`, `NAME (VERSION)` or `NAME (= VERSION)`.
        let source = |text: &str| {
            let (name, version) = text.split_once('(').unwrap_or((text, version));
            format!("{}={}", name.trim(), version.trim_matches(['=', ' ', ')']))
        };
        let linked = field("Built-Using").into_iter().flat_map(|list| list.split(','));
        Some(Package {
            name: name.to_owned(),
            version: version.to_owned(),
            architecture: field("Architecture")?.to_owned(),
            sources: std::iter::once(field("Source").unwrap_or(name)).chain(linked).map(source).collect(),
            control: control.to_owned(),
        })
    }
}

/// `apt-get` with package lists of its own.
pub struct Apt {
    options: Vec<String>,
}

impl Apt {
    /// Downloads packages with their dependencies below the absolute path `dir`, and returns the `.deb` files.
    pub(super) fn download(
        dir: &Path,
        architecture: Architecture,
        names: &[&str],
    ) -> anyhow::Result<Vec<PathBuf>> {
        let name = architecture.name();
        let apt =
            Apt::update(dir, [format!("APT::Architecture={name}"), format!("APT::Architectures={name}")])?;
        let install = ["install", "--download-only", "--yes", "--no-install-recommends"];
        shell::read(apt.command().args(install).args(names))?;
        let mut files = Vec::new();
        for entry in fs::read_dir(dir.join("archives"))? {
            files.push(entry?.path());
        }
        files.retain(|file| file.extension().is_some_and(|extension| extension == "deb"));
        files.sort();
        Ok(files)
    }

    /// Downloads the source code of `packages` into the directory `into`. The absolute path `dir` gets apt's state.
    pub fn download_sources(dir: &Path, packages: &[Package], into: &Path) -> anyhow::Result<()> {
        // Few machines list source repositories, but Debian has them beside the binary ones.
        let mut targets = Command::new("apt-get");
        targets.args(["indextargets", "--format", "deb-src $(REPO_URI) $(RELEASE) $(COMPONENT)"]);
        let lines = shell::read(targets.args(["Origin: Debian", "Created-By: Packages"]))?;
        ensure!(!lines.is_empty(), "apt knows no Debian repository: run `apt-get update` on Debian");
        let (list, parts) = (dir.join("sources.list"), dir.join("sources.list.d"));
        fs::create_dir_all(&parts)?;
        fs::write(&list, lines)?;
        let (list, parts) = (list.display(), parts.display());
        let apt = Apt::update(
            dir,
            [format!("Dir::Etc::SourceList={list}"), format!("Dir::Etc::SourceParts={parts}")],
        )?;
        let sources: BTreeSet<&String> = packages.iter().flat_map(|package| &package.sources).collect();
        let download = ["source", "--download-only", "--only-source"];
        shell::read(apt.command().current_dir(into).args(download).args(sources)).map(drop)
    }

    fn update(dir: &Path, more: [String; 2]) -> anyhow::Result<Apt> {
        for partial in ["lists/partial", "archives/partial"] {
            fs::create_dir_all(dir.join(partial))?;
        }
        let mut options = vec![
            format!("Dir::State::Lists={}/lists", dir.display()),
            format!("Dir::Cache={}", dir.display()),
            "Dir::State::status=/dev/null".to_owned(),
            "Debug::NoLocking=true".to_owned(),
        ];
        options.extend(more);
        let apt = Apt { options };
        shell::read(apt.command().arg("update"))?;
        Ok(apt)
    }

    fn command(&self) -> Command {
        let mut command = Command::new("apt-get");
        command.args(self.options.iter().flat_map(|option| ["--option", option.as_str()]));
        command
    }
}

#[cfg(test)]
mod tests {
    use super::Package;

    #[test]
    fn a_package_names_all_of_its_sources() {
        let sources = |more: &str| {
            let control = format!("Package: a\nVersion: 1:2+b1\nArchitecture: arm64\n{more}");
            Package::parse(&control).expect("a package").sources
        };
        assert_eq!(sources(""), ["a=1:2+b1"]);
        assert_eq!(sources("Source: b\n"), ["b=1:2+b1"]);
        assert_eq!(sources("Source: b (1:2)\nBuilt-Using: c (= 3), d (= 4)\n"), ["b=1:2", "c=3", "d=4"]);
        assert_eq!(Package::parse("Package: a\n"), None);
    }
}
